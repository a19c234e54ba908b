//! Tells when a reply can't be undone by a failover any more: when each copy that could take over has the range's writes so far.
//!
//! The acknowledgements must be newer than the command. So they also prove that no other node had taken over when it ran.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::{AcqRel, Acquire, Release};
use std::sync::atomic::{AtomicBool, AtomicU32};

use super::copy::RangeCopy;
use super::sender::FollowerSender;
use super::{Replication, Write};
use crate::{Bug, Copies, NodeId, Range, RangeSet, ShardIndex, Term, Time, Topology};

/// No reply waits longer. A range that has had one waiting for so long takes no more, which bounds its queue.
pub const CONFIRMATION_MS_MAX: u64 = 2_500;
/// A node that has returned has nothing more to merge after a silence of this length.
const MERGED_MS: u64 = 3_000;
/// The most missed holders that a range remembers.
const MISSED_MAX: usize = 16;

/// What one reply waits for, in any number of ranges.
#[derive(Debug)]
pub struct Confirmation {
    /// The core that holds the reply.
    core: ShardIndex,
    open_count: AtomicU32,
    has_failed: AtomicBool,
}

impl Confirmation {
    /// One that waits for nothing yet.
    pub fn new(core: ShardIndex) -> Arc<Self> {
        Arc::new(Self {
            core,
            open_count: AtomicU32::new(0),
            has_failed: AtomicBool::new(false),
        })
    }

    /// Whether the reply may be sent; `None` until that is known.
    #[inline]
    pub fn outcome(&self) -> Option<bool> {
        (self.open_count.load(Acquire) == 0).then(|| !self.has_failed.load(Acquire))
    }
}

/// Why a range can't confirm a command now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// This node has only a replica.
    NotPrimary,
    /// It leads the range in a branch.
    NoQuorum,
    /// The nodes with the confirmed writes are away.
    MissingCopies,
    /// There is no replica, or one does not answer.
    NoReplica,
}

/// A core's part.
#[derive(Default)]
pub(super) struct Confirmations {
    /// The ranges with waiting replies.
    ranges: RangeSet,
    /// An acknowledgement or a topology has come since they were looked at.
    pub(super) has_news: bool,
    /// Some missed node is a member again.
    has_returned: bool,
    /// Since when none of these has been merging.
    pub(super) quiet_since: Option<Time>,
}

/// A range's part.
#[derive(Debug, Default)]
pub(super) struct RangeConfirmations {
    waiting: VecDeque<(Write, Time, Arc<Confirmation>)>,
    /// It has had such commands, so its copies are filled first.
    pub(super) is_used: bool,
    /// Its copies by the last decided topology.
    decided: Option<Copies>,
    /// The holders without which it has gone on, their last term, and whether they are members again.
    missed: Vec<(NodeId, Term, bool)>,
}

impl Replication {
    /// Whether a command on a range at home on this core may be executed if its reply needs confirmation.
    ///
    /// # Errors
    /// Why not.
    pub fn admit_confirmed(
        &mut self,
        range: Range,
        is_write: bool,
        now: Time,
    ) -> Result<(), Obstacle> {
        let place = self.copies.place(range).ok_or(Obstacle::NotPrimary)?;
        let copy = self
            .copies
            .get_mut(range)
            .filter(|copy| copy.is_primary())
            .ok_or(Obstacle::NotPrimary)?;
        copy.confirmations.is_used = true;
        let RangeConfirmations {
            waiting, missed, ..
        } = &copy.confirmations;
        let has_replica = !copy.replicas.is_empty()
            || self
                .senders
                .iter()
                .any(|sender| sender.of_place(place).is_some_and(|one| one.is_complete));
        let is_stalled = waiting
            .front()
            .is_some_and(|&(_, since, _)| now.ms_since(since) >= CONFIRMATION_MS_MAX);
        if copy.is_in_branch() {
            Err(Obstacle::NoQuorum)
        } else if missed
            .iter()
            .any(|&(_, term, _)| copy.gaps.ends_after(term))
            && !Bug::IgnoresMissingCopies.is_on()
        {
            Err(Obstacle::MissingCopies)
        } else if is_stalled || is_write && !has_replica {
            Err(Obstacle::NoReplica)
        } else {
            Ok(())
        }
    }

    /// Lets `confirmation` wait for the writes that a range has had so far.
    pub fn confirm(&mut self, range: Range, confirmation: &Arc<Confirmation>, now: Time) {
        let Some((place, mut write)) = self.copies.place(range).zip(self.last_write(range)) else {
            return confirmation.has_failed.store(true, Release);
        };
        let was_sent = |sender: &FollowerSender| {
            sender
                .of_place(place)
                .is_some_and(|one| one.may_have(write.seq))
        };
        if self.senders.iter().any(was_sent) {
            self.log_nothing(range, now);
            write.seq = write.seq.next();
        }
        confirmation.open_count.fetch_add(1, AcqRel);
        let copy = self.copies.get_mut(range).expect("it is at home here");
        copy.confirmations
            .waiting
            .push_back((write, now, Arc::clone(confirmation)));
        self.confirmations.ranges.insert(range);
        self.confirmations.has_news |= copy.replicas.is_empty();
    }

    /// Whether replies wait for a range.
    pub fn is_confirming(&self, range: Range) -> bool {
        self.confirmations.ranges.contains(range)
    }

    /// Ends the waits that are over, and calls `wake` with the core of each reply that has its outcome.
    #[inline]
    pub fn settle_confirmations(&mut self, mut wake: impl FnMut(ShardIndex)) {
        if std::mem::take(&mut self.confirmations.has_news) && !self.confirmations.ranges.is_empty()
        {
            for range in self.confirmations.ranges.clone().iter() {
                self.settle_range(range, &mut wake);
            }
        }
    }

    fn settle_range(&mut self, range: Range, wake: &mut dyn FnMut(ShardIndex)) {
        let place = self.copies.place(range).expect("it is at home here");
        let copy = self.copies.get_mut(range).expect("it is at home here");
        while let Some((write, _, confirmation)) = copy.confirmations.waiting.front() {
            let lacks_it = |sender: &FollowerSender| {
                sender.of_place(place).is_some_and(|one| {
                    (one.may_take_over || copy.replicas.contains(&sender.core().node))
                        && !one.has(write.seq, self.epoch)
                })
            };
            if !copy.is_primary() || copy.term != write.term || copy.is_in_branch() {
                confirmation
                    .has_failed
                    .store(!Bug::ConfirmsWhenDeposed.is_on(), Release);
            } else if self.senders.iter().any(lacks_it) {
                return;
            }
            if confirmation.open_count.fetch_sub(1, AcqRel) == 1 {
                wake(confirmation.core);
            }
            copy.confirmations.waiting.pop_front();
        }
        // A burst must not leave its memory with each range.
        copy.confirmations.waiting.shrink_to(4);
        self.confirmations.ranges.remove(range);
    }

    // --- missing copies ---

    /// Notes the holders without which `next` goes on. Each node does, since any may lead these ranges later.
    pub(super) fn note_missed_holders(&mut self, next: &Topology) {
        self.confirmations.has_news = true;
        for copy in self.copies.iter_mut().filter(|_| next.branch().is_none()) {
            let (heir, missed) = (next.copies(copy.range), &mut copy.confirmations.missed);
            if let Some(old) = copy.confirmations.decided.replace(heir.clone())
                && heir.term != old.term
                && !old.replicas.contains(&heir.primary)
            {
                for &node in old.replicas.iter().chain([&old.primary]) {
                    if next.member(node).is_none()
                        && missed.iter().all(|one| one.0 != node)
                        && missed.len() < MISSED_MAX
                    {
                        missed.push((node, old.term, false));
                    }
                }
            }
            for (node, _, is_back) in missed {
                let was_back = std::mem::replace(is_back, next.member(*node).is_some());
                if *is_back && !was_back {
                    (
                        self.confirmations.has_returned,
                        self.confirmations.quiet_since,
                    ) = (true, None);
                }
            }
        }
    }

    /// Stops waiting for those that have returned, once they have merged what they had.
    #[inline]
    pub(super) fn advance_missed_holders(&mut self, now: Time) {
        if self.confirmations.has_returned
            && now.ms_since(*self.confirmations.quiet_since.get_or_insert(now)) >= MERGED_MS
        {
            self.confirmations.has_returned = false;
            for copy in self.copies.iter_mut() {
                copy.confirmations.missed.retain(|&(.., is_back)| !is_back);
            }
        }
    }

    /// Stops waiting for all of them.
    pub fn forget_missed_holders(&mut self) {
        self.copies
            .iter_mut()
            .for_each(|copy| copy.confirmations.missed = Vec::new());
    }
}

impl RangeCopy {
    fn is_in_branch(&self) -> bool {
        self.branch.is_some() && !Bug::ConfirmsInBranch.is_on()
    }
}
