//! What a node that has stopped could not hand over.

use fulmar_cluster::ShardIndex;
use fulmar_cluster::replication::Unsaved;

use crate::process::Process;
use crate::shards::token::Tokens;

/// Logs what was lost with this node. Returns it, unless it is nothing or the whole cluster was stopped. The cores
/// must have ended.
pub(crate) fn report_drain(process: &Process) -> Option<Unsaved> {
    let status = process.cluster.as_ref()?.admin.status();
    if process.snapshots.is_cluster_stop() {
        return None;
    }
    let mut unsaved = status.given_up;
    let mut tokens = Tokens::new(&process.shards);
    for shard in (0..process.config.shards).map(ShardIndex) {
        if tokens.try_take(shard)
            && let Some(replication) = tokens.shard(shard).replication()
        {
            replication.count_unsaved(None, &mut unsaved);
        }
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
