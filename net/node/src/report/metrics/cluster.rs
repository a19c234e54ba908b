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
            "Commands that could not be forwarded, or that got no reply from the other node. Some of them may have been executed",
            counts.forwards_failed,
        ),
        (
            "hot_copy_reads",
            "Reads of other nodes' hot keys that this node answered from a cached reply",
            counts.hot_copy_reads,
        ),
        (
            "elections",
            "Times that the cluster removed or replaced a dead member at this node's proposal",
            counts.elections,
        ),
        (
            "lost_ranges",
            "Ranges that lost some or all of their items in a failover. Only the node that proposed the failover counts them",
            counts.lost_ranges,
        ),
        (
            "divergences",
            "Times that this node stopped serving clients as part of a minority. The minority's writes are then discarded, except after fulmar cluster adopt",
            counts.divergences,
        ),
        (
            "aborted_hand_overs",
            "Ranges whose hand-over (planned change of primary) timed out. Each attempt counts",
            counts.aborted_hand_overs,
        ),
        (
            "full_syncs",
            "Times that this node began to send all the keys of a range to a follower, to fill its copy",
            replication.counts.full_syncs,
        ),
        (
            "divergent_keys",
            "Keys whose last writes this node discarded. It had executed the writes as the primary, but the next primary did not have them",
            replication.counts.divergent_keys,
        ),
        (
            "refused_batches",
            "Batches of replicated writes that this node refused because they conflicted with the topology, for example when the sender was no longer the primary",
            replication.counts.refused_batches,
        ),
        (
            "writes_behind",
            "Writes that this node had not received when a failover made it the primary of their range. Only writes that the old primary had announced are counted",
            replication.counts.writes_behind,
        ),
        (
            "writes_given_up",
            "Writes that this node reported to clients as successful, but that may be lost. The new primaries had not acknowledged them when they replaced this node, or when a partition healed",
            counts.writes_given_up,
        ),
        (
            "rolled_back_ranges",
            "Ranges that this node resumed serving from an outdated or incomplete copy, such as a snapshot from before a crash",
            replication.counts.rolled_back_ranges,
        ),
        (
            "invalidated_keys",
            "Evictable keys that this node removed because their values may be outdated. A client had deleted or replaced them on another node, for example in a minority, and the cluster did not keep that write",
            replication.counts.invalidated_keys,
        ),
        (
            "merged_keys",
            "Keys that this node restored from another node's data, when that node rejoined the cluster",
            replication.counts.merged_keys,
        ),
        (
            "unmerged_keys",
            "Keys that this node still had when it rejoined the cluster, but could not restore. Clients had written them in the meantime, they were too old or too large, or their database no longer existed. A primary also counts its own keys that were deleted or lost elements when such a node returned",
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
    let help = "1 if this node can reach a member only through a third node. The label node names the member, and the label relay names the third node";
    registry.register("detour", help, detours);
    let unreachable_count = shared.detours.unreachable().len();
    let help = "Members whose heartbeats arrive, but to which this node can't open a connection, not even through a third node";
    registry.register(
        "members_unreachable",
        help,
        ConstGauge::new(unreachable_count as u64),
    );
    // A node that has never joined has no view, and must raise the alert too.
    let view = shared.views.current();
    let is_ready =
        (view.as_ref()).is_some_and(|view| view.cluster.status().is_ready) && process.is_synced();
    let help = "1 if this node is serving as a member and its copies are complete. A node that has rejoined the cluster must also have sent the keys that it still had to their primaries";
    registry.register("ready", help, ConstGauge::new(u64::from(is_ready)));
    let Some(view) = view else {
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
            "Ranges that have two or more complete copies on nodes with the same --zone",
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
            "Writes that a follower has not acknowledged. A failover to that follower could lose them",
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
