//! Makes a batch. Gaps and offers come first, then receipts, what the follower asked for, the log, the full sync and the parts of
//! long values, and last the positions reached and the holds.

use super::batch::{Batch, SendContext};
use super::followed::{Followed, Pending, Stage};
use super::sync_permit::SyncPermit;
use super::transfers::Origin;
use super::{Fetch, FollowerSender, InFlightBatch};
use crate::replication::key_set::KeySet;
use crate::replication::limits::{
    LAST_WRITES_MS, SYNC_WINDOW_BYTES_MAX, TOUCHES_PER_BATCH, TOUCHES_REPORT_MS, WINDOW_BATCHES_MAX,
};
use crate::replication::{EntryKind, EntrySink};
use crate::{Range, Seq};

impl FollowerSender {
    /// Makes the next batch, if there is something to send and the window allows it; gives its number, and whether it has a `Hold`.
    pub(in crate::replication) fn poll(
        &mut self,
        context: &SendContext<'_>,
        permit: &mut SyncPermit,
        keys: &mut KeySet,
        sink: &mut dyn EntrySink,
    ) -> Option<(u64, bool)> {
        if !self.is_connected || !context.is_for_cut && self.is_window_full(context.limits) {
            return None;
        }
        keys.clear();
        let mut batch = Batch::new(sink, keys);
        self.restart_behind_log(context);
        let (first_read, first_unsent) = (self.cursor, self.first_unsent(context.copies));
        self.follows_all &= !self.needs_attention && !self.wants_sync;
        let had_attention = self.needs_attention;
        let has_sent_gaps = self.gap_news.is_none() || self.send_gaps(context, &mut batch);
        self.send_pending(context, &mut batch);
        // The rest of a command goes even into a full batch, but a follower drops what comes before its `Follow`.
        let may_send_values =
            has_sent_gaps && !self.needs_attention && self.send_receipts(context, &mut batch);
        if may_send_values {
            self.answer_fetches(context, &mut batch);
            self.answer_missing(context, &mut batch);
            self.read_log(context, &mut batch);
        }
        self.reread_from
            .take_if(|_| self.cursor == context.log.head());
        // Other bytes in flight don't count, or writes could stop a sync for ever.
        let sync_bytes = self.in_flight.iter().map(|batch| batch.sync_bytes);
        let may_sync = sync_bytes.sum::<usize>() < SYNC_WINDOW_BYTES_MAX;
        let bytes_before = batch.bytes;
        let sync =
            (may_sync && may_send_values).then(|| self.continue_sync(context, permit, &mut batch));
        let sync = sync.flatten();
        let mut sync_bytes = batch.bytes - bytes_before;
        // The other half of the window stays free for new writes.
        let part_bytes = self.in_flight.iter().map(|batch| batch.part_bytes);
        let has_room = self.transfers.is_empty()
            || context.is_for_cut
            || part_bytes.sum::<usize>() < context.limits.window_bytes_max / 2;
        let bytes_before = batch.bytes;
        if may_send_values
            && has_room
            && !self.transfers.is_empty()
            && self.cursor == context.log.head()
        {
            sync_bytes +=
                self.send_transfers(context, may_sync.then_some(&mut *permit), &mut batch);
        }
        let part_bytes = batch.bytes - bytes_before;
        self.send_aborts(&mut batch);
        // This comes after the sender may have got the permit: a note about another sender's window does not
        // apply to it.
        permit.note_window(self.core(), may_sync && has_room);
        self.send_reached(context, permit, &mut batch);
        if let Some(mean) = batch.bytes.checked_div(batch.entries) {
            self.entry_bytes = (self.entry_bytes * 7 + mean) / 8;
        }
        let has_hold = self.send_holds(context, had_attention, &mut batch);
        self.send_last_writes(context, &mut batch);
        self.send_touches(context, &mut batch);
        let (bytes, entries) = (batch.bytes, batch.entries);
        if entries == 0 {
            self.note_idle(context);
            return None;
        }
        self.number += 1;
        if self.in_flight.is_empty() {
            self.progress = context.now;
        }
        let held = self.transfers.first_holds().map(|(_, held)| held).min();
        let cursor = held.map_or(self.cursor, |held| held.min(self.cursor));
        let covered = if cursor == context.log.head() {
            context.now
        } else {
            context.log.time_of(cursor).unwrap_or(self.covered)
        };
        self.in_flight_bytes += bytes;
        self.in_flight.push_back(InFlightBatch {
            number: self.number,
            bytes,
            sync_bytes,
            part_bytes,
            first_read,
            first_unsent,
            cursor,
            covered,
            sync,
        });
        Some((self.number, has_hold))
    }

    /// If entries fell out of the log before this sender read them, their ranges start from the beginning.
    fn restart_behind_log(&mut self, context: &SendContext<'_>) {
        if self.cursor >= context.log.oldest() {
            return;
        }
        self.cursor = context.log.oldest();
        self.transfers.restart_all(|_, _| true);
        let has_gap = |one: &&Followed| {
            let copy = context.copies.get(one.range);
            one.is_served() && copy.is_some_and(|copy| copy.floor > one.sent)
        };
        let ranges: Vec<Range> = self
            .followed
            .iter()
            .filter(has_gap)
            .map(|one| one.range)
            .collect();
        for &range in &ranges {
            self.of_range(context.copies, range)
                .into_iter()
                .for_each(Followed::resync);
        }
        self.needs_attention |= !ranges.is_empty();
        (self.transfers).remove_all(|range, _| ranges.binary_search(&range).is_ok());
    }

    fn send_pending(&mut self, context: &SendContext<'_>, batch: &mut Batch<'_>) {
        self.send_aborts(batch);
        if !self.needs_attention {
            return;
        }
        for followed in &mut self.followed {
            let Some(pending) = followed.pending else {
                continue;
            };
            if batch.is_full() {
                return;
            }
            followed.pending = None;
            let (range, term) = (followed.range, followed.term);
            match pending {
                Pending::Offer => {
                    followed.stage = Stage::Offering { since: context.now };
                    let copy = context.copies.get(range).expect("it is at home here");
                    let history = copy.history.forks();
                    let kind = EntryKind::Offer { history };
                    batch.push(range, term, copy.seq, kind, size_of_val(history));
                }
                Pending::Follow => {
                    followed.began = self.number + 1;
                    // Writes may have been confirmed without it since the offer.
                    if let Some(copy) = context
                        .copies
                        .get(range)
                        .filter(|copy| copy.confirmations.is_used)
                    {
                        batch.push_marker(range, term, copy.seq, EntryKind::LastWrite);
                    }
                    batch.push_marker(range, term, followed.from, EntryKind::Follow);
                }
                Pending::Resync => {
                    followed.stage = Stage::Offering { since: context.now };
                    batch.push_marker(range, term, Seq(0), EntryKind::Resync);
                }
            }
        }
        self.needs_attention = false;
    }

    fn answer_fetches(&mut self, context: &SendContext<'_>, batch: &mut Batch<'_>) {
        while !batch.is_full() {
            // The end of a group must not overtake its long values.
            if matches!(self.fetches.front(), Some(Fetch::End)) && self.transfers.has_fetched() {
                return;
            }
            match self.fetches.pop_front() {
                None => return,
                Some(Fetch::Key(range, term, key)) => {
                    self.send_value(context, (range, term), &key, Origin::Fetch, batch);
                }
                Some(Fetch::End) => {
                    if let Some(any) = self.followed.first() {
                        batch.push_marker(any.range, any.term, Seq(0), EntryKind::Fetched);
                    }
                }
            }
        }
    }

    fn answer_missing(&mut self, context: &SendContext<'_>, batch: &mut Batch<'_>) {
        while !batch.is_full()
            && let Some((range, term, key)) = self.missing.pop_front()
        {
            let followed = self.of_range(context.copies, range);
            if followed.is_some_and(|one| one.term == term && one.is_served()) {
                self.send_value(context, (range, term), &key, Origin::Change, batch);
                self.repeat_reached(context, range);
            }
        }
    }

    /// A follower ignores `Reached` while it is missing a value, so it is told again after each that it may have missed.
    pub(super) fn repeat_reached(&mut self, context: &SendContext<'_>, range: Range) {
        if let Some(followed) = self.of_range(context.copies, range) {
            followed.repeats_reached = followed.has_missed;
        }
        self.has_reached = true;
    }

    fn send_reached(
        &mut self,
        context: &SendContext<'_>,
        permit: &mut SyncPermit,
        batch: &mut Batch<'_>,
    ) {
        if std::mem::take(&mut self.has_reached) {
            self.advanced = self.followed.iter().map(|one| one.range).collect();
        }
        if self.advanced.is_empty() {
            return;
        }
        for range in std::mem::take(&mut self.advanced).iter() {
            let place = context.copies.place(range).expect("it is at home here");
            let followed = &mut self.followed[usize::from(self.positions[place])];
            let is_told = followed.reached == followed.sent && !followed.repeats_reached;
            if is_told || !followed.is_served() || followed.is_catching_up {
                continue;
            }
            let (term, held) = (followed.term, self.transfers.held_at(range));
            let seq = held.map_or(followed.sent, |held| held.min(followed.sent));
            if std::mem::take(&mut followed.repeats_reached) || seq > followed.reached {
                followed.reached = followed.reached.max(seq);
                batch.push_marker(range, term, followed.reached, EntryKind::Reached);
            }
        }
        self.end_sync(context, permit, batch);
    }

    /// Tells a follower that is behind how far, so that it can say what a failover has lost.
    fn send_last_writes(&mut self, context: &SendContext<'_>, batch: &mut Batch<'_>) {
        let is_behind = !self.transfers.is_empty() || self.cursor < context.log.head();
        let is_due = context.now.ms_since(self.last_writes_sent) >= LAST_WRITES_MS;
        if !is_behind || !is_due || batch.entries == 0 || !context.has_effects() {
            return;
        }
        self.last_writes_sent = context.now;
        for followed in self.followed.iter().filter(|one| one.is_served()) {
            let copy = context.copies.get(followed.range);
            if let Some(copy) = copy.filter(|copy| copy.seq > followed.reached) {
                batch.push_marker(copy.range, followed.term, copy.seq, EntryKind::LastWrite);
            }
        }
    }

    /// Reports from time to time which keys were read, as far as there is room.
    fn send_touches(&mut self, context: &SendContext<'_>, batch: &mut Batch<'_>) {
        let (period, (sent_at, sent_in)) = (context.touches.period(), self.touches_sent);
        let is_due = period != sent_in || context.now.ms_since(sent_at) >= TOUCHES_REPORT_MS;
        if !is_due || self.in_flight.len() > WINDOW_BATCHES_MAX / 4 {
            return;
        }
        let end = *self
            .touches_end
            .get_or_insert_with(|| context.touches.head());
        for _ in 0..TOUCHES_PER_BATCH {
            if batch.is_full() {
                return;
            }
            let next = context.touches.next(self.touches_cursor);
            let Some((range, key, next)) = next.filter(|(_, _, next)| *next <= end) else {
                (self.touches_sent, self.touches_end) = ((context.now, period), None);
                return;
            };
            self.touches_cursor = next;
            let place = context.copies.place(range).expect("it was read here");
            if let Some(followed) = self.of_place(place).filter(|one| one.is_served()) {
                batch.push(
                    range,
                    followed.term,
                    Seq(0),
                    EntryKind::Touch { key },
                    key.len(),
                );
            }
        }
    }

    /// Notes that there is nothing left to send.
    fn note_idle(&mut self, context: &SendContext<'_>) {
        if self.in_flight.is_empty()
            && self.transfers.is_empty()
            && self.cursor == context.log.head()
        {
            self.acked_cursor = self.cursor;
            self.covered = context.now;
        }
    }
}
