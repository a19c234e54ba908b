//! Moves of ranges: what the next table is, and how a primary hands a range over.
//!
//! ```text
//! proposer                      primary (maybe the same node)
//!   a quorum promised
//!   PauseWrites(range, to) ---> pauses writes, until `to` has everything
//!   <---- HandOverReady(range)
//!   a quorum accepts: Commit -> forwards what waited
//!   or ResumeWrites ----------> executes what waited
//! ```
//! Writes are paused for the second phase of the decision only.
//!
//! A primary that has heard neither after `WRITE_PAUSE_MS` can't know whether the hand-over will still be
//! decided. If it executed writes and the hand-over then came, they would be lost although no node failed. So
//! it keeps the pause, and proposes an epoch itself to find out.

use std::collections::{BTreeMap, BTreeSet};

use super::timing::{OVERLOAD_PAUSE_DIVISOR, OVERLOAD_READY_DIVISOR, REPEAT_MS, WRITE_PAUSE_MS};
use super::{Coordinator, Event};
use crate::decision::{Ballot, Change};
use crate::message::{HandOver, Message};
use crate::placement::{Capacity, Step};
use crate::topology::{COPIES_MAX, CopyList};
use crate::{Copies, Member, NodeId, RANGES_COUNT, Range, Term, Time, Topology};

/// How long a proposer waits for primaries; the rest of `WRITE_PAUSE_MS` is for the second phase.
const READY_MS: u64 = WRITE_PAUSE_MS / 2;

/// The hand-overs of an attempt, until it proposes.
#[derive(Debug)]
pub(super) struct Plan {
    by_primary: BTreeMap<NodeId, Vec<HandOver>>,
    /// Those that are not ready.
    waiting: BTreeSet<Range>,
    /// Set once the primaries were asked to pause writes: the attempt, and until when it waits for them.
    asked: Option<(Ballot, Time)>,
}

/// Ranges whose writes this primary has paused.
#[derive(Debug)]
pub(super) struct WritePause {
    ballot: Ballot,
    ranges: Vec<Range>,
    /// When the decision counts as late.
    until: Time,
}

impl Coordinator {
    pub(super) fn write_pause_deadline(&self) -> Option<Time> {
        let pause = self.write_pause.as_ref();
        pause
            .map(|pause| pause.until)
            .filter(|&until| until > self.now)
    }

    /// Whether writes have been paused for so long that this node has to propose an epoch itself.
    pub(super) fn is_write_pause_late(&self) -> bool {
        let pause = self.write_pause.as_ref();
        pause.is_some_and(|pause| self.now >= pause.until)
    }

    pub(super) fn plan_deadline(&self) -> Option<Time> {
        let asked = self.plan.as_ref().and_then(|plan| plan.asked);
        asked.map(|(_, until)| until)
    }

    /// What should change when no member has died, including hand-overs.
    pub(super) fn moves_wanted(
        &self,
        topology: &Topology,
        joiners: Vec<Member>,
    ) -> Option<(Change, Vec<Range>)> {
        let leaving = self.requests.leaving(topology, self.now);
        if !self.hears_who_stays(topology, &leaving) {
            return None;
        }
        let mut change = Change {
            joiners,
            memory_mib: self.requests.memory_mib.clone(),
            ..Change::default()
        };
        let handovers = if leaving.is_empty() {
            let failover = self.failover_step(topology);
            let step = failover.or_else(|| self.next_step(topology, &change.joiners));
            let handovers = step.as_ref().map(|step| step.handovers.clone());
            change.table = step.map(|step| step.table);
            handovers.unwrap_or_default()
        } else {
            self.evacuate(topology, &leaving, &mut change)
        };
        change.table = self.reuse_stale_copies(topology, &change.joiners, change.table.take());
        let is_nothing = change.table.is_none()
            && change.joiners.is_empty()
            && change.removed.is_empty()
            && change.memory_mib.is_empty();
        (!is_nothing).then_some((change, handovers))
    }

    fn next_step(&self, topology: &Topology, joiners: &[Member]) -> Option<Step> {
        let is_complete =
            |range: Range, node: NodeId| self.requests.is_complete(topology, range, node);
        // Nothing moves before all joiners are members, with their memory.
        if self.is_paused()
            || !self.may_move()
            || !joiners.is_empty()
            || !self.requests.memory_mib.is_empty()
        {
            return promotions(topology, &is_complete);
        }
        let place = self.config.place;
        place(topology, &is_complete, self.limits())
    }

    /// Assigns copies to joiners that had them before. All at once: these copies need no full sync,
    /// and a new member drops what it is not assigned. `table` has the other changes.
    pub(super) fn reuse_stale_copies(
        &self,
        topology: &Topology,
        joiners: &[Member],
        table: Option<Vec<Copies>>,
    ) -> Option<Vec<Copies>> {
        if joiners.is_empty() {
            return table;
        }
        let mut is_changed = table.is_some();
        let copies = || topology.ranges().map(|(_, copies)| copies.clone());
        let mut table = table.unwrap_or_else(|| copies().collect());
        // A spread cluster gives a joiner ranges anyway, so these should be its old ones even if they have been rebuilt.
        let copies_max = 1
            + usize::from(topology.replicas_wanted())
            + usize::from(topology.layout() == crate::Layout::Spread);
        for (range, copies) in Range::all().zip(&mut table) {
            for joiner in joiners.iter().filter(|joiner| !joiner.is_vote_only()) {
                if copies.nodes().count() < copies_max
                    && self.requests.has_stale_copy(joiner.id, range)
                    && !copies.is_held_by(joiner.id)
                {
                    is_changed |= copies.learners.try_push(joiner.id).is_ok();
                }
            }
        }
        is_changed.then_some(table)
    }

    /// Whether all who stay gave a sign of life since the latest request to leave. One that has just died would get
    /// ranges, and be missed in the next quorum; it counts as dead soon, and is removed first.
    fn hears_who_stays(&self, topology: &Topology, leaving: &BTreeMap<NodeId, bool>) -> bool {
        let Some(since) = self.requests.last_leave() else {
            return true;
        };
        let mut members = topology.members().iter().map(|member| member.id);
        leaving.values().any(|waited| *waited)
            || members.all(|id| {
                let heard = self.liveness.get(id).and_then(|contact| contact.heard);
                id == self.me || leaving.contains_key(&id) || heard.is_some_and(|at| at >= since)
            })
    }

    /// The table that takes everything from leaving members. Their primaryships go to complete copies; where
    /// there is none, one is started. A leaver is removed once no range depends on it, or when it has waited
    /// too long.
    fn evacuate(
        &self,
        topology: &Topology,
        leaving: &BTreeMap<NodeId, bool>,
        change: &mut Change,
    ) -> Vec<Range> {
        let mut shares: BTreeMap<NodeId, usize> = BTreeMap::new();
        for member in topology.members() {
            if !leaving.contains_key(&member.id) && !member.is_vote_only() {
                shares.insert(member.id, 0);
            }
        }
        if shares.is_empty() {
            // If all members leave, nobody can take anything over, so there is nothing to wait for.
            let others = leaving
                .keys()
                .filter(|&&id| id != self.me && !self.config.member.is_vote_only());
            change.removed = others.copied().collect();
            return Vec::new();
        }
        let capacities = BTreeMap::from_iter(
            Capacity::all_of(topology)
                .into_iter()
                .map(|one| (one.node, one)),
        );
        let mut stayers = Vec::from_iter(shares.keys().copied());
        if shares.keys().any(|node| !capacities[node].is_stand_in) {
            shares.retain(|node, _| !capacities[node].is_stand_in);
        }
        // A stand-in is better than no replica.
        if shares.len() > 1 {
            stayers.retain(|node| shares.contains_key(node));
        }
        let load = |node: &NodeId, count: usize| {
            count * usize::from(u16::MAX) / usize::from(capacities[node].weight.max(1))
        };
        for (_, copies) in topology.ranges() {
            shares.entry(copies.primary).and_modify(|count| *count += 1);
        }
        let is_complete = |range, node| {
            topology.copies(range).replicas.contains(&node)
                || self.requests.is_complete(topology, range, node)
        };
        let mut may_hand_over = true;
        if let Some(primary) = topology.sole_primary().and_then(|id| topology.member(id)) {
            let merit = |node| {
                let held = topology
                    .ranges()
                    .filter(|(_, copies)| copies.is_held_by(node));
                (
                    topology
                        .member(node)
                        .is_some_and(|member| !member.is_smaller_than(primary)),
                    Range::all()
                        .filter(|&range| is_complete(range, node))
                        .count(),
                    held.count(),
                    node,
                )
            };
            let (_, count, _, heir) = shares.keys().copied().map(merit).max().expect("some stay");
            shares.retain(|&node, _| node == heir);
            may_hand_over = count == usize::from(RANGES_COUNT);
        }
        let mut handovers = Vec::new();
        let mut needed = BTreeSet::new();
        let mut table = Vec::new();
        for (range, copies) in topology.ranges() {
            let mut copies = copies.clone();
            if leaving.contains_key(&copies.primary) {
                let successors = copies.followers().filter(|node| shares.contains_key(node));
                let successors =
                    successors.filter(|&node| may_hand_over && is_complete(range, node));
                if let Some(successor) = successors.min_by_key(|node| load(node, shares[node])) {
                    *shares.entry(successor).or_default() += 1;
                    hand_over(&mut copies, successor, topology.epoch().next());
                    handovers.push(range);
                } else {
                    needed.insert(copies.primary);
                    let has_follower = copies.followers().any(|node| shares.contains_key(&node));
                    let fewest = shares
                        .iter()
                        .min_by_key(|&(node, &count)| load(node, count));
                    if let Some((&node, _)) = fewest.filter(|_| !has_follower)
                        && copies.learners.try_push(node).is_ok()
                    {
                        *shares.entry(node).or_default() += 1;
                    }
                }
            }
            table.push(copies);
        }
        needed.extend(self.replace_leavers(topology, (leaving, &stayers), &mut table));
        if self.config.needs_replicas && !change.joiners.iter().all(Member::is_vote_only) {
            // Their ranges may find a replica only at a joiner, which can get copies from the next epoch on.
            needed.extend(leaving.keys());
        }
        let is_done =
            |(id, waited): (&NodeId, &bool)| (*waited || !needed.contains(id)).then_some(*id);
        change.removed = leaving.iter().filter_map(is_done).collect();
        let mut ranges = topology.ranges().zip(&table);
        if ranges.any(|((_, copies), next)| copies != next) {
            change.table = Some(table);
        }
        handovers
    }

    /// Notes the ranges that get another primary in the table that the attempt will propose.
    pub(super) fn plan_hand_overs(
        &mut self,
        topology: &Topology,
        table: &[Copies],
        ranges: Vec<Range>,
    ) {
        let mut by_primary: BTreeMap<NodeId, Vec<HandOver>> = BTreeMap::new();
        for &range in &ranges {
            let to = table[usize::from(range.index())].primary;
            let primary = topology.copies(range).primary;
            let hand_overs = by_primary.entry(primary).or_default();
            hand_overs.push(HandOver { range, to });
        }
        self.plan = Some(Plan {
            by_primary,
            waiting: ranges.into_iter().collect(),
            asked: None,
        });
    }

    /// Whether an attempt that could propose has to wait until writes are paused. The first call asks the
    /// primaries to pause them.
    pub(super) fn waits_for_write_pauses(&mut self, ballot: Ballot) -> bool {
        let ready_by = self
            .now
            .plus_ms(READY_MS + self.overload_ms() / OVERLOAD_READY_DIVISOR);
        let Some(plan) = &mut self.plan else {
            return false;
        };
        if let Some((_, until)) = plan.asked {
            return !plan.waiting.is_empty() && self.now < until;
        }
        plan.asked = Some((ballot, ready_by));
        for (primary, hand_overs) in plan.by_primary.clone() {
            self.send(primary, Message::PauseWrites { ballot, hand_overs });
        }
        true
    }

    pub(super) fn receive_ready(&mut self, ballot: Ballot, ranges: &[Range]) {
        let asked = |plan: &&mut Plan| plan.asked.is_some_and(|(asked, _)| asked == ballot);
        if let Some(plan) = self.plan.as_mut().filter(asked) {
            for range in ranges {
                plan.waiting.remove(range);
            }
        }
    }

    /// Removes the hand-overs that are not ready from a change that is about to be proposed. If nothing is
    /// left of it, it is proposed all the same: the new epoch ends the pauses.
    pub(super) fn drop_late_hand_overs(&mut self, topology: &Topology, change: &mut Change) {
        let Some(mut plan) = self.plan.take() else {
            return;
        };
        if topology.is_whole() && !plan.waiting.is_empty() {
            plan.waiting = Range::all().collect();
        }
        if plan.asked.is_some() && !plan.waiting.is_empty() {
            self.counters.aborted_hand_overs += plan.waiting.len() as u64;
            self.schedule.no_moves_for(REPEAT_MS, self.now);
        }
        if let Some(table) = &mut change.table {
            for range in plan.waiting {
                let copies = topology.copies(range);
                let is_needed = |node| {
                    node == copies.primary
                        || self.config.needs_replicas && copies.is_complete_at(node)
                };
                change.removed.retain(|&node| !is_needed(node));
                table[usize::from(range.index())] = copies.clone();
            }
        }
    }

    /// The attempt proposes nothing, so paused writes may be executed.
    pub(super) fn give_up_plan(&mut self) {
        if let Some(plan) = self.plan.take()
            && let Some((ballot, _)) = plan.asked
        {
            let primaries = plan.by_primary.into_keys();
            self.send_all(primaries, &Message::ResumeWrites { ballot });
        }
    }

    pub(super) fn receive_pause_writes(
        &mut self,
        from: NodeId,
        ballot: Ballot,
        hand_overs: Vec<HandOver>,
    ) {
        let Some(topology) = &self.decided else {
            return;
        };
        let is_mine = |hand_over: &HandOver| {
            let copies = topology.copies(hand_over.range);
            copies.primary == self.me && copies.is_held_by(hand_over.to)
        };
        let can_pause = self.write_pause.is_none() && self.branch.is_none() && self.is_current();
        if !can_pause || ballot.id != from || !hand_overs.iter().all(is_mine) {
            return;
        }
        self.write_pause = Some(WritePause {
            ballot,
            ranges: hand_overs.iter().map(|hand_over| hand_over.range).collect(),
            until: self
                .now
                .plus_ms(WRITE_PAUSE_MS + self.overload_ms() / OVERLOAD_PAUSE_DIVISOR),
        });
        self.outbox.push(Event::PauseWrites { ballot, hand_overs });
    }

    pub(super) fn receive_writes_paused(&mut self, ballot: Ballot, ranges: &[Range]) {
        // The cores may be behind: a pause for another attempt proves nothing for this one.
        let pause = self
            .write_pause
            .as_ref()
            .filter(|pause| pause.ballot == ballot);
        let Some(pause) = pause else {
            return;
        };
        let is_paused = |range: &Range| pause.ranges.contains(range);
        let ready = ranges.iter().copied().filter(is_paused).collect();
        self.send(
            ballot.id,
            Message::HandOverReady {
                ballot,
                ranges: ready,
            },
        );
    }

    pub(super) fn receive_resume_writes(&mut self, ballot: Ballot) {
        if self
            .write_pause
            .take_if(|pause| pause.ballot == ballot)
            .is_some()
        {
            self.outbox.push(Event::ResumeWrites);
        }
    }
}

/// Learners whose copies are whole become replicas; nothing else changes.
fn promotions(topology: &Topology, is_complete: &dyn Fn(Range, NodeId) -> bool) -> Option<Step> {
    let mut is_changed = false;
    let mut table = Vec::with_capacity(RANGES_COUNT.into());
    for (range, copies) in topology.ranges() {
        let mut copies = copies.clone();
        let room = COPIES_MAX - 1 - copies.replicas.len();
        let learners = copies.learners.iter().copied();
        let whole: CopyList = learners
            .filter(|&node| is_complete(range, node))
            .take(room)
            .collect();
        is_changed |= !whole.is_empty();
        copies.learners.retain(|node| !whole.contains(node));
        copies.replicas.extend(whole);
        table.push(copies);
    }
    is_changed.then(|| Step {
        table,
        handovers: Vec::new(),
    })
}

/// Makes a follower the primary, and the primary a replica.
pub(super) fn hand_over(copies: &mut Copies, successor: NodeId, term: Term) {
    let before = std::mem::replace(&mut copies.primary, successor);
    copies.replicas.retain(|node| *node != successor);
    copies.learners.retain(|node| *node != successor);
    // If there is no room, there are enough replicas without the old primary.
    let _ = copies.replicas.try_push(before);
    copies.term = term;
}
