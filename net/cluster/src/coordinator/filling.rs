//! How far the copies have come that the cluster is filling.

use super::Coordinator;
use crate::{Time, Topology};

/// The progress since the last topology without learners.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Filling {
    /// When the first learners were named.
    pub since: Time,
    /// The copies that topologies have shown as complete.
    pub filled_count: usize,
    /// The learners that have told this node that they are complete. In the layout `whole` they wait for each other.
    pub reported_count: usize,
}

impl Filling {
    /// The percentage that is done and the seconds that are left, if `to_fill` copies are not complete by the topology.
    pub fn estimate(&self, to_fill: usize, now: Time) -> Option<(u64, u64)> {
        let done = (self.filled_count + self.reported_count) as u64;
        let left = to_fill.saturating_sub(self.reported_count) as u64;
        let left_ms = (now.ms_since(self.since) * left).checked_div(done)?;
        Some((100 * done / (done + left), left_ms.div_ceil(1_000)))
    }
}

impl Coordinator {
    /// `None` if no copy is being filled.
    pub fn filling(&self) -> Option<Filling> {
        Some(Filling {
            reported_count: self.requests.complete_count(),
            ..self.filling?
        })
    }

    pub(super) fn follow_filling(&mut self, before: Option<&Topology>, topology: &Topology) {
        let mut filling = self.filling.unwrap_or(Filling {
            since: self.now,
            filled_count: 0,
            reported_count: 0,
        });
        for (range, copies) in before.iter().flat_map(|before| before.ranges()) {
            filling.filled_count += copies
                .learners
                .iter()
                .filter(|&&node| topology.copies(range).is_complete_at(node))
                .count();
        }
        self.filling = topology
            .ranges()
            .any(|(_, copies)| !copies.learners.is_empty())
            .then_some(filling);
    }
}
