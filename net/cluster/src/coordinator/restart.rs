//! A cluster that stops as a whole, and comes back from snapshots.

use std::collections::BTreeMap;

use super::Coordinator;
use super::timing::{RESTART_WAIT_MS, STOPPED_WAIT_MS};
use crate::{Member, NodeId, RangeSet, Time, Topology};

impl Coordinator {
    /// This node has loaded these ranges from a snapshot, and only now takes part. `was_cluster_stopped`: the other
    /// members have snapshots of the same moment.
    pub fn handle_restored(&mut self, now: Time, ranges: RangeSet, was_cluster_stopped: bool) {
        (self.now, self.started, self.installed) = (now, now, now);
        self.was_cluster_stopped = was_cluster_stopped;
        self.liveness.reset_timeouts(now);
        self.requests.note_stale_copies(ranges);
    }

    /// Sets whether this node begins no change, because all members are about to stop.
    pub fn set_frozen(&mut self, is_frozen: bool) {
        self.is_frozen = is_frozen;
    }

    /// How long after its start this node waits at most for the other members.
    pub fn restart_wait_ms(&self) -> u64 {
        match self.was_cluster_stopped {
            true => STOPPED_WAIT_MS,
            false => RESTART_WAIT_MS,
        }
    }

    pub(super) fn has_waited_for_restarts(&self) -> bool {
        self.now.ms_since(self.started) >= self.restart_wait_ms()
    }

    /// After a restart of the whole cluster a node waits for the others: a proposal without them would empty
    /// their ranges. After a short wait it is enough that those who are back have restored all ranges.
    pub(super) fn may_propose(&self, topology: &Topology) -> bool {
        // Only its greeting says what a member has restored. Release 0.1 restores nothing.
        let is_back = |member: &Member| {
            let is_old = (self.liveness.get(member.id)).is_some_and(|one| one.format_level == 0);
            let goes_on = !self.was_cluster_stopped && !self.has_restarted(member);
            self.is_heard(member.id) && (is_old || goes_on || self.restarted(member.id).is_some())
        };
        let have_all_ranges = || {
            let restored = self.restored_by(topology.members());
            topology.ranges().all(|(range, copies)| {
                let mut holders = [&copies.primary].into_iter().chain(&copies.replicas);
                holders.any(|node| restored.get(node).is_some_and(|all| all.contains(range)))
            })
        };
        self.is_current()
            || self.has_waited_for_restarts()
            || topology.members().iter().all(is_back)
            || self.now.ms_since(self.started) >= RESTART_WAIT_MS && have_all_ranges()
    }

    /// Whether it promises nothing yet. A proposer that has lost its snapshot does not know that the cluster was stopped.
    pub(super) fn waits_for_stopped_members(&self) -> bool {
        let waits = |topology: &Topology| !self.may_propose(topology);
        self.was_cluster_stopped && self.decided.as_deref().is_some_and(waits)
    }

    /// What these members have said that they have restored.
    pub(super) fn restored_by(&self, members: &[Member]) -> BTreeMap<NodeId, RangeSet> {
        let of = |member: &Member| {
            self.restarted(member.id)?;
            let ranges = self.requests.stale_copies_of(member.id, self.me)?;
            Some((member.id, ranges.clone()))
        };
        members.iter().filter_map(of).collect()
    }
}
