//! What clients of Sentinel ask. Any node serves any key, so the "master" can be any live member. All nodes name the most
//! senior one, since some clients go by the announcement of whichever node they have subscribed to.

use fulmar_commands::server::SentinelCommand;
use fulmar_protocol::{CommandError, ReplySink};

use super::NodeHandle;
use crate::client::state::ClientState;
use crate::cluster::map::sentinel::Instance;
use crate::cluster::map::view::ClusterView;
use crate::host::socket::ClientAddress;

fn hears_quorum(view: &ClusterView) -> bool {
    let topology = view.topology();
    topology.is_quorum(|id| (topology.rank(id)).is_some_and(|rank| view.members()[rank].is_heard()))
}

pub(super) fn answer(
    (command, name): (SentinelCommand, Option<&[u8]>),
    client: &ClientState,
    node: &NodeHandle<'_, '_>,
    reply: &mut dyn ReplySink,
) -> Result<(), CommandError> {
    let config = node.config();
    // StackExchange.Redis sends SENTINEL MASTERS to each server, and gives no keys to one that answers.
    let is_at_sentinel = matches!(client.address, ClientAddress::Tcp { local, .. } if Some(local.port()) == config.sentinel_port);
    if (command, name) == (SentinelCommand::Master, None) && !is_at_sentinel {
        return Err(CommandError::unknown_command(&[b"SENTINEL", b"MASTERS"]));
    }
    let all: Vec<Instance> = match node.cluster() {
        Some(view) => Instance::all_in(&view, client.is_encrypted).collect(),
        None if config.is_clustered => Vec::new(),
        None => vec![Instance::own(client, node)],
    };
    let (master, replicas) = all.split_first().ok_or(CommandError::ClusterDown)?;
    let names = config.sentinel_names.iter();
    let names: Vec<_> = names
        .filter(|one| name.is_none_or(|name| name == one.as_bytes()))
        .collect();
    let (port, others_count) = (master.port.to_string(), replicas.len().to_string());
    match command {
        SentinelCommand::Address if names.is_empty() => reply.null_array(),
        _ if names.is_empty() && name.is_some() => {
            return Err(CommandError::Other(
                "No such master with that name; see --sentinel-names",
            ));
        }
        SentinelCommand::Address => {
            reply.array(2);
            reply.bulk(master.host.as_bytes());
            reply.bulk(port.as_bytes());
        }
        SentinelCommand::Master => {
            if name.is_none() {
                reply.array(names.len());
            }
            let quorum = (all.len() / 2 + 1).to_string();
            for name in names {
                let more = [
                    ("name", name.as_str()),
                    ("role-reported", "master"),
                    ("num-slaves", &others_count),
                    ("num-other-sentinels", &others_count),
                    ("quorum", &quorum),
                ];
                master.describe(("master", master.port), &more, reply);
            }
        }
        SentinelCommand::Replicas => {
            let more = [
                ("role-reported", "slave"),
                ("master-link-status", "ok"),
                ("master-host", &master.host),
                ("master-port", &port),
            ];
            reply.array(replicas.len());
            (replicas.iter())
                .for_each(|one| one.describe(("slave", one.replica_port), &more, reply));
        }
        SentinelCommand::Sentinels => {
            let others = all.iter().filter(|one| !one.is_own);
            reply.array(others.clone().count());
            others.for_each(|one| one.describe(("sentinel", one.port), &[], reply));
        }
        SentinelCommand::CheckQuorum => {
            let usable = format!("{} usable Sentinels.", all.len());
            if node.cluster().is_some_and(|view| !hears_quorum(&view)) {
                let text = format!("NOQUORUM {usable} Not enough nodes are alive for a failover");
                return Err(CommandError::script(&text));
            }
            reply.status(&format!(
                "OK {usable} Quorum and failover authorization can be reached"
            ));
        }
        SentinelCommand::OwnId => {
            let own = all.iter().find(|one| one.is_own);
            reply.bulk(own.ok_or(CommandError::ClusterDown)?.id.as_bytes());
        }
    }
    Ok(())
}

impl Instance {
    /// A single server.
    fn own(client: &ClientState, node: &NodeHandle<'_, '_>) -> Self {
        let config = node.config();
        Self {
            host: match &client.address {
                ClientAddress::Tcp { local, .. } => local.ip().to_canonical().to_string(),
                ClientAddress::Unix(_) => "localhost".to_owned(),
            },
            port: if client.is_encrypted {
                config.tls.port
            } else {
                config.port
            },
            replica_port: 0,
            id: node.facts().run_id,
            is_own: true,
        }
    }
}
