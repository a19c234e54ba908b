//! The table of the keys that clients have read.
//!
//! It has one part per range, so that all keys of a range that moves away are found at once. Cores hardly
//! ever wait for each other here: if two use the same key, they have already waited for its shard.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, OnceLock};

use fulmar_cluster::{RANGES_COUNT, Range};
use fulmar_engine::KeyHasher;

use crate::locks::lock;
use crate::push::pubsub::shrink;

/// The memory of a key excluding its bytes, with one reader.
const KEY_BYTES: usize = 136;
const READER_BYTES: usize = size_of::<u64>();

/// The ids of clients, in rising order.
pub(super) type Readers = Vec<u64>;
type Part = HashMap<Box<[u8]>, Readers, KeyHasher>;

/// The readers of each key.
pub(super) struct Table {
    hasher: KeyHasher,
    /// Empty until a client uses tracking.
    parts: OnceLock<Box<[Mutex<Part>]>>,
    keys_count: AtomicUsize,
    items_count: AtomicUsize,
    bytes: AtomicU64,
}

impl Table {
    pub(super) fn new(hasher: KeyHasher) -> Self {
        Self {
            hasher,
            parts: OnceLock::new(),
            keys_count: AtomicUsize::new(0),
            items_count: AtomicUsize::new(0),
            bytes: AtomicU64::new(0),
        }
    }

    fn empty_part(&self) -> Part {
        Part::with_hasher(self.hasher)
    }

    /// Returns the number of the key's readers.
    pub(super) fn insert(&self, range: Range, key: &[u8], id: u64) -> usize {
        let all = || {
            (0..RANGES_COUNT)
                .map(|_| Mutex::new(self.empty_part()))
                .collect()
        };
        let parts = self.parts.get_or_init(all);
        let mut part = lock(&parts[usize::from(range.index())]);
        let Some(readers) = part.get_mut(key) else {
            part.insert(key.into(), vec![id]);
            self.keys_count.fetch_add(1, Ordering::Relaxed);
            self.count_added(1, key.len() + KEY_BYTES);
            return 1;
        };
        // New clients have the highest ids.
        if let Err(place) = readers.binary_search(&id) {
            readers.insert(place, id);
            self.count_added(1, READER_BYTES);
        }
        readers.len()
    }

    /// Removes a key.
    pub(super) fn take(&self, range: Range, key: &[u8]) -> Option<Readers> {
        if self.keys_count() == 0 {
            return None;
        }
        self.take_from(&mut *self.part(range)?, key)
    }

    fn take_from(&self, part: &mut Part, key: &[u8]) -> Option<Readers> {
        let readers = part.remove(key)?;
        // Only its keys count towards the limit.
        shrink(part);
        self.count_removed(key, &readers);
        Some(readers)
    }

    /// Removes all keys of a range.
    pub(super) fn take_range(&self, range: Range) -> Part {
        let mut part = self.empty_part();
        if let Some(mut current) = self.part(range) {
            std::mem::swap(&mut *current, &mut part);
        }
        (part.iter()).for_each(|(key, readers)| self.count_removed(key, readers));
        part
    }

    /// Removes any key, from the range that `random` selects or a later one.
    pub(super) fn take_any(&self, random: u64) -> Option<(Box<[u8]>, Readers)> {
        let first = random % u64::from(RANGES_COUNT);
        let first = usize::try_from(first).unwrap_or_default();
        let ranges = Range::all().cycle().skip(first);
        let mut parts = ranges
            .take(RANGES_COUNT.into())
            .filter_map(|range| self.part(range));
        parts.find_map(|mut part| {
            let key = part.keys().next()?.clone();
            let readers = self.take_from(&mut part, &key)?;
            Some((key, readers))
        })
    }

    pub(super) fn clear(&self) {
        for range in Range::all().filter(|_| self.keys_count() > 0) {
            self.take_range(range);
        }
    }

    pub(super) fn keys_count(&self) -> usize {
        self.keys_count.load(Ordering::Relaxed)
    }

    /// The number of pairs of a key and a reader.
    pub(super) fn items_count(&self) -> usize {
        self.items_count.load(Ordering::Relaxed)
    }

    /// The memory that it takes.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    fn part(&self, range: Range) -> Option<MutexGuard<'_, Part>> {
        let parts = self.parts.get()?;
        Some(lock(&parts[usize::from(range.index())]))
    }

    fn count_added(&self, items: usize, bytes: usize) {
        self.items_count.fetch_add(items, Ordering::Relaxed);
        self.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    fn count_removed(&self, key: &[u8], readers: &Readers) {
        let bytes = key.len() + KEY_BYTES + (readers.len() - 1) * READER_BYTES;
        self.keys_count.fetch_sub(1, Ordering::Relaxed);
        self.items_count.fetch_sub(readers.len(), Ordering::Relaxed);
        self.bytes.fetch_sub(bytes as u64, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use fulmar_cluster::Range;
    use fulmar_engine::KeyHasher;

    use super::Table;

    #[test]
    fn memory_follows_the_keys() {
        let (table, range) = (Table::new(KeyHasher::new([1, 2, 3, 4])), Range::of(b"tag"));
        let keys = || (0..10_000_u32).map(u32::to_le_bytes);
        keys().for_each(|key| assert_eq!(table.insert(range, &key, 1), 1));
        keys().for_each(|key| drop(table.take(range, &key)));
        assert!(table.take_range(range).capacity() <= 64);
    }

    #[test]
    fn counts_follow_whatever_way_keys_go() {
        let table = Table::new(KeyHasher::new([1, 2, 3, 4]));
        let range = |key: &[u8]| Range::of(key);
        let counts = |table: &Table| (table.keys_count(), table.items_count(), table.bytes() > 0);
        let fill = || {
            for key in [b"a", b"b", b"c", b"d"] {
                for id in [7, 3, 9, 3] {
                    table.insert(range(key), key, id);
                }
            }
            assert_eq!(counts(&table), (4, 12, true));
        };
        fill();
        assert_eq!(table.take(range(b"a"), b"a"), Some(vec![3, 7, 9]));
        assert_eq!(table.take(range(b"a"), b"a"), None);
        assert_eq!(table.take_range(range(b"b")).len(), 1);
        let (first, _) = table.take_any(12_345).expect("two are left");
        let (second, _) = table.take_any(12_345).expect("one is left");
        assert_ne!(first, second);
        assert_eq!(table.take_any(0), None);
        assert_eq!(counts(&table), (0, 0, false));
        fill();
        table.clear();
        assert_eq!(counts(&table), (0, 0, false));
    }
}
