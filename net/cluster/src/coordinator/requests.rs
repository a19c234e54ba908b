//! Requests of nodes for the next topology: to join, to leave, to have a complete copy counted.

use std::collections::{BTreeMap, BTreeSet};

use super::timing::{
    DIRECT_MEMBERS_MAX, JOINER_MS, JOINERS_MAX, LEAVE_MS, REPEAT_MS, REPORT_FANOUT, RESEND_MS,
    STEP_DOWN_MS,
};
use super::{Coordinator, Event, Start};
use crate::message::{Completion, Message};
use crate::{
    Epoch, FormatLevel, Incarnation, Member, NodeId, Range, RangeSet, Term, Time, Topology,
};

/// The most former members that are remembered as dead.
const DEAD_MAX: usize = 16;

/// Requests that this node got from others, and its own.
#[derive(Debug, Default)]
pub(super) struct Requests {
    joiners: BTreeMap<NodeId, Joiner>,
    /// The start of each that asked to leave, and when.
    leaving: BTreeMap<NodeId, (Incarnation, Time)>,
    complete: BTreeMap<(NodeId, Range), (Incarnation, Term)>,
    /// Memory limits in MiB that the topology does not have yet.
    pub(super) memory_mib: BTreeMap<NodeId, u32>,
    /// Counts changes of the above.
    version: u64,
    /// Nodes without a cluster that answered.
    met: BTreeMap<NodeId, Time>,
    own_complete: BTreeMap<Range, Term>,
    /// The ranges of which this process had copies when it was last a member.
    stale_copies: RangeSet,
    /// This process has been a member, and was removed.
    pub(super) was_removed: bool,
    /// It has left out its last greeting, and greets as soon as it may.
    owes_hello: bool,
    /// Set when this node leaves: the time at which it stops waiting for the others.
    leave_by: Option<Time>,
    /// A member that was to stay has failed while this node was leaving.
    has_lost_successor: bool,
    /// Former members that fell silent without asking to leave, the latest first.
    pub(super) dead: Vec<NodeId>,
    are_all_leaving: bool,
    /// Since when this node wants to be removed, in order to join again.
    step_down_since: Option<Time>,
    leaving_since: Option<Time>,
    /// This node has left; it is telling the others so.
    is_let_go: bool,
    repeat_at: Time,
}

/// A node that wants to be a member.
#[derive(Debug)]
struct Joiner {
    member: Member,
    /// Ranges of which it has a copy from before.
    stale_copies: RangeSet,
    /// Those are from the stop of the whole cluster.
    is_after_stop: bool,
    heard: Time,
}

impl Joiner {
    fn is_fresh(&self, now: Time) -> bool {
        now.ms_since(self.heard) <= JOINER_MS
    }
}

impl Requests {
    pub(super) fn version(&self) -> u64 {
        self.version
    }

    /// Notes that there is something new to propose.
    pub(super) fn note_change(&mut self) {
        self.version += 1;
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        Some(self.repeat_at)
    }

    /// Joiners that were heard lately.
    pub(super) fn joiners(&self, now: Time) -> impl Iterator<Item = &Member> {
        let all = self.joiners.values();
        let fresh = all.filter(move |joiner| joiner.is_fresh(now));
        fresh.map(|joiner| &joiner.member)
    }

    /// Whether a joiner has a copy of `range` from before.
    pub(super) fn has_stale_copy(&self, id: NodeId, range: Range) -> bool {
        let joiner = self.joiners.get(&id);
        joiner.is_some_and(|joiner| joiner.stale_copies.contains(range))
    }

    /// All such copies of a joiner, or of this node, which is `me`.
    pub(super) fn stale_copies_of(&self, id: NodeId, me: NodeId) -> Option<&RangeSet> {
        let of_joiner = self.joiners.get(&id).map(|joiner| &joiner.stale_copies);
        (id == me).then_some(&self.stale_copies).or(of_joiner)
    }

    /// The joiners whose copies are from the stop of the whole cluster.
    pub(super) fn stopped(&self) -> impl Iterator<Item = NodeId> {
        let all = self.joiners.iter();
        all.filter_map(|(&id, joiner)| joiner.is_after_stop.then_some(id))
    }

    pub(super) fn joiner(&self, id: NodeId, now: Time) -> Option<&Member> {
        self.joiners(now).find(|member| member.id == id)
    }

    /// Members that want to leave, and whether they waited long enough. From format level 2 on, each stops at its
    /// own time limit.
    pub(super) fn leaving(&self, topology: &Topology, now: Time) -> BTreeMap<NodeId, bool> {
        let has_limit = topology.format_level() < FormatLevel::EFFECTS;
        let all = self.leaving.iter();
        all.map(|(&id, &(_, since))| (id, has_limit && now.ms_since(since) > LEAVE_MS))
            .collect()
    }

    /// When the latest member asked to leave.
    pub(super) fn last_leave(&self) -> Option<Time> {
        self.leaving.values().map(|&(_, since)| since).max()
    }

    pub(super) fn is_leaving(&self) -> bool {
        self.leave_by.is_some()
    }

    pub(super) fn let_go(&mut self) {
        self.is_let_go = true;
    }

    pub(super) fn has_waited(&self, now: Time) -> bool {
        self.leave_by.is_some_and(|end| now > end)
    }

    pub(super) fn leave(&mut self, now: Time, wait_ms: u64) {
        self.leaving_since.get_or_insert(now);
        self.leave_by.get_or_insert_with(|| now.plus_ms(wait_ms));
        self.repeat_at = now;
    }

    pub(super) fn meet(&mut self, node: NodeId, now: Time) {
        if self.met.len() < JOINERS_MAX || self.met.contains_key(&node) {
            self.met.insert(node, now);
        }
    }

    /// Nodes without a cluster that answered lately.
    pub(super) fn met(&self, now: Time) -> impl Iterator<Item = NodeId> + '_ {
        let fresh = self.met.iter();
        let fresh = fresh.filter(move |(_, met)| now.ms_since(**met) <= JOINER_MS);
        fresh.map(|(&node, _)| node)
    }

    pub(super) fn note_leaving(&mut self, node: NodeId, incarnation: Incarnation, now: Time) {
        let count = self.leaving.len();
        self.leaving.entry(node).or_insert((incarnation, now));
        self.version += u64::from(self.leaving.len() > count);
    }

    pub(super) fn note_memory(&mut self, node: NodeId, mib: u32) {
        self.version += u64::from(self.memory_mib.insert(node, mib) != Some(mib));
    }

    pub(super) fn complete(&mut self, from: NodeId, incarnation: Incarnation, all: &[Completion]) {
        for Completion { range, term } in all {
            let before = self.complete.insert((from, *range), (incarnation, *term));
            self.version += u64::from(before != Some((incarnation, *term)));
        }
    }

    pub(super) fn complete_count(&self) -> usize {
        self.complete.len().max(self.own_complete.len())
    }

    /// Whether a learner's copy was reported whole, by the process and in the term of `topology`.
    pub(super) fn is_complete(&self, topology: &Topology, range: Range, node: NodeId) -> bool {
        let incarnation = topology.member(node).map(|member| member.incarnation);
        let reported = self.complete.get(&(node, range));
        let wanted = incarnation.map(|incarnation| (incarnation, topology.copies(range).term));
        reported.is_some() && reported.copied() == wanted
    }

    /// A member that was last heard at `heard` is declared dead.
    pub(super) fn note_death(&mut self, node: NodeId, heard: Option<Time>) {
        let was_alive = self.leaving_since.is_some_and(|since| heard > Some(since));
        self.has_lost_successor |= was_alive && !self.leaving.contains_key(&node);
        if !self.leaving.contains_key(&node) {
            self.dead.insert(0, node);
            self.dead.truncate(DEAD_MAX);
        }
    }

    /// A decision keeps `kept` of `before` members. It keeps a single one of more than two only if all are leaving.
    /// Not every member has heard their requests.
    pub(super) fn note_shrinking(&mut self, before: usize, kept: usize) {
        self.are_all_leaving |= before > 2 && kept == 1;
    }

    /// Forgets requests that this topology fulfils or makes pointless.
    pub(super) fn handle_topology(&mut self, topology: &Topology) {
        self.joiners.retain(|&id, joiner| {
            let member = topology.member(id);
            member.is_none_or(|member| member.incarnation < joiner.member.incarnation)
        });
        self.leaving
            .retain(|&id, (incarnation, _)| topology.is_life_of(id, *incarnation));
        self.complete.retain(|&(node, range), (_, term)| {
            let copies = topology.copies(range);
            copies.term == *term && copies.learners.contains(&node)
        });
        self.memory_mib.clear();
        self.met.clear();
        self.repeat_at = Time(0);
    }

    /// This node was a member, with these copies, and is none any more.
    pub(super) fn note_stale_copies(&mut self, stale_copies: RangeSet) {
        self.own_complete.clear();
        self.step_down_since = None;
        self.stale_copies = stale_copies;
    }

    /// Whether there is room for the greeting of a node that is no member.
    fn make_room_for(&mut self, id: NodeId, now: Time) -> bool {
        if self.joiners.len() >= JOINERS_MAX {
            self.joiners.retain(|_, joiner| joiner.is_fresh(now));
        }
        self.joiners.len() < JOINERS_MAX || self.joiners.contains_key(&id)
    }

    fn join(&mut self, member: Member, (stale_copies, is_after_stop): (RangeSet, bool), now: Time) {
        let id = member.id;
        let joiner = Joiner {
            member,
            stale_copies,
            is_after_stop,
            heard: now,
        };
        let before = self.joiners.insert(id, joiner);
        let is_known = before.is_some_and(|before| before.is_fresh(now));
        self.version += u64::from(!is_known);
    }
}

impl Coordinator {
    /// Whether this node and all other members are leaving, so that nobody is left to take anything over.
    pub fn is_cluster_stopping(&self) -> bool {
        let requests = &self.requests;
        let mut members = self.decided.iter().flat_map(|topology| topology.members());
        let are_all_leaving = requests.are_all_leaving
            || members.all(|one| {
                one.id == self.me || one.is_vote_only() || requests.leaving.contains_key(&one.id)
            });
        requests.is_leaving() && are_all_leaving && !requests.has_lost_successor
    }

    /// Whether a node that is heard lacks a topology of one member, and may have nobody else to learn it from.
    /// If this node stopped now, that one would wait for it in vain.
    pub fn is_last_to_know(&self, now: Time) -> bool {
        let Some([only]) = self.decided.as_deref().map(Topology::members) else {
            return false;
        };
        self.liveness.contacts.iter().any(|(&id, contact)| {
            (only.id == self.me || only.id == id)
                && contact.epoch < self.epoch()
                && self.liveness.is_heard(id, now)
        })
    }

    /// This node is to give up its ranges even where they have no other copy. It then joins again, and its copies are merged.
    pub fn step_down(&mut self, now: Time) {
        self.requests.step_down_since = Some(now);
    }

    /// For how long it has been stepping down. It serves nothing meanwhile, and gives up if no decision comes.
    pub fn stepping_down_ms(&self, now: Time) -> Option<u64> {
        Some(now.ms_since(self.requests.step_down_since?)).filter(|&ms| ms < STEP_DOWN_MS.end)
    }

    /// This much of the time for leaving has passed before [`handle_leave`](Self::handle_leave).
    pub fn shorten_leave(&mut self, ms: u64) {
        self.config.leave_ms = self.config.leave_ms.saturating_sub(ms);
    }

    /// Gives this node so much more time for leaving.
    pub fn extend_leave(&mut self, ms: u64) {
        self.requests.leave_by = self.requests.leave_by.map(|end| end.plus_ms(ms));
    }

    /// This node's memory limit has changed.
    pub fn set_memory_mib(&mut self, mib: u32) {
        self.config.member.memory_mib = Some(mib);
    }

    /// The addresses to ask for a cluster have changed: there are `targets` now.
    pub fn set_join_targets(&mut self, targets: u16) {
        if let Start::Join { targets: known } = &mut self.config.start {
            *known = targets;
        }
    }

    pub(super) fn receive_hello(
        &mut self,
        (from, theirs): (NodeId, Epoch),
        member: Member,
        stale_copies: (RangeSet, bool),
    ) {
        if member.id != from {
            return;
        }
        // A joiner that has the newest topology needs no reply: it repeats its Hello until a topology names
        // it.
        if self.decided.is_none() || theirs < self.epoch() {
            self.send(from, Message::HelloReply(self.decided.clone()));
        }
        let Some(topology) = &self.decided else {
            // A node that has a cluster is no partner for founding another.
            if theirs == Epoch(0) {
                self.requests.meet(from, self.now);
            }
            return;
        };
        let known = topology.member(from).map(|member| member.incarnation);
        // All members may have restarted, and only their greetings say what they have restored.
        let is_kept = match known {
            _ if member.is_vote_only() && topology.format_level() < FormatLevel::MEMORY => false,
            Some(known) => known < member.incarnation,
            None => self.requests.make_room_for(from, self.now),
        };
        if is_kept {
            self.requests.join(member, stale_copies, self.now);
        }
    }

    pub(super) fn receive_complete(&mut self, ranges: &[Range]) {
        let Some(topology) = self.decided.clone() else {
            return;
        };
        for &range in ranges {
            let term = topology.copies(range).term;
            if self.requests.own_complete.insert(range, term) != Some(term) {
                self.requests.repeat_at = self.now;
            }
        }
    }

    /// Repeats this node's requests until a topology fulfils them.
    pub(super) fn advance_requests(&mut self) {
        let may_greet = self.requests.owes_hello && !self.would_be_removed_again();
        if self.now < self.requests.repeat_at && !may_greet {
            return;
        }
        self.requests.owes_hello = false;
        self.requests.repeat_at = self.now.plus_ms(REPEAT_MS);
        if self.requests.is_let_go {
            self.say_goodbye();
            return;
        }
        if !self.is_current() {
            self.say_hello();
            return;
        }
        let Some(topology) = self.decided.clone() else {
            return;
        };
        let me = self.me;
        self.requests.own_complete.retain(|&range, term| {
            let copies = topology.copies(range);
            copies.term == *term && copies.learners.contains(&me)
        });
        let own = self.requests.own_complete.iter();
        let completions: Vec<Completion> = own
            .map(|(&range, &term)| Completion { range, term })
            .collect();
        if !completions.is_empty() {
            self.report(&topology, &Message::Complete(completions));
        }
        let (named, own) = (
            topology.member(me).and_then(|member| member.memory_mib),
            self.config.member.memory_mib,
        );
        if let Some(mib) =
            own.filter(|_| own != named && topology.format_level() >= FormatLevel::MEMORY)
        {
            self.report(&topology, &Message::Memory(mib));
        }
        if self.requests.is_leaving() {
            // Without a quorum, or if all are leaving, nobody lets it go.
            if topology.members().len() == 1 || self.requests.has_waited(self.now) {
                self.outbox.push(Event::Left);
            }
            self.report(&topology, &Message::Leave);
        }
    }

    /// Tells the others of the topology without this node, which may have decided it alone, until a
    /// quorum of them shows that it knows.
    fn say_goodbye(&mut self) {
        let Some(topology) = self.decided.clone() else {
            return;
        };
        let knows = |id| {
            let contact = self.liveness.get(id);
            contact.is_some_and(|contact| contact.epoch >= topology.epoch())
        };
        if topology.is_quorum(knows) || self.requests.has_waited(self.now) {
            self.requests.is_let_go = false;
            self.outbox.push(Event::Left);
            return;
        }
        self.requests.repeat_at = self.now.plus_ms(RESEND_MS);
        let members: Vec<NodeId> = topology.members().iter().map(|member| member.id).collect();
        self.send_others(members, &Message::TopologyIs(topology));
        self.send_heartbeats(true);
    }

    /// Sends to the most senior members that are heard.
    fn report(&mut self, topology: &Topology, message: &Message) {
        let members = topology.members().iter().map(|member| member.id);
        let heard = members.filter(|&id| self.is_heard(id)).take(REPORT_FANOUT);
        let heard: Vec<NodeId> = heard.collect();
        self.send_all(heard, message);
    }

    /// Whom to ask to let this node in. In a large cluster these are the members that would propose it first,
    /// and others in turn.
    fn hello_targets(&self, topology: &Topology) -> Vec<NodeId> {
        let members = topology.members().iter().map(|member| member.id);
        if !self.is_large(topology) {
            return members.collect();
        }
        let round = usize::try_from(self.now.0 / REPEAT_MS).unwrap_or(0);
        let first = round * REPORT_FANOUT % topology.members().len();
        let others = members.clone().cycle().skip(first).take(REPORT_FANOUT);
        let heard = members
            .clone()
            .filter(|&id| self.is_heard(id))
            .take(REPORT_FANOUT);
        let all: BTreeSet<_> = members
            .take(REPORT_FANOUT)
            .chain(heard)
            .chain(others)
            .collect();
        all.into_iter().collect()
    }

    /// Whether this node was removed, and still hears too few members to stay one. Its greeting would reach
    /// the others by a detour, but its heartbeats don't.
    fn would_be_removed_again(&self) -> bool {
        let Some(topology) = self.decided.as_ref().filter(|_| self.requests.was_removed) else {
            return false;
        };
        // In a large cluster, it asks only the most senior members.
        let asked = self.others().take(DIRECT_MEMBERS_MAX);
        let hears_enough = topology.is_quorum_beside(1, |id| self.is_heard(id))
            || 2 * asked.filter(|&id| self.is_heard(id)).count() > DIRECT_MEMBERS_MAX;
        // Members that have lost their quorum must know of its copies before they decide again.
        let lacks_quorum =
            |id| self.is_heard(id) && self.liveness.get(id).is_some_and(|one| !one.has_quorum);
        !hears_enough && !self.others().any(lacks_quorum)
    }

    fn say_hello(&mut self) {
        if self.requests.is_leaving() {
            return;
        }
        if self.would_be_removed_again() {
            self.requests.owes_hello = true;
            for id in self.others().take(DIRECT_MEMBERS_MAX).collect::<Vec<_>>() {
                self.send_heartbeat(id, true);
            }
            // All members that it knows may have been replaced.
            self.send_join_targets(&Message::FetchTopology);
            return;
        }
        // Earlier releases ignore a greeting with the memory. They would give keys to a node that only votes.
        let level = match self.config.member.is_vote_only() {
            true => FormatLevel::MEMORY,
            false => self
                .decided
                .as_deref()
                .map_or(FormatLevel::FIRST, Topology::format_level),
        };
        let (member, stale_copies) = (
            self.config.member.clone().at_level(level),
            Box::new(self.requests.stale_copies.clone()),
        );
        let hello = match self.restart.is_after_stop {
            true => Message::HelloAfterStop {
                member,
                stale_copies,
            },
            false => Message::Hello {
                member,
                stale_copies,
            },
        };
        if let Some(topology) = self.decided.clone() {
            let members = self.hello_targets(&topology);
            self.send_others(members, &hello);
        }
        self.send_join_targets(&hello);
    }

    fn send_join_targets(&mut self, message: &Message) {
        let targets = match self.config.start {
            Start::Found(_) => 0,
            Start::Join { targets } => targets,
        };
        for target in 0..targets {
            let envelope = self.envelope(None, message.clone());
            self.outbox.push(Event::Hello { target, envelope });
        }
    }
}
