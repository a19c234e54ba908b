//! The metrics of the cluster: this node's state, the lag of its followers, and its decisions.

use std::sync::atomic::AtomicU64;

use fulmar_cluster::placement::Shortage;
use fulmar_shard::FollowerLag;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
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
            "Commands forwarded again because their owner or a connection changed",
            counts.forwards_retried,
        ),
        (
            "forwards_failed",
            "Forwarded commands that got no reply",
            counts.forwards_failed,
        ),
        (
            "hot_copy_reads",
            "Reads of other nodes' hot keys answered here",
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
            "Abandoned provisional branches that this node was part of",
            counts.divergences,
        ),
        (
            "aborted_hand_overs",
            "Primary handovers that timed out",
            counts.aborted_hand_overs,
        ),
        (
            "full_syncs",
            "Ranges sent to a follower in a full sync",
            replication.counts.full_syncs,
        ),
        (
            "divergent_keys",
            "Keys written on this node and then overwritten by another primary's values",
            replication.counts.divergent_keys,
        ),
        (
            "refused_batches",
            "Replication batches from other nodes refused because the topology forbids them",
            replication.counts.refused_batches,
        ),
        (
            "writes_behind",
            "Writes that copies on this node knew they lacked when a failover promoted them",
            replication.counts.writes_behind,
        ),
        (
            "writes_given_up",
            "Confirmed writes that the next primaries had not acknowledged when this node was deposed, or its partition healed",
            counts.writes_given_up,
        ),
        (
            "rolled_back_ranges",
            "Ranges that went on here from an older or incomplete copy, such as a snapshot from before a crash",
            replication.counts.rolled_back_ranges,
        ),
        (
            "invalidated_keys",
            "Cached values dropped here because a discarded write had deleted or replaced them",
            replication.counts.invalidated_keys,
        ),
        (
            "merged_keys",
            "Keys that returning nodes have brought back to ranges that had gone on without them",
            replication.counts.merged_keys,
        ),
        (
            "unmerged_keys",
            "Keys that this node could not bring back, since they were too old or had been written since",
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
    let help = "1 if this node reaches the member through a relay node";
    registry.register("detour", help, detours);
    let Some(view) = shared.views.current() else {
        return;
    };
    let (view, status) = (&view.cluster, view.cluster.status());
    let heard = view.members().iter().filter(|member| member.is_heard());
    let shortage = Shortage::of(view.topology());
    for (name, help, value) in [
        ("epoch", "Epoch of the topology", view.topology().epoch().0),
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
