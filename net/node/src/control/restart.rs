//! What becomes of a node's snapshot when its cluster admits it again.

use std::sync::Arc;

use fulmar_cluster::{Member, RangeSet, Time, Topology};
use fulmar_shard::snapshot::Occasion;

use super::Control;
use crate::cluster::board::Work;

#[derive(Default)]
pub(super) struct Restart {
    /// The topology from before the restart and the ranges that were loaded, until the node is admitted.
    restored: Option<(Arc<Topology>, RangeSet)>,
    /// The snapshot is of a cluster that was stopped as a whole.
    was_cluster_stopped: bool,
}

impl Control<'_> {
    /// Tells the coordinator what was loaded, if anything. It must know that before any other input.
    pub(super) fn take_restored(&mut self, now: Time) {
        if self.newest.is_none()
            && let Some((ranges, occasion)) = self.process.snapshots.take_restored()
        {
            let was_cluster_stopped = occasion == Occasion::ClusterStop;
            let restored =
                (self.coordinator.decided().cloned()).map(|saved| (saved, ranges.clone()));
            self.restart = Restart {
                restored,
                was_cluster_stopped,
            };
            self.coordinator
                .handle_restored(now, ranges, was_cluster_stopped);
        }
    }

    /// To be called before a topology is installed.
    pub(super) fn follow_restart(&mut self, next: &Topology, now: Time) {
        let own = self.shared.own;
        if !next.is_life_of(own, self.shared.incarnation) {
            return;
        }
        self.process.snapshots.note_serving(&*self.process.host);
        let is_trusted = self.is_restart_of_all(next);
        if is_trusted {
            self.begin(Work::TrustRestored, now);
        }
        let Some((saved, restored)) = self.restart.restored.take() else {
            return;
        };
        let primaries = next.ranges().filter(|(_, copies)| copies.primary == own);
        let ranges = primaries
            .filter(|&(range, _)| !is_trusted || !restored.contains(range))
            .count();
        if ranges > 0 {
            tracing::error!(
                ranges,
                "keys are lost: ranges start empty here, since no snapshot of them could be used"
            );
        }
        let has_survivor =
            (next.members().iter()).any(|one| saved.is_life_of(one.id, one.incarnation));
        if !is_trusted && (ranges > 0 || !has_survivor && saved.member(own).is_some()) {
            self.process.snapshots.keep_unused();
        }
    }

    /// Whether no process is left that has newer data than a snapshot, by a topology that admits this node.
    fn is_restart_of_all(&self, next: &Topology) -> bool {
        let (own, was_stopped) = (self.shared.own, self.restart.was_cluster_stopped);
        self.newest.as_ref().is_some_and(|before| {
            let is_new = |member: &Member| {
                !before.is_life_of(member.id, member.incarnation) || before.is_standby(member.id)
            };
            // This node may have missed the decision that admitted it.
            let first = before.epoch().next();
            let is_next = next.epoch() == first
                || (next.ranges()).any(|(_, copies)| (copies.primary, copies.term) == (own, first));
            let are_all_new = match next.branch() {
                // Others may be running beyond a partition, unless all were stopped.
                Some(_) => was_stopped,
                None => is_next && (was_stopped || next.members().iter().all(is_new)),
            };
            are_all_new && before.member(own).is_some()
        })
    }
}
