//! What short strings were before a transaction changed them. Only format levels below 4 need this, where followers hold nothing back.
//!
//! The log has only keys, and a value is read when its entry is sent. A follower that lags would so get one key of a
//! transaction early, with an older entry of that key. Such an entry is sent with the old value instead. Here a
//! *transaction* is anything that may write several keys.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use fulmar_cluster::replication::{ItemView, LogOffset, Replication};
use fulmar_engine::limits::INLINE_ITEM_BYTES_MAX;
use fulmar_engine::{Cache, Key, Time, probe};

use crate::transfer::ItemRecord;
use crate::{Account, Budget, Charge};

/// The size of the table that tells which keys may have an entry to be sent.
const PLACES_COUNT: usize = 2_048;
/// Old values take at most this fraction of the log's size.
const LOG_DIVISOR: usize = 4;

pub(super) struct OldValues {
    /// By a key's hash: where the last entry of such a key ends.
    logged_until: [LogOffset; PLACES_COUNT],
    /// By the key's hash, mixed with its database's label, and by the place of the transaction.
    values: BTreeMap<(u64, LogOffset), OldValue>,
    oldest_first: VecDeque<(u64, LogOffset)>,
    heap_bytes: usize,
    /// The values have just reached half of their memory.
    pub(super) is_newly_half_full: bool,
    charge: Option<Charge>,
}

pub(super) struct OldValue {
    /// The key and its value.
    bytes: Vec<u8>,
    key_end: usize,
    /// The record of a missing key has expired.
    record: ItemRecord,
    /// It counts as evicted, since a write does not wait for the disk.
    was_on_flash: bool,
}

impl OldValues {
    pub(super) fn new() -> Self {
        Self {
            logged_until: [LogOffset(0); PLACES_COUNT],
            values: BTreeMap::new(),
            oldest_first: VecDeque::new(),
            heap_bytes: 0,
            is_newly_half_full: false,
            charge: None,
        }
    }

    #[inline]
    pub(super) fn set_logged_until(&mut self, key: &Key<'_>, end: LogOffset) {
        self.logged_until[place_of(key)] = end;
    }

    /// Keeps the value of a key that the transaction `at` is about to change, if a follower may still be sent it.
    #[inline(never)]
    pub(super) fn keep(
        &mut self,
        (key, label): (&Key<'_>, u8),
        at: LogOffset,
        replication: &Replication,
        cache: &Cache,
        now: Time,
    ) {
        let name = (key.hash() ^ u64::from(label), at);
        if self.logged_until[place_of(key)].min(at) > replication.first_unacknowledged()
            && self.heap_bytes < bytes_max(replication)
            && !self.values.contains_key(&name)
            && let Some(value) = OldValue::of(key, cache, now)
        {
            let was_half_full = self.is_half_full(replication);
            self.heap_bytes += value.heap_bytes();
            self.is_newly_half_full |= !was_half_full && self.is_half_full(replication);
            self.values.insert(name, value);
            self.oldest_first.push_back(name);
        }
    }

    /// What a key was before the first transaction behind `entry` that has changed it.
    #[inline]
    pub(super) fn after(
        &self,
        entry: LogOffset,
        (key, label): (&Key<'_>, u8),
    ) -> Option<&OldValue> {
        let wanted = key.hash() ^ u64::from(label);
        let ((hash, _), value) = self
            .values
            .range((wanted, LogOffset(entry.0 + 1))..)
            .next()?;
        (*hash == wanted && value.key() == key.bytes()).then_some(value)
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.values.is_empty()
    }

    #[inline]
    pub(super) fn is_half_full(&self, replication: &Replication) -> bool {
        self.heap_bytes > bytes_max(replication) / 2
    }

    /// Drops the values that no follower needs any more, and tells the budget of the rest.
    pub(super) fn trim(&mut self, replication: &Replication, budget: Option<&Arc<Budget>>) {
        let first = replication.first_unacknowledged();
        while let Some(name) = self.oldest_first.front().filter(|(_, at)| *at <= first) {
            self.heap_bytes -= self
                .values
                .remove(name)
                .map_or(0, |value| value.heap_bytes());
            self.oldest_first.pop_front();
        }
        if self.is_empty() {
            (self.oldest_first, self.charge) = (VecDeque::new(), None);
        } else {
            self.charge
                .get_or_insert_with(|| Charge::new(Account::Replication, budget))
                .set(self.heap_bytes);
        }
    }
}

impl OldValue {
    /// `None` if the key has something other than a short string.
    fn of(key: &Key<'_>, cache: &Cache, now: Time) -> Option<Self> {
        let key_end = key.bytes().len();
        let missing = |was_on_flash| Self {
            bytes: key.bytes().to_vec(),
            key_end,
            record: ItemRecord {
                deadline: Some(Time(0)),
                ..ItemRecord::default()
            },
            was_on_flash,
        };
        let Some(item) = cache.peek_any(key, now) else {
            return Some(missing(false));
        };
        let value = item
            .string()
            .filter(|value| value.len() <= INLINE_ITEM_BYTES_MAX)?;
        if !item.is_ready() {
            return Some(missing(true));
        }
        let mut bytes = Vec::with_capacity(key_end + value.len());
        bytes.extend_from_slice(key.bytes());
        value.parts().for_each(|part| bytes.extend_from_slice(part));
        Some(Self {
            bytes,
            key_end,
            record: ItemRecord::of(&item),
            was_on_flash: false,
        })
    }

    /// Calls `visit` unless the key was missing or has expired.
    pub(super) fn visit(&self, now: Time, visit: &mut dyn FnMut(ItemView<'_>)) {
        if self.was_on_flash {
            probe::report_loss(self.key(), probe::Loss::Copy);
        } else if !self.record.is_expired(now) {
            let value = &self.bytes[self.key_end..];
            visit(ItemView {
                key: self.key(),
                head: self.record.head(value.len(), None, now),
                attributes: &self.record.encode_attributes(now),
                parts: &mut std::iter::once(value),
                elements: None,
            });
        }
    }

    fn key(&self) -> &[u8] {
        &self.bytes[..self.key_end]
    }

    /// An estimate, with its share of the map and the queue.
    fn heap_bytes(&self) -> usize {
        self.bytes.capacity() + 3 * size_of::<Self>()
    }
}

fn bytes_max(replication: &Replication) -> usize {
    replication.log_bytes_max() / LOG_DIVISOR
}

#[expect(clippy::cast_possible_truncation, reason = "only the low bits count")]
fn place_of(key: &Key<'_>) -> usize {
    key.hash() as usize % PLACES_COUNT
}
