//! The state of the state machine, its public calls, and how it handles each message.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::acceptor::Acceptor;
use super::branch::{Branches, Gathering};
use super::handover::{Plan, WritePause};
use super::liveness::Liveness;
use super::operator::OperatorRequests;
use super::outbox::Outbox;
use super::proposal::ProposalSchedule;
use super::requests::Requests;
use super::restart::Restart;
use super::timing::{GATHERED_MS, PAUSE_MS, QUORUM_LOST_MS, SILENT_MS};
use super::{Config, Counters, Event, Minority, Saved, Serving, Start};
use crate::decision::{Ballot, Proposer, Vote};
use crate::message::{Envelope, Message, Position};
use crate::{Bug, ClusterId, Epoch, Incarnation, NodeId, Range, Time, Topology};

/// See the module's documentation for who calls what.
#[derive(Debug)]
pub struct Coordinator {
    pub(super) config: Config,
    pub(super) me: NodeId,
    /// The newest decided topology.
    pub(super) decided: Option<Arc<Topology>>,
    /// The branch of it that this side lives in.
    pub(super) branch: Option<Arc<Topology>>,
    /// The first topology of a cluster that this node founds, until it is on disk.
    founded: Option<Arc<Topology>>,
    pub(super) liveness: Liveness,
    pub(super) outbox: Outbox,
    pub(super) acceptor: Acceptor,
    pub(super) requests: Requests,
    pub(super) operator: OperatorRequests,
    pub(super) schedule: ProposalSchedule,
    pub(super) proposer: Option<Proposer>,
    pub(super) plan: Option<Plan>,
    pub(super) write_pause: Option<WritePause>,
    pub(super) gathering: Option<Gathering>,
    pub(super) branches: Branches,
    /// Former members that did not agree to this node's format level, and when they were removed.
    pub(super) absent_older: BTreeMap<NodeId, Time>,
    pub(super) counters: Counters,
    pub(super) now: Time,
    pub(super) started: Time,
    pub(super) restart: Restart,
    pub(super) absences: super::absences::Absences,
    pub(super) filling: Option<super::Filling>,
    pub(super) installed: Time,
    /// When this node found that it had slept, until a quorum answered.
    pub(super) resumed: Option<Time>,
    /// A newer epoch that was seen, and when.
    pub(super) ahead: Option<(Epoch, Time)>,
    pub(super) heartbeat_at: Time,
    /// Which neighbour gets the next heartbeat.
    pub(super) next_neighbour: usize,
    pub(super) fetch_at: Time,
    /// When to be called again if nothing happens before.
    deadline: Time,
    /// A time since which a quorum has answered, perhaps not the latest.
    answered: Cell<Option<Time>>,
}

impl Coordinator {
    /// Starts a node at `now`.
    pub fn new(config: Config, now: Time) -> Self {
        let me = config.member.id;
        let saved = config.saved.clone();
        let epoch = saved.topology.as_ref().map_or(Epoch(0), |t| t.epoch());
        let vote = saved.vote.filter(|vote| vote.epoch == epoch);
        let mut coordinator = Self {
            me,
            decided: None,
            branch: None,
            founded: None,
            liveness: Liveness::default(),
            outbox: Outbox::new(me),
            acceptor: Acceptor::new(vote.unwrap_or_else(|| Vote::new(epoch))),
            requests: Requests::default(),
            operator: OperatorRequests::default(),
            schedule: ProposalSchedule::default(),
            proposer: None,
            plan: None,
            write_pause: None,
            gathering: None,
            branches: Branches::default(),
            absent_older: BTreeMap::new(),
            counters: Counters::default(),
            now,
            started: now,
            restart: Restart::default(),
            absences: super::absences::Absences::default(),
            filling: None,
            installed: now,
            resumed: None,
            ahead: None,
            heartbeat_at: now,
            next_neighbour: 0,
            fetch_at: now,
            deadline: now,
            answered: Cell::new(None),
            config,
        };
        coordinator.liveness.reset_timeouts(now);
        if let Some(topology) = saved.topology {
            coordinator.liveness.handle_topology(None, &topology, now);
            coordinator
                .outbox
                .push(Event::Install(Arc::clone(&topology)));
            coordinator.decided = Some(topology);
        } else if let Start::Found(cluster) = coordinator.config.start {
            coordinator.found(cluster);
        }
        // The only member would decide at once, before it knows what it has restored.
        if !coordinator.config.expects_snapshots {
            coordinator.settle();
        }
        coordinator
    }

    /// A message arrived over a stream. Who sent it has proven that it knows the secret.
    pub fn handle_message(&mut self, now: Time, envelope: Envelope) {
        self.begin(now);
        self.receive(envelope);
        self.settle();
    }

    /// A datagram arrived. What isn't a heartbeat is dropped. Returns whether the caller should poll for
    /// events.
    pub fn handle_datagram(&mut self, now: Time, bytes: &[u8]) -> bool {
        self.begin(now);
        let envelope = Envelope::decode(bytes).ok();
        let heartbeat = envelope.filter(|envelope| envelope.heartbeat().is_some());
        // Nearly all heartbeats are like this. They take a short way, whose cost doesn't grow with the
        // members.
        let is_known = heartbeat.as_ref().is_none_or(|one| self.is_known(one));
        if let Some(heartbeat) = heartbeat {
            self.receive(heartbeat);
        }
        let is_large = self.decided.as_ref().is_some_and(|one| self.is_large(one));
        let deadline = self.deadline;
        let has_news = !is_known || !self.is_quiet();
        if is_large && has_news {
            self.deadline = self.deadline.min(now.plus_ms(GATHERED_MS));
        }
        let is_due = now >= self.deadline || !is_large && has_news;
        if is_due {
            self.settle();
        }
        is_due || self.outbox.has_events() || self.deadline < deadline
    }

    /// Whether a heartbeat tells nothing new but that its sender lives.
    fn is_known(&self, heartbeat: &Envelope) -> bool {
        let (from, incarnation) = (heartbeat.from, heartbeat.from_incarnation);
        heartbeat.epoch == self.epoch()
            && heartbeat.branch.is_none()
            && self.liveness.is_settled(from, incarnation, self.now)
    }

    /// Whether this node is a member and has nothing under way.
    pub fn is_quiet(&self) -> bool {
        self.branch.is_none()
            && self.resumed.is_none()
            && self.proposer.is_none()
            && self.write_pause.is_none()
            && self.gathering.is_none()
            && !self.schedule.has_reason()
    }

    /// The time of `next_deadline` came.
    pub fn handle_timeout(&mut self, now: Time) {
        self.begin(now);
        self.settle();
    }

    /// What `Event::Persist` with this serial asked for, and all before, is on disk.
    pub fn handle_persisted(&mut self, now: Time, serial: u64) {
        self.begin(now);
        self.outbox.handle_persisted(serial);
        if self.outbox.is_durable()
            && let Some(topology) = self.founded.take_if(|_| self.decided.is_none())
        {
            // They might found a cluster of their own before they ask again.
            let met: Vec<NodeId> = self.requests.met(now).collect();
            self.install(Arc::clone(&topology));
            self.send_all(met, &Message::HelloReply(Some(topology)));
        }
        self.settle();
    }

    /// The cores did what `Event::Seal` with this serial asked for; these are their copies of its
    /// ranges.
    pub fn handle_sealed(&mut self, now: Time, serial: u64, positions: &[Position]) {
        self.begin(now);
        self.receive_sealed(serial, positions);
        self.settle();
    }

    /// These ranges' writes are paused for this attempt, and their next primaries have everything.
    pub fn handle_writes_paused(&mut self, now: Time, ballot: Ballot, ranges: &[Range]) {
        self.begin(now);
        self.receive_writes_paused(ballot, ranges);
        self.settle();
    }

    /// The copies of these ranges, of which this node is a learner in the installed topology, have
    /// become whole.
    pub fn handle_complete(&mut self, now: Time, ranges: &[Range]) {
        self.begin(now);
        self.receive_complete(ranges);
        self.settle();
    }

    /// This node is to stop: others take over what it holds, then `Event::Left` tells so.
    pub fn handle_leave(&mut self, now: Time) {
        self.begin(now);
        self.requests.leave(now, self.config.leave_ms);
        if !self.is_current() {
            self.outbox.push(Event::Left);
        }
        self.settle();
    }

    /// The other nodes without a cluster that answered lately.
    pub fn met(&self, now: Time) -> impl Iterator<Item = NodeId> + '_ {
        self.requests.met(now)
    }

    /// This node is to found a cluster of this name, unless it has one.
    pub fn handle_found(&mut self, now: Time, cluster: ClusterId) {
        self.begin(now);
        if self.decided.is_none() {
            self.found(cluster);
        }
        self.settle();
    }

    /// The operator says that the quorum is gone for good: the branch that this node founded becomes
    /// a cluster of its own, of this new name. Returns whether there is such a branch.
    pub fn handle_adopt(&mut self, now: Time, cluster: ClusterId) -> bool {
        self.begin(now);
        let is_adopted = self.adopt(cluster);
        self.settle();
        is_adopted
    }

    /// Asks all members for an answer now. A core that finds that it did not run for [`PAUSE_MS`] calls this.
    /// It executes nothing until `contact` is later than that call, or until `serves` says that this node is
    /// in the minority.
    pub fn confirm(&mut self, now: Time) {
        self.begin(now);
        self.send_heartbeats(true);
        self.settle();
    }

    /// What to do next.
    pub fn poll_event(&mut self) -> Option<Event> {
        self.outbox.poll()
    }

    /// When to call `handle_timeout`, if nothing happens before.
    pub fn next_deadline(&self) -> Time {
        self.deadline.max(self.now.plus_ms(1))
    }

    /// When the next heartbeats are due.
    pub fn next_heartbeat(&self) -> Time {
        self.heartbeat_at
    }

    /// O(members).
    fn find_deadline(&self) -> Time {
        let wakes = [
            Some(self.heartbeat_at),
            self.next_probe(),
            self.requests.deadline(),
            self.operator.deadline(),
            self.write_pause_deadline(),
            self.gathering_deadline(),
            self.proposer_deadline(),
            self.schedule.deadline(self.now),
        ];
        let earliest = wakes.into_iter().flatten().min();
        earliest.expect("the heartbeat is one")
    }

    /// Whether this node may execute commands now.
    pub fn serves(&self, now: Time) -> Serving {
        if let Some(branch) = &self.branch {
            // If this side has lost its last copy, no other branch follows.
            let is_gone = |primary| primary != self.me && self.liveness.is_silent(primary, now);
            return if branch.sole_primary().is_some_and(is_gone) {
                Serving::Unconfirmed
            } else {
                Serving::Provisional
            };
        }
        if !self.is_current() {
            return Serving::Outside;
        }
        if self.is_quorum_lost(now) {
            return match self.config.minority {
                Minority::Serve if !self.branches.lacks_data => Serving::Unconfirmed,
                _ => Serving::Refused,
            };
        }
        let is_asleep = now.ms_since(self.now) > PAUSE_MS;
        let is_confirmed = self.resumed.is_none_or(|time| self.contact() >= Some(time));
        if is_asleep || !is_confirmed || self.stepping_down_ms(now).is_some() {
            return Serving::Unconfirmed;
        }
        Serving::Decided
    }

    /// The latest time such that a quorum answered what was sent then.
    pub fn contact(&self) -> Option<Time> {
        let topology = self.decided.as_ref()?;
        self.liveness.contact(topology, self.me, self.now)
    }

    /// The installed topology: the branch, or the newest decided one.
    pub fn topology(&self) -> Option<&Arc<Topology>> {
        self.branch.as_ref().or(self.decided.as_ref())
    }

    /// The newest decided topology.
    pub fn decided(&self) -> Option<&Arc<Topology>> {
        self.decided.as_ref()
    }

    /// Whether this node lives in a branch.
    pub fn is_provisional(&self) -> bool {
        self.branch.is_some()
    }

    /// The latest nodes that were removed for their silence, and have not joined again. They may only have stalled.
    pub fn dead_nodes(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.requests.dead.iter().copied()
    }

    /// The members that aren't heard.
    pub fn silent_members(&self, now: Time) -> impl Iterator<Item = NodeId> + '_ {
        self.others()
            .filter(move |&id| self.liveness.is_silent(id, now))
    }

    /// The members that have given no sign of life lately. Unlike silent ones, they may not have had the time.
    pub fn unheard_members(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.others().filter(|&id| !self.is_heard(id))
    }

    /// Whether a member has said that it acts on `topology`, or on a later one.
    pub fn has_shown(&self, member: NodeId, topology: &Topology) -> bool {
        let contact = self.liveness.get(member);
        member == self.me
            || contact.is_some_and(|contact| {
                let (shown, wanted) = (contact.epoch, topology.epoch());
                shown > wanted || shown == wanted && contact.branch == topology.branch()
            })
    }

    /// Numbers for INFO and metrics.
    pub fn counters(&self) -> Counters {
        self.counters
    }

    /// How much longer than usual this node now waits for a silent member, for the simulator's checkers.
    pub fn extra_timeout_ms(&self) -> u64 {
        self.liveness.extra_timeout.ms(self.now)
    }

    /// How much longer than usual this node waits for answers, because it has been running late itself.
    pub fn overload_ms(&self) -> u64 {
        self.liveness.extra_timeout.lateness_ms(self.now)
    }

    /// The attempt that this node is making.
    pub fn proposer(&self) -> Option<&Proposer> {
        self.proposer.as_ref()
    }

    /// Whether the newest decided topology names this process.
    pub(super) fn is_current(&self) -> bool {
        let named = self.decided.as_ref().and_then(|t| t.member(self.me));
        let is_mine =
            |incarnation| incarnation == self.incarnation() || Bug::IgnoresIncarnations.is_on();
        named.is_some_and(|member| is_mine(member.incarnation))
    }

    /// Whether the newest decided topology names this node, in whatever incarnation: it has a vote.
    pub(super) fn is_voter(&self) -> bool {
        let topology = self.decided.as_ref();
        topology.is_some_and(|topology| topology.member(self.me).is_some())
    }

    pub(super) fn epoch(&self) -> Epoch {
        self.decided.as_ref().map_or(Epoch(0), |t| t.epoch())
    }

    pub(super) fn incarnation(&self) -> Incarnation {
        self.config.member.incarnation
    }

    /// Whether no quorum answered for too long. After a sleep, in which this node could not hear, the time
    /// starts again.
    pub(super) fn is_quorum_lost(&self, now: Time) -> bool {
        let is_recent = |time: Time| now.ms_since(time) <= QUORUM_LOST_MS;
        if self.answered.get().is_some_and(is_recent) {
            return false;
        }
        let answered = self.contact();
        self.answered.set(answered);
        let since = answered.max(Some(self.installed)).max(self.resumed);
        since.is_some_and(|since| !is_recent(since))
    }

    /// Whether a newer decided topology is known to exist, but has not arrived.
    pub(super) fn is_behind(&self) -> bool {
        self.ahead.is_some_and(|(epoch, seen)| {
            epoch > self.epoch() && self.now.ms_since(seen) <= QUORUM_LOST_MS
        })
    }

    /// Whether the members that this node hears are a quorum, itself among them.
    pub(super) fn hears_quorum(&self, topology: &Topology) -> bool {
        topology.is_quorum(|id| self.is_heard(id))
    }

    pub(super) fn is_heard(&self, id: NodeId) -> bool {
        id == self.me || self.liveness.is_heard(id, self.now)
    }

    /// Whether a member is heard, or may only be as late as this node.
    pub(super) fn is_presumed_alive(&self, id: NodeId) -> bool {
        self.is_heard(id) || self.overload_ms() > 0 && !self.liveness.is_silent(id, self.now)
    }

    pub(super) fn begin(&mut self, now: Time) {
        if now.ms_since(self.now) > PAUSE_MS {
            self.resumed = Some(now);
            self.liveness.reset_timeouts(now);
            self.schedule.postpone(now);
            self.now = now;
            self.send_heartbeats(true);
        }
        self.now = self.now.max(now);
        if self
            .resumed
            .is_some_and(|time| self.contact() >= Some(time))
        {
            self.resumed = None;
        }
    }

    /// Does everything that has become possible by the last message or by the time.
    pub(super) fn settle(&mut self) {
        loop {
            while let Some(envelope) = self.outbox.poll_loopback() {
                self.receive(envelope);
            }
            if self.now >= self.heartbeat_at {
                self.send_heartbeats(false);
            }
            self.probe_quiet_members();
            self.advance_requests();
            self.advance_operator_requests();
            self.advance_branch();
            self.advance_proposal();
            if !self.outbox.has_loopback() {
                self.count_reported_copies();
                self.deadline = self.find_deadline();
                return;
            }
        }
    }

    /// Acts on a decided topology.
    pub(super) fn install(&mut self, topology: Arc<Topology>) {
        let (me, incarnation) = (self.me, self.incarnation());
        self.note_removed_members(&topology);
        if let Some((proposed, ranges)) = self.schedule.proposed_loss.take()
            && proposed == topology
        {
            self.counters.lost_ranges += u64::from(ranges);
        }
        let before = self.decided.replace(Arc::clone(&topology));
        if self.branch.take().is_some() {
            self.counters.divergences += 1;
        }
        self.acceptor = Acceptor::new(Vote::new(topology.epoch()));
        self.proposer = None;
        self.plan = None;
        self.write_pause = None;
        self.gathering = None;
        self.branches.handle_topology();
        self.installed = self.now;
        self.answered.set(None);
        self.liveness
            .handle_topology(before.as_deref(), &topology, self.now);
        if let Some(before) = before.as_deref().filter(|_| self.is_large(&topology)) {
            let extra_timeout = &mut self.liveness.extra_timeout;
            extra_timeout.handle_topology(before, &topology, self.now);
        }
        if let Some(before) = before.as_deref()
            && before.is_life_of(me, incarnation)
            && !topology.is_life_of(me, incarnation)
        {
            let held = before.ranges().filter(|(_, copies)| copies.is_held_by(me));
            self.requests
                .note_stale_copies(held.map(|(range, _)| range).collect());
            self.requests.was_removed = true;
        }
        self.restart.handle_topology(&topology, (me, incarnation));
        self.requests.handle_topology(&topology);
        self.absences.handle_topology(before.as_deref(), &topology);
        self.follow_filling(before.as_deref(), &topology);
        self.operator.handle_topology(&topology, me, self.now);
        let delay_ms = self.config.rebuild_delay_ms;
        self.schedule
            .handle_topology(before.as_deref(), &topology, self.now, delay_ms);
        self.persist();
        self.outbox.push(Event::Install(Arc::clone(&topology)));
        if self.requests.is_leaving() && before.is_some() && topology.member(self.me).is_none() {
            self.requests.let_go();
        }
        self.send_heartbeats(false);
        if let Some(before) = before.filter(|_| self.is_large(&topology)) {
            self.inform_former_primaries(&before, &topology);
        }
    }

    /// `topology` is about to be installed.
    fn note_removed_members(&mut self, topology: &Topology) {
        let others: Vec<NodeId> = self.others().collect();
        let is_kept = |id: &NodeId| topology.member(*id).is_some();
        let kept = others.iter().chain([&self.me]).filter(|id| is_kept(id));
        self.requests.note_shrinking(others.len() + 1, kept.count());
        self.requests.dead.retain(|id| !is_kept(id));
        for id in others.into_iter().filter(|id| !is_kept(id)) {
            let heard = self.liveness.get(id).and_then(|contact| contact.heard);
            // Others may have noticed the silence a little earlier than this node.
            if heard.is_some_and(|heard| self.now.ms_since(heard) > SILENT_MS * 3 / 4) {
                self.requests.note_death(id, heard);
            }
            self.hold_format_level_for(id);
        }
    }

    /// Founds a cluster. It begins only when it is on disk: else a node that crashed before would found
    /// another one.
    pub(super) fn found(&mut self, cluster: ClusterId) {
        if self.founded.is_some() {
            return;
        }
        let member = self
            .config
            .member
            .clone()
            .at_level(self.config.format_level);
        let topology = Topology::founded(cluster, member, self.config.replicas_wanted)
            .with_layout(self.config.layout);
        let topology = Arc::new(topology.with_format_level(self.config.format_level));
        self.outbox.persist(Saved {
            topology: Some(Arc::clone(&topology)),
            vote: Some(Vote::new(topology.epoch())),
        });
        self.founded = Some(topology);
    }

    pub(super) fn persist(&mut self) {
        let saved = Saved {
            topology: self.decided.clone(),
            vote: Some(self.acceptor.vote().clone()),
        };
        self.outbox.persist(saved);
    }

    pub(super) fn send(&mut self, to: NodeId, message: Message) {
        let envelope = self.envelope(Some(to), message);
        self.outbox.send(to, envelope);
    }

    pub(super) fn send_durable(&mut self, to: NodeId, message: Message) {
        let envelope = self.envelope(Some(to), message);
        self.outbox.send_durable(to, envelope);
    }

    pub(super) fn send_all(&mut self, nodes: impl IntoIterator<Item = NodeId>, message: &Message) {
        let distinct: BTreeSet<NodeId> = nodes.into_iter().collect();
        for to in distinct {
            self.send(to, message.clone());
        }
    }

    /// Sends to those of `nodes` that are not this one.
    pub(super) fn send_others(
        &mut self,
        nodes: impl IntoIterator<Item = NodeId>,
        message: &Message,
    ) {
        let me = self.me;
        self.send_all(nodes.into_iter().filter(|&id| id != me), message);
    }

    pub(super) fn envelope(&self, to: Option<NodeId>, message: Message) -> Envelope {
        let to_incarnation = match to {
            Some(to) if to == self.me => Some(self.incarnation()),
            Some(to) => self.liveness.incarnation(to),
            None => None,
        };
        Envelope {
            cluster: self.decided.as_ref().map(|topology| topology.cluster()),
            from: self.me,
            from_incarnation: self.incarnation(),
            to,
            to_incarnation: to_incarnation.filter(|incarnation| incarnation.0 > 0),
            epoch: self.epoch(),
            branch: self.branch.as_ref().and_then(|branch| branch.branch()),
            message,
        }
    }
}
