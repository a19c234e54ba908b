//! Tells when a reply can't be undone by a failover any more: when each copy that could take over has the range's writes so far.
//!
//! The acknowledgements must be newer than the command. So they also prove that no other node had taken over when it ran.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::{AcqRel, Acquire, Release};
use std::sync::atomic::{AtomicBool, AtomicU32};

use super::copy::RangeCopy;
use super::sender::{Followed, FollowerSender};
use super::{Replication, Room, ShareRooms, Write};
use crate::topology::{COPIES_MAX, CopyList};
use crate::{Bug, Epoch, NodeId, Range, RangeSet, ShardIndex, Time, Topology};

/// A node that has returned has nothing more to merge after a silence of this length.
const MERGED_MS: u64 = 3_000;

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

    /// Its reply waits no longer. Its ranges take no more commands until they have caught up, which bounds their queues.
    pub fn give_up(&self) {
        self.has_failed.store(true, Release);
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
    /// The missed nodes that are members again.
    returned: Vec<NodeId>,
    /// Since when none of these has been merging.
    pub(super) quiet_since: Option<Time>,
    /// What this node tells its primaries.
    pub(super) rooms: ShareRooms,
}

/// A range's part.
#[derive(Debug, Default)]
pub(super) struct RangeConfirmations {
    waiting: VecDeque<(Write, Arc<Confirmation>)>,
    /// It has had such commands, so its copies are filled first.
    pub(super) is_used: bool,
    /// The nodes with its complete copies, by the last decided topology.
    pub(super) holders: CopyList,
}

impl Replication {
    /// Whether a command on a range at home on this core may be executed if its reply needs confirmation. Losses up to the epoch `since` are accepted.
    ///
    /// # Errors
    /// Why not.
    pub fn admit_confirmed(
        &mut self,
        range: Range,
        is_write: bool,
        since: Epoch,
    ) -> Result<(), Obstacle> {
        let place = self.copies.place(range).ok_or(Obstacle::NotPrimary)?;
        let copy = self
            .copies
            .get_mut(range)
            .filter(|copy| copy.is_primary())
            .ok_or(Obstacle::NotPrimary)?;
        copy.confirmations.is_used = true;
        let has_replica = !copy.replicas.is_empty()
            || self
                .senders
                .iter()
                .any(|sender| sender.of_place(place).is_some_and(|one| one.is_complete));
        let is_stalled = copy
            .confirmations
            .waiting
            .front()
            .is_some_and(|(_, oldest)| oldest.has_failed.load(Acquire));
        if copy.is_in_branch() {
            Err(Obstacle::NoQuorum)
        } else if copy.gaps.missed_after(since).next().is_some()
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
            return confirmation.give_up();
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
            .push_back((write, Arc::clone(confirmation)));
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
        while let Some((write, confirmation)) = copy.confirmations.waiting.front() {
            let lacks_it = |sender| {
                (copy.awaited_at(sender, place)).is_some_and(|one| !one.has(write.seq, self.epoch))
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

    // --- full followers ---

    /// Sets what this core tells its primaries.
    pub fn set_rooms(&mut self, rooms: ShareRooms) {
        self.confirmations.rooms = rooms;
    }

    /// The least room at the followers that must confirm the writes to a range, in the share at this index of [`ShareRooms`].
    pub fn room_at_followers(&self, range: Range, index: usize) -> Room {
        let Some((place, copy)) = self.copies.place(range).zip(self.copies.get(range)) else {
            return Room::AMPLE;
        };
        let awaited = (self.senders.iter()).filter(|one| copy.awaited_at(one, place).is_some());
        awaited
            .map(|one| one.rooms[index])
            .min()
            .unwrap_or_default()
    }

    // --- missing copies ---

    /// To be called when the copies have their roles in a new topology.
    pub(super) fn note_holders(&mut self, topology: &Topology) {
        let own = &mut self.confirmations;
        own.has_news = true;
        own.returned
            .retain(|&node| topology.branch().is_none() && topology.member(node).is_some());
        for copy in self
            .copies
            .iter_mut()
            .filter(|_| topology.branch().is_none())
        {
            let copies = topology.copies(copy.range);
            copy.confirmations.holders = [copies.primary]
                .iter()
                .chain(&copies.replicas)
                .copied()
                .take(COPIES_MAX)
                .collect();
            for &node in copy
                .gaps
                .missed_after(Epoch(0))
                .filter(|_| copy.is_primary())
            {
                if topology.member(node).is_some() && !own.returned.contains(&node) {
                    own.returned.push(node);
                    own.quiet_since = None;
                }
            }
        }
    }

    /// Stops waiting for the missed holders that have returned, once they have merged what they had.
    #[inline]
    pub(super) fn advance_missed_holders(&mut self, now: Time) {
        let own = &mut self.confirmations;
        if !own.returned.is_empty()
            && now.ms_since(*own.quiet_since.get_or_insert(now)) >= MERGED_MS
        {
            let returned = std::mem::take(&mut own.returned);
            for range in self.primary_ranges.clone().iter() {
                if self
                    .copies
                    .get_mut(range)
                    .is_some_and(|copy| copy.gaps.end_missed(&returned))
                {
                    self.announce_gaps(range);
                }
            }
        }
    }
}

impl RangeCopy {
    /// What a sender knows of this range, if replies wait for its follower.
    fn awaited_at<'s>(&self, sender: &'s FollowerSender, place: usize) -> Option<&'s Followed> {
        (sender.of_place(place))
            .filter(|one| one.may_take_over || self.replicas.contains(&sender.core().node))
    }

    fn is_in_branch(&self) -> bool {
        self.branch.is_some() && !Bug::ConfirmsInBranch.is_on()
    }
}
