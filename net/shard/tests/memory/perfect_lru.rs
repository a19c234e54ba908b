//! An ideal LRU cache: it has no shards and uses every byte of its limit.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};

use hashbrown::HashMap;

/// The engine's overhead per item, besides key and value.
pub(crate) const ITEM_BYTES: usize = 24;
/// The extra overhead of a deadline.
const DEADLINE_BYTES: usize = 8;

#[derive(Clone, Copy)]
struct Item {
    value_bytes: usize,
    deadline_ms: Option<u64>,
    /// The sequence number of its last use.
    used: u64,
}

impl Item {
    fn bytes(&self) -> usize {
        let deadline_bytes = self.deadline_ms.map_or(0, |_| DEADLINE_BYTES);
        size_of::<u64>() + self.value_bytes + ITEM_BYTES + deadline_bytes
    }
}

/// The ideal cache. Keys are numbers.
#[derive(Default)]
pub(crate) struct PerfectLru {
    items: HashMap<u64, Item>,
    bytes: usize,
    bytes_max: usize,
    uses_count: u64,
    /// Keys in order of use, oldest first; a key that is used again leaves a stale entry.
    uses: VecDeque<(u64, u64)>,
    deadlines: BinaryHeap<Reverse<(u64, u64)>>,
}

impl PerfectLru {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self {
            bytes_max,
            ..Self::default()
        }
    }

    pub(crate) fn set(&mut self, key: u64, value_bytes: usize, deadline_ms: Option<u64>) {
        self.remove(key);
        let item = Item {
            value_bytes,
            deadline_ms,
            used: 0,
        };
        self.bytes += item.bytes();
        self.items.insert(key, item);
        self.touch(key);
        if let Some(deadline_ms) = deadline_ms {
            self.deadlines.push(Reverse((deadline_ms, key)));
        }
        while self.bytes > self.bytes_max {
            let (key, used) = self.uses.pop_front().expect("each item was used");
            if { self.items.get(&key) }.is_some_and(|item| item.used == used) {
                self.remove(key);
            }
        }
    }

    pub(crate) fn touch(&mut self, key: u64) {
        self.uses_count += 1;
        if let Some(item) = self.items.get_mut(&key) {
            item.used = self.uses_count;
            self.uses.push_back((key, self.uses_count));
        }
    }

    /// Removes expired items.
    pub(crate) fn advance(&mut self, now_ms: u64) {
        while let Some(&Reverse((deadline_ms, key))) = self.deadlines.peek() {
            if deadline_ms > now_ms {
                return;
            }
            self.deadlines.pop();
            if { self.items.get(&key) }.is_some_and(|item| item.deadline_ms == Some(deadline_ms)) {
                self.remove(key);
            }
        }
    }

    /// The key's value length and deadline, if present.
    pub(crate) fn get(&self, key: u64) -> Option<(usize, Option<u64>)> {
        let item = self.items.get(&key)?;
        Some((item.value_bytes, item.deadline_ms))
    }

    /// The total bytes of the items for which `is_there` returns false.
    pub(crate) fn missing(&self, is_there: impl Fn(u64) -> bool) -> usize {
        let missing = self.items.iter().filter(|&(&key, _)| !is_there(key));
        missing.map(|(_, item)| item.bytes()).sum()
    }

    fn remove(&mut self, key: u64) {
        if let Some(item) = self.items.remove(&key) {
            self.bytes -= item.bytes();
        }
    }
}
