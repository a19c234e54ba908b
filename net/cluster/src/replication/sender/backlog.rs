//! What a replica has yet to acknowledge, and whether writers have to wait for it.

use super::FollowerSender;
use super::followed::{Followed, Stage};
use crate::replication::copies::Copies;
use crate::replication::limits::WINDOW_BATCHES_MAX;
use crate::replication::log::{Log, LogOffset};
use crate::replication::{Flow, Limits};
use crate::{Range, RangeSet, Time};

/// Late transfers in up to this many ranges hold up only these ranges, since other writes overtake them.
const LATE_RANGES_MAX: usize = 4;
/// What writers may log ahead of a sender that reads the log again.
const REREAD_CREDIT_BYTES: u64 = 64 * 1024;

impl Followed {
    /// Whether a failover could promote it.
    fn is_promotable(&self) -> bool {
        self.is_complete && self.stage == Stage::Following
    }

    /// Whether it is on its way to become complete. One whose sync is paused for want of memory is not.
    fn is_being_filled(&self) -> bool {
        self.stage != Stage::Following || self.may_take_over && !self.is_complete
    }
}

impl FollowerSender {
    /// How long the follower has left batches unanswered; `None` if writers have no reason to wait for it.
    pub(in crate::replication) fn silent_ms(&self, now: Time) -> Option<u64> {
        let since = self.in_flight.front().map_or(now, |_| self.progress);
        let is_awaited = self.followed.iter().any(Followed::is_promotable)
            || self.awaited_ranges().is_some()
            || self.transfers.outrun_ranges().next().is_some();
        is_awaited.then(|| now.ms_since(since))
    }

    pub(super) fn is_window_full(&self, limits: &Limits) -> bool {
        self.in_flight.len() >= WINDOW_BATCHES_MAX
            || self.in_flight_bytes >= limits.window_bytes_max
    }

    pub(in crate::replication) fn add_to(&self, flow: &mut Flow, log: &Log, limits: &Limits) {
        let has_requests = !self.fetches.is_empty() || !self.missing.is_empty() || self.wants_sync;
        flow.has_unread_log |= self.cursor < log.head();
        flow.has_news |= flow.has_unread_log
            || has_requests
            || self.needs_attention
            || self.gap_news.is_some()
            || self.has_reached
            || !self.transfers.is_empty();
        flow.is_congested |= self.is_window_full(limits);
        let since = self.in_flight.front().map(|_| self.progress);
        flow.silent_since = flow.silent_since.into_iter().chain(since).min();
        flow.entry_bytes = flow.entry_bytes.max(self.entry_bytes_mean());
    }

    pub(in crate::replication) fn has_sent_all(&mut self, log: &Log) -> bool {
        self.follows_all = self.follows_all
            || self
                .followed
                .iter()
                .all(|one| one.stage == Stage::Following);
        self.follows_all
            && !self.needs_attention
            && self.cursor == log.head()
            && self.transfers.is_empty()
    }

    /// The first entry of the log that is not sent, or whose long value is not.
    pub(super) fn first_unsent(&self, copies: &Copies) -> LogOffset {
        match self.transfers.is_empty() {
            true => self.cursor,
            false => self
                .holds(copies)
                .fold(self.cursor, |first, (_, held)| first.min(held)),
        }
    }

    pub(in crate::replication) fn first_unacknowledged(&self) -> LogOffset {
        self.acked_cursor.min(self.cursor)
    }

    /// The first entry of the log that a failover to this follower might lose.
    pub(in crate::replication) fn first_unsaved(&self, copies: &Copies) -> LogOffset {
        let oldest = self.in_flight.front();
        oldest.map_or_else(|| self.first_unsent(copies), |batch| batch.first_unsent)
    }

    /// Adds the ranges in which it lacks writes from before `due`, or the rest of a transaction, or that are about to fall out of the log.
    pub(in crate::replication) fn add_lagging(
        &self,
        log: &Log,
        copies: &Copies,
        due: Time,
        ranges: &mut Option<RangeSet>,
    ) {
        if let Some(split) = self.awaited_ranges() {
            ranges.get_or_insert_default().insert_all(split);
        }
        let is_late = |offset| {
            offset < log.head()
                && self.covered < due
                && log.time_of(offset).is_none_or(|at| at < due)
        };
        let oldest = self
            .in_flight
            .front()
            .map_or(self.cursor, |batch| batch.first_read);
        let is_behind = match self.reread_from {
            // That may take seconds, so writers go on at half of its speed.
            Some((cursor, head)) => {
                log.head().0 - head.0 > (self.cursor.0 - cursor.0) / 2 + REREAD_CREDIT_BYTES
            }
            None => is_late(oldest) || log.head().0 - oldest.0 > log.bytes_max() as u64 / 2,
        };
        if !is_behind && self.transfers.is_empty() {
            return;
        }
        let late = || self.holds(copies).filter(|&(_, held)| is_late(held));
        let mut add = |range| ranges.get_or_insert(RangeSet::EMPTY).insert(range);
        // This is the only case in which writers wait for a copy that is being filled.
        (self.transfers.outrun_ranges())
            .filter(|&range| self.is_copy(range, copies, Followed::is_being_filled))
            .for_each(&mut add);
        if is_behind || late().count() > LATE_RANGES_MAX {
            let all = self.followed.iter().filter(|one| one.is_promotable());
            all.for_each(|one| add(one.range));
        } else {
            late().for_each(|(range, _)| add(range));
        }
    }

    /// Whether the log has entries that it could read now.
    pub(in crate::replication) fn can_read(&self, log: &Log) -> bool {
        self.is_connected && self.in_flight.is_empty() && self.cursor < log.head()
    }

    /// For each promotable range, the first entry whose long value is still being sent.
    fn holds(&self, copies: &Copies) -> impl Iterator<Item = (Range, LogOffset)> {
        (self.transfers.first_holds())
            .filter(|&(range, _)| self.is_copy(range, copies, Followed::is_promotable))
    }

    fn is_copy(&self, range: Range, copies: &Copies, is_such: fn(&Followed) -> bool) -> bool {
        let followed = copies.place(range).and_then(|place| self.of_place(place));
        followed.is_some_and(is_such)
    }
}
