//! A long value under way: sent in parts, over several batches, with other entries in between.
//!
//! The value is not copied first, so it can change meanwhile. Every write is in the log, so the log is
//! checked before each part; if the key was written, the value is sent again from its start. Eviction and
//! expiry are not in the log, but then the item is gone. A value that is written faster than it can be sent
//! holds up its range's position and the sender's next long value, nothing else.

use super::batch::{Batch, SendContext};
use super::item::Sent;
use crate::replication::limits::PART_BYTES_MAX;
use crate::replication::{Entry, EntryKind, Log, LogKind, LogOffset};
use crate::{Range, Seq, Term};

/// A value of which parts are still to be sent.
pub(super) struct LongValue {
    pub(super) range: Range,
    pub(super) term: Term,
    key: Box<[u8]>,
    /// The range's last write when it was begun.
    seq: Seq,
    offset: usize,
    value_bytes: usize,
    /// The log was checked for the key up to here.
    checked: LogOffset,
    origin: Origin,
}

/// The reason for sending a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    /// For this entry of the log.
    Log(LogOffset),
    Sync,
    Fetch,
}

impl LongValue {
    /// The entry of the log that must wait until this value is sent.
    pub(super) fn first_needed(&self) -> Option<LogOffset> {
        match self.origin {
            Origin::Log(offset) => Some(offset),
            Origin::Sync | Origin::Fetch => None,
        }
    }

    pub(super) fn is_of(&self, range: Range, key: &[u8]) -> bool {
        self.range == range && *self.key == *key
    }

    pub(super) fn is_fetched(&self) -> bool {
        self.origin == Origin::Fetch
    }

    pub(super) fn is_of_any_sync(&self) -> bool {
        self.origin == Origin::Sync
    }

    pub(super) fn is_of_sync(&self, range: Range) -> bool {
        self.range == range && self.origin == Origin::Sync
    }

    /// Whether the key may have been written since the last look.
    fn is_changed(&mut self, log: &Log) -> bool {
        let mut at = std::mem::replace(&mut self.checked, log.head());
        if at < log.oldest() {
            return true;
        }
        while let Some((entry, next)) = log.at(at) {
            let is_key = match entry.kind {
                LogKind::Changed(key) => *key == *self.key,
                LogKind::Flushed => true,
            };
            if entry.range == self.range && is_key {
                return true;
            }
            at = next;
        }
        false
    }

    fn entry<'e>(&self, kind: EntryKind<'e>) -> Entry<'e> {
        Entry {
            range: self.range,
            term: self.term,
            seq: self.seq,
            kind,
        }
    }
}

impl SendContext<'_> {
    /// Begins a value that [`SendContext::send_item`] found too long.
    pub(super) fn begin_long(
        &self,
        range: Range,
        term: Term,
        key: &[u8],
        origin: Origin,
        batch: &mut Batch<'_>,
    ) -> Option<LongValue> {
        let seq = self.copies.get(range).expect("it is at home here").seq;
        let mut long = None;
        self.store.read(range, key, &mut |item| {
            let begun = LongValue {
                range,
                term,
                key: key.into(),
                seq,
                offset: 0,
                value_bytes: item.value_bytes,
                checked: self.log.head(),
                origin,
            };
            let kind = EntryKind::ValueBegin {
                key,
                value_bytes: item.value_bytes as u64,
                ttl_ms: item.ttl_ms,
            };
            batch.push(&begun.entry(kind), key.len());
            long = Some(begun);
        });
        long
    }
}

impl LongValue {
    /// Sends the next parts; gives what is left.
    pub(super) fn send(mut self, context: &SendContext<'_>, batch: &mut Batch<'_>) -> Option<Self> {
        if self.is_changed(context.log) {
            batch.push(&self.entry(EntryKind::ValueAbort), 0);
            let (range, term, origin) = (self.range, self.term, self.origin);
            if context.send_item(range, term, &self.key, batch) == Sent::Whole {
                return None;
            }
            self = context.begin_long(range, term, &self.key, origin, batch)?;
        }
        while self.offset < self.value_bytes && !batch.is_full() {
            let bytes_max = batch.bytes_left().clamp(1, PART_BYTES_MAX);
            let mut sent = 0;
            let mut push = |bytes: &[u8]| {
                batch.push(&self.entry(EntryKind::ValuePart { bytes }), bytes.len());
                sent += bytes.len();
            };
            context
                .store
                .read_part(self.range, &self.key, self.offset, bytes_max, &mut push);
            if sent == 0 {
                // Evicted or expired.
                batch.push(&self.entry(EntryKind::ValueAbort), 0);
                let key = &self.key;
                batch.push(&self.entry(EntryKind::Delete { key }), key.len());
                return None;
            }
            self.offset += sent;
        }
        if self.offset < self.value_bytes {
            return Some(self);
        }
        batch.push(&self.entry(EntryKind::ValueEnd), 0);
        None
    }
}
