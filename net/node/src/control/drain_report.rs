//! What a node that has stopped could not hand over.

use fulmar_cluster::replication::Unsaved;
use fulmar_cluster::{RANGES_COUNT, ShardIndex};

use crate::process::Process;
use crate::shards::token::Tokens;

/// Logs what was lost with this node. Returns it, unless it is nothing or the whole cluster was stopped. The cores
/// must have ended.
pub(crate) fn report_drain(process: &Process) -> Option<Unsaved> {
    let status = process.cluster.as_ref()?.admin.status();
    if process.snapshots.is_cluster_stop() {
        return None;
    }
    let (mut unsaved, mut bytes) = (status.given_up, 0);
    let mut tokens = Tokens::new(&process.shards);
    for shard in (0..process.config.shards).map(ShardIndex) {
        if tokens.try_take(shard)
            && let Some(replication) = tokens.shard(shard).replication()
        {
            replication.count_unsaved(None, &mut unsaved);
            let stats = tokens.shard(shard).cache().stats();
            bytes += stats.key_bytes + stats.value_bytes;
        }
    }
    if let Some(mib) =
        heir_memory_mib(process).filter(|&mib| mib < bytes >> 20 && status.has_handed_over_all)
    {
        tracing::warn!(
            "the new primary has only {mib} MiB for {} MiB of keys, so it probably lacks some",
            bytes >> 20
        );
        unsaved.ranges = RANGES_COUNT.into();
    }
    if unsaved == Unsaved::default() {
        return None;
    }
    let Unsaved { ranges, writes } = unsaved;
    if status.is_cluster_stopping {
        tracing::info!("no member stays, so the cluster's keys are gone");
        return None;
    }
    tracing::warn!(
        ranges,
        writes,
        "the drain gave up {ranges} ranges without a complete copy elsewhere, and {writes} writes to others that no \
         copy had confirmed"
    );
    Some(unsaved)
}

/// The memory of the sole primary, unless flash may hold what does not fit there.
fn heir_memory_mib(process: &Process) -> Option<u64> {
    let view = process
        .cluster
        .as_ref()?
        .views
        .current()
        .filter(|_| process.flash.is_none())?;
    view.topology()
        .member(view.topology().sole_primary()?)?
        .memory_mib
        .map(u64::from)
}
