//! The follower's side of one primary's core: which of its batches are applied, and what is answered.
//!
//! # Invariants
//! 1. Entries are applied once and in order: batches of an older session, repeated ones, and those
//!    behind a gap change nothing.
//! 2. Entries are applied only from the start of the node that the topology names as the range's
//!    primary, and only in its term.
//! 3. A position is acknowledged in the term in which it was numbered, and only when all writes before
//!    it are applied.

mod apply;
mod held;
mod messages;
mod missing;
mod rewind;
mod stages;

use super::copies::Copies;
use super::{Address, Header, RemoteCore, ShareRooms, Store};
use crate::{Range, RangeSet, Term, Time};

pub(super) use apply::ApplyContext;
use held::HeldRanges;
use missing::MissingKeys;
use rewind::Pass;
pub(super) use stages::Stages;

/// What to do with a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Pass its entries, then call `end_batch`.
    Apply,
    /// Drop it: it was applied already, or its session is over.
    Old,
    /// Drop it: an earlier batch is missing. A new session is requested.
    Gap,
    /// Drop it: its sender is sealed.
    Sealed,
    /// Its sender has a newer topology than this core: fetch that, then try again.
    Ahead,
    /// Drop it, and send the topology: by this core's topology, sender and receiver don't share a range.
    Stale,
}

/// The stream from one primary's core.
pub(super) struct Source {
    pub(super) from: Address,
    pub(super) session: u64,
    pub(super) is_open: bool,
    /// Number of the last batch applied, and of the last one acknowledged.
    number: u64,
    acked_number: u64,
    /// Number of the last group of messages sent.
    group: u64,
    is_reset_due: bool,
    /// It goes with the next messages.
    pub(super) new_sync_rate: Option<u64>,
    /// Whether this node has flash and may say so, and whether it has said so in this session.
    pub(super) has_flash: bool,
    is_flash_told: bool,
    /// Whether this node has protected shares with `CONFIRM replicas`, and what it has said of their room in this session.
    pub(super) has_confirmed_shares: bool,
    told_rooms: Option<ShareRooms>,
    /// Something is missing in this session, so nothing more of it is applied.
    is_broken: bool,
    refusals: Vec<(Range, Term)>,
    stages: Stages,
    held: HeldRanges,
    /// The first parts of a long effect.
    changes: Vec<u8>,
    /// That of the next entry.
    recency: Option<super::EncodedRecency>,
    missing: MissingKeys,
    /// Ranges whose full sync has sent everything, but whose copies are not complete until missing values arrive.
    unended_syncs: RangeSet,
    /// The same once the primary was told that it need not wait for these copies.
    paused_syncs: RangeSet,
    /// How many items this batch may still drop.
    droppable: usize,
    /// The pass over the log that asks for keys, if one runs.
    pass: Option<Pass>,
    is_fetch_answered: bool,
    needs_pass: bool,
    /// Ranges whose copies may have an answer to send.
    answers: RangeSet,
}

/// Most refusals that wait to be sent. More can be dropped: the next entries of these ranges are refused
/// again.
const REFUSALS_MAX: usize = 64;
/// Higher than the number of any group of messages in a session.
const GROUP_AFTER_ALL: u64 = 1 << 62;

impl Source {
    pub(super) fn lacks_room(&self) -> bool {
        self.missing.lacks_room()
    }

    pub(super) fn awaits_values(&self) -> bool {
        self.missing.awaits_any()
    }

    pub(super) fn misses_values(&self, range: Range, term: Term) -> bool {
        self.missing.holds(range, term)
    }

    pub(super) fn new(from: Address) -> Self {
        Self {
            from,
            session: 0,
            is_open: false,
            number: 0,
            acked_number: 0,
            group: 0,
            is_reset_due: false,
            new_sync_rate: None,
            has_flash: false,
            is_flash_told: false,
            has_confirmed_shares: false,
            told_rooms: None,
            is_broken: false,
            refusals: Vec::new(),
            stages: Stages::default(),
            held: HeldRanges::default(),
            changes: Vec::new(),
            recency: None,
            missing: MissingKeys::default(),
            unended_syncs: RangeSet::EMPTY,
            paused_syncs: RangeSet::EMPTY,
            droppable: 0,
            pass: None,
            is_fetch_answered: true,
            needs_pass: false,
            answers: RangeSet::EMPTY,
        }
    }

    pub(super) fn core(&self) -> RemoteCore {
        self.from.core
    }

    /// Number of the last group of messages sent.
    pub(super) fn group(&self) -> u64 {
        self.group
    }

    /// Checks a batch by its session and number. Sets `is_new` if it begins a session.
    pub(super) fn check_sequence(&mut self, header: &Header, is_new: &mut bool) -> Verdict {
        let is_over = header.session == self.session && !self.is_open;
        if header.session < self.session || is_over {
            return Verdict::Old;
        }
        *is_new = header.session > self.session;
        if *is_new {
            self.begin_session(header);
        }
        if header.number <= self.number {
            return Verdict::Old;
        }
        if header.number > self.number + 1 || self.is_broken {
            self.is_reset_due = true;
            return Verdict::Gap;
        }
        self.number = header.number;
        Verdict::Apply
    }

    /// Drops a batch of a sealed sender. When the seal ends, a new session will send it again.
    pub(super) fn pass_over(&mut self, header: &Header, is_new: &mut bool) -> Verdict {
        *is_new = header.session > self.session;
        if *is_new {
            self.begin_session(header);
        }
        self.is_reset_due = true;
        Verdict::Sealed
    }

    fn begin_session(&mut self, header: &Header) {
        self.session = header.session;
        self.is_open = true;
        (self.number, self.acked_number) = (0, 0);
        // A node that was in a branch may have forgotten this session. The primary must not take its request for a
        // new one as a repetition.
        self.group = if header.number > 1 {
            GROUP_AFTER_ALL
        } else {
            0
        };
        (self.is_reset_due, self.is_broken, self.is_flash_told) = (false, false, false);
        self.told_rooms = None;
        self.refusals.clear();
        self.changes = Vec::new();
        self.missing.begin_session();
        (self.unended_syncs, self.paused_syncs) = (RangeSet::EMPTY, RangeSet::EMPTY);
        self.pass = None;
        self.needs_pass = false;
        self.is_fetch_answered = true;
    }

    /// Something is missing, so a new session has to send it again.
    fn break_session(&mut self) {
        (self.is_reset_due, self.is_broken) = (true, true);
    }

    /// Messages to the primary may be lost, so this session is over, even if more of it arrives. A new one is
    /// requested: the primary may not have noticed, since it sends over another connection.
    pub(super) fn close(&mut self, store: &mut dyn Store) {
        self.is_open = false;
        self.request_session();
        self.forget_unapplied(store);
    }

    pub(super) fn request_session(&mut self) {
        self.is_reset_due = self.session > 0;
    }

    /// Frees the unfinished long values and the held changes of a session that is over.
    pub(super) fn forget_unapplied(&mut self, store: &mut dyn Store) {
        self.stages.abort_all(|_| true, store);
        std::mem::take(&mut self.held).discard(|_, _| true, store);
    }

    /// Repeats requests for missing values when their time has come.
    pub(super) fn tick(&mut self, copies: &Copies, store: &dyn Store, now: Time) {
        let is_followed = |range, term| {
            let copy = copies.get(range);
            copy.is_some_and(|copy| copy.source() == Some(self.from) && copy.term == term)
        };
        let room_for = |range, key: &[u8]| store.room_for(range, key);
        self.missing.advance(is_followed, room_for, now);
        if self.missing.needs_session() && !self.is_broken {
            self.break_session();
        }
    }

    /// Forgets what belongs to ranges that have left it, and refusals, which the new topology may have made wrong.
    pub(super) fn handle_topology(&mut self, copies: &Copies, store: &mut dyn Store) {
        let term_of = |range| {
            Some(
                copies
                    .get(range)
                    .filter(|copy| copy.source() == Some(self.from))?
                    .term,
            )
        };
        self.stages
            .abort_all(|range| term_of(range).is_none(), store);
        self.held
            .discard(|range, term| term_of(range) != Some(term), store);
        self.held.keep_marks(|range| term_of(range).is_some());
        self.refusals.clear();
    }

    fn refuse(&mut self, range: Range, term: Term) {
        if self.refusals.len() < REFUSALS_MAX && !self.refusals.contains(&(range, term)) {
            self.refusals.push((range, term));
        }
    }
}
