//! How far one follower's core has come with one range.

use super::full_sync::FullSync;
use crate::replication::LogOffset;
use crate::replication::merge::{GapCursor, RecordCursor};
use crate::{Epoch, Range, Seq, Term, Time};

/// One range that the follower's core follows.
pub(in crate::replication) struct Followed {
    pub(in crate::replication) range: Range,
    pub(in crate::replication) term: Term,
    pub(in crate::replication) stage: Stage,
    pub(super) pending: Option<Pending>,
    /// Entries up to this number are not sent.
    pub(super) from: Seq,
    /// Entries of the log before this are not sent.
    pub(super) cursor: LogOffset,
    /// Everything up to `sent` was sent, up to `reached` the follower was told so, and up to `acked` it has
    /// acknowledged it.
    pub(super) sent: Seq,
    pub(super) reached: Seq,
    pub(in crate::replication) acked: Seq,
    /// The log has no entry before this that is beyond `acked`. A follower without room acknowledges batches whose
    /// entries it lacks, so a new session must not begin any later.
    pub(super) unacked_at: LogOffset,
    pub(in crate::replication) is_complete: bool,
    /// It has been sent enough to count as complete soon, perhaps before this node hears of that.
    pub(in crate::replication) may_take_over: bool,
    /// The epoch in which it acknowledged them. If that is over, the follower may have been rewound in a
    /// branch since.
    pub(in crate::replication) said: Epoch,
    /// Whether entries from before this primary's term still have to be sent.
    pub(super) is_catching_up: bool,
    /// The batch in which following began.
    pub(super) began: u64,
    /// Whether a new session may go on where the old one was acknowledged.
    pub(super) is_resumable: bool,
    /// The follower was missing a value since it began to follow. So it may have acknowledged batches without all
    /// their entries, and may have ignored `Reached`.
    pub(super) has_missed: bool,
    pub(super) repeats_reached: bool,
    /// Whether it was last told to hold or to release, since the offer.
    pub(super) told_held: Option<bool>,
    pub(super) sync: Option<Box<FullSync>>,
    /// A write that was sent, and when that was noted. It is replaced once a complete copy has it.
    pub(super) sample: Option<(Seq, Time)>,
    pub(super) gaps_cursor: GapCursor,
    pub(super) invalidations_cursor: RecordCursor,
}

/// The state of a followed range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::replication) enum Stage {
    Offering { since: Time },
    Refused,
    Waiting,
    Syncing,
    Following,
}

/// What the next batch should tell about a range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pending {
    Offer,
    Follow,
    Resync,
}

impl Followed {
    pub(super) fn new(range: Range, term: Term) -> Self {
        Self {
            range,
            term,
            stage: Stage::Offering { since: Time(0) },
            pending: Some(Pending::Offer),
            from: Seq(0),
            cursor: LogOffset(0),
            sent: Seq(0),
            reached: Seq(0),
            acked: Seq(0),
            unacked_at: LogOffset(0),
            is_complete: false,
            may_take_over: false,
            said: Epoch(0),
            is_catching_up: false,
            began: 0,
            is_resumable: false,
            has_missed: false,
            repeats_reached: false,
            told_held: None,
            sync: None,
            sample: None,
            gaps_cursor: GapCursor::default(),
            invalidations_cursor: RecordCursor::default(),
        }
    }

    pub(super) fn offer(&mut self) {
        self.stage = Stage::Offering { since: Time(0) };
        (self.pending, self.told_held) = (Some(Pending::Offer), None);
        self.is_catching_up = false;
    }

    /// Whether it has acknowledged a complete copy up to `seq` in this epoch or a later one.
    pub(in crate::replication) fn has(&self, seq: Seq, epoch: Epoch) -> bool {
        self.is_complete && self.said >= epoch && self.acked >= seq
    }

    /// Whether it may have acknowledged this write already.
    pub(in crate::replication) fn may_have(&self, seq: Seq) -> bool {
        self.sent.max(self.acked) >= seq
    }

    /// The last write that it is sure to have if its copy is complete, and a place in the log before all later ones.
    /// `None` if its copy can't be complete.
    pub(in crate::replication) fn last_saved(&self, is_replica: bool) -> Option<(Seq, LogOffset)> {
        let may_be_complete =
            self.is_complete || self.is_served() || is_replica && self.stage != Stage::Waiting;
        may_be_complete.then_some((self.acked.max(self.from), self.unacked_at))
    }

    /// Since when it has lacked some write. A follower without room acknowledges batches, so only this shows its lag.
    pub(in crate::replication) fn lacking_since(&self) -> Option<Time> {
        self.sample
            .filter(|&(seq, _)| !self.is_complete || self.acked < seq)
            .map(|(_, at)| at)
    }

    pub(super) fn is_served(&self) -> bool {
        matches!(self.stage, Stage::Following | Stage::Syncing)
    }

    /// The follower has everything up to `seq`; the log has the rest from `cursor` on.
    pub(super) fn begin_at(&mut self, seq: Seq, cursor: LogOffset) {
        (self.from, self.sent, self.reached) = (seq, seq, seq);
        (self.cursor, self.unacked_at) = (cursor, cursor);
        (self.has_missed, self.repeats_reached) = (false, false);
    }

    /// The entry at `at` was sent, which this primary has written.
    pub(super) fn note_sent(&mut self, seq: Seq, at: LogOffset) {
        debug_assert!(
            self.is_catching_up || seq <= self.sent.next(),
            "no write is left out"
        );
        if self.sent <= self.acked && !self.is_catching_up {
            self.unacked_at = at;
        }
        self.sent = seq;
    }

    /// Makes the follower empty its copy and start from nothing.
    pub(super) fn resync(&mut self) {
        self.stage = Stage::Offering { since: Time(0) };
        self.pending = Some(Pending::Resync);
        self.sync = None;
        self.is_resumable = false;
        self.is_complete = false;
        self.is_catching_up = false;
    }
}
