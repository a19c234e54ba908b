//! Requests of operators: to move ranges now, fewer at a time or not at all; to make this node a primary; to change the layout.
//!
//! A layout is proposed by the node that was asked. The other requests can do no harm, so no quorum decides them: all members are told, and the proposer follows
//! the newest request that it knows. The node that the operator asked repeats the request for a while. The
//! most senior members repeat it after each change of the topology, so that new members learn of it. A
//! cluster that is restarted as a whole forgets it.

use std::collections::BTreeMap;

use super::Coordinator;
use super::handover::hand_over;
use super::timing::{JOINER_MS, OPERATOR_REQUEST_MS, REPEAT_MS, REPORT_FANOUT};
use crate::message::{Message, Moves, RebalanceRequest};
use crate::placement::{Limits, Step};
use crate::{Copies, NodeId, Range, Time, Topology};
use crate::{FormatLevel, Layout};

/// What was asked, here or elsewhere.
#[derive(Debug, Default)]
pub(super) struct OperatorRequests {
    newest: Option<RebalanceRequest>,
    /// Until when this node repeats the newest request.
    say_until: Option<Time>,
    /// This node asks for primaryships until then.
    fail_over_until: Option<Time>,
    /// Who asks for primaryships, and until when that counts.
    failovers: BTreeMap<NodeId, Time>,
    /// Until when ranges are not balanced, which would undo the fail-over.
    keep_until: Time,
    /// The layout that this node proposes, and until when.
    layout: Option<(Layout, Time)>,
    repeat_at: Time,
}

impl OperatorRequests {
    pub(super) fn deadline(&self) -> Option<Time> {
        let is_speaking = self.say_until.is_some() || self.fail_over_until.is_some();
        is_speaking.then_some(self.repeat_at)
    }

    /// Forgets requests that are fulfilled, and repeats others so that new members learn of them.
    pub(super) fn handle_topology(&mut self, topology: &Topology, me: NodeId, now: Time) {
        if let Some(primary) = topology.sole_primary() {
            self.failovers.remove(&primary);
            self.fail_over_until.take_if(|_| primary == me);
        }
        if self.newest.is_some() {
            self.say_until = Some(now.plus_ms(OPERATOR_REQUEST_MS));
            self.repeat_at = now;
        }
    }

    fn moves(&self) -> Moves {
        self.newest.map_or_default(|newest| newest.moves)
    }

    fn next_primaries(&self, now: Time) -> impl Iterator<Item = NodeId> {
        let fresh = self
            .failovers
            .iter()
            .filter(move |(_, until)| now < **until);
        fresh.map(|(&node, _)| node)
    }
}

impl Coordinator {
    /// The operator wants moves so, in the whole cluster.
    pub fn handle_rebalance(&mut self, now: Time, moves: Moves) {
        self.begin(now);
        let count = self.operator.newest.map_or(0, |newest| newest.count) + 1;
        let by = self.me;
        self.receive_rebalance(RebalanceRequest { count, by, moves });
        self.operator.say_until = Some(now.plus_ms(OPERATOR_REQUEST_MS));
        self.operator.repeat_at = now;
        self.settle();
    }

    /// The operator wants this node to be the primary of the ranges that it has replicas of. Returns
    /// whether there are any.
    pub fn handle_fail_over(&mut self, now: Time) -> bool {
        self.begin(now);
        let has_replicas = self.has_replicas();
        if has_replicas {
            self.operator.fail_over_until = Some(now.plus_ms(OPERATOR_REQUEST_MS));
            self.operator.repeat_at = now;
        }
        self.settle();
        has_replicas
    }

    /// The operator wants this layout, and its moves at once.
    pub fn handle_layout(&mut self, now: Time, layout: Layout) {
        self.operator.layout = Some((layout, now.plus_ms(OPERATOR_REQUEST_MS)));
        self.handle_rebalance(
            now,
            Moves {
                is_paused: false,
                ..self.moves()
            },
        );
    }

    /// The layout that was asked for here, if it is still to be decided.
    pub(super) fn other_layout(&self, topology: &Topology) -> Option<Layout> {
        let (layout, until) = self.operator.layout?;
        (self.now < until
            && layout != topology.layout()
            && topology.format_level() >= FormatLevel::LAYOUTS)
            .then_some(layout)
    }

    /// What was asked of moves last.
    pub fn moves(&self) -> Moves {
        self.operator.moves()
    }

    /// Whether primaryships that were asked for are still elsewhere.
    pub fn is_failing_over(&self) -> bool {
        self.operator.fail_over_until.is_some()
    }

    pub(super) fn receive_rebalance(&mut self, request: RebalanceRequest) {
        let rank = |one: &RebalanceRequest| (one.count, one.by);
        if self.operator.newest.as_ref().map(rank) >= Some(rank(&request)) {
            return;
        }
        if !request.moves.is_paused {
            self.schedule.rebuild_now(self.now);
            self.absences.are_ignored = true;
            self.operator.keep_until = self.now;
        }
        self.operator.newest = Some(request);
        self.requests.note_change();
    }

    pub(super) fn receive_fail_over(&mut self, from: NodeId) {
        if self.decided.as_deref().and_then(Topology::sole_primary) == Some(from) {
            return;
        }
        let until = self.now.plus_ms(JOINER_MS);
        // The request of another node may have stood in this one's way.
        let (now, count) = (self.now, self.operator.failovers.len());
        self.operator.failovers.retain(|_, until| now < *until);
        let has_expired = self.operator.failovers.len() < count;
        if self.operator.failovers.insert(from, until).is_none() || has_expired {
            self.requests.note_change();
        }
        // While the request counts, balancing and the failover would undo each other.
        self.operator.keep_until = until.max(self.now.plus_ms(self.config.rebuild_delay_ms));
    }

    /// Repeats the requests that were made here.
    pub(super) fn advance_operator_requests(&mut self) {
        let layout = self.decided.as_deref().map(Topology::layout);
        self.operator
            .layout
            .take_if(|wanted| Some(wanted.0) == layout);
        if self.operator.deadline().is_none_or(|at| self.now < at) {
            return;
        }
        self.operator.repeat_at = self.now.plus_ms(REPEAT_MS);
        let now = self.now;
        self.operator.say_until.take_if(|until| now >= *until);
        self.operator.fail_over_until.take_if(|until| now >= *until);
        if !self.has_replicas() {
            self.operator.fail_over_until = None;
        }
        let Some(topology) = self.decided.clone().filter(|_| self.is_current()) else {
            return;
        };
        let members: Vec<NodeId> = topology.members().iter().map(|member| member.id).collect();
        let newest = self
            .operator
            .newest
            .filter(|_| self.operator.say_until.is_some());
        let heard = members.iter().filter(|id| self.is_heard(**id));
        let is_senior = heard.take(REPORT_FANOUT).any(|&id| id == self.me);
        if let Some(newest) = newest.filter(|newest| is_senior || newest.by == self.me) {
            self.send_all(members.iter().copied(), &Message::Rebalance(newest));
        }
        if self.operator.fail_over_until.is_some() {
            self.send_all(members, &Message::FailOver);
        }
    }

    fn has_replicas(&self) -> bool {
        let topology = self.decided.as_ref().filter(|_| self.branch.is_none());
        let is_mine = |copies: &Copies| copies.replicas.contains(&self.me);
        topology.is_some_and(|topology| topology.ranges().any(|(_, copies)| is_mine(copies)))
    }

    /// Whether ranges may move now, as far as operators and deaths are concerned.
    pub(super) fn may_move(&self) -> bool {
        let is_kept = self.now < self.operator.keep_until
            && !self.decided.as_deref().is_some_and(Topology::is_whole);
        let is_due = self.schedule.may_rebuild(self.now)
            && !self.absences.delay_rebuilding(self.now)
            && !is_kept;
        (is_due || self.lacks_needed_replicas()) && !self.is_paused()
    }

    pub(super) fn is_paused(&self) -> bool {
        self.operator.moves().is_paused
    }

    pub(super) fn limits(&self) -> Limits {
        let mut limits = self.config.limits;
        if let Some(count) = self.operator.moves().learners_per_node_max {
            limits.learners_per_node_max = usize::from(count.get());
        } else if self.lacks_needed_replicas() {
            // So the primaries can choose which ranges go first.
            limits.learners_per_node_max = usize::MAX;
        }
        limits
    }

    /// The table that makes those who asked for it the primaries of the ranges that they have whole copies of.
    pub(super) fn failover_step(&self, topology: &Topology) -> Option<Step> {
        let mut next_primaries: Vec<NodeId> = self.operator.next_primaries(self.now).collect();
        if topology.is_whole() {
            let first = topology
                .whole_replicas()
                .find(|node| next_primaries.contains(node));
            next_primaries = Vec::from_iter(first);
        }
        if next_primaries.is_empty() {
            return None;
        }
        let mut handovers: Vec<Range> = Vec::new();
        let mut table = Vec::new();
        for (range, copies) in topology.ranges() {
            let mut copies = copies.clone();
            let has_room =
                topology.is_whole() || handovers.len() < self.config.limits.handovers_max;
            let is_wanted = has_room && !next_primaries.contains(&copies.primary);
            let mut successors = copies.replicas.iter().copied();
            let successor = successors.find(|node| is_wanted && next_primaries.contains(node));
            if let Some(successor) = successor {
                hand_over(&mut copies, successor, topology.epoch().next());
                handovers.push(range);
            }
            table.push(copies);
        }
        (!handovers.is_empty()).then_some(Step { table, handovers })
    }
}
