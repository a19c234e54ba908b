//! A cluster that stops as a whole, and comes back from snapshots.

use std::collections::{BTreeMap, BTreeSet};

use super::timing::{JOINER_MS, LOADING_WAIT_MS, RESTART_WAIT_MS, STOPPED_WAIT_MS};
use super::{Coordinator, Event};
use crate::message::Message;
use crate::{Incarnation, Member, NodeId, RangeSet, Time, Topology};

#[derive(Debug, Default)]
pub(super) struct Restart {
    pub(super) has_snapshots: bool,
    /// This node has copies from a snapshot, and is still the member that wrote that.
    pub(super) has_restored: bool,
    /// That was when the whole cluster stopped.
    pub(super) is_after_stop: bool,
    /// This node stopped together with all others. It knows that even if its snapshot is lost.
    knows_of_stop: bool,
    /// An operator is about to stop all members.
    is_frozen: bool,
    /// All members are leaving, and keep their ranges.
    is_stopping: bool,
    /// The members with keys have stopped without waiting for this node, which only votes.
    pub(super) is_left_behind: bool,
}

impl Restart {
    pub(super) fn handle_topology(
        &mut self,
        topology: &Topology,
        (me, incarnation): (NodeId, Incarnation),
    ) {
        self.is_left_behind = false;
        if topology
            .member(me)
            .is_none_or(|member| member.incarnation == incarnation)
        {
            (self.has_restored, self.is_after_stop, self.knows_of_stop) = (false, false, false);
        }
    }
}

impl Coordinator {
    /// This node writes a snapshot when it stops.
    pub fn note_snapshots(&mut self) {
        self.restart.has_snapshots = true;
    }

    /// This earlier start of the node stopped together with all other members.
    pub fn note_stop_of(&mut self, start: Incarnation) {
        let member = (self.decided.as_ref()).and_then(|topology| topology.member(self.me));
        self.restart.knows_of_stop = member.is_some_and(|member| member.incarnation <= start);
    }

    /// This node has loaded these ranges from a snapshot, and only now takes part. `is_after_stop`: the other members
    /// have snapshots of the same moment.
    pub fn handle_restored(&mut self, now: Time, ranges: RangeSet, is_after_stop: bool) {
        (self.now, self.started, self.installed) = (now, now, now);
        let is_member =
            (self.decided.as_ref()).is_some_and(|topology| topology.member(self.me).is_some());
        (self.restart.has_restored, self.restart.is_after_stop) =
            (is_member, is_member && is_after_stop);
        self.liveness.reset_timeouts(now);
        self.requests.note_stale_copies(ranges);
    }

    /// Sets whether this node begins no change, because an operator is about to stop all members.
    pub fn set_frozen(&mut self, is_frozen: bool) {
        self.restart.is_frozen = is_frozen;
    }

    pub(super) fn is_frozen(&self) -> bool {
        self.restart.is_frozen || self.restart.is_stopping
    }

    /// Whether this node stops together with all others, and keeps its ranges.
    pub fn stops_with_all(&self) -> bool {
        self.restart.is_stopping
    }

    /// Only the most senior members hear who is leaving, so each that knows tells all.
    pub(super) fn stop_with_all(&mut self) {
        if self.requests.is_leaving() && !std::mem::replace(&mut self.restart.is_stopping, true) {
            self.send_all(self.others().collect::<Vec<_>>(), &Message::AllLeave);
            self.outbox.push(Event::Left);
        }
    }

    /// How long after its start this node waits at most for members that don't say that they are loading.
    pub fn restart_wait_ms(&self) -> u64 {
        if self.were_all_stopped() {
            STOPPED_WAIT_MS
        } else if self.may_have_snapshots() && !self.hears_earlier_process() {
            LOADING_WAIT_MS
        } else {
            RESTART_WAIT_MS
        }
    }

    fn may_have_snapshots(&self) -> bool {
        let members = self
            .decided
            .as_ref()
            .map_or(&[][..], |topology| topology.members());
        self.restart.has_restored
            || self.config.expects_snapshots && !self.is_current()
            || self
                .restored_by(members)
                .values()
                .any(|ranges| !ranges.is_empty())
    }

    /// Whether a member has not restarted. Then the cluster has not stopped as a whole.
    fn hears_earlier_process(&self) -> bool {
        let mut members = self.decided.iter().flat_map(|topology| topology.members());
        members.any(|one| one.id != self.me && self.is_heard(one.id) && !self.has_restarted(one))
    }

    pub(super) fn has_waited_for_restarts(&self) -> bool {
        self.now.ms_since(self.started) >= self.restart_wait_ms() && !self.awaits_loading_member()
    }

    /// After a restart of the whole cluster a node waits for the others: a proposal without them would empty
    /// their ranges. After a short wait it is enough that those who are back have restored all ranges.
    pub(super) fn may_propose(&self, topology: &Topology) -> bool {
        // Only its greeting says what a member has restored. Release 0.1 restores nothing.
        let is_back = |member: &Member| {
            let is_old = (self.liveness.get(member.id)).is_some_and(|one| one.format_level == 0);
            self.is_heard(member.id)
                && (is_old || !self.has_restarted(member) || self.restarted(member.id).is_some())
        };
        let have_all_ranges = || {
            let (mut restored, stopped) = (self.restored_by(topology.members()), self.stopped());
            restored.retain(|node, _| !self.were_all_stopped() || stopped.contains(node));
            topology.ranges().all(|(range, copies)| {
                let mut holders = [&copies.primary].into_iter().chain(&copies.replicas);
                holders.any(|node| restored.get(node).is_some_and(|all| all.contains(range)))
            })
        };
        let are_enough_back = || {
            topology.members().iter().all(is_back)
                || self.now.ms_since(self.started) >= RESTART_WAIT_MS && have_all_ranges()
        };
        // After a stop such a process is still writing its snapshot. If it goes on instead, it proposes by itself.
        let is_still_stopping = || self.were_all_stopped() && self.hears_earlier_process();
        // However long this node has waited, one that has just started may have the snapshots that count.
        let is_greeting_due = |wait_ms| {
            let is_new = |id| self.liveness.known_ms(id, self.now) < wait_ms;
            let is_due = |one: &Member| self.is_heard(one.id) && !is_back(one) && is_new(one.id);
            topology.members().iter().any(is_due)
        };
        if self.is_current() {
            let has_lived = |&id: &NodeId| {
                self.is_heard(id)
                    && topology
                        .member(id)
                        .is_some_and(|one| !self.has_restarted(one))
            };
            return !is_greeting_due(JOINER_MS)
                || topology.ranges().all(|(_, copies)| {
                    has_lived(&copies.primary) || copies.replicas.iter().any(has_lived)
                });
        }
        self.has_waited_for_restarts() && !is_greeting_due(STOPPED_WAIT_MS)
            || are_enough_back() && !is_still_stopping() && !is_greeting_due(RESTART_WAIT_MS)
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

    pub(super) fn were_all_stopped(&self) -> bool {
        self.restart.knows_of_stop || !self.stopped().is_empty()
    }

    /// The members whose snapshots are from the stop of the whole cluster.
    pub(super) fn stopped(&self) -> BTreeSet<NodeId> {
        let own = self.restart.is_after_stop.then_some(self.me);
        self.requests.stopped().chain(own).collect()
    }
}
