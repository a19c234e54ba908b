//! Commands of a cluster's clients and operators.

use fulmar_cluster::Layout;
use fulmar_protocol::CommandError;
use fulmar_protocol::command::number;

use super::ConnectionCommand as Command;
use super::{ClusterCommand, ClusterMap, help};
use crate::arguments::integer;
use crate::guards;
use crate::table::declare::*;

const CLUSTER_OPERATOR: Flags = Flags::ADMIN.and(Flags::STALE);
const CLUSTER_CHANGE: Flags = CLUSTER_OPERATOR.and(Flags::NO_ASYNC_LOADING);
const BETWEEN_NODES: Flags = Flags::ADMIN.and(Flags::NO_SCRIPT).and(FAST);
const GUARDED: Keys = Keys::One(KeySpec::at(2, &["RW", "update"]));

#[rustfmt::skip]
pub(crate) const COMMANDS: &[CommandSpec] = &[
    container("cluster", Group::Cluster)
        .docs("3.0.0", "That of the subcommand", "Inspect and operate the cluster"),
    server(("cluster|count-failure-reports", 3), Group::Cluster, CLUSTER_OPERATOR,
        |args| Ok(Command::Cluster(ClusterCommand::CountFailureReports { id: args[2] })))
        .syntax("node-id")
        .tips(&["nondeterministic_output"])
        .docs("3.0.0", "O(nodes)", "Tell whether a node is suspected to be dead"),
    server(("cluster|countkeysinslot", 3), Group::Cluster, Flags::STALE,
        |args| Ok(Command::Cluster(ClusterCommand::CountKeysInSlot { slot: args[2] })))
        .syntax("slot")
        .with_all_shards()
        .docs("3.0.0", "O(keys of its range)", "Count the keys that this node has in a slot"),
    server(("cluster|failover", -2), Group::Cluster, CLUSTER_CHANGE,
        |args| Ok(Command::Cluster(ClusterCommand::Failover { argv: args })))
        .syntax("[FORCE|TAKEOVER]")
        .docs("3.0.0", "O(1)", "Make this node the primary of all ranges that it replicates"),
    server(("cluster|getkeysinslot", 4), Group::Cluster, Flags::STALE,
        |args| Ok(Command::Cluster(ClusterCommand::GetKeysInSlot { slot: args[2], count: args[3] })))
        .syntax("slot count")
        .with_all_shards()
        .tips(&["nondeterministic_output"])
        .docs("3.0.0", "O(keys of its range)", "List the keys that this node has in a slot"),
    read(("cluster|keyversion", 3), Group::Cluster, BETWEEN_NODES, Keys::One(KeySpec::at(2, &["RO"])), guards::reply_version)
        .reads_strings(|_| true)
        .syntax("key")
        .ruled_like("cluster|setslot")
        .docs(FULMAR, "O(1)", "Internal: return a key's version to the node whose client WATCHes the key"),
    write(("cluster|reserve", 5), Group::Cluster, BETWEEN_NODES, Repeat::Never, GUARDED, guards::reserve)
        .syntax("key owner version")
        .ruled_like("cluster|setslot")
        .docs(FULMAR, "O(1)", "Internal: reserve a key's range for a transaction, so that other writes wait"),
    write(("cluster|release", 5), Group::Cluster, BETWEEN_NODES, Repeat::Never, GUARDED, guards::release)
        .reads_strings(guards::compares_value)
        .syntax("key owner version")
        .ruled_like("cluster|setslot")
        .docs(FULMAR, "O(1)", "Internal: end a CLUSTER RESERVE when its transaction is executed"),
    write(("cluster|delstep", -7), Group::Cluster, BETWEEN_NODES, Repeat::Never, GUARDED, crate::data::matching::step)
        .syntax("key cursor count (DELETE|COUNT) pattern...")
        .ruled_like("cluster|reset")
        .docs(FULMAR, "O(1)", "Internal: run one step of another node's DELMATCH, in the range that contains the given key"),
    read(("cluster|dumpstep", 4), Group::Cluster, BETWEEN_NODES, Keys::One(KeySpec::at(2, &["RO", "access"])), crate::data::dump::range_step::step)
        .syntax("key cursor")
        .ruled_like("sync")
        .docs(FULMAR, "O(1)", "Internal: for another node's SYNC, dump the next keys of the range that contains the given key"),
    read(("cluster|dumppart", 4), Group::Cluster, BETWEEN_NODES, Keys::One(KeySpec::at(2, &["RO", "access"])), crate::data::dump::range_step::part)
        .syntax("key cursor")
        .ruled_like("sync")
        .docs(FULMAR, "O(1) for each part after the first", "Internal: dump a part of a large key, for fulmar export or another node's SYNC"),
    server(("cluster|myshardid", 2), Group::Cluster, Flags::STALE, |_| Ok(Command::Cluster(ClusterCommand::MyShardId)))
        .ruled_like("cluster|myid")
        .tips(&["nondeterministic_output"])
        .docs("7.2.0", "O(1)", "Tell this node's Redis Cluster shard id, which is the same at its RESP port and its replica port"),
    server(("cluster|info", 2), Group::Cluster, Flags::STALE, |_| Ok(Command::Cluster(ClusterCommand::Info)))
        .tips(&["nondeterministic_output"])
        .docs("3.0.0", "O(1)", "Report the cluster's state as this node sees it"),
    server(("cluster|keyslot", 3), Group::Cluster, Flags::STALE,
        |args| Ok(Command::Cluster(ClusterCommand::KeySlot { key: args[2] })))
        .syntax("key")
        .docs("3.0.0", "O(bytes)", "Compute a key's slot"),
    server(("cluster|myid", 2), Group::Cluster, Flags::STALE, |_| Ok(Command::Cluster(ClusterCommand::MyId)))
        .docs("3.0.0", "O(1)", "Tell this node's id in the slot map"),
    server(("cluster|nodes", 2), Group::Cluster, Flags::STALE,
        |_| Ok(Command::Cluster(ClusterCommand::Map(ClusterMap::Nodes))))
        .tips(&["nondeterministic_output"])
        .docs("3.0.0", "O(ranges)", "Show the slot map as lines of text"),
    server(("cluster|replicas", 3), Group::Cluster, CLUSTER_OPERATOR,
        |args| Ok(Command::Cluster(ClusterCommand::Replicas { id: args[2] })))
        .syntax("node-id")
        .tips(&["nondeterministic_output"])
        .docs("5.0.0", "O(ranges)", "List a primary's replicas in the format of CLUSTER NODES"),
    server(("cluster|shards", 2), Group::Cluster, Flags::STALE,
        |_| Ok(Command::Cluster(ClusterCommand::Map(ClusterMap::Shards))))
        .tips(&["nondeterministic_output"])
        .docs("7.0.0", "O(ranges)", "Show the slot map, grouped by primary"),
    server(("cluster|slaves", 3), Group::Cluster, CLUSTER_OPERATOR,
        |args| Ok(Command::Cluster(ClusterCommand::Replicas { id: args[2] })))
        .syntax("node-id")
        .tips(&["nondeterministic_output"])
        .deprecated("5.0.0", "`CLUSTER REPLICAS`")
        .docs("3.0.0", "O(ranges)", "An older name of CLUSTER REPLICAS"),
    server(("cluster|slots", 2), Group::Cluster, Flags::STALE,
        |_| Ok(Command::Cluster(ClusterCommand::Map(ClusterMap::Slots))))
        .tips(&["nondeterministic_output"])
        .deprecated("7.0.0", "`CLUSTER SHARDS`")
        .docs("3.0.0", "O(ranges)", "Show the slot map as a list of slot ranges"),
    server(("cluster|help", 2), Group::Cluster, ALWAYS, help)
        .docs("5.0.0", "O(1)", "List the subcommands"),
    server(("cluster|adopt", 2), Group::Cluster, CLUSTER_CHANGE, |_| Ok(Command::Cluster(ClusterCommand::Adopt)))
        .ruled_like("cluster|failover")
        .docs(FULMAR, "O(1)", "Turn the minority that this node belongs to into a separate cluster"),
    server(("cluster|branch", 2), Group::Cluster, CLUSTER_CHANGE, |_| Ok(Command::Cluster(ClusterCommand::Branch)))
        .ruled_like("cluster|failover")
        .docs(FULMAR, "O(1)", "For 10 seconds, allow this node to start serving without a quorum, despite --minority refuse"),
    server(("cluster|digest", -3), Group::Cluster, CLUSTER_OPERATOR.and(Flags::NO_MULTI),
        |args| Ok(Command::Cluster(ClusterCommand::Digest { ranges: &args[2..] })))
        .syntax("range...")
        .with_all_shards()
        .ruled_like("cluster|replicas")
        .tips(&["nondeterministic_output"])
        .docs(
            FULMAR,
            "O(keys of the ranges), in steps between which other commands run",
            "Compute a checksum of this node's copy of each given range",
        ),
    server(("cluster|drain", 2), Group::Cluster, CLUSTER_CHANGE, |_| Ok(Command::Cluster(ClusterCommand::Drain)))
        .ruled_like("cluster|failover")
        .docs(FULMAR, "O(1)", "Hand this node's ranges over to other nodes, and stop this node"),
    server(("cluster|freeze", 2), Group::Cluster, CLUSTER_CHANGE, |_| Ok(Command::Cluster(ClusterCommand::Freeze)))
        .with_all_shards()
        .ruled_like("cluster|failover")
        .docs(FULMAR, "O(1)", "Pause this node's writes for 3 seconds, so that all nodes can stop in a consistent state"),
    server(("cluster|plain", 2), Group::Cluster, ALWAYS_FAST, |_| Ok(Command::Cluster(ClusterCommand::Plain)))
        .ruled_like("cluster|keyslot")
        .docs(FULMAR, "O(1)", "Make this connection a plain client, which can use any key at this node"),
    server(("cluster|layout", -3), Group::Cluster, CLUSTER_CHANGE, |args| Ok(Command::Cluster(ClusterCommand::Layout(layout(&args[2..])?))))
        .syntax("(SPREAD|WHOLE) [FORCE]")
        .with_all_shards()
        .ruled_like("cluster|failover")
        .docs(FULMAR, "O(1)", "Spread the keys over all nodes, or make one node the primary of all keys"),
    server(("cluster|rebalance", -2), Group::Cluster, CLUSTER_CHANGE,
        |args| Ok(Command::Cluster(ClusterCommand::Rebalance { options: &args[2..] })))
        .syntax("[LIMIT count|CANCEL]")
        .ruled_like("cluster|failover")
        .docs(FULMAR, "O(1)", "Start, slow down or pause the rebalancing of ranges across nodes"),
    server(("cluster|status", 2), Group::Cluster, CLUSTER_OPERATOR, |_| Ok(Command::Cluster(ClusterCommand::Status)))
        .with_all_shards()
        .ruled_like("cluster|replicas")
        .tips(&["nondeterministic_output"])
        .docs(
            FULMAR,
            "O(ranges + copies)",
            "Report the state of the cluster as JSON",
        ),
    server(("readonly", 1), Group::Cluster, ALWAYS_FAST, |_| Ok(Command::ReadOnly))
        .only_categories(&[Category::Connection])
        .docs("3.0.0", "O(1)", "Let this connection read from replicas"),
    server(("readwrite", 1), Group::Cluster, ALWAYS_FAST, |_| Ok(Command::ReadWrite))
        .only_categories(&[Category::Connection])
        .docs("3.0.0", "O(1)", "Undo READONLY"),
    server(("asking", 1), Group::Cluster, Flags::FAST, |_| Ok(Command::Asking))
        .only_categories(&[Category::Connection])
        .docs("3.0.0", "O(1)", "Reply with OK, for clients that handle ASK redirects"),
    server(("wait", 3), Group::Generic, SLOW, wait)
        .syntax("count timeout-ms")
        .only_categories(&[Category::Connection])
        .tips(&["request_policy:all_shards", "response_policy:agg_min"])
        .docs("3.0.0", "O(1)", "Block until replicas have this connection's writes"),
];

/// Redis takes any number of replicas, and no negative timeout.
fn wait<'a>(args: &'a [&'a [u8]]) -> Parsed<Command<'a>> {
    let replicas = integer(args[1])?;
    let timeout_ms = number::parse_i64(args[2]).ok_or(CommandError::TimeoutNotAnInteger)?;
    Ok(Command::Wait {
        replicas,
        timeout_ms: u64::try_from(timeout_ms).map_err(|_| CommandError::TimeoutNegative)?,
    })
}

/// One node can't tell whether the keys of all will fit.
fn layout(args: &[&[u8]]) -> Result<Layout, CommandError> {
    match (Layout::named(args[0]), &args[1..]) {
        (Some(Layout::Whole), []) => Err(CommandError::Other(
            "the layout 'whole' puts all keys on one node, and evicts those that don't fit; use `fulmar cluster layout whole`, which first checks that they fit, or add FORCE",
        )),
        (Some(layout), []) => Ok(layout),
        (Some(layout), [word]) if word.eq_ignore_ascii_case(b"FORCE") => Ok(layout),
        _ => Err(CommandError::Syntax),
    }
}
