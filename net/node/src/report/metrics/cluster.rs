//! The metrics of the cluster: this node's state, the lag of its followers, and its decisions.

use std::sync::atomic::AtomicU64;

use fulmar_cluster::placement::Shortage;
use fulmar_shard::FollowerLag;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::Level;
use crate::process::Process;
use crate::report::collect::node_stats;

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Follower {
    follower: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Detour {
    node: String,
    relay: String,
}

/// Adds them, if the node has a cluster.
pub(super) fn register(process: &Process, registry: &mut Registry) {
    let Some(shared) = &process.cluster else {
        return;
    };
    let stats = node_stats(process);
    let (counts, replication) = (&stats.cluster, &stats.shards.replication);
    for (name, help, value) in [
        (
            "forwards_sent",
            "Commands forwarded to other nodes",
            counts.forwards_sent,
        ),
        (
            "forwards_retried",
            "Commands forwarded again because their key's primary, or a connection between nodes, changed",
            counts.forwards_retried,
        ),
        (
            "forwards_failed",
            "Forwarded commands that got no reply",
            counts.forwards_failed,
        ),
        (
            "hot_copy_reads",
            "Reads of other nodes' hot keys that this node answered from a cached reply",
            counts.hot_copy_reads,
        ),
        (
            "elections",
            "Decisions by this node to remove or replace a dead member",
            counts.elections,
        ),
        (
            "lost_ranges",
            "Ranges that lost some or all of their items in failovers decided by this node",
            counts.lost_ranges,
        ),
        (
            "divergences",
            "Times that this node served in a minority whose version of the data (its branch) was later discarded",
            counts.divergences,
        ),
        (
            "aborted_hand_overs",
            "Hand-overs (planned changes of primary) that timed out",
            counts.aborted_hand_overs,
        ),
        (
            "full_syncs",
            "Times that this node began to send all the keys of a range to a follower, to fill its copy",
            replication.counts.full_syncs,
        ),
        (
            "divergent_keys",
            "Keys written on this node and then overwritten by another primary's values",
            replication.counts.divergent_keys,
        ),
        (
            "refused_batches",
            "Batches of replicated writes that this node refused because they conflicted with the topology, for example when the sender was no longer the primary",
            replication.counts.refused_batches,
        ),
        (
            "writes_behind",
            "Writes that this node's replicas were known to be missing when a failover made them primaries",
            replication.counts.writes_behind,
        ),
        (
            "writes_given_up",
            "Writes that this node had confirmed to clients, but that the new primaries had not acknowledged when this node was replaced as primary or its partition healed",
            counts.writes_given_up,
        ),
        (
            "rolled_back_ranges",
            "Ranges that this node resumed serving from an outdated or incomplete copy, such as a snapshot from before a crash",
            replication.counts.rolled_back_ranges,
        ),
        (
            "invalidated_keys",
            "Cached values that this node dropped because they had been deleted or replaced by a write that the cluster later discarded, such as a minority's write",
            replication.counts.invalidated_keys,
        ),
        (
            "merged_keys",
            "Keys that this node restored from the data of a node that returned after the cluster had continued without it",
            replication.counts.merged_keys,
        ),
        (
            "unmerged_keys",
            "Keys that this node could not restore to the cluster when it returned, because they were too old or clients had written them in the meantime",
            replication.counts.unmerged_keys,
        ),
    ] {
        let counter = Counter::<u64, AtomicU64>::default();
        counter.inc_by(value);
        registry.register(name, help, counter);
    }
    register_lags(&replication.followers, registry);
    let detours = Level::<Detour>::default();
    for (node, relay) in shared.detours.all() {
        let label = Detour {
            node: node.to_string(),
            relay: relay.to_string(),
        };
        detours.get_or_create(&label).set(1);
    }
    let help = "1 if this node reaches the member in the label node only through the member in the label relay";
    registry.register("detour", help, detours);
    let unreachable_count = shared.detours.unreachable().len();
    let help = "Members to which this node can't open a connection, not even through a third node";
    registry.register(
        "members_unreachable",
        help,
        ConstGauge::new(unreachable_count as u64),
    );
    let Some(view) = shared.views.current() else {
        return;
    };
    let (view, status) = (&view.cluster, view.cluster.status());
    let heard = view.members().iter().filter(|member| member.is_heard());
    let shortage = Shortage::of(view.topology());
    for (name, help, value) in [
        (
            "epoch",
            "Version number of the topology; it rises with each change",
            view.topology().epoch().0,
        ),
        (
            "members",
            "Members of the cluster",
            view.members().len() as u64,
        ),
        (
            "members_heard",
            "Members heard from recently, including this node",
            heard.count() as u64,
        ),
        (
            "shortage_copies",
            "Ranges that have fewer complete copies than they should",
            shortage.ranges_short_of_copies as u64,
        ),
        (
            "shortage_zones",
            "Ranges that have two copies in one zone",
            shortage.ranges_sharing_a_zone as u64,
        ),
        (
            "provisional",
            "1 if this node is serving without a quorum",
            u64::from(status.is_provisional),
        ),
        (
            "refuses_writes",
            "1 if this node has no quorum and refuses writes",
            u64::from(status.refuses_writes),
        ),
        (
            "ready",
            "1 if this node is a member and its copies are complete",
            u64::from(status.is_ready && process.merges_count() == 0),
        ),
    ] {
        let gauge = Gauge::<u64, AtomicU64>::default();
        gauge.set(value);
        registry.register(name, help, gauge);
    }
}

fn register_lags(followers: &[FollowerLag], registry: &mut Registry) {
    let [entries, bytes, ms] = [(); 3].map(|()| Level::<Follower>::default());
    for lag in followers {
        let label = Follower {
            follower: lag.node.to_string(),
        };
        entries.get_or_create(&label).set(lag.entries);
        bytes.get_or_create(&label).set(lag.bytes);
        ms.get_or_create(&label).set(lag.ms);
    }
    for (name, help, family) in [
        (
            "replication_lag_entries",
            "Writes that a follower has not acknowledged and that a failover to it would lose",
            entries,
        ),
        (
            "replication_lag_bytes",
            "Estimated bytes of the writes that a follower has not acknowledged",
            bytes,
        ),
        (
            "replication_lag_milliseconds",
            "Upper bound on the age of the oldest write that a follower has not acknowledged",
            ms,
        ),
    ] {
        registry.register(name, help, family);
    }
}
