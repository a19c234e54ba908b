//! What clients ask a Sentinel.

use super::ConnectionCommand as Command;
use super::{SentinelCommand, help};
use crate::table::declare::*;

/// Like the map of a cluster, these only tell addresses.
const RULE: &str = "cluster|shards";

#[rustfmt::skip]
pub(crate) const COMMANDS: &[CommandSpec] = &[
    container("sentinel", Group::Cluster)
        .ruled_like(RULE)
        .docs("2.8.4", "That of the subcommand", "A container for the commands of Sentinel's clients"),
    server(("sentinel|get-master-addr-by-name", 3), Group::Cluster, ALWAYS,
        |args| Ok(Command::Sentinel(SentinelCommand::Address, Some(args[2]))))
        .syntax("name")
        .ruled_like(RULE)
        .docs("2.8.4", "O(1)", "Get the address of the master"),
    server(("sentinel|master", 3), Group::Cluster, ALWAYS, |args| Ok(Command::Sentinel(SentinelCommand::Master, Some(args[2]))))
        .syntax("name")
        .ruled_like(RULE)
        .docs("2.8.4", "O(1)", "Describe the master"),
    server(("sentinel|masters", 2), Group::Cluster, ALWAYS, |_| Ok(Command::Sentinel(SentinelCommand::Master, None)))
        .ruled_like(RULE)
        .docs("2.8.4", "O(names)", "Describe the master once for each name in --sentinel-names"),
    server(("sentinel|replicas", 3), Group::Cluster, ALWAYS, |args| Ok(Command::Sentinel(SentinelCommand::Replicas, Some(args[2]))))
        .syntax("name")
        .ruled_like(RULE)
        .docs("5.0.0", "O(nodes)", "Describe the master's replicas"),
    server(("sentinel|slaves", 3), Group::Cluster, ALWAYS, |args| Ok(Command::Sentinel(SentinelCommand::Replicas, Some(args[2]))))
        .syntax("name")
        .ruled_like(RULE)
        .docs("2.8.0", "O(nodes)", "The older name of SENTINEL REPLICAS"),
    server(("sentinel|sentinels", 3), Group::Cluster, ALWAYS, |args| Ok(Command::Sentinel(SentinelCommand::Sentinels, Some(args[2]))))
        .syntax("name")
        .ruled_like(RULE)
        .docs("2.8.4", "O(nodes)", "Describe the other nodes, which also act as Sentinels"),
    server(("sentinel|ckquorum", 3), Group::Cluster, ALWAYS, |args| Ok(Command::Sentinel(SentinelCommand::CheckQuorum, Some(args[2]))))
        .syntax("name")
        .ruled_like(RULE)
        .docs("2.8.4", "O(nodes)", "Tell whether enough nodes are alive for a failover"),
    server(("sentinel|myid", 2), Group::Cluster, ALWAYS, |_| Ok(Command::Sentinel(SentinelCommand::OwnId, None)))
        .ruled_like(RULE)
        .docs("6.2.0", "O(nodes)", "Get the id of this node"),
    server(("sentinel|failover", 3), Group::Cluster, OPERATOR, |args| Ok(Command::Sentinel(SentinelCommand::Failover, Some(args[2]))))
        .syntax("name")
        .ruled_like("cluster|failover")
        .docs("2.8.4", "O(nodes)", "Make a replica the primary of all keys"),
    server(("sentinel|reset", 3), Group::Cluster, OPERATOR, |args| Ok(Command::Sentinel(SentinelCommand::Reset, Some(args[2]))))
        .syntax("pattern")
        .ruled_like("cluster|failover")
        .docs("2.8.4", "O(names)", "Remove dead nodes from the lists of Sentinels and replicas"),
    server(("sentinel|help", 2), Group::Cluster, ALWAYS, help)
        .ruled_like(RULE)
        .docs("6.2.0", "O(1)", "List the subcommands"),
];
