//! While a share has `CONFIRM replicas`, a range without a replica refuses its writes. So no range is left without one.

use std::collections::{BTreeMap, BTreeSet};

use super::Coordinator;
use crate::{Copies, NodeId, Range, Topology};

impl Coordinator {
    /// Whether some share has that rule.
    pub fn set_needs_replicas(&mut self, needs: bool) {
        self.config.needs_replicas = needs;
    }

    /// Whether copies must be rebuilt now, whatever the delay says and whoever is about to return.
    pub(super) fn lacks_needed_replicas(&self) -> bool {
        self.config.needs_replicas
            && self.decided.as_deref().is_some_and(|topology| {
                topology
                    .ranges()
                    .any(|(_, copies)| copies.replicas.is_empty())
            })
    }

    /// Gives two complete copies among `stayers` to each range of the leavers. Returns those that are needed until then.
    pub(super) fn replace_leavers(
        &self,
        topology: &Topology,
        (leaving, stayers): (&BTreeMap<NodeId, bool>, &[NodeId]),
        table: &mut [Copies],
    ) -> BTreeSet<NodeId> {
        let mut needed = BTreeSet::new();
        if !self.config.needs_replicas || topology.replicas_wanted() == 0 || stayers.len() < 2 {
            return needed;
        }
        let is_complete = |range, node| {
            topology.copies(range).is_complete_at(node)
                || self.requests.is_complete(topology, range, node)
        };
        // A follower of a sole primary counts only with all ranges.
        let unfilled = Vec::from_iter(stayers.iter().filter(|&&node| {
            topology.is_whole() && !Range::all().all(|range| is_complete(range, node))
        }));
        let mut counts: BTreeMap<_, _> = stayers
            .iter()
            .map(|&node| {
                (
                    node,
                    table
                        .iter()
                        .filter(|copies| copies.is_held_by(node))
                        .count(),
                )
            })
            .collect();
        for (range, copies) in Range::all().zip(table) {
            if !copies.nodes().any(|node| leaving.contains_key(&node)) {
                continue;
            }
            let Copies {
                replicas, learners, ..
            } = copies;
            learners.retain(|&mut node| {
                !is_complete(range, node)
                    || unfilled.contains(&&node)
                    || replicas.try_push(node).is_err()
            });
            let staying = || copies.nodes().filter(|node| !leaving.contains_key(node));
            if staying()
                .filter(|&node| copies.is_complete_at(node))
                .count()
                < 2
            {
                needed.extend(leaving.keys().filter(|&&node| copies.is_complete_at(node)));
            }
            if staying().count() < 2
                && let Some((&node, count)) = counts
                    .iter_mut()
                    .filter(|(node, _)| !copies.is_held_by(**node))
                    .min_by_key(|(_, count)| **count)
                && copies.learners.try_push(node).is_ok()
            {
                // In the layout `whole` the same node must get all.
                *count += usize::from(!topology.is_whole());
            }
        }
        needed
    }
}
