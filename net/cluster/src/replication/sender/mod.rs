//! The primary's side of one follower's core: what was sent to it, and what it has acknowledged.
//!
//! ```text
//! Offering --Start(seq)--> Following <--------------- SyncEnd --+
//!    ^  |\--Start(nothing)--> Waiting --permit, SyncBegin--> Syncing
//!    |  \--Refuse--> Refused (until the next topology)
//! new session                        log too short: Resync, and Start(nothing) comes
//! ```
//!
//! # Invariants
//! 1. Before the `Reached` of a followed range, every change in the log up to it is sent, as its effect or with
//!    the value that the key had then or later. A long value that is still being sent delays `Reached`.
//! 2. The log was sent for a followed range up to its own cursor or the sender's, whichever is further.
//! 3. Bytes and batches that are not acknowledged are bounded; so is the work of making a batch.

mod backlog;
mod batch;
mod changes;
mod followed;
mod full_sync;
mod gaps;
mod item;
mod long;
mod poll;
mod receipts;
mod reply;
mod sent_keys;
mod sync;
mod sync_permit;
mod transactions;
mod transfers;

use std::collections::VecDeque;

use super::copies::Copies;
use super::limits::{ACKS_CHECKED_MS, OFFER_RETRY_MS, OFFERS_CHECKED_MS, STALL_MS};
use super::merge::RecordCursor;
use super::{Address, Log, LogOffset, RemoteCore, ShareRooms};
use crate::RangeSet;
use crate::{Epoch, Range, Term, Time};

pub(super) use batch::SendContext;
pub(super) use followed::Followed;
use followed::{Pending, Stage};
use full_sync::Walk;
pub(super) use sync_permit::SyncPermit;
use transfers::Transfers;

/// The state of sending to one follower's core.
pub(super) struct FollowerSender {
    pub(super) to: Address,
    pub(super) session: u64,
    pub(super) is_connected: bool,
    /// Number of the last batch sent and of the last one acknowledged.
    number: u64,
    acked_number: u64,
    /// The last group of messages heard.
    group: u64,
    /// The place up to which the log was read, and the place up to which that is acknowledged.
    cursor: LogOffset,
    acked_cursor: LogOffset,
    /// Where the session began to read the log.
    resume_cursor: LogOffset,
    /// While the log is read again for some range: where that began, and where its head was then.
    reread_from: Option<(LogOffset, LogOffset)>,
    sent_keys: Option<Box<sent_keys::SentKeys>>,
    in_flight: VecDeque<InFlightBatch>,
    in_flight_bytes: usize,
    followed: Vec<Followed>,
    /// By the range's place: its position in `followed`.
    positions: Vec<u16>,
    transfers: Transfers,
    /// The index of the lane that goes first in the next batch.
    next_lane: usize,
    /// An effect that did not fit into the last batch, and how many bytes of it are sent.
    effect_sent: Option<(LogOffset, usize)>,
    fetches: VecDeque<Fetch>,
    /// Keys whose values the follower is missing.
    missing: VecDeque<(Range, Term, Box<[u8]>)>,
    last_writes_sent: Time,
    /// The ranges whose gaps may have parts that are not sent.
    gap_news: Option<RangeSet>,
    /// The number of the last receipt that was sent.
    last_receipt: u64,
    /// The place up to which read keys were reported.
    touches_cursor: LogOffset,
    /// When the last report of reads was sent, and in which period.
    touches_sent: (Time, u32),
    /// Where the present report ends.
    touches_end: Option<LogOffset>,
    /// Whether there is something to tell about a followed range.
    needs_attention: bool,
    /// Any range may have a new position to tell; or only these.
    has_reached: bool,
    advanced: RangeSet,
    /// Whether a followed range may be waiting for a full sync to begin or to go on.
    wants_sync: bool,
    /// The bytes a second that the follower takes of a full sync.
    sync_rate_max: u64,
    /// The follower has said so.
    pub(super) has_flash: bool,
    pub(super) rooms: ShareRooms,
    is_catching_up: bool,
    /// All ranges are known to be in the stage `Following`, which spares each cut a pass over them.
    follows_all: bool,
    /// The followed ranges of which it has been sent a part of a transaction, if there are any.
    split: Option<Box<RangeSet>>,
    /// All writes before this were acknowledged.
    covered: Time,
    /// When unanswered offers were last looked for.
    offers_checked: Time,
    /// When missing acknowledgements were last looked for, and the epoch then.
    acks_checked: (Time, Epoch),
    /// When the last acknowledgement came, or the first batch after all were acknowledged was sent.
    progress: Time,
    /// Mean size of an entry, as sent.
    entry_bytes: usize,
}

/// A batch on its way.
struct InFlightBatch {
    number: u64,
    bytes: usize,
    /// Of these, what a full sync sent, and the parts of long values.
    sync_bytes: usize,
    part_bytes: usize,
    /// Before it was made: the sender's cursor, and the first entry that was not sent completely.
    first_read: LogOffset,
    first_unsent: LogOffset,
    cursor: LogOffset,
    /// All writes before this time are in this batch or in earlier ones.
    covered: Time,
    /// The sync of which it contains a part, and where that sync would go on.
    sync: Option<(Range, u64, Walk)>,
}

/// What a rewinding follower asked for.
enum Fetch {
    Key(Range, Term, Box<[u8]>),
    /// A group ends.
    End,
}

const NOWHERE: u16 = u16::MAX;

impl FollowerSender {
    pub(super) fn new(to: Address, log: &Log, copies: &Copies) -> Self {
        Self {
            to,
            session: 0,
            is_connected: false,
            number: 0,
            acked_number: 0,
            group: 0,
            cursor: log.head(),
            acked_cursor: log.head(),
            resume_cursor: log.head(),
            reread_from: None,
            sent_keys: None,
            in_flight: VecDeque::new(),
            in_flight_bytes: 0,
            followed: Vec::new(),
            positions: vec![NOWHERE; copies.count()],
            transfers: Transfers::default(),
            next_lane: 0,
            effect_sent: None,
            fetches: VecDeque::new(),
            missing: VecDeque::new(),
            last_writes_sent: Time(0),
            gap_news: None,
            last_receipt: 0,
            touches_cursor: LogOffset(0),
            touches_sent: (Time(0), 0),
            touches_end: None,
            needs_attention: false,
            has_reached: false,
            advanced: RangeSet::EMPTY,
            wants_sync: false,
            sync_rate_max: u64::MAX,
            has_flash: false,
            rooms: ShareRooms::default(),
            is_catching_up: false,
            follows_all: false,
            split: None,
            covered: Time(0),
            offers_checked: Time(0),
            acks_checked: (Time(0), Epoch(0)),
            progress: Time(0),
            entry_bytes: 0,
        }
    }

    pub(super) fn core(&self) -> RemoteCore {
        self.to.core
    }

    pub(super) fn followed(&self) -> &[Followed] {
        &self.followed
    }

    #[inline]
    pub(super) fn wants_sync(&self) -> bool {
        self.wants_sync && self.is_connected
    }

    /// Whether a full sync of the range at `place` runs.
    pub(super) fn is_syncing(&self, place: usize) -> bool {
        let followed = self.of_place(place);
        followed.is_some_and(|one| one.stage == Stage::Syncing && one.sync.is_some())
    }

    /// All writes before this were acknowledged.
    pub(super) fn covered(&self) -> Time {
        self.covered
    }

    /// Mean size of an entry, as sent.
    pub(super) fn entry_bytes_mean(&self) -> u64 {
        self.entry_bytes as u64
    }

    #[inline]
    pub(super) fn of_place(&self, place: usize) -> Option<&Followed> {
        self.followed.get(usize::from(self.positions[place]))
    }

    fn of_range(&mut self, copies: &Copies, range: Range) -> Option<&mut Followed> {
        let place = copies.place(range)?;
        self.followed.get_mut(usize::from(self.positions[place]))
    }

    /// Sets the followed ranges, in order, with their terms. Ranges that were followed in the same term go
    /// on.
    pub(super) fn set_followed(&mut self, wanted: &[(Range, Term)], copies: &Copies) {
        let mut old = std::mem::take(&mut self.followed).into_iter().peekable();
        self.positions.fill(NOWHERE);
        for &(range, term) in wanted {
            while old.next_if(|followed| followed.range < range).is_some() {}
            let is_same = |followed: &Followed| followed.range == range && followed.term == term;
            let kept = old.next_if(is_same);
            if kept.as_ref().is_none_or(|one| one.stage == Stage::Refused) {
                self.last_receipt = 0;
            }
            let mut followed = kept.unwrap_or_else(|| Followed::new(range, term));
            if followed.stage == Stage::Refused {
                followed.offer();
            }
            let place = copies.place(range).expect("it is at home here");
            // The topology may have begun a new set of invalidations.
            followed.invalidations_cursor = RecordCursor::default();
            if copies.at(place).unsaved.is_some() {
                self.note_gap_news(range);
            }
            self.positions[place] = u16::try_from(self.followed.len()).expect("few ranges");
            self.followed.push(followed);
        }
        (self.transfers).remove_all(|range, term| wanted.binary_search(&(range, term)).is_err());
        self.needs_attention = true;
    }

    /// Starts over: everything that was not acknowledged is lost.
    pub(super) fn begin_session(&mut self, session: u64) {
        self.session = session;
        self.is_connected = true;
        self.stop();
    }

    /// Makes no range resumable: followers may come back with less than they had.
    pub(super) fn resume_nothing(&mut self) {
        for followed in &mut self.followed {
            (followed.is_resumable, followed.began) = (false, 0);
        }
    }

    /// The connection is gone.
    pub(super) fn end_session(&mut self) {
        self.is_connected = false;
        self.stop();
    }

    fn stop(&mut self) {
        for followed in &mut self.followed {
            let was_served = matches!(followed.stage, Stage::Following | Stage::Syncing);
            // If a session ends before the follower has answered, and nothing was read from the log, the
            // state of the session before still holds.
            followed.is_resumable = if was_served {
                followed.began > 0 && self.acked_number >= followed.began && !followed.has_missed
            } else {
                followed.is_resumable && self.acked_cursor == self.resume_cursor
            };
            followed.began = 0;
            followed.offer();
        }
        (self.number, self.acked_number, self.group) = (0, 0, 0);
        self.cursor = self.acked_cursor;
        self.resume_cursor = self.acked_cursor;
        (self.reread_from, self.sent_keys, self.split) = (None, None, None);
        self.in_flight.clear();
        self.in_flight_bytes = 0;
        self.transfers = Transfers::default();
        self.effect_sent = None;
        self.last_receipt = 0;
        self.fetches.clear();
        self.missing.clear();
        self.needs_attention = true;
    }

    /// Repeats offers that were not answered. True if the session is stalled.
    pub(super) fn tick(&mut self, epoch: Epoch, now: Time) -> bool {
        if now.ms_since(self.offers_checked) >= OFFERS_CHECKED_MS {
            self.offers_checked = now;
            self.repeat_offers(now);
            for followed in self
                .followed
                .iter_mut()
                .filter(|one| one.lacking_since().is_none())
            {
                followed.sample = Some((followed.sent, now));
            }
        }
        let quiet_ms = now.ms_since(self.progress);
        match self.in_flight.is_empty() {
            true => quiet_ms >= ACKS_CHECKED_MS && self.misses_acks(epoch, now),
            false => quiet_ms >= STALL_MS,
        }
    }

    /// Whether the follower has not repeated its acknowledgements for the epoch of the last check. One that was
    /// in a branch has forgotten this session, and only a write would reveal that.
    fn misses_acks(&mut self, epoch: Epoch, now: Time) -> bool {
        if now.ms_since(self.acks_checked.0) < ACKS_CHECKED_MS {
            return false;
        }
        let (_, due) = std::mem::replace(&mut self.acks_checked, (now, epoch));
        let mut followed = self.followed.iter();
        followed.any(|one| {
            one.stage == Stage::Following && one.told_held != Some(true) && one.said < due
        })
    }

    pub(super) fn expect_no_acks(&mut self, now: Time) {
        self.acks_checked = (now, Epoch(0));
    }

    fn repeat_offers(&mut self, now: Time) {
        for followed in &mut self.followed {
            if let Stage::Offering { since } = followed.stage
                && followed.pending.is_none()
                && now.ms_since(since) >= OFFER_RETRY_MS
            {
                followed.pending = Some(Pending::Offer);
                self.needs_attention = true;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Copies, FollowerSender, Log};
    use crate::replication::{Address, RemoteCore};
    use crate::{Epoch, HomeTable, Incarnation, NodeId, Range, Seq, ShardIndex};

    #[test]
    fn what_is_followed_on_in_the_same_term_goes_on() {
        let copies = Copies::new(&HomeTable::even(1), ShardIndex(0));
        let to = Address {
            core: RemoteCore {
                node: NodeId(2),
                core: ShardIndex(0),
            },
            incarnation: Incarnation(1),
        };
        let mut sender = FollowerSender::new(to, &Log::new(1 << 20, 60_000), &copies);
        let ranges: Vec<Range> = Range::all().take(6).collect();
        sender.set_followed(
            &ranges.iter().map(|&r| (r, Epoch(3))).collect::<Vec<_>>(),
            &copies,
        );
        for followed in &mut sender.followed {
            followed.acked = Seq(7);
        }
        // The first and the fourth are dropped, the third has another term.
        let wanted = [(1, 3), (2, 4), (4, 3), (5, 3)].map(|(at, term)| (ranges[at], Epoch(term)));
        sender.set_followed(&wanted, &copies);
        let acked = ranges
            .iter()
            .map(|&range| sender.of_range(&copies, range).map(|one| one.acked));
        let expected = [None, Some(7), Some(0), None, Some(7), Some(7)];
        assert_eq!(acked.collect::<Vec<_>>(), expected.map(|seq| seq.map(Seq)));
    }
}
