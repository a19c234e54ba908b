//! The keys that a batch already contains, so that a hot key is sent only once.

use ahash::RandomState;
use hashbrown::HashTable;
use hashbrown::hash_table::Entry;

use super::{Log, LogOffset};
use crate::Range;

/// A set of entries of the log, by range and key. Its memory is reused.
pub(super) struct KeySet {
    hasher: RandomState,
    table: HashTable<(u64, LogOffset)>,
}

impl KeySet {
    pub(super) fn new() -> Self {
        Self {
            // Fixed seeds do: a client that makes keys collide only slows down one batch, which is bounded.
            hasher: RandomState::with_seeds(1, 2, 3, 4),
            table: HashTable::new(),
        }
    }

    pub(super) fn clear(&mut self) {
        self.table.clear();
    }

    pub(super) fn contains(&self, log: &Log, range: Range, key: &[u8]) -> bool {
        let hash = self.hasher.hash_one(key);
        let is_key = |&(other, at): &(u64, LogOffset)| other == hash && is_at(log, at, range, key);
        self.table.find(hash, is_key).is_some()
    }

    pub(super) fn remove(&mut self, log: &Log, range: Range, key: &[u8]) {
        let hash = self.hasher.hash_one(key);
        let is_key = |&(other, at): &(u64, LogOffset)| other == hash && is_at(log, at, range, key);
        if let Ok(entry) = self.table.find_entry(hash, is_key) {
            entry.remove();
        }
    }

    /// Adds the key of the entry at `offset`; false if it is there.
    pub(super) fn insert(
        &mut self,
        log: &Log,
        offset: LogOffset,
        range: Range,
        key: &[u8],
    ) -> bool {
        let hash = self.hasher.hash_one(key);
        let is_key = |&(other, at): &(u64, LogOffset)| other == hash && is_at(log, at, range, key);
        let Entry::Vacant(place) = self.table.entry(hash, is_key, |&(hash, _)| hash) else {
            return false;
        };
        place.insert((hash, offset));
        true
    }
}

fn is_at(log: &Log, offset: LogOffset, range: Range, key: &[u8]) -> bool {
    let entry = log.at(offset).expect("it was read from here").0;
    entry.range == range && entry.kind.key() == Some(key)
}
