//! What clients of Sentinel ask. Any node serves any key, so the "master" can be any live member. All nodes name the most
//! senior one, since some clients go by the announcement of whichever node they have subscribed to.

use fulmar_commands::server::SentinelCommand;
use fulmar_protocol::{CommandError, ReplySink};

use super::{ClientAddress, ClientState, ClusterView, MemberView, Node};

/// A live node as a client reaches it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Instance {
    host: String,
    port: u16,
    replica_port: u16,
    id: String,
    is_own: bool,
}

impl Instance {
    /// The live members, by seniority.
    pub(crate) fn all_in(view: &ClusterView, is_encrypted: bool) -> impl Iterator<Item = Self> {
        let is_live = |(_, one): &(_, &MemberView)| one.is_heard() && !one.host().is_empty();
        let members = view.topology().members().iter().zip(view.members());
        members.filter(is_live).map(move |(member, one)| {
            let ports = one.ports();
            Self {
                host: one.host().to_owned(),
                port: (ports.tls.filter(|_| is_encrypted).or(ports.replaced_resp))
                    .unwrap_or(ports.resp),
                replica_port: ports.replica,
                id: format!("{}{}{:08}", view.topology().cluster(), member.id, 0),
                is_own: member.id == view.own(),
            }
        })
    }

    /// A single server.
    fn own(client: &ClientState, node: &dyn Node) -> Self {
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

    /// The message of `+switch-master`, if `next` is another node.
    pub(crate) fn switch_to(&self, next: &Self, name: &str) -> Option<String> {
        let [old, new] = [self, next].map(|one| format!("{} {}", one.host, one.port));
        (old != new).then(|| format!("{name} {old} {new}"))
    }

    fn describe(
        &self,
        (flags, port): (&str, u16),
        more: &[(&str, &str)],
        reply: &mut dyn ReplySink,
    ) {
        let (address, port) = (format!("{}:{port}", self.host), port.to_string());
        let name = more.iter().find(|(field, _)| *field == "name");
        let first = [
            *name.unwrap_or(&("name", &address)),
            ("ip", &self.host),
            ("port", &port),
            ("runid", &self.id),
            ("flags", flags),
        ];
        let rest = more.iter().filter(|(field, _)| *field != "name");
        reply.map(first.len() + rest.clone().count());
        for (field, value) in first.iter().chain(rest) {
            reply.bulk(field.as_bytes());
            reply.bulk(value.as_bytes());
        }
    }
}

fn hears_quorum(view: &ClusterView) -> bool {
    let topology = view.topology();
    topology.is_quorum(|id| (topology.rank(id)).is_some_and(|rank| view.members()[rank].is_heard()))
}

pub(super) fn answer(
    (command, name): (SentinelCommand, Option<&[u8]>),
    client: &ClientState,
    node: &dyn Node,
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
