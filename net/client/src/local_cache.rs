//! Values that the client keeps until their server reports that they have changed.
//!
//! ```text
//! begin: an entry for the reply -> GET over a connection with tracking -> fill, if the entry still exists
//!                meanwhile a message, a write of this client, or the end of the connection removes it
//! ```
//! So the reader of a reply does not need to know which messages have followed it. When a connection ends,
//! all values that came over it are dropped. With a new map all values are dropped, because the new owner of
//! a key may have changed it without a report.

use std::collections::{HashMap, VecDeque};
use std::sync::RwLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;

use crate::lock::{read, write};
use crate::value::Value;

/// The memory of an entry beside its key and its value.
const ENTRY_BYTES: usize = 160;

#[derive(Debug)]
pub(crate) struct LocalCache {
    entries_max: usize,
    bytes_max: usize,
    state: RwLock<State>,
    next_connection: AtomicU64,
}

#[derive(Debug, Default)]
struct State {
    entries: HashMap<Bytes, Entry>,
    /// All entries by their numbers, and some that were removed. Each entry that was used is moved to the end
    /// once.
    order: VecDeque<(Bytes, u64)>,
    bytes: usize,
    next_number: u64,
    /// Increases when all entries are dropped.
    generation: u64,
}

#[derive(Debug)]
struct Entry {
    number: u64,
    /// The connections over which it was asked for, as [`bit_of`] each.
    connections: u64,
    /// `None` until the reply has come.
    value: Option<Value>,
    is_used: AtomicBool,
}

impl Entry {
    fn bytes(&self, key: &Bytes) -> usize {
        let value_bytes = match &self.value {
            Some(Value::Bytes(bytes)) => bytes.len(),
            _ => 0,
        };
        ENTRY_BYTES + key.len() + value_bytes
    }
}

/// Identifies the entry for a reply.
#[derive(Debug)]
pub(crate) struct Place {
    key: Bytes,
    number: u64,
}

impl LocalCache {
    pub(crate) fn new(entries_max: usize, bytes_max: usize) -> Self {
        Self {
            entries_max,
            bytes_max,
            state: RwLock::default(),
            next_connection: AtomicU64::new(0),
        }
    }

    /// An empty cache with the same limits.
    pub(crate) fn renewed(&self) -> Self {
        Self::new(self.entries_max, self.bytes_max)
    }

    /// A number for a new connection.
    pub(crate) fn number_connection(&self) -> u64 {
        self.next_connection.fetch_add(1, Ordering::Relaxed)
    }

    /// Must be read before the map that determines the connection for [`begin`](Self::begin).
    pub(crate) fn generation(&self) -> u64 {
        read(&self.state).generation
    }

    pub(crate) fn get(&self, key: &[u8]) -> Option<Value> {
        let state = read(&self.state);
        let entry = state.entries.get(key)?;
        entry.is_used.store(true, Ordering::Relaxed);
        entry.value.clone()
    }

    /// Finds or creates the entry for the reply to a GET that is about to be sent; `None` if all entries were
    /// dropped since `generation`. Overlapping reads share it, or a key that is always being read would never be kept.
    pub(crate) fn begin(&self, key: &[u8], connection: u64, generation: u64) -> Option<Place> {
        let mut state = write(&self.state);
        if state.generation != generation {
            return None;
        }
        let key = Bytes::copy_from_slice(key);
        if let Some(entry) = state.entries.get_mut(&key) {
            entry.connections |= bit_of(connection);
            let number = entry.number;
            return Some(Place { key, number });
        }
        let number = state.next_number;
        state.next_number += 1;
        let entry = Entry {
            number,
            connections: bit_of(connection),
            value: None,
            is_used: AtomicBool::new(false),
        };
        state.bytes += entry.bytes(&key);
        state.entries.insert(key.clone(), entry);
        state.order.push_back((key.clone(), number));
        self.make_room(&mut state);
        Some(Place { key, number })
    }

    /// Stores a reply, unless its entry was removed.
    pub(crate) fn fill(&self, place: &Place, value: &Value) {
        // A copy, because the reply shares the buffer into which it was read, and would keep all of it in
        // memory.
        let value = match value {
            Value::Bytes(bytes) => Value::Bytes(Bytes::copy_from_slice(bytes)),
            Value::Null => Value::Null,
            _ => return,
        };
        let mut state = write(&self.state);
        let State { entries, bytes, .. } = &mut *state;
        let entry = entries.get_mut(&place.key);
        let Some(entry) = entry.filter(|entry| entry.number == place.number) else {
            return;
        };
        if entry.value.as_ref().is_some_and(|kept| *kept != value) {
            // It has changed between two reads, and the message is still on its way.
            return state.remove(&place.key);
        }
        *bytes -= entry.bytes(&place.key);
        entry.value = Some(value);
        *bytes += entry.bytes(&place.key);
        self.make_room(&mut state);
    }

    /// Handles a server's message: some keys have changed, or all.
    pub(crate) fn handle(&self, message: Value) {
        let mut words = message.into_array().unwrap_or_default().into_iter();
        if words.next() != Some(Value::Bytes(Bytes::from_static(b"invalidate"))) {
            return;
        }
        match words.next() {
            Some(Value::Array(keys)) => {
                let mut state = write(&self.state);
                for key in keys {
                    if let Value::Bytes(key) = key {
                        state.remove(&key);
                    }
                }
            }
            _ => self.clear(),
        }
    }

    /// This client has written a key, or may have.
    pub(crate) fn remove(&self, key: &[u8]) {
        if read(&self.state).entries.contains_key(key) {
            write(&self.state).remove(key);
        }
    }

    /// Drops all values that came over a connection.
    pub(crate) fn forget(&self, connection: u64) {
        let mut state = write(&self.state);
        let State { entries, bytes, .. } = &mut *state;
        entries.retain(|key, entry| {
            let stays = entry.connections & bit_of(connection) == 0;
            *bytes -= if stays { 0 } else { entry.bytes(key) };
            stays
        });
    }

    pub(crate) fn clear(&self) {
        let mut state = write(&self.state);
        *state = State {
            next_number: state.next_number,
            generation: state.generation + 1,
            ..State::default()
        };
    }

    /// Drops the least recently used entries, approximately, until the others fit.
    fn make_room(&self, state: &mut State) {
        while state.entries.len() > self.entries_max || state.bytes > self.bytes_max {
            let Some((key, number)) = state.order.pop_front() else {
                return;
            };
            let entry = state.entries.get(&key);
            let Some(entry) = entry.filter(|entry| entry.number == number) else {
                continue;
            };
            if entry.is_used.swap(false, Ordering::Relaxed) {
                state.order.push_back((key, number));
            } else {
                state.remove(&key);
            }
        }
        if state.order.len() > 2 * state.entries.len() + 64 {
            let State { entries, order, .. } = state;
            order.retain(|(key, number)| entries.get(key).is_some_and(|one| one.number == *number));
        }
    }
}

/// Connections that share a bit only make each other's values be dropped too often.
fn bit_of(connection: u64) -> u64 {
    1 << (connection % 64)
}

impl State {
    fn remove(&mut self, key: &[u8]) {
        if let Some((key, entry)) = self.entries.remove_entry(key) {
            self.bytes -= entry.bytes(&key);
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::{ENTRY_BYTES, LocalCache};
    use crate::value::Value;

    fn value(text: &str) -> Value {
        Value::Bytes(Bytes::copy_from_slice(text.as_bytes()))
    }

    fn keep(cache: &LocalCache, key: &str, connection: u64) {
        let place = cache.begin(key.as_bytes(), connection, cache.generation());
        cache.fill(&place.expect("a place"), &value(key));
    }

    fn invalidate(keys: Value) -> Value {
        Value::Array(vec![value("invalidate"), keys])
    }

    #[test]
    fn what_comes_between_a_read_and_its_reply_takes_the_place() {
        let cache = LocalCache::new(10, 10_000);
        let generation = cache.generation();
        let between: [&dyn Fn(); 5] = [
            &|| cache.handle(invalidate(Value::Array(vec![value("x"), value("k")]))),
            &|| cache.remove(b"k"),
            &|| cache.forget(7),
            &|| {
                cache.begin(b"k", 8, generation);
                cache.forget(8);
            },
            &|| cache.handle(invalidate(Value::Null)),
        ];
        for between in between {
            let place = cache.begin(b"k", 7, generation).expect("a place");
            assert_eq!(cache.get(b"k"), None);
            between();
            cache.fill(&place, &value("old"));
            assert_eq!(cache.get(b"k"), None);
        }
        assert!(cache.begin(b"k", 7, generation).is_none(), "an old map");
        keep(&cache, "k", 7);
        cache.forget(8);
        assert_eq!(cache.get(b"k"), Some(value("k")));
    }

    #[test]
    fn the_first_of_overlapping_reads_fills_the_entry() {
        let cache = LocalCache::new(10, 10_000);
        let [first, second] =
            [7, 8].map(|connection| cache.begin(b"k", connection, 0).expect("a place"));
        cache.fill(&first, &value("old"));
        assert_eq!(cache.get(b"k"), Some(value("old")));
        cache.fill(&second, &value("new"));
        assert_eq!(cache.get(b"k"), None);
    }

    #[test]
    fn it_stays_within_its_bounds_and_keeps_what_is_used() {
        let cache = LocalCache::new(100, usize::MAX);
        for number in 0..1_000 {
            keep(&cache, &number.to_string(), 0);
            cache.get(b"0");
        }
        assert_eq!(cache.get(b"0"), Some(value("0")));
        assert_eq!(cache.get(b"1"), None);
        assert_eq!(super::read(&cache.state).entries.len(), 100);
        let cache = LocalCache::new(usize::MAX, 10 * (ENTRY_BYTES + 20));
        for number in 0..1_000 {
            keep(&cache, &format!("{number:010}"), 0);
            cache.remove(b"0000000999");
            assert!(super::read(&cache.state).order.len() <= 100);
        }
        assert_eq!(super::read(&cache.state).entries.len(), 9);
        cache.forget(0);
        assert_eq!(super::read(&cache.state).bytes, 0);
    }
}
