//! The nodes that this one reaches through other nodes, reported by all cores, for the log, the status and
//! the metrics.

use std::sync::Mutex;

use fulmar_cluster::{NodeId, ShardIndex};

use crate::locks::lock;

/// A core, a node that it reaches indirectly, and the node between them.
type Detour = (ShardIndex, NodeId, NodeId);

/// The detours of all cores.
#[derive(Debug, Default)]
pub(crate) struct Detours(Mutex<Vec<Detour>>);

impl Detours {
    /// Replaces the detours of a core. Logs the first detour to a node, and the end of the last one.
    pub(crate) fn set(&self, core: ShardIndex, detours: impl Iterator<Item = (NodeId, NodeId)>) {
        let now: Vec<Detour> = detours.map(|(node, relay)| (core, node, relay)).collect();
        let mut all = lock(&self.0);
        if now.is_empty() && all.iter().all(|detour| detour.0 != core) {
            return;
        }
        let before = all.clone();
        all.retain(|detour| detour.0 != core);
        all.extend(now);
        let has = |detours: &[Detour], node| detours.iter().any(|detour| detour.1 == node);
        for &(_, node, relay) in all.iter().filter(|detour| !has(&before, detour.1)) {
            tracing::warn!(
                "node {:016x} can't be reached directly: its traffic is relayed by node {:016x}",
                node.0,
                relay.0
            );
        }
        for &(_, node, _) in before.iter().filter(|detour| !has(&all, detour.1)) {
            tracing::info!("node {:016x} is reached directly again", node.0);
        }
    }

    /// The nodes that are reached through others, and through which; without duplicates.
    pub(crate) fn all(&self) -> Vec<(NodeId, NodeId)> {
        let all = lock(&self.0);
        let mut pairs: Vec<_> = all.iter().map(|&(_, node, relay)| (node, relay)).collect();
        pairs.sort_unstable();
        pairs.dedup();
        pairs
    }
}
