//! Sends what the log says has changed: whole values, effects and flushes.

use super::FollowerSender;
use super::batch::{Batch, SendContext};
use super::item::Sent;
use super::transfers::Origin;
use crate::replication::limits::{BATCH_OVERRUN_FACTOR, BATCH_SCAN_MAX, PART_BYTES_MAX};
use crate::replication::limits::{FLUSH_COST_BYTES, SET_BYTES_MAX};
use crate::replication::{
    Effect, EntryKind, Lane, LogEntry, LogKind, LogOffset, Stamp, Tail, Wanted,
};
use crate::{Range, Term};

impl FollowerSender {
    pub(super) fn read_log(&mut self, context: &SendContext<'_>, batch: &mut Batch<'_>) {
        for scanned in 0..BATCH_OVERRUN_FACTOR * BATCH_SCAN_MAX {
            let is_over = (batch.is_full() || scanned >= BATCH_SCAN_MAX)
                && (batch.is_overfull() || !context.log.is_joined(self.cursor));
            let Some((mut entry, next)) = context.log.at(self.cursor).filter(|_| !is_over) else {
                break;
            };
            let place = context.copies.place(entry.range);
            let place = place.expect("it was logged here");
            let position = usize::from(self.positions[place]);
            let is_wanted = self.followed.get(position).is_some_and(|followed| {
                followed.is_served() && entry.seq > followed.from && self.cursor >= followed.cursor
            });
            debug_assert!(
                !is_wanted || self.followed[position].pending.is_none(),
                "`Follow` goes first"
            );
            // A rewinding follower wants no entries yet, but the values that it fetches change.
            if !is_wanted && self.transfers.is_empty() {
                self.cursor = next;
                continue;
            }
            // The entry may end a transfer that holds back a position.
            self.has_reached |= !self.transfers.is_empty();
            let copy = context.copies.at(place);
            if let Some(key) = entry.kind.key().filter(|_| self.cursor < copy.rewound_at) {
                entry.kind = LogKind::Changed(key);
            }
            let is_repeated =
                self.sent_keys.is_some() && is_wanted && self.is_repeated(context, &entry);
            if !is_repeated && !self.send_entry(context, &entry, copy.term, is_wanted, batch) {
                break;
            }
            if is_wanted {
                if let Some(key) = entry.kind.key().filter(|_| !self.transfers.is_empty()) {
                    let reached = self.followed[position].sent;
                    self.transfers.hold(key, self.cursor, reached);
                    if self.cursor < copy.start_offset()
                        || context.log.is_in_transaction(self.cursor)
                    {
                        self.transfers.note_transaction(key, self.cursor);
                    }
                }
                if self.cursor >= copy.start_offset() {
                    self.followed[position].note_sent(entry.seq, self.cursor);
                    self.advanced.insert(entry.range);
                }
                if self.transfers.is_full() && self.transfers.held_at(entry.range).is_some() {
                    self.resync(entry.range, context.copies);
                }
            }
            self.cursor = next;
        }
        self.sent_keys.take_if(|sent| sent.is_over(self.cursor));
        if self.is_catching_up {
            self.end_catching_up(context);
        }
    }

    /// Whether the entry at the cursor would bring a follower that catches up a value that it has got already.
    #[cold]
    fn is_repeated(&mut self, context: &SendContext<'_>, entry: &LogEntry<'_>) -> bool {
        let at = self.cursor;
        let Some(sent) = self.sent_keys.as_mut().filter(|sent| !sent.is_over(at)) else {
            return false;
        };
        if sent.covers(context.log, entry, at) {
            return true;
        }
        // Anything but a short string in memory may become a transfer, which is not repeated either.
        if let LogKind::Changed(key) = entry.kind
            && context
                .store
                .head(entry.range, key)
                .is_none_or(|head| head.elements_count == 0 && head.value_bytes <= SET_BYTES_MAX)
            && self.transfers.get_mut(key).is_none()
            && !context.is_unlogged(entry.range, key)
            && context.want(entry.range, key, Wanted::Soon)
            && !context.store.read_old(entry.range, key, at, &mut |_| {})
        {
            sent.insert(key, at);
        }
        false
    }

    /// Sends the entry at the cursor; false if the batch has room for only a part of it.
    fn send_entry(
        &mut self,
        context: &SendContext<'_>,
        entry: &LogEntry<'_>,
        term: Term,
        is_wanted: bool,
        batch: &mut Batch<'_>,
    ) -> bool {
        let (range, at) = (entry.range, self.cursor);
        let (key, effect, deadline) = match entry.kind {
            LogKind::Changed(key) | LogKind::Deleted(key) => (key, None, None),
            LogKind::Edited(key, effect, deadline) => (key, Some(effect), deadline),
            LogKind::Swept(record) => {
                if is_wanted {
                    let seq = context.copies.get(range).expect("it is at home here").seq;
                    batch.push(
                        range,
                        term,
                        seq,
                        EntryKind::Sweep { record },
                        FLUSH_COST_BYTES,
                    );
                    batch.keys.clear();
                }
                return true;
            }
            LogKind::Flushed(label) => {
                (self.transfers)
                    .restart_all(|other, progress| other == range && at >= progress.seen);
                if is_wanted {
                    let seq = context.copies.get(range).expect("it is at home here").seq;
                    let cost = if context.is_for_cut {
                        FLUSH_COST_BYTES
                    } else {
                        0
                    };
                    batch.push(range, term, seq, EntryKind::Flush { label }, cost);
                    batch.keys.clear();
                }
                return true;
            }
        };
        if let Some(transfer) = self.transfers.get_mut(key) {
            let (lane, is_older) = (transfer.lane, transfer.is_older_than(at));
            match (&transfer.progress, effect) {
                (Some(progress), _) if at < progress.seen => return true,
                (None, Some(_)) => return true,
                (Some(_), Some(effect))
                    if lane != Lane::ONLY && !is_older && effect.before != Stamp::NONE =>
                {
                    let Some(changes) = self.send_all_but_tail(context, entry, term, effect, batch)
                    else {
                        return false;
                    };
                    let progress = self
                        .transfers
                        .get_mut(key)
                        .and_then(|one| one.progress.as_mut());
                    let progress = progress.expect("it has begun");
                    progress.seen = LogOffset(at.0 + 1);
                    progress.cursor = context.store.cursor_after(effect.changes, progress.cursor);
                    let kind = EntryKind::ValueEdit { lane, changes };
                    batch.push(range, term, entry.seq, kind, changes.bytes.len());
                    return true;
                }
                (Some(_), _) if !is_older => self.transfers.restart(key),
                _ => {}
            }
            // A value that is short by now ends the transfer.
            if !(is_wanted && context.send_old_item(range, key, at, batch)) {
                self.send_changed(context, (range, term), key, batch);
            }
            return true;
        }
        if !is_wanted {
            return true;
        }
        // A string is sent as it is by now, or as it was before the next transaction. A collection goes through all its
        // states, so that an element that moves from one to another is always in exactly one.
        let head = || context.store.head(range, key);
        let has_collection = || head().is_some_and(|head| head.elements_count > 0);
        if matches!(entry.kind, LogKind::Deleted(_)) && has_collection() {
            batch.keys.remove(context.log, range, key);
            batch.push(range, term, entry.seq, EntryKind::Delete { key }, key.len());
            return true;
        }
        let Some(effect) = effect.filter(|_| head().is_none_or(|head| head.stamp.is_some())) else {
            let sent_old = context.has_old_values && context.send_old_item(range, key, at, batch);
            if sent_old
                || batch.keys.insert(context.log, at, range, key)
                    && self.send_changed(context, (range, term), key, batch) != Sent::Whole
            {
                batch.keys.remove(context.log, range, key);
            }
            return true;
        };
        let Some(Tail { offset, bytes }) =
            self.send_all_but_tail(context, entry, term, effect, batch)
        else {
            return false;
        };
        batch.keys.remove(context.log, range, key);
        let kind = EntryKind::Edit {
            key,
            effect: Effect {
                changes: bytes,
                ..effect
            },
            offset,
            ttl_ms: deadline.map(|deadline| deadline.ms_since(context.now).max(1)),
        };
        batch.push(range, term, entry.seq, kind, key.len() + bytes.len());
        true
    }

    /// Sends the value of the entry at the cursor. The log never waits for flash. So if a transaction's short string is there by
    /// now, a follower that can't hold the rest back loses its older one first, as if it had been evicted.
    #[inline]
    fn send_changed(
        &mut self,
        context: &SendContext<'_>,
        (range, term): (Range, Term),
        key: &[u8],
        batch: &mut Batch<'_>,
    ) -> Sent {
        let sent = self.send_value(context, (range, term), key, Origin::Change, batch);
        if matches!(sent, Sent::Long(..=SET_BYTES_MAX))
            && !context.has_holds()
            && context.log.is_in_transaction(self.cursor)
            && !context.want(range, key, Wanted::Overdue)
        {
            let seq = context.copies.get(range).expect("it is at home here").seq;
            batch.push(range, term, seq, EntryKind::Delete { key }, key.len());
        }
        sent
    }

    /// Sends the changes of the effect at the cursor up to their last part, and returns that. `None` if the batch is
    /// full before.
    fn send_all_but_tail<'e>(
        &mut self,
        context: &SendContext<'_>,
        entry: &LogEntry<'_>,
        term: Term,
        effect: Effect<'e>,
        batch: &mut Batch<'_>,
    ) -> Option<Tail<'e>> {
        let begun = self.effect_sent.take().filter(|&(at, _)| at == self.cursor);
        let mut sent = begun.map_or(0, |(_, sent)| sent);
        loop {
            let rest = &effect.changes[sent..];
            let changes = Tail {
                offset: sent as u64,
                bytes: &rest[..rest.len().min(PART_BYTES_MAX)],
            };
            if rest.len() <= PART_BYTES_MAX {
                return Some(changes);
            }
            if batch.is_overfull() || batch.is_full() && !context.log.is_joined(self.cursor) {
                self.effect_sent = Some((self.cursor, sent));
                return None;
            }
            let kind = EntryKind::EditPart { changes };
            batch.push(entry.range, term, entry.seq, kind, PART_BYTES_MAX);
            sent += PART_BYTES_MAX;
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
}
