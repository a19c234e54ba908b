//! What clients of Sentinel ask. Any node serves any key, so the "master" can be any live member. All nodes name the
//! same one, since some clients go by the announcement of whichever node they have subscribed to.

use fulmar_cluster::FormatLevel;
use fulmar_cluster::coordinator::timing::SILENT_MS;
use fulmar_commands::is;
use fulmar_commands::server::SentinelCommand;
use fulmar_commands::table::{CommandSpec, Flags};
use fulmar_protocol::command::glob;
use fulmar_protocol::{CommandError, ReplySink};

use super::NodeHandle;
use crate::client::state::ClientState;
use crate::cluster::map::sentinel::{FAILOVER_MS_MAX, Instance, quorum_of};
use crate::cluster::map::view::ClusterView;
use crate::cluster::operator_requests::AdminRequest;
use crate::host::socket::ClientAddress;
use crate::locks::lock;
use crate::process::Process;
use crate::report::collect::node_stats;
use crate::report::facts::NodeConfig;
use crate::report::replication::ShownRole;

/// What INFO shows without a password.
pub(super) const OPEN_SECTIONS: &[&[u8]] = &[b"server", b"sentinel"];
/// The memory for the subscriptions of a client without one.
const OPEN_SUBSCRIPTIONS_BYTES_MAX: usize = 16 << 10;
/// Clients go on to the next Sentinel after this error, and some after no other.
const UNKNOWN: &str = "IDONTKNOW This node has not joined its cluster yet";

/// Whether `--open-sentinel` lets a client send this without a password.
pub(crate) fn is_open_to(client: &ClientState, spec: &CommandSpec, args: &[&[u8]]) -> bool {
    client.is_at_open_sentinel
        && match spec.name {
            "ping" | "echo" | "info" | "role" | "unsubscribe" | "punsubscribe" => true,
            "client|id" | "client|getname" | "client|setname" | "client|setinfo" => true,
            "subscribe" | "psubscribe" => client.subscriptions.bytes < OPEN_SUBSCRIPTIONS_BYTES_MAX,
            // rueidis turns it on everywhere. Without BCAST it tells only of keys that the client has read.
            "client|tracking" => args[3..]
                .iter()
                .all(|word| is(word, b"OPTIN") || is(word, b"OPTOUT")),
            name => name.starts_with("sentinel|") && !spec.flags.contains(Flags::ADMIN),
        }
}

fn hears_quorum(view: &ClusterView) -> bool {
    let topology = view.topology();
    topology.is_quorum(|id| (topology.rank(id)).is_some_and(|rank| view.members()[rank].is_heard()))
}

/// Whether the node calls itself a Sentinel to this client. A port that also serves as the master's must not.
pub(crate) fn is_sentinel_for(client: &ClientState, process: &Process) -> bool {
    let is_separate = |&port: &u16| port != process.port && Some(port) != process.tls_port;
    client
        .address
        .is_at_port(process.config.sentinel_port.filter(is_separate))
}

pub(super) fn reply_role(config: &NodeConfig, reply: &mut dyn ReplySink) {
    reply.array(2);
    reply.bulk(b"sentinel");
    reply.array(config.sentinel_names.len());
    for name in &config.sentinel_names {
        reply.bulk(name.as_bytes());
    }
}

/// The nodes, the master first.
pub(super) fn instances(client: &ClientState, node: &NodeHandle<'_, '_>) -> Vec<Instance> {
    let Some(shared) = &node.process().cluster else {
        return vec![Instance::own(client, node)];
    };
    node.cluster().map_or_else(Vec::new, |view| {
        let sentinels = lock(&shared.sentinels);
        sentinels.with_absent(Instance::all_in(&view, &sentinels, client.is_encrypted))
    })
}

pub(super) fn answer(
    (command, name): (SentinelCommand, Option<&[u8]>),
    client: &ClientState,
    node: &NodeHandle<'_, '_>,
    reply: &mut dyn ReplySink,
) -> Result<(), CommandError> {
    let config = node.config();
    // StackExchange.Redis sends SENTINEL MASTERS to each server, and gives no keys to one that answers.
    let is_at_sentinel = client.address.is_at_port(config.sentinel_port);
    if (command, name) == (SentinelCommand::Master, None) && !is_at_sentinel {
        return Err(CommandError::unknown_command(&[b"SENTINEL", b"MASTERS"]));
    }
    let all = instances(client, node);
    let Some((master, others)) = all.split_first() else {
        // redis-py passes any error on to its application.
        return match (command, name) {
            (SentinelCommand::Master, None) => {
                reply.array(0);
                Ok(())
            }
            _ => Err(CommandError::script(UNKNOWN)),
        };
    };
    let replicas = Vec::from_iter(others.iter().filter(|one| one.is_replica));
    let shared = node.process().cluster.as_ref();
    let sentinels = shared.map_or_default(|shared| lock(&shared.sentinels).clone());
    let names = config.sentinel_names.iter();
    let names: Vec<_> = names
        .filter(|one| name.is_none_or(|name| name == one.as_bytes()))
        .collect();
    let [port, others_count, replicas_count] =
        [master.port.into(), others.len(), replicas.len()].map(|number| number.to_string());
    match command {
        SentinelCommand::Reset => {
            let is_meant = |one: &&String| glob::is_match(name.unwrap_or_default(), one.as_bytes());
            let count = config.sentinel_names.iter().filter(is_meant).count();
            if let Some(shared) = shared.filter(|_| count > 0) {
                lock(&shared.sentinels).absent.clear();
            }
            reply.integer(count.try_into().unwrap_or(i64::MAX));
        }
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
            let quorum = quorum_of(&all).to_string();
            let epoch = node
                .cluster()
                .zip(master.member)
                .map_or(0, |(view, (id, _))| view.config_epoch(id).0);
            let [epoch, down_ms, failover_ms] =
                [epoch, SILENT_MS, FAILOVER_MS_MAX].map(|number| number.to_string());
            let flags = match master.member {
                _ if master.is_down => "s_down,master,disconnected",
                Some((id, _)) if sentinels.disconnected == Some(id) => "master,disconnected",
                _ => "master",
            };
            for name in names {
                let more = [
                    ("name", name.as_str()),
                    ("role-reported", "master"),
                    ("num-slaves", &replicas_count),
                    ("num-other-sentinels", &others_count),
                    ("quorum", &quorum),
                    ("config-epoch", &epoch),
                    ("down-after-milliseconds", &down_ms),
                    ("failover-timeout", &failover_ms),
                    ("parallel-syncs", &replicas_count),
                    (
                        "last-ok-ping-reply",
                        if master.is_down { &down_ms } else { "0" },
                    ),
                ];
                master.describe((flags, master.port), &more, reply);
            }
        }
        SentinelCommand::Replicas => reply_replicas(&replicas, master, node, reply),
        SentinelCommand::Sentinels => {
            let port_of = |one: &Instance| match is_sentinel_for(client, node.process()) {
                true => sentinels.ports.get(&one.member?).copied(),
                false => Some(one.port),
            };
            let others = all
                .iter()
                .filter(|one| !one.is_own)
                .filter_map(|one| Some((one, port_of(one)?)));
            reply.array(others.clone().count());
            for (one, port) in others {
                let flags = if one.is_down {
                    "s_down,sentinel,disconnected"
                } else {
                    "sentinel"
                };
                one.describe((flags, port), &[], reply);
            }
        }
        SentinelCommand::CheckQuorum => {
            let usable = format!(
                "{} usable Sentinels.",
                all.iter().filter(|one| !one.is_down).count()
            );
            if node.cluster().is_some_and(|view| !hears_quorum(&view)) {
                let text = format!("NOQUORUM {usable} Not enough nodes are alive for a failover");
                return Err(CommandError::script(&text));
            }
            reply.status(&format!(
                "OK {usable} Quorum and failover authorization can be reached"
            ));
        }
        SentinelCommand::Failover => {
            fail_over(&replicas, node)?;
            reply.ok();
        }
        SentinelCommand::OwnId => {
            let own = all.iter().find(|one| one.is_own);
            reply.bulk(
                own.ok_or_else(|| CommandError::script(UNKNOWN))?
                    .id
                    .as_bytes(),
            );
        }
    }
    Ok(())
}

/// Clients skip those that are flagged, and exporters count them.
fn reply_replicas(
    replicas: &[&Instance],
    master: &Instance,
    node: &NodeHandle<'_, '_>,
    reply: &mut dyn ReplySink,
) {
    let (view, stats, port) = (
        node.cluster(),
        node_stats(node.process()).shards.replication,
        master.port.to_string(),
    );
    reply.array(replicas.len());
    for one in replicas {
        let (flags, link, offset) = match one.member.filter(|_| !one.is_down) {
            Some((id, _)) => (
                "slave",
                "ok",
                ShownRole::offset_of(id, view.as_deref(), &stats),
            ),
            None => ("s_down,slave,disconnected", "err", 0),
        };
        let more = [
            ("role-reported", "slave"),
            ("master-link-status", link),
            ("master-host", &master.host),
            ("master-port", &port),
            // Redis's default: any replica may be promoted.
            ("slave-priority", "100"),
            ("slave-repl-offset", &offset.to_string()),
        ];
        one.describe((flags, one.replica_port), &more, reply);
    }
}

/// Begins a planned hand-over to one of the replicas, which loses no write.
fn fail_over(replicas: &[&Instance], node: &NodeHandle<'_, '_>) -> Result<(), CommandError> {
    let chosen = replicas
        .iter()
        .filter(|one| !one.is_down)
        .max_by_key(|one| one.is_own)
        .and_then(|one| one.member);
    let view = node
        .cluster()
        .filter(|view| hears_quorum(view) && !view.status().is_provisional);
    match view.zip(chosen) {
        None => Err(CommandError::script(
            "NOGOODSLAVE No suitable replica to promote",
        )),
        Some((view, (id, _)))
            if id != view.own() && view.topology().format_level() < FormatLevel::BACKUPS =>
        {
            Err(CommandError::Other(
                "the cluster is below format level 4; run `fulmar cluster failover` at the replica that should become the primary",
            ))
        }
        Some((_, (id, _))) => node.submit(AdminRequest::FailOverTo(id)),
    }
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
            member: None,
            id: node.facts().run_id,
            is_own: true,
            is_replica: false,
            is_down: false,
        }
    }
}
