//! How far followers are behind: what a failover would lose now.

use std::ops::AddAssign;

use super::log::LogOffset;
use super::{Address, Replication};
use crate::{NodeId, Range, RangeSet, Time, Topology};

/// How far one follower's core is behind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lag {
    /// The follower's core.
    pub follower: Address,
    /// Whether a connection is open.
    pub is_connected: bool,
    /// Ranges that it follows, and those of which it has no whole copy.
    pub ranges: usize,
    /// Of those, the ones that are not whole.
    pub incomplete: usize,
    /// Writes that it has not acknowledged. Slightly too many for ranges that changed their primary.
    pub entries: u64,
    /// An estimate of their size on the wire.
    pub bytes: u64,
    /// Age of the oldest of them, at most.
    pub ms: u64,
}

/// What a primary has that no follower is known to have.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Unsaved {
    /// Ranges that were written to, and have no complete copy.
    pub ranges: u64,
    /// Unacknowledged writes to the other ranges.
    pub writes: u64,
}

/// What the replicas that are worth waiting for have yet to acknowledge.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Backlog {
    /// They have all writes before this place in the log.
    pub first_unsaved: LogOffset,
    /// The ranges whose writers should wait, if there are any.
    pub lagging: Option<RangeSet>,
}

impl AddAssign for Unsaved {
    fn add_assign(&mut self, other: Self) {
        self.ranges += other.ranges;
        self.writes += other.writes;
    }
}

impl Replication {
    /// The backlog, where writes from before `due` are late. `is_awaited` gets a follower's node and how long that has
    /// left batches unanswered. One that is silent for [`STALL_MS`](super::limits::STALL_MS) is never awaited.
    #[inline]
    pub fn backlog(
        &self,
        due: Time,
        now: Time,
        mut is_awaited: impl FnMut(NodeId, u64) -> bool,
    ) -> Backlog {
        let mut backlog = Backlog {
            first_unsaved: self.log.head(),
            lagging: None,
        };
        for sender in &self.senders {
            if sender
                .silent_ms(now)
                .is_some_and(|ms| is_awaited(sender.core().node, ms))
            {
                backlog.first_unsaved = backlog
                    .first_unsaved
                    .min(sender.first_unsaved(&self.copies));
                sender.add_lagging(&self.log, &self.copies, due, &mut backlog.lagging);
            }
        }
        backlog
    }

    /// Where the next write will be in the log.
    pub fn log_head(&self) -> LogOffset {
        self.log.head()
    }

    /// The first entry of the log that may still be sent, in this session or the next.
    pub fn first_unacknowledged(&self) -> LogOffset {
        let cursors = self
            .senders
            .iter()
            .map(|sender| sender.first_unacknowledged());
        cursors
            .fold(self.log.head(), LogOffset::min)
            .max(self.log.oldest())
    }

    /// Whether a sender has stopped amid entries that are not for its follower, so that no acknowledgement will wake it.
    pub fn has_unread_log(&self) -> bool {
        self.senders.iter().any(|sender| sender.can_read(&self.log))
    }

    /// Adds to `unsaved` what is lost if `next` is installed, or without it if this node stops.
    pub fn count_unsaved(&self, next: Option<&Topology>, unsaved: &mut Unsaved) {
        let own = self.own.core.node;
        let is_admitted = next.is_some_and(|next| {
            next.branch().is_none() && next.is_life_of(own, self.own.incarnation)
        });
        for (place, copy) in self.copies.iter().enumerate() {
            let heir = next.map(|next| next.copies(copy.range).primary);
            if is_admitted && heir != Some(own) && copy.is_saved_empty_start() {
                unsaved.writes += copy.seq.0;
            }
            if !copy.is_primary() || heir == Some(own) || copy.seq.0 == 0 {
                continue;
            }
            if let Some(in_branch) = copy.unsaved.as_ref().filter(|_| next.is_some()) {
                unsaved.writes += copy.seq.0.saturating_sub(in_branch.after.0);
                continue;
            }
            // If this node has missed topologies, the range may have moved on from the follower that took it over.
            let heir = heir.filter(|_| next.is_some_and(|next| next.epoch() <= self.epoch.next()));
            let senders = self.senders.iter();
            let heirs = senders.filter(|one| heir.is_none_or(|heir| one.core().node == heir));
            let copies = heirs.filter_map(|sender| sender.of_place(place));
            match copies
                .filter(|one| one.is_complete)
                .map(|one| one.acked)
                .max()
            {
                Some(acked) => unsaved.writes += copy.seq.0.saturating_sub(acked.0),
                None => unsaved.ranges += 1,
            }
        }
    }

    /// The sums of the positions of the ranges that it leads, and of those that it follows. O(ranges).
    pub fn writes_counts(&self) -> (u64, u64) {
        self.copies
            .iter()
            .fold((0, 0), |(led, followed), copy| match copy.source() {
                Some(_) => (led, followed + copy.seq.0),
                None => (led + u64::from(copy.is_primary()) * copy.seq.0, followed),
            })
    }

    /// How many of the ranges that it leads lack keys that only an absent node has. O(ranges).
    pub fn late_ranges_count(&self) -> usize {
        let led = self.copies.iter().filter(|copy| copy.is_primary());
        led.filter(|copy| copy.gaps.expect_late_node()).count()
    }

    /// Whether its copy of a range lacks such keys, as a primary or as a replica.
    pub fn is_late(&self, range: Range) -> bool {
        (self.copies.get(range)).is_some_and(|copy| copy.gaps.expect_late_node())
    }

    /// How far each follower's core is behind.
    pub fn lags(&self, now: Time) -> impl Iterator<Item = Lag> + '_ {
        self.senders.iter().map(move |sender| {
            let behind = |range, acked: crate::Seq| {
                let seq = self.copies.get(range).map_or(0, |copy| copy.seq.0);
                seq.saturating_sub(acked.0)
            };
            let followed = sender.followed();
            let entries = followed
                .iter()
                .map(|one| behind(one.range, one.acked))
                .sum();
            let is_replica = |range| {
                self.copies
                    .get(range)
                    .is_some_and(|copy| copy.replicas.contains(&sender.core().node))
            };
            let lacking = followed
                .iter()
                .filter_map(|one| one.lacking_since().filter(|_| is_replica(one.range)));
            let since = lacking.chain((entries > 0).then(|| sender.covered())).min();
            Lag {
                follower: sender.to,
                is_connected: sender.is_connected,
                ranges: followed.len(),
                incomplete: followed.iter().filter(|one| !one.is_complete).count(),
                entries,
                bytes: entries * sender.entry_bytes_mean(),
                ms: since.map_or(0, |at| now.ms_since(at)),
            }
        })
    }

    /// Whether a follower has acknowledged all writes of a range, so that a hand-over loses nothing.
    pub fn is_caught_up(&self, range: Range, follower: NodeId) -> bool {
        let Some(place) = self.copies.place(range) else {
            return false;
        };
        let copy = self.copies.at(place);
        let mut senders = self
            .senders
            .iter()
            .filter(|sender| sender.core().node == follower);
        copy.is_primary()
            && senders.any(|sender| {
                sender
                    .of_place(place)
                    .is_some_and(|one| one.has(copy.seq, self.epoch))
            })
    }

    /// The followers that have a whole copy: learners among them can become replicas.
    pub fn complete_copies(&self) -> impl Iterator<Item = (Range, NodeId)> + '_ {
        self.senders.iter().flat_map(|sender| {
            let complete = sender.followed().iter().filter(|one| one.is_complete);
            complete.map(|one| (one.range, sender.core().node))
        })
    }
}
