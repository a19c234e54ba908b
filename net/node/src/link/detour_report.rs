//! The members that this node does not reach directly, reported by all cores, for the log, the status and the metrics.

use std::sync::Mutex;

use fulmar_cluster::{NodeId, ShardIndex};

use crate::locks::lock;

/// A core, a node that it can't reach directly, and the node through which it does, if there is one.
type Detour = (ShardIndex, NodeId, Option<NodeId>);

/// The detours of all cores.
#[derive(Debug, Default)]
pub(crate) struct Detours(Mutex<Vec<Detour>>);

impl Detours {
    /// Replaces the detours of a core, and the nodes to which it has none. Logs what changes for the node as a whole.
    pub(crate) fn set(
        &self,
        core: ShardIndex,
        detours: impl Iterator<Item = (NodeId, NodeId)>,
        unreachable: impl Iterator<Item = NodeId>,
    ) {
        let now: Vec<Detour> = (detours.map(|(node, relay)| (core, node, Some(relay))))
            .chain(unreachable.map(|node| (core, node, None)))
            .collect();
        let mut all = lock(&self.0);
        if now.is_empty() && all.iter().all(|detour| detour.0 != core) {
            return;
        }
        let before = all.clone();
        all.retain(|detour| detour.0 != core);
        all.extend(now);
        for (node, relay) in added(&before, &all) {
            match relay {
                Some(relay) => tracing::warn!(
                    "node {node} can't be reached directly: its traffic is relayed by node {relay}"
                ),
                None => tracing::error!(
                    "no connection to node {node} opens, so forwarding and replication to it fail; check both nodes' certificates, \
                     and the firewall for TCP on its cluster port"
                ),
            }
        }
        for (node, relay) in added(&all, &before) {
            if relay.is_some() && all.iter().all(|detour| detour.1 != node) {
                tracing::info!("node {node} is reached directly again");
            }
        }
    }

    /// The nodes that are reached through others, and through which; without duplicates.
    pub(crate) fn all(&self) -> Vec<(NodeId, NodeId)> {
        self.distinct(|&(_, node, relay)| Some((node, relay?)))
    }

    /// The members to which no connection opens at all; without duplicates.
    pub(crate) fn unreachable(&self) -> Vec<NodeId> {
        self.distinct(|&(_, node, relay)| relay.is_none().then_some(node))
    }

    fn distinct<T: Ord>(&self, pick: impl Fn(&Detour) -> Option<T>) -> Vec<T> {
        let mut picked: Vec<T> = lock(&self.0).iter().filter_map(pick).collect();
        picked.sort_unstable();
        picked.dedup();
        picked
    }
}

/// Those whose node had no entry of that kind before, once for each node.
fn added(before: &[Detour], after: &[Detour]) -> impl Iterator<Item = (NodeId, Option<NodeId>)> {
    let new = after.iter().enumerate().filter(|&(at, &(_, node, relay))| {
        let is_alike = |other: &Detour| other.1 == node && other.2.is_some() == relay.is_some();
        !before.iter().chain(&after[..at]).any(is_alike)
    });
    new.map(|(_, &(_, node, relay))| (node, relay))
}
