//! Handles what a follower's core tells the primary's.

use super::followed::{Followed, Pending, Stage};
use super::full_sync::FullSync;
use super::sent_keys::SentKeys;
use super::{Fetch, FollowerSender};
use crate::replication::copies::Copies;
use crate::replication::limits::{
    FETCH_KEYS_MAX, MISSING_KEYS_MAX, SENT_KEYS_DIVISOR, SYNC_RATE_MIN,
};
use crate::replication::{Control, CopyPosition, Header, Log, LogOffset, StartFrom};
use crate::{Epoch, Range, Term, Time};

impl FollowerSender {
    /// Notes the header of a group of messages. False if they must be ignored.
    pub(in crate::replication) fn hear(&mut self, header: &Header, now: Time) -> bool {
        let is_next = header.session == self.session && header.group > self.group;
        if !self.is_connected || !is_next {
            return false;
        }
        self.group = header.group;
        self.acknowledge(header.number, now);
        true
    }

    /// Handles one message of that group, which was sent in the epoch `said`.
    pub(in crate::replication) fn handle(
        &mut self,
        control: &Control<'_>,
        said: Epoch,
        copies: &Copies,
        log: &Log,
    ) {
        match *control {
            Control::Ack { positions } => {
                for position in positions {
                    self.note_position(position, said, copies);
                }
            }
            Control::Start { range, term, from } => self.start(range, term, from, copies, log),
            Control::Fetch { range, term, key } => {
                let is_followed = self
                    .of_range(copies, range)
                    .is_some_and(|one| one.term == term);
                if is_followed && self.fetches.len() <= FETCH_KEYS_MAX {
                    self.fetches.push_back(Fetch::Key(range, term, key.into()));
                }
            }
            Control::Missing { range, term, key } => {
                // Requests for other ranges may not have had room in this group.
                for followed in &mut self.followed {
                    followed.has_missed = true;
                }
                // The follower repeats what is dropped here.
                if self.missing.len() < MISSING_KEYS_MAX {
                    self.missing.push_back((range, term, key.into()));
                }
            }
            Control::FetchEnd => {
                if self.fetches.len() <= FETCH_KEYS_MAX {
                    self.fetches.push_back(Fetch::End);
                }
            }
            Control::Refuse { range, term } => {
                if let Some(followed) = self.of_range(copies, range)
                    && followed.term == term
                {
                    followed.stage = Stage::Refused;
                    followed.pending = None;
                    self.give_up(range);
                }
            }
            Control::SyncPaused { range, term } => {
                if let Some(followed) = self.following(range, term, copies) {
                    followed.may_take_over = false;
                }
            }
            Control::SyncResumed { range, term } => {
                if let Some(followed) = self.following(range, term, copies)
                    && !followed.may_take_over
                {
                    followed.stage = Stage::Syncing;
                    followed.sync = Some(Box::new(FullSync::finished()));
                    (self.wants_sync, self.needs_attention) = (true, true);
                }
            }
            Control::SyncRate(rate) => self.sync_rate_max = rate.max(SYNC_RATE_MIN),
            Control::HasFlash => self.has_flash = true,
            Control::Rooms(rooms) => self.rooms = *rooms,
            // The caller numbers the sessions, and begins a new one.
            Control::Reset => {}
        }
    }

    fn following(&mut self, range: Range, term: Term, copies: &Copies) -> Option<&mut Followed> {
        (self.of_range(copies, range))
            .filter(|one| one.term == term && one.stage == Stage::Following)
    }

    fn acknowledge(&mut self, number: u64, now: Time) {
        while let Some(batch) = self.in_flight.pop_front_if(|batch| batch.number <= number) {
            self.in_flight_bytes -= batch.bytes;
            self.acked_number = batch.number;
            self.progress = now;
            self.acked_cursor = batch.cursor;
            self.covered = self.covered.max(batch.covered);
            if let Some((range, id, walk)) = batch.sync {
                self.note_sync_acked(range, id, walk);
            }
        }
    }

    /// Notes an acknowledged position. One from before the follower began to follow, or to be filled, is
    /// ignored.
    fn note_position(&mut self, position: &CopyPosition, said: Epoch, copies: &Copies) {
        let acked_number = self.acked_number;
        if let Some(followed) = self.of_range(copies, position.range)
            && followed.term == position.term
            && followed.is_served()
            && followed.began <= acked_number
        {
            if said > followed.said {
                (followed.said, followed.acked) = (said, position.seq);
            }
            followed.acked = followed.acked.max(position.seq);
            followed.is_complete = position.is_complete;
        }
    }

    fn start(&mut self, range: Range, term: Term, from: StartFrom, copies: &Copies, log: &Log) {
        let resume_cursor = self.resume_cursor;
        self.note_gap_news(range);
        let Some(followed) = self.of_range(copies, range).filter(|one| one.term == term) else {
            return;
        };
        (followed.gaps_cursor, followed.invalidations_cursor) = Default::default();
        if from == StartFrom::Nothing {
            if matches!(followed.stage, Stage::Refused | Stage::Waiting) {
                return;
            }
            (followed.stage, followed.may_take_over) = (Stage::Waiting, false);
            followed.pending = None;
            followed.sync = None;
            (followed.is_complete, followed.is_resumable) = (false, false);
            (self.wants_sync, self.needs_attention) = (true, true);
            self.give_up(range);
            return;
        }
        if !matches!(followed.stage, Stage::Offering { .. }) {
            return;
        }
        let copy = copies.get(range).expect("it is at home here");
        let (stage, seq) = match from {
            StartFrom::Sync { sync, seq } => {
                let held = followed.sync.as_mut().filter(|held| held.id == sync);
                match held {
                    Some(held) => held.rewind(),
                    None => return self.resync(range, copies),
                }
                (Stage::Syncing, seq)
            }
            StartFrom::Seq(seq) => (Stage::Following, seq),
            StartFrom::Nothing => unreachable!("it was dealt with"),
        };
        if seq > copy.seq || copy.floor > seq {
            return self.resync(range, copies);
        }
        let is_new = seq == copy.seq;
        let oldest = log.oldest().max(copy.log_start);
        let cursor = match (is_new, followed.is_resumable && seq >= followed.acked) {
            (true, _) => log.head(),
            (false, true) if seq >= followed.sent => resume_cursor.max(oldest),
            (false, true) => resume_cursor.min(followed.unacked_at).max(oldest),
            (false, false) if seq >= copy.start() => oldest.max(copy.start_offset()),
            (false, false) => oldest,
        };
        followed.stage = stage;
        followed.may_take_over |= stage == Stage::Following;
        followed.pending = Some(Pending::Follow);
        followed.is_resumable = false;
        followed.began = u64::MAX;
        followed.begin_at(seq, cursor);
        followed.is_catching_up = seq < copy.start();
        self.is_catching_up |= followed.is_catching_up;
        self.wants_sync |= stage == Stage::Syncing;
        self.needs_attention = true;
        self.go_back(cursor, range);
        self.reread_from = Some((self.cursor, log.head()));
        let bytes_max = log.bytes_max() / SENT_KEYS_DIVISOR * self.followed.len() / copies.count();
        self.sent_keys = SentKeys::new(log, self.cursor, bytes_max);
    }

    /// Reads the log again from `cursor`, for `range` alone.
    fn go_back(&mut self, cursor: LogOffset, range: Range) {
        if cursor >= self.cursor {
            return;
        }
        for followed in self.followed.iter_mut().filter(|one| one.range != range) {
            followed.cursor = followed.cursor.max(self.cursor);
        }
        self.cursor = cursor;
    }

    pub(super) fn resync(&mut self, range: Range, copies: &Copies) {
        if let Some(followed) = self.of_range(copies, range) {
            followed.resync();
        }
        self.needs_attention = true;
        self.give_up(range);
    }

    /// Stops sending what was under way for a range.
    fn give_up(&mut self, range: Range) {
        self.transfers.remove_all(|other, _| other == range);
    }
}
