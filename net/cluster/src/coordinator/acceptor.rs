//! Votes. A promise is sent only when it is on disk and the streams of the accused members are sealed.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::timing::SEAL_MS;
use super::{Coordinator, Event};
use crate::decision::{Ballot, Vote};
use crate::message::{Accused, Message, Position};
use crate::{FormatLevel, Incarnation, NodeId, Range, Time, Topology};

/// The vote, and what it obliges this node to.
#[derive(Debug)]
pub(super) struct Acceptor {
    vote: Vote,
    /// Since when a promise or a seal is in force that only the next epoch ends.
    unsettled_since: Option<Time>,
    sealed: BTreeSet<NodeId>,
    serial: u64,
    promise: Option<Promise>,
    gather: Option<Gather>,
}

/// A promise: sent, or waiting until the cores have sealed.
#[derive(Debug)]
struct Promise {
    ballot: Ballot,
    to: NodeId,
    serial: u64,
    positions: Option<Vec<Position>>,
}

/// An answer to the founder of a branch.
#[derive(Debug)]
struct Gather {
    to: NodeId,
    count: u64,
    serial: u64,
}

impl Acceptor {
    pub(super) fn new(vote: Vote) -> Self {
        Self {
            vote,
            unsettled_since: None,
            sealed: BTreeSet::new(),
            serial: 0,
            promise: None,
            gather: None,
        }
    }

    pub(super) fn vote(&self) -> &Vote {
        &self.vote
    }
}

impl Coordinator {
    /// Whether an attempt has left a promise or seal that only another decision can end. A sealed member's writes are
    /// not replicated here, so there is no waiting once it is known to live.
    pub(super) fn has_stale_promise(&self, topology: &Topology) -> bool {
        let Acceptor {
            sealed,
            unsettled_since,
            ..
        } = &self.acceptor;
        let lives = |&id: &NodeId| {
            let member = topology.member(id);
            member.is_some_and(|member| self.alive_ms_ago(id, member.incarnation).is_some())
        };
        unsettled_since.is_some_and(|since| self.now.ms_since(since) > SEAL_MS)
            || !sealed.is_empty() && sealed.iter().all(lives)
    }

    /// How many ms ago this start of a member was heard with a quorum, unless it is silent.
    fn alive_ms_ago(&self, id: NodeId, incarnation: Incarnation) -> Option<u16> {
        if id == self.me {
            return (incarnation == self.incarnation()).then_some(0);
        }
        let contact = self.liveness.get(id)?;
        let lives = contact.incarnation == incarnation && contact.has_quorum;
        lives.then(|| self.liveness.heard_ms_ago(id, self.now))?
    }

    pub(super) fn receive_prepare(&mut self, from: NodeId, ballot: Ballot, accused: &[Accused]) {
        self.schedule.note_ballot(ballot);
        let promised = self.acceptor.vote.promised;
        if ballot < promised {
            self.send(from, Message::Nack { ballot, promised });
            return;
        }
        let given = self.acceptor.promise.as_ref();
        if given.is_some_and(|promise| promise.ballot == ballot) {
            self.give_promise();
            return;
        }
        if self.is_frozen() {
            // The proposer may be a member that is back from the stop already, and has lost its snapshot.
            return;
        }
        if self.restart.has_restored && accused.iter().all(|one| one.id != self.me) {
            // The proposer takes this process for the one before. Then snapshots would not count in the next decision.
            return;
        }
        if self.resumed.is_some() && !accused.is_empty() {
            // This node slept, so it has heard nobody yet and is asking now. The proposer will repeat its
            // message.
            return;
        }
        if let Some((node, heard_ms_ago)) = self.living(accused) {
            let alive = Message::Alive {
                ballot,
                node,
                heard_ms_ago,
            };
            self.send(from, alive);
            return;
        }
        let promised = self.acceptor.vote.prepare(ballot);
        promised.expect("the ballot isn't lower");
        self.acceptor.unsettled_since.get_or_insert(self.now);
        self.schedule.yield_to(ballot, self.me, self.now);
        let attempt = self.proposer.as_ref().filter(|_| from != self.me);
        if attempt.is_some_and(|attempt| attempt.value().is_none()) {
            self.abandon(0);
        }
        self.persist();
        let dead = accused.iter().map(|accused| accused.id);
        let ranges = self.ranges_of(&dead.clone().collect());
        self.acceptor.sealed.extend(dead);
        let serial = self.seal(ranges);
        self.acceptor.promise = Some(Promise {
            ballot,
            to: from,
            serial: serial.unwrap_or(0),
            positions: serial.is_none().then(Vec::new),
        });
        self.give_promise();
    }

    /// An accused member that this node hears, and how many ms ago. Also learns from the accusation of later
    /// starts of members.
    fn living(&mut self, accused: &[Accused]) -> Option<(NodeId, u16)> {
        for accused in accused {
            if let Some(restarted) = accused.restarted
                && accused.id != self.me
            {
                self.liveness.admits(accused.id, restarted, self.now);
            }
        }
        // The one that was heard last: once it is silent, all others are, too.
        let living = accused
            .iter()
            .filter_map(|one| Some((one.id, self.alive_ms_ago(one.id, one.incarnation)?)));
        living.min_by_key(|&(_, ms)| ms)
    }

    fn give_promise(&mut self) {
        let accepted = self.acceptor.vote.accepted.clone();
        let Some(promise) = &self.acceptor.promise else {
            return;
        };
        let (to, ballot) = (promise.to, promise.ballot);
        if let Some(positions) = promise.positions.clone() {
            let message = Message::Promise {
                ballot,
                accepted,
                positions,
            };
            self.send_durable(to, message);
        }
    }

    pub(super) fn receive_accept(&mut self, from: NodeId, ballot: Ballot, topology: Arc<Topology>) {
        let is_next = self.decided.as_ref().is_some_and(|mine| {
            mine.cluster() == topology.cluster() && mine.epoch().next() == topology.epoch()
        });
        if !is_next || topology.branch().is_some() {
            return;
        }
        let accepted = &self.acceptor.vote.accepted;
        let is_again = accepted.as_ref().is_some_and(|(last, _)| *last == ballot);
        if !is_again {
            if let Err(promised) = self.acceptor.vote.accept(ballot, topology) {
                self.send(from, Message::Nack { ballot, promised });
                return;
            }
            self.acceptor.unsettled_since.get_or_insert(self.now);
            self.persist();
        }
        self.send_durable(from, Message::Accepted { ballot });
    }

    /// The ranges of these primaries of which this node holds a copy, by the topology.
    fn ranges_of(&self, nodes: &BTreeSet<NodeId>) -> Vec<Range> {
        let Some(topology) = self.decided.as_ref().filter(|_| !nodes.is_empty()) else {
            return Vec::new();
        };
        // Only the cores know what a restarted node has, from its snapshot or from a branch.
        if !self.is_current() {
            let has_any = self.restart.has_restored || self.branch.is_some();
            return Range::all()
                .filter(|_| has_any && topology.format_level() >= FormatLevel::MERGES)
                .collect();
        }
        let is_in_branch = |range| {
            let branch = self.branch.as_ref();
            branch.is_some_and(|branch| branch.copies(range).is_held_by(self.me))
        };
        let held = topology.ranges().filter(|(range, copies)| {
            nodes.contains(&copies.primary) && (copies.is_held_by(self.me) || is_in_branch(*range))
        });
        held.map(|(range, _)| range).collect()
    }

    /// Asks the cores to seal, unless there is nothing to seal here.
    fn seal(&mut self, ranges: Vec<Range>) -> Option<u64> {
        if ranges.is_empty() {
            return None;
        }
        Some(self.push_seal(ranges))
    }

    fn push_seal(&mut self, ranges: Vec<Range>) -> u64 {
        self.acceptor.serial += 1;
        let serial = self.acceptor.serial;
        let nodes = self.acceptor.sealed.iter().copied().collect();
        self.outbox.push(Event::Seal {
            serial,
            nodes,
            ranges,
        });
        serial
    }

    /// Seals again what was promised, since installing a branch has ended the cores' seals.
    pub(super) fn seal_again(&mut self) {
        if !self.acceptor.sealed.is_empty() {
            self.push_seal(Vec::new());
        }
    }

    pub(super) fn receive_sealed(&mut self, serial: u64, sealed: &[Position]) {
        let branch = self.branch.as_ref();
        let position = |sealed: &Position| Position {
            is_branch_primary: sealed.is_branch_primary
                || branch.is_some_and(|branch| branch.copies(sealed.range).primary == self.me),
            ..*sealed
        };
        let positions: Vec<Position> = sealed.iter().map(position).collect();
        if let Some(promise) = &mut self.acceptor.promise
            && promise.serial == serial
            && promise.positions.is_none()
        {
            promise.positions = Some(positions);
            self.give_promise();
        } else if let Some(gather) = self
            .acceptor
            .gather
            .take_if(|gather| gather.serial == serial)
        {
            let count = gather.count;
            self.send(gather.to, Message::Gathered { count, positions });
        }
    }

    /// Tells the founder of a branch what copies are here. Nothing is sealed for that: if the branch were
    /// never founded, nothing would end the seal.
    pub(super) fn answer_gather(&mut self, to: NodeId, count: u64, silent: &[NodeId]) {
        let silent: BTreeSet<NodeId> = silent.iter().copied().collect();
        let ranges = self.ranges_of(&silent);
        match self.seal(ranges) {
            Some(serial) => self.acceptor.gather = Some(Gather { to, count, serial }),
            None => {
                let positions = Vec::new();
                self.send(to, Message::Gathered { count, positions });
            }
        }
    }
}
