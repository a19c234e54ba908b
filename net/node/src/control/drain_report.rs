//! What a node that has stopped could not hand over.

use fulmar_cluster::ShardIndex;
use fulmar_cluster::replication::Unsaved;

use super::capacity::report_small_primaries;
use crate::process::Process;
use crate::shards::token::Tokens;

/// Logs what was lost with this node. Returns it, unless it is nothing or the whole cluster was stopped. The cores
/// must have ended.
pub(crate) fn report_drain(process: &Process) -> Option<Unsaved> {
    let shared = process.cluster.as_ref()?;
    let status = shared.admin.status();
    if process.snapshots.is_cluster_stop() {
        return None;
    }
    let (mut unsaved, mut bytes, mut ranges_count) = (status.given_up, 0, 0);
    let mut tokens = Tokens::of_guest(&process.shards);
    for shard in (0..process.config.shards).map(ShardIndex) {
        if tokens.try_take(shard)
            && let Some(replication) = tokens.shard(shard).replication()
        {
            replication.count_unsaved(None, &mut unsaved);
            unsaved.ranges += replication.unfinished_late_copies_count() as u64;
            ranges_count += replication.complete_ranges().iter().count() as u64;
            let stats = tokens.shard(shard).cache().stats();
            bytes += stats.key_bytes + stats.value_bytes;
        }
    }
    if let Some(view) = shared.views.current().filter(|_| ranges_count > 0) {
        let crowded_count = report_small_primaries(process, view.topology(), bytes, ranges_count);
        unsaved.ranges = unsaved.ranges.max(crowded_count.min(ranges_count));
    }
    if let Some(before) = status.unmerged_before {
        unsaved.writes += process.total(|counters| &counters.unmerged_keys) - before;
    }
    if unsaved == Unsaved::default() {
        return None;
    }
    let Unsaved { ranges, writes } = unsaved;
    if status.is_cluster_stopping {
        tracing::info!("all nodes are stopping, so none takes over the keys, and they are gone");
        return None;
    }
    tracing::warn!(
        ranges,
        writes,
        "the drain gave up {ranges} ranges without a complete copy elsewhere, and {writes} writes to other ranges that no replica had acknowledged"
    );
    Some(unsaved)
}
