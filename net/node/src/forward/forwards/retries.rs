//! What becomes of forwarded commands when links break and members change: they wait, are tried again, or expire.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use fulmar_cluster::{Epoch, NodeId, Time};
use fulmar_protocol::node::ForwardStatus;
use fulmar_protocol::resp::{Encoder, RespVersion};
use fulmar_protocol::{CommandError, ReplySink};
use fulmar_shard::Bug;

use super::{
    AFTER_BUSY_MS, Destination, FORWARDS_MAX, Failure, Filled, Forward, Forwards, LINGER_MS,
    PAUSED_MS_MAX, Path, RETRY_MS_MAX, RETRY_MS_MIN, Reply, Target, sent_in, sent_in_mut,
};
use crate::host::ConnectionId;
use crate::link::links::Ended;

impl Forwards {
    /// A link to a node broke, whether direct or through another node. Commands that were sent on it may have
    /// been executed, unless it never opened.
    pub(crate) fn handle_broken(&mut self, link: &Ended, node: NodeId, now: Time) {
        self.give_up(link.was_open, now, |forward| {
            forward.node == node && forward.relay == link.name.relay
        });
    }

    /// The direct link to a node has opened. Commands on it could overtake those that are still on a detour.
    pub(crate) fn handle_direct(&mut self, node: NodeId) {
        for (index, place) in (0..).zip(&self.places) {
            if let Some(forward) = &place.forward
                && forward.node == node
                && forward.relay.is_some()
                // An AWAIT may last for seconds, and has no order to keep.
                && forward.id.is_some()
            {
                (self.on_old_detours).push((place.id(index), forward.destination.connection));
            }
        }
    }

    /// The links on which replies to clients' commands are due.
    pub(crate) fn paths_in_use(&self) -> BTreeSet<Path> {
        sent_in(&self.places)
            .filter(|one| one.id.is_some())
            .map(Forward::path)
            .collect()
    }

    /// Whether the next commands of a client have to wait for one on a replaced detour.
    pub(crate) fn is_behind_detour(&self, client: ConnectionId) -> bool {
        self.on_old_detours
            .iter()
            .any(|&(_, other)| other == client)
    }

    /// Forgets those that were answered. To be called at the end of a turn, when clients whose commands wait are
    /// stopped from sending more.
    pub(crate) fn check_old_detours(&mut self) {
        let mut all = std::mem::take(&mut self.on_old_detours);
        all.retain(|&(id, _)| self.get(id).is_some());
        self.on_old_detours = all;
    }

    /// Stops waiting for the replies to some commands: they are sent again, or their outcome is unknown.
    pub(super) fn give_up(
        &mut self,
        was_sent: bool,
        now: Time,
        is_lost: impl Fn(&Forward) -> bool,
    ) {
        // A write that is repeated must not come after a later one of its client that is not.
        let mut last_unrepeated = BTreeMap::new();
        let sent = sent_in(&self.places);
        for Forward { destination, .. } in sent.filter(|forward| {
            !forward.is_idempotent && is_lost(forward) && !forward.can_be_settled()
        }) {
            let last = last_unrepeated
                .entry(destination.connection)
                .or_insert(destination.target);
            *last = destination.target.max(*last);
        }
        let is_overtaken = |forward: &Forward| {
            let Destination {
                connection, target, ..
            } = forward.destination;
            forward.may_write()
                && last_unrepeated
                    .get(&connection)
                    .is_some_and(|&last| target < last)
        };
        for index in 0..self.places.len() {
            let place = &self.places[index];
            if !place.forward.as_deref().is_some_and(&is_lost) {
                continue;
            }
            let id = place.id(index);
            if let Some(mut forward) = self.abandon(id) {
                forward.reply.clear();
                if let Some(write_id) = forward
                    .write_id
                    .filter(|_| was_sent && forward.can_be_settled())
                {
                    self.counts.retried += 1;
                    self.doubt(id, forward, write_id, now);
                    continue;
                }
                forward.write_id = None;
                if was_sent {
                    forward.note_lost();
                }
                if forward.is_idempotent && !is_overtaken(&forward) || !was_sent {
                    self.counts.retried += 1;
                    self.retry_later(forward, now);
                } else {
                    self.fail(&forward, Failure::Unknown);
                }
            }
        }
    }

    /// Handles a new topology. Only the node that got a command knows whether it was executed, and one that has left
    /// still answers for a while. A client's commands wait for that together, if one of them must not be repeated or is a
    /// write on a `working` link. Other clients' commands are sent again at once.
    pub(crate) fn handle_members(
        &mut self,
        now: Time,
        working: &[Path],
        is_member: impl Fn(NodeId) -> bool,
    ) {
        let is_orphaned = |forward: &Forward| !is_member(forward.node);
        let is_awaited = |one: &Forward| {
            !one.is_idempotent && !one.can_be_settled()
                || one.may_write() && working.contains(&one.path())
        };
        let awaited = sent_in(&self.places).filter(|one| is_orphaned(one) && is_awaited(one));
        let clients: BTreeSet<_> = awaited
            .filter(|_| !Bug::RepeatsAtNewOwner.is_on())
            .map(|forward| forward.destination.connection)
            .collect();
        self.give_up(true, now, |forward| {
            is_orphaned(forward) && !clients.contains(&forward.destination.connection)
        });
        for forward in sent_in_mut(&mut self.places) {
            if is_orphaned(forward) {
                forward
                    .answer_by
                    .get_or_insert_with(|| now.plus_ms(LINGER_MS));
            }
        }
    }

    /// Keeps a command until the topology or a link changes, or for a while.
    pub(crate) fn retry_later(&mut self, mut forward: Box<Forward>, now: Time) {
        // Commands of one connection have the same delay, those of others don't, so that not all are sent at
        // once.
        let connection = forward.destination.connection.index() as u64;
        let spread = connection % (RETRY_MS_MAX - RETRY_MS_MIN + 1);
        forward.retry_at = now.plus_ms(RETRY_MS_MIN + spread);
        if forward.is_inquiry() {
            // If this node answers it next, that must not pass for an answer of the last one asked.
            forward.epoch_sent = Epoch(0);
        }
        self.delayed.push(forward.destination);
        self.waiting.push_back(forward);
    }

    /// Keeps a command with its present times.
    pub(crate) fn keep_waiting(&mut self, forward: Box<Forward>) {
        self.waiting.push_back(forward);
    }

    /// When the first waiting command is due if nothing changes. `epoch` is that of the current topology.
    pub(crate) fn next_retry(&self, epoch: Epoch) -> Option<Time> {
        let able = self.waiting.iter().filter(|one| one.epoch_wanted <= epoch);
        able.map(|forward| forward.retry_at).min()
    }

    /// The clients whose commands have begun to wait since the last call.
    pub(crate) fn take_delayed(&mut self) -> Vec<Destination> {
        std::mem::take(&mut self.delayed)
    }

    /// The waiting commands, with those of each connection in their order.
    pub(crate) fn take_waiting(&mut self) -> VecDeque<Box<Forward>> {
        let mut again = std::mem::take(&mut self.waiting);
        again.make_contiguous().sort_by_key(|forward| {
            let destination = &forward.destination;
            (destination.connection, destination.target)
        });
        again
    }

    /// Each client's first command that was sent before `epoch` and has no answer yet. It may still be refused, so
    /// the client's later commands must not be resent meanwhile.
    pub(crate) fn first_sent_before(&self, epoch: Epoch) -> BTreeMap<ConnectionId, Target> {
        let mut firsts = BTreeMap::new();
        let sent = sent_in(&self.places);
        for Forward { destination, .. } in sent.filter(|one| one.epoch_sent < epoch) {
            let first = (firsts.entry(destination.connection)).or_insert(destination.target);
            *first = destination.target.min(*first);
        }
        firsts
    }

    /// Answers a command with an error instead of sending it.
    pub(crate) fn refuse(&mut self, forward: &Forward, error: &CommandError) {
        let mut reply = Vec::new();
        Encoder::new(&mut reply, RespVersion::Resp2).error(error);
        self.leave(forward, Reply::Bytes(reply));
    }

    /// Returns a command whose keys this node owns by now, to be executed here.
    pub(crate) fn hand_back(&mut self, mut forward: Box<Forward>) {
        // It reserves for itself here, which must not count twice.
        forward.reply_need = None;
        self.free_room(&forward);
        self.filled.push(Filled {
            destination: forward.destination,
            reply: Reply::Returned(forward),
        });
    }

    /// Ends a command that its node did not execute and that no other node can execute. If it is a part of a
    /// command, this is split again.
    pub(crate) fn drop_lost(&mut self, forward: Box<Forward>) {
        match forward.destination.target {
            Target::Part(_) if !forward.is_inquiry() => self.hand_back(forward),
            _ => self.fail(&forward, Failure::NotExecuted),
        }
    }

    /// Gives more time to the commands that these nodes have yet to look at. Each node comes with the relay of a link that
    /// reaches it: what was sent another way may be lost.
    pub(crate) fn wait_for(&mut self, busy: &[Path], now: Time) {
        let sent = sent_in_mut(&mut self.places).filter(|one| busy.contains(&one.path()));
        let unsent = (self.waiting.iter_mut())
            .filter(|one| one.refused.is_none() && one.redirection.is_none())
            .filter(|one| busy.iter().any(|&(node, _)| node == one.node));
        for forward in sent.chain(unsent) {
            forward.busy_until = forward.busy_until.max(now.plus_ms(AFTER_BUSY_MS));
        }
    }

    /// Gives the commands for a node the time that they may lose, since this core pauses its link.
    pub(crate) fn allow_pauses(&mut self, node: NodeId) {
        let all = sent_in_mut(&mut self.places).chain(&mut self.waiting);
        for forward in all.filter(|one| one.node == node) {
            let until = forward.deadline.plus_ms(PAUSED_MS_MAX);
            forward.busy_until = forward.busy_until.max(until);
        }
    }

    /// Gives more time to all commands, since this core has not looked at its links for so long.
    #[cold]
    pub(crate) fn postpone(&mut self, ms: u64) {
        let sent = sent_in_mut(&mut self.places);
        for forward in sent.chain(&mut self.waiting) {
            forward.busy_until = forward.busy_until.max(forward.deadline).plus_ms(ms);
            forward.answer_by = forward.answer_by.map(|at| at.plus_ms(ms));
        }
    }

    /// Panics if its counts differ from its commands.
    pub(crate) fn check_integrity(&self) {
        let sent = || sent_in(&self.places);
        assert_eq!(
            sent().count() + self.free.len(),
            self.places.len(),
            "a place is free or in use"
        );
        assert!(self.count() <= FORWARDS_MAX);
        assert_eq!(
            self.replies_bytes,
            sent().map(|one| one.reply.len()).sum::<usize>()
        );
        let args_bytes = sent()
            .chain(self.waiting.iter().map(Box::as_ref))
            .chain(self.doubts.writes())
            .chain(self.combining.unsent())
            .map(|one| one.args.heap_bytes());
        assert_eq!(
            self.args_bytes[0] + self.args_bytes[1],
            args_bytes.sum::<usize>()
        );
    }

    /// Gives up the commands whose deadline is over.
    pub(crate) fn expire(&mut self, now: Time) {
        self.forget_abandoned_groups();
        self.give_up(true, now, |forward| {
            forward.answer_by.is_some_and(|at| at <= now)
        });
        for index in 0..self.places.len() {
            let place = &self.places[index];
            if place
                .forward
                .as_ref()
                .is_some_and(|one| one.is_expired(now))
            {
                self.fail_at(place.id(index));
            }
        }
        for _ in 0..self.waiting.len() {
            let Some(forward) = self.waiting.pop_front() else {
                break;
            };
            if !forward.is_expired(now) {
                self.waiting.push_back(forward);
            } else if forward.refused == Some(ForwardStatus::Down) {
                self.fail(&forward, Failure::Down);
            } else {
                self.fail(&forward, Failure::NotExecuted);
            }
        }
    }
}
