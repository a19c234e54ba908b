//! How far the copies have come that the cluster is filling.

use super::Coordinator;
use crate::{Time, Topology};

/// When no copy has become complete for this long, the speed so far says nothing about the time left.
const STUCK_MS: u64 = 5_000;

/// The progress since the last topology without learners.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Filling {
    /// When the first learners were named.
    pub since: Time,
    /// The copies that topologies have shown as complete.
    pub filled_count: usize,
    /// The learners that have told this node that they are complete. In the layout `whole` they wait for each other.
    pub reported_count: usize,
    /// When one of these counts last changed; `None` if no further progress is expected.
    pub progressed_at: Option<Time>,
}

impl Filling {
    /// The percentage that is done and the seconds that are left, if `to_fill` copies are not complete by the topology.
    pub fn estimate(&self, to_fill: usize, now: Time) -> Option<(u64, Option<u64>)> {
        let done = (self.filled_count + self.reported_count) as u64;
        let left = to_fill.saturating_sub(self.reported_count) as u64;
        let left_ms = (now.ms_since(self.since) * left).checked_div(done)?;
        let goes_on = (self.progressed_at).is_some_and(|at| now.ms_since(at) < STUCK_MS);
        let seconds_left = goes_on.then(|| left_ms.div_ceil(1_000));
        Some((100 * done / (done + left), seconds_left))
    }
}

impl Coordinator {
    /// `None` if no copy is being filled.
    pub fn filling(&self) -> Option<Filling> {
        self.filling
    }

    pub(super) fn count_reported_copies(&mut self) {
        let count = self.requests.complete_count();
        if let Some(filling) = self
            .filling
            .as_mut()
            .filter(|one| one.reported_count != count)
        {
            (filling.reported_count, filling.progressed_at) = (count, Some(self.now));
        }
    }

    pub(super) fn follow_filling(&mut self, before: Option<&Topology>, topology: &Topology) {
        let mut filling = self.filling.unwrap_or(Filling {
            since: self.now,
            filled_count: 0,
            reported_count: 0,
            progressed_at: None,
        });
        for (range, copies) in before.iter().flat_map(|before| before.ranges()) {
            for &node in &copies.learners {
                if topology.copies(range).is_complete_at(node) {
                    filling.filled_count += 1;
                    filling.progressed_at = Some(self.now);
                }
            }
        }
        self.filling = topology
            .ranges()
            .any(|(_, copies)| !copies.learners.is_empty())
            .then_some(filling);
    }
}

#[cfg(test)]
mod tests {
    use super::{Filling, Time};

    #[test]
    fn the_percentage_stays_when_the_time_left_is_unknown() {
        let filling = Filling {
            since: Time(0),
            filled_count: 1,
            reported_count: 0,
            progressed_at: Some(Time(1_000)),
        };
        assert_eq!(filling.estimate(3, Time(2_000)), Some((25, Some(6))));
        assert_eq!(filling.estimate(3, Time(6_000)), Some((25, None)));
    }
}
