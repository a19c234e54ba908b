//! When this node proposes, and how an attempt goes on.
//!
//! ```text
//! reason seen --k x PROPOSAL_STAGGER_MS--> attempt --quorum promises--> writes paused --> proposed --> decided
//!                  |                          | refused, outbid, late       (hand-overs)
//!                  +--> no moves              +--> again, later
//! ```
//! k is the number of more senior members that are heard: it is their turn before.

use std::sync::Arc;

use super::Coordinator;
use super::timing::{
    ATTEMPT_MS, BACKOFF_MAX_MS, EPOCH_GAP_MS, JOIN_GAP_MAX_MS, JOIN_GAP_MS, OVERLOAD_RETRY_DIVISOR,
    OVERLOAD_STAGGER_DIVISOR, OVERLOAD_URGENT_DIVISOR, PROPOSAL_STAGGER_MS, RESEND_MS, SILENT_MS,
    STEP_DOWN_MS,
};
use crate::Layout;
use crate::decision::{Ballot, Change, HOLDERS_WAIT_MS, Proposer, successor};
use crate::message::{Accused, Message};
use crate::topology::Delta;
use crate::{Epoch, FormatLevel, Incarnation, Member, NodeId, Time, Topology};

/// What a node remembers from one attempt to the next.
#[derive(Debug, Default)]
pub(super) struct ProposalSchedule {
    /// Since when there is a reason to decide.
    since: Option<Time>,
    /// No attempt before this.
    not_before: Time,
    /// No moves before this.
    no_moves_before: Time,
    /// When the first node of the present series of joins joined.
    joined_at: Time,
    /// Lost copies are not replaced before this.
    rebuild_at: Time,
    resend_at: Time,
    /// The highest counter of a ballot that was seen or used.
    counter: u64,
    /// The state in which the last search for moves found none.
    idle_in: Option<(Epoch, u64, bool)>,
    /// What the attempt will change.
    change: Change,
    /// The last failover that this node has proposed, and the ranges that it loses. Another attempt may get it decided.
    pub(super) proposed_loss: Option<(Arc<Topology>, u32)>,
    wake: Option<Time>,
}

/// Why a topology is to be decided.
#[derive(Debug, Default)]
pub(super) struct Reasons {
    accused: Vec<Accused>,
    pub(super) removed: Vec<NodeId>,
    pub(super) restarted: Vec<Member>,
    too_small: Option<Member>,
    joiners: Vec<Member>,
    is_stale: bool,
    is_healing: bool,
    has_moves: bool,
    format_level: Option<FormatLevel>,
    layout: Option<Layout>,
}

impl Reasons {
    fn are_urgent(&self) -> bool {
        !self.accused.is_empty()
            || !self.removed.is_empty()
            || self.is_stale
            || self.is_healing
            || self.format_level.is_some()
            || self.layout.is_some()
    }

    /// Whether the ranges would go to members that are to hold no keys.
    fn leave_only_voters(&self, topology: &Topology) -> bool {
        let stayers = topology
            .members()
            .iter()
            .filter(|member| !self.removed.contains(&member.id));
        !self.removed.is_empty() && stayers.chain(&self.joiners).all(Member::is_vote_only)
    }

    fn exist(&self) -> bool {
        self.are_urgent() || !self.joiners.is_empty() || self.has_moves
    }
}

impl ProposalSchedule {
    pub(super) fn deadline(&self, now: Time) -> Option<Time> {
        self.wake.filter(|&wake| wake > now)
    }

    /// Whether there is a reason to decide.
    pub(super) fn has_reason(&self) -> bool {
        self.since.is_some()
    }

    /// Makes no attempt until members had time to be heard again.
    pub(super) fn postpone(&mut self, now: Time) {
        self.not_before = now.plus_ms(PROPOSAL_STAGGER_MS);
    }

    /// A ballot was seen: the next one of this node is higher.
    pub(super) fn note_ballot(&mut self, ballot: Ballot) {
        self.counter = self.counter.max(ballot.counter);
    }

    /// Makes no attempt of its own while another node's has time left. If that fails, those who promised
    /// propose one after the other, as always.
    pub(super) fn yield_to(&mut self, ballot: Ballot, me: NodeId, now: Time) {
        if ballot.id != me {
            let end = now.plus_ms(HOLDERS_WAIT_MS);
            self.not_before = self.not_before.max(end.plus_ms(PROPOSAL_STAGGER_MS));
            if let Some(since) = &mut self.since {
                *since = end.max(*since);
            }
        }
    }

    pub(super) fn no_moves_for(&mut self, ms: u64, now: Time) {
        self.no_moves_before = now.plus_ms(ms);
    }

    /// Copies for lost ones may be made at once.
    pub(super) fn rebuild_now(&mut self, now: Time) {
        self.rebuild_at = self.rebuild_at.min(now);
    }

    /// Lets a running rebuild delay begin again. The short wait after a join is none.
    pub(super) fn restart_rebuild_delay(&mut self, delay_ms: u64, now: Time) {
        if self.rebuild_at > now.plus_ms(JOIN_GAP_MS) {
            self.rebuild_at = now.plus_ms(delay_ms);
        }
    }

    pub(super) fn may_rebuild(&self, now: Time) -> bool {
        now >= self.rebuild_at
    }

    pub(super) fn handle_topology(
        &mut self,
        before: Option<&Topology>,
        topology: &Topology,
        now: Time,
        rebuild_delay_ms: u64,
    ) {
        self.since = None;
        self.not_before = now.plus_ms(EPOCH_GAP_MS);
        let Some(before) = before else {
            return;
        };
        // A member that has restarted holds nothing, so it counts as a new one.
        let mut members = topology.members().iter();
        if !members.all(|member| before.is_life_of(member.id, member.incarnation)) {
            // Nodes that come and go again and again must not stop all moves.
            if now.ms_since(self.joined_at) > JOIN_GAP_MAX_MS {
                self.joined_at = now;
            }
            let latest = self.joined_at.plus_ms(JOIN_GAP_MAX_MS);
            self.rebuild_at = now.plus_ms(JOIN_GAP_MS).min(latest);
        } else if topology.is_whole() || topology.layout() != before.layout() {
            // A standby takes the place of a lost copy for good, so waiting would save nothing.
            self.rebuild_now(now);
        } else if topology.members().len() < before.members().len()
            && !self.has_replacement(topology, now)
        {
            self.rebuild_at = now.plus_ms(rebuild_delay_ms);
        }
    }

    /// A node that replaces a dead one can join before that is removed.
    fn has_replacement(&self, topology: &Topology, now: Time) -> bool {
        let is_empty = |member: &Member| {
            !member.is_vote_only()
                && !topology
                    .ranges()
                    .any(|(_, copies)| copies.is_complete_at(member.id))
        };
        now.ms_since(self.joined_at) <= 2 * JOIN_GAP_MAX_MS
            && topology.members().iter().any(is_empty)
    }
}

impl Coordinator {
    pub(super) fn proposer_deadline(&self) -> Option<Time> {
        self.proposer.as_ref()?;
        Some(self.plan_deadline().unwrap_or(self.schedule.resend_at))
    }

    /// The attempt of this ballot, if it is still going on.
    pub(super) fn attempt(&mut self, ballot: Ballot) -> Option<&mut Proposer> {
        let attempt = self.proposer.as_mut();
        attempt.filter(|attempt| attempt.ballot() == ballot)
    }

    pub(super) fn receive_nack(&mut self, ballot: Ballot, promised: Ballot) {
        self.schedule.note_ballot(promised);
        if self.attempt(ballot).is_some() {
            self.back_off();
        }
    }

    pub(super) fn receive_alive(
        &mut self,
        from: NodeId,
        ballot: Ballot,
        node: NodeId,
        heard_ms_ago: u16,
    ) {
        let heard = Time(self.now.0.saturating_sub(heard_ms_ago.into()));
        if let Some(attempt) = self.attempt(ballot) {
            attempt.handle_refusal(from);
            if attempt.accused().iter().any(|accused| accused.id == node) {
                self.liveness.vouch(node, heard);
            }
        }
    }

    pub(super) fn advance_proposal(&mut self) {
        self.schedule.wake = None;
        if self.restart.is_left_behind || self.restart.has_snapshots && self.is_cluster_stopping() {
            self.stop_with_all();
        }
        let Some(topology) = self.decided.clone().filter(|_| self.is_voter()) else {
            return;
        };
        if self.proposer.is_some() {
            self.advance_attempt();
            return;
        }
        let reasons = self.reasons(&topology);
        if !reasons.exist() {
            self.schedule.since = None;
            self.schedule.wake = self.next_silence(&topology);
            return;
        }
        let since = *self.schedule.since.get_or_insert(self.now);
        let wait_ms = self.wait_for_last_copy_ms(&topology, &reasons);
        let due = self.due(&topology, since.plus_ms(wait_ms));
        if due > self.now {
            self.schedule.wake = Some(due);
            return;
        }
        if self.is_frozen() || !self.hears_quorum(&topology) || !self.may_propose(&topology) {
            return;
        }
        if reasons.leave_only_voters(&topology) || wait_ms > 0 && self.awaits_loading_member() {
            return;
        }
        if reasons.are_urgent() {
            let mut restored = self.restored_by(&reasons.restarted);
            if topology.format_level() >= FormatLevel::MERGES {
                restored.extend(self.restored_by(&reasons.joiners));
            }
            let change = Change {
                removed: reasons.removed,
                too_small: reasons.too_small,
                restored,
                stopped: self.stopped(),
                restarted: reasons.restarted,
                table: self.reuse_stale_copies(&topology, &reasons.joiners, None),
                joiners: reasons.joiners,
                format_level: reasons.format_level,
                layout: reasons.layout,
                ..Change::default()
            };
            self.begin_attempt(&topology, reasons.accused, change);
        } else {
            self.propose_moves(&topology, reasons.joiners);
        }
    }

    /// How long to put off a decision that leaves a sole primary's keys without a replica.
    fn wait_for_last_copy_ms(&self, topology: &Topology, reasons: &Reasons) -> u64 {
        let is_accused = |node| reasons.accused.iter().any(|one| one.id == node);
        let replicas = || topology.whole_replicas();
        let Some(primary) = topology.sole_primary().filter(|_| {
            !reasons.accused.is_empty() && replicas().all(is_accused) && !self.were_all_stopped()
        }) else {
            return 0;
        };
        match is_accused(primary) {
            // A silent one may come back with its copy.
            true if replicas()
                .chain([primary])
                .any(|node| reasons.removed.contains(&node)) =>
            {
                self.config.rebuild_delay_ms
            }
            // A living primary proposes by itself. If it has died too, a new learner would keep the snapshots from counting.
            false if primary != self.me && replicas().next().is_some() => {
                SILENT_MS + PROPOSAL_STAGGER_MS
            }
            _ => 0,
        }
    }

    fn propose_moves(&mut self, topology: &Arc<Topology>, joiners: Vec<Member>) {
        let state = self.planned_state(topology);
        let Some((change, hand_overs)) = self.moves_wanted(topology, joiners) else {
            self.schedule.idle_in = Some(state);
            self.schedule.since = None;
            return;
        };
        if let Some(table) = change.table.as_ref().filter(|_| !hand_overs.is_empty()) {
            self.plan_hand_overs(topology, table, hand_overs);
        }
        self.begin_attempt(topology, Vec::new(), change);
    }

    /// When this node is to propose, if nobody before it does.
    fn due(&self, topology: &Topology, since: Time) -> Time {
        let rank = topology.rank(self.me).unwrap_or(0);
        let seniors = topology.members()[..rank].iter();
        let seniors_alive = seniors.filter(|one| self.is_presumed_alive(one.id)).count() as u64;
        let overload_ms = self.overload_ms();
        let wait_ms = match self.is_write_pause_late() {
            // Only other primaries know the reason, and clients are waiting.
            true => seniors_alive * overload_ms / OVERLOAD_URGENT_DIVISOR,
            false => seniors_alive * (PROPOSAL_STAGGER_MS + overload_ms / OVERLOAD_STAGGER_DIVISOR),
        };
        let at = since.plus_ms(wait_ms);
        at.max(
            self.schedule
                .not_before
                .plus_ms(overload_ms / OVERLOAD_RETRY_DIVISOR),
        )
    }

    /// When to repeat a message that is sent now.
    pub(super) fn resend_at(&self) -> Time {
        self.now
            .plus_ms(RESEND_MS + self.overload_ms() / OVERLOAD_RETRY_DIVISOR)
    }

    fn next_silence(&self, topology: &Topology) -> Option<Time> {
        let others = topology.members().iter().filter(|m| m.id != self.me);
        let silences = others.map(|member| self.liveness.silent_at(member.id, self.now).plus_ms(1));
        silences.filter(|&at| at > self.now).min()
    }

    fn planned_state(&self, topology: &Topology) -> (Epoch, u64, bool) {
        (topology.epoch(), self.requests.version(), self.may_move())
    }

    pub(super) fn reasons(&self, topology: &Topology) -> Reasons {
        let now = self.now;
        let mut reasons = Reasons {
            is_stale: self.has_stale_promise(topology) || self.is_write_pause_late(),
            is_healing: self.is_healing(topology),
            ..Reasons::default()
        };
        for member in topology.members() {
            self.accuse_if_dead(member, &mut reasons);
        }
        // The junior of two could not remove this node once it has stopped.
        let must_leave = self.requests.has_waited(now)
            && !self.is_cluster_stopping()
            && !topology.is_quorum(|id| id != self.me);
        let steps_down = self.stepping_down_ms(now) >= Some(STEP_DOWN_MS.start);
        if (must_leave || steps_down) && reasons.accused.is_empty() && topology.members().len() > 1
        {
            reasons.removed.push(self.me);
            reasons.too_small = steps_down.then(|| self.config.member.clone());
        }
        let joiners = self.requests.joiners(now);
        let new = joiners.filter(|joiner| topology.member(joiner.id).is_none());
        reasons.joiners = new.cloned().collect();
        // Nothing is known of the level of a node that is only becoming a member.
        if reasons.accused.is_empty() && reasons.joiners.is_empty() {
            reasons.format_level = self.higher_format_level(topology);
            reasons.layout = self.other_layout(topology);
        }
        let is_idle = self.schedule.idle_in == Some(self.planned_state(topology));
        let waits = self.requests.last_leave().is_some();
        reasons.has_moves = (!is_idle || waits)
            && now >= self.schedule.no_moves_before
            && self.branch.is_none()
            && self.is_senior(topology);
        reasons
    }

    /// Adds a member to the accused if it is silent or was started again.
    fn accuse_if_dead(&self, member: &Member, reasons: &mut Reasons) {
        let known = self.newest_incarnation(member.id);
        let is_me = member.id == self.me;
        let is_silent = !is_me && self.liveness.is_silent(member.id, self.now);
        let restarted = known.filter(|known| *known > member.incarnation);
        if restarted.is_none() && !is_silent {
            return;
        }
        reasons.accused.push(Accused {
            id: member.id,
            incarnation: member.incarnation,
            restarted,
        });
        let Some(incarnation) = restarted else {
            reasons.removed.push(member.id);
            return;
        };
        let hello = self.requests.joiner(member.id, self.now);
        let hello = hello.filter(|hello| hello.incarnation == incarnation);
        match hello {
            _ if is_me => reasons.restarted.push(self.config.member.clone()),
            Some(hello) => reasons.restarted.push(hello.clone()),
            // Only its greeting says which cores, weight and zone it has now. It joins when that comes.
            None => reasons.removed.push(member.id),
        }
    }

    pub(super) fn newest_incarnation(&self, id: NodeId) -> Option<Incarnation> {
        if id == self.me {
            return Some(self.incarnation());
        }
        self.liveness.incarnation(id)
    }

    fn is_healing(&self, topology: &Topology) -> bool {
        let shows_branch = |member: &Member| {
            let contact = self.liveness.get(member.id);
            contact.is_some_and(|c| c.branch.is_some() && c.epoch == topology.epoch())
                && self.is_heard(member.id)
        };
        self.branch.is_some() || topology.members().iter().any(shows_branch)
    }

    fn begin_attempt(&mut self, topology: &Arc<Topology>, accused: Vec<Accused>, change: Change) {
        let promised = self.acceptor.vote().promised.counter;
        self.schedule.counter = self.schedule.counter.max(promised) + 1;
        let ballot = Ballot {
            counter: self.schedule.counter,
            id: self.me,
            incarnation: self.incarnation(),
        };
        self.schedule.change = change;
        self.schedule.resend_at = self.resend_at();
        let message = Message::Prepare {
            ballot,
            accused: accused.clone(),
        };
        let attempt = Proposer::new(Arc::clone(topology), ballot, accused, self.now);
        self.proposer = Some(attempt);
        if self.requests.is_leaving() {
            // If all are leaving, those whom this removes should know that the whole cluster stops.
            self.send_others(
                topology.members().iter().map(|member| member.id),
                &Message::Leave,
            );
        }
        self.send_all(topology.members().iter().map(|member| member.id), &message);
    }

    fn advance_attempt(&mut self) {
        let Some(mut attempt) = self.proposer.take() else {
            return;
        };
        if let Some(topology) = attempt.decided().cloned() {
            self.commit(&attempt, topology);
            return;
        }
        if attempt.is_hopeless() {
            self.abandon(RESEND_MS);
            return;
        }
        if self.now.ms_since(attempt.started()) >= ATTEMPT_MS + self.overload_ms() {
            self.back_off();
            return;
        }
        if attempt.is_prepared(self.now) {
            if attempt.is_inherited() || !self.waits_for_write_pauses(attempt.ballot()) {
                self.propose(&mut attempt);
            }
        } else if self.now >= self.schedule.resend_at {
            let missing: Vec<NodeId> = attempt.missing().collect();
            self.send_phase(&attempt, missing);
        }
        self.proposer = Some(attempt);
    }

    fn propose(&mut self, attempt: &mut Proposer) {
        let mut change = std::mem::take(&mut self.schedule.change);
        self.drop_late_hand_overs(attempt.base(), &mut change);
        let loss = &mut self.schedule.proposed_loss;
        attempt.propose(|attempt| {
            let outcome = successor(attempt.base(), &change, attempt.positions());
            let topology = Arc::new(outcome.topology);
            if !attempt.accused().is_empty() {
                *loss = Some((Arc::clone(&topology), outcome.lost_ranges));
            }
            topology
        });
        let mut members: Vec<NodeId> = attempt.missing().collect();
        let ballot = attempt.ballot();
        self.send_delta(attempt, &mut members, |delta| Message::AcceptDelta {
            ballot,
            delta,
        });
        self.send_phase(attempt, members);
    }

    /// In a large cluster, sends what an attempt changes to those who understand that, and removes them from
    /// `nodes`. A node that misses it gets the whole topology later.
    fn send_delta(
        &mut self,
        attempt: &Proposer,
        nodes: &mut Vec<NodeId>,
        message: impl FnOnce(Arc<Delta>) -> Message,
    ) {
        let base = attempt.base();
        let next = attempt.value().filter(|_| self.is_large(base));
        let Some(delta) = next.and_then(|next| Delta::between(base, next)) else {
            return;
        };
        let understands = |&mut id: &mut NodeId| {
            id != self.me && base.member(id).is_some() && !self.liveness.takes_no_relayed(id)
        };
        let targets: Vec<NodeId> = nodes.extract_if(.., understands).collect();
        self.send_all(targets, &message(Arc::new(delta)));
    }

    /// Sends the message of the current phase.
    fn send_phase(&mut self, attempt: &Proposer, nodes: Vec<NodeId>) {
        self.schedule.resend_at = self.resend_at();
        let ballot = attempt.ballot();
        let message = match attempt.value() {
            Some(topology) => Message::Accept {
                ballot,
                topology: Arc::clone(topology),
            },
            None => Message::Prepare {
                ballot,
                accused: attempt.accused().to_vec(),
            },
        };
        self.send_all(nodes, &message);
    }

    fn commit(&mut self, attempt: &Proposer, topology: Arc<Topology>) {
        if !attempt.is_inherited() && !attempt.accused().is_empty() {
            self.counters.elections += 1;
        }
        let old = attempt.base().members().iter();
        let all = old.chain(topology.members()).map(|member| member.id);
        let mut all: Vec<NodeId> = all.collect();
        self.install(Arc::clone(&topology));
        self.send_delta(attempt, &mut all, Message::CommitDelta);
        self.send_others(all, &Message::Commit(topology));
    }

    /// Gives up an attempt that lost against another one. Members with different ranks try again at different
    /// times.
    fn back_off(&mut self) {
        let rank = self.decided.as_ref().and_then(|t| t.rank(self.me));
        let wait_ms = PROPOSAL_STAGGER_MS * (1 + rank.unwrap_or(0) as u64);
        self.abandon(wait_ms.min(BACKOFF_MAX_MS));
    }

    /// Gives up an attempt, and makes no other one for `wait_ms`.
    pub(super) fn abandon(&mut self, wait_ms: u64) {
        self.proposer = None;
        self.give_up_plan();
        self.counters.abandoned_attempts += 1;
        let end = self.now.plus_ms(wait_ms);
        self.schedule.not_before = end.max(self.schedule.not_before);
    }
}
