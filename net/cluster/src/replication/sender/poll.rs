//! Makes a batch. Offers come first, then what a rewinding follower asked for, the log, the long value and
//! the full sync, and last the positions reached.

use super::batch::{Batch, SendContext};
use super::followed::{Pending, Stage};
use super::item::Sent;
use super::long::{LongValue, Origin};
use super::sync_permit::SyncPermit;
use super::{Fetch, FollowerSender, InFlightBatch};
use crate::Seq;
use crate::replication::key_set::KeySet;
use crate::replication::limits::{
    BATCH_SCAN_MAX, SYNC_WINDOW_BYTES_MAX, TOUCHES_PER_BATCH, TOUCHES_REPORT_MS, WINDOW_BATCHES_MAX,
};
use crate::replication::{Entry, EntryKind, EntrySink, LogKind};

impl FollowerSender {
    /// Makes the next batch, if there is something to send and the window allows it; gives its number.
    pub(in crate::replication) fn poll(
        &mut self,
        context: &SendContext<'_>,
        permit: &mut SyncPermit,
        keys: &mut KeySet,
        sink: &mut dyn EntrySink,
    ) -> Option<u64> {
        let is_blocked = self.in_flight.len() >= WINDOW_BATCHES_MAX
            || self.in_flight_bytes >= context.limits.window_bytes_max;
        if !self.is_connected || is_blocked {
            return None;
        }
        keys.clear();
        let mut batch = Batch::new(sink, keys);
        self.catch_fall(context);
        self.send_pending(context, &mut batch);
        self.answer_fetches(context, &mut batch);
        self.read_log(context, &mut batch);
        let is_of_sync = self.long.as_ref().is_some_and(LongValue::is_of_any_sync);
        let bytes_before = batch.bytes;
        if let Some(long) = self.long.take() {
            self.has_reached = true;
            self.long = long.send(context, &mut batch);
        }
        if is_of_sync {
            permit.spend(batch.bytes - bytes_before);
        }
        // Other bytes in flight don't count, or writes could stop a sync for ever.
        let sync_bytes = self.in_flight.iter().map(|batch| batch.sync_bytes);
        let may_sync = sync_bytes.sum::<usize>() < SYNC_WINDOW_BYTES_MAX;
        let bytes_before = batch.bytes;
        let sync = may_sync.then(|| self.go_on_with_sync(context, permit, &mut batch));
        let sync = sync.flatten();
        let sync_bytes = batch.bytes - bytes_before;
        // This comes after the sender may have got the permit: a note about another sender's window does not
        // apply to it.
        permit.note_window(self.core(), may_sync);
        self.send_reached(context, permit, &mut batch);
        if let Some(mean) = batch.bytes.checked_div(batch.entries) {
            self.entry_bytes = (self.entry_bytes * 7 + mean) / 8;
        }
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
        let first_needed = self.long.as_ref().and_then(LongValue::first_needed);
        let cursor = first_needed.map_or(self.cursor, |first_needed| first_needed.min(self.cursor));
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
            cursor,
            covered,
            sync,
        });
        Some(self.number)
    }

    /// If entries fell out of the log before this sender read them, their ranges start from the beginning.
    fn catch_fall(&mut self, context: &SendContext<'_>) {
        if self.cursor >= context.log.oldest() {
            return;
        }
        self.cursor = context.log.oldest();
        for followed in &mut self.followed {
            let floor = context.copies.get(followed.range).map(|copy| copy.floor);
            if followed.is_served() && floor.is_some_and(|floor| floor > followed.sent) {
                followed.resync();
                self.needs_attention = true;
            }
        }
    }

    fn send_pending(&mut self, context: &SendContext<'_>, batch: &mut Batch<'_>) {
        if let Some((range, term)) = self.aborted.take() {
            batch.push_marker(range, term, Seq(0), EntryKind::ValueAbort);
        }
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
                    let entry = Entry {
                        range,
                        term,
                        seq: copy.seq,
                        kind: EntryKind::Offer { history },
                    };
                    batch.push(&entry, size_of_val(history));
                }
                Pending::Follow => {
                    followed.began = self.number + 1;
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
        // What follows a requested long value must not overtake it.
        while !batch.is_full() && !self.long.as_ref().is_some_and(LongValue::is_fetched) {
            let Some(fetch) = self.fetches.front() else {
                return;
            };
            match fetch {
                Fetch::End => {
                    self.fetches.pop_front();
                    let any = self.followed.first();
                    let Some((range, term)) = any.map(|one| (one.range, one.term)) else {
                        continue;
                    };
                    batch.push_marker(range, term, Seq(0), EntryKind::Fetched);
                }
                Fetch::Key(range, term, key) => {
                    match context.send_item(*range, *term, key, batch) {
                        Sent::Whole => {}
                        Sent::Long if self.long.is_some() => return,
                        Sent::Long => {
                            let long = context.begin_long(*range, *term, key, Origin::Fetch, batch);
                            self.long = long;
                        }
                    }
                    self.fetches.pop_front();
                }
            }
        }
    }

    fn read_log(&mut self, context: &SendContext<'_>, batch: &mut Batch<'_>) {
        for _ in 0..BATCH_SCAN_MAX {
            if batch.is_full() {
                break;
            }
            let Some((entry, next)) = context.log.at(self.cursor) else {
                break;
            };
            let place = context
                .copies
                .place(entry.range)
                .expect("it was logged here");
            let position = usize::from(self.positions[place]);
            let copy = context.copies.at(place);
            let is_wanted = self.followed.get(position).is_some_and(|followed| {
                followed.is_served() && entry.seq > followed.from && self.cursor >= followed.cursor
            });
            if !is_wanted {
                self.cursor = next;
                continue;
            }
            let (range, term) = (entry.range, copy.term);
            match entry.kind {
                LogKind::Flushed => {
                    batch.push_marker(range, term, copy.seq, EntryKind::Flush);
                    batch.keys.clear();
                }
                LogKind::Changed(key) => {
                    // A long value under way notices by itself that its key was written again.
                    let is_under_way = self
                        .long
                        .as_ref()
                        .is_some_and(|long| long.is_of(range, key));
                    if !is_under_way && batch.keys.insert(context.log, self.cursor, range, key) {
                        match context.send_item(range, term, key, batch) {
                            Sent::Whole => {}
                            Sent::Long if self.long.is_some() => break,
                            Sent::Long => {
                                let origin = Origin::Log(self.cursor);
                                self.long = context.begin_long(range, term, key, origin, batch);
                            }
                        }
                    }
                }
            }
            if self.cursor >= copy.start_offset() {
                self.followed[position].sent = entry.seq;
                self.has_reached = true;
            }
            self.cursor = next;
        }
        if self.is_catching_up {
            self.end_catching_up(context);
        }
    }

    /// When all entries from before this primary's term are sent, the start of the term is reached.
    fn end_catching_up(&mut self, context: &SendContext<'_>) {
        self.is_catching_up = false;
        for followed in self.followed.iter_mut().filter(|one| one.is_catching_up) {
            let copy = context
                .copies
                .get(followed.range)
                .expect("it is at home here");
            if self.cursor >= copy.start_offset().max(followed.cursor) {
                followed.is_catching_up = false;
                followed.sent = followed.sent.max(copy.start());
                self.has_reached = true;
            } else {
                self.is_catching_up = true;
            }
        }
    }

    fn send_reached(
        &mut self,
        context: &SendContext<'_>,
        permit: &mut SyncPermit,
        batch: &mut Batch<'_>,
    ) {
        if !std::mem::take(&mut self.has_reached) {
            return;
        }
        let held = self.long.as_ref().map(|long| long.range);
        for followed in &mut self.followed {
            if followed.reached == followed.sent || !followed.is_served() {
                continue;
            }
            if held == Some(followed.range) || followed.is_catching_up {
                self.has_reached = true;
                continue;
            }
            followed.reached = followed.sent;
            let (range, term, seq) = (followed.range, followed.term, followed.sent);
            batch.push_marker(range, term, seq, EntryKind::Reached);
        }
        self.end_sync(context, permit, batch);
    }

    /// Reports from time to time which keys were read, as far as there is room.
    fn send_touches(&mut self, context: &SendContext<'_>, batch: &mut Batch<'_>) {
        let is_busy = self.in_flight.len() > WINDOW_BATCHES_MAX / 4;
        if is_busy || context.now.ms_since(self.touches_sent) < TOUCHES_REPORT_MS {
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
                (self.touches_sent, self.touches_end) = (context.now, None);
                return;
            };
            self.touches_cursor = next;
            let place = context.copies.place(range).expect("it was read here");
            if let Some(followed) = self.of_place(place).filter(|one| one.is_served()) {
                let entry = Entry {
                    range,
                    term: followed.term,
                    seq: Seq(0),
                    kind: EntryKind::Touch { key },
                };
                batch.push(&entry, key.len());
            }
        }
    }

    /// Notes that there is nothing left to send.
    fn note_idle(&mut self, context: &SendContext<'_>) {
        if self.in_flight.is_empty() && self.long.is_none() && self.cursor == context.log.head() {
            self.acked_cursor = self.cursor;
            self.covered = context.now;
        }
    }
}
