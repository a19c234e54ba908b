//! The keys that a follower was sent while it catches up. A key that was written a thousand times meanwhile is sent once.

use ahash::RandomState;

use crate::replication::{Log, LogEntry, LogKind, LogOffset};

/// A shorter backlog takes only a few batches, and each has a key once.
const BACKLOG_BYTES_MIN: u64 = 16 * 1024;
/// There is a slot for so many bytes of the backlog, if memory allows.
const BYTES_PER_SLOT: u64 = 16;

pub(super) struct SentKeys {
    /// By a key's hash, the entry for which it was sent. Colliding keys replace each other.
    slots: Vec<u64>,
    slots_count: usize,
    /// The entries that count. Values were read after the last of them, and nothing was flushed since the first.
    valid: std::ops::Range<LogOffset>,
}

impl SentKeys {
    /// For the entries from `cursor` up to the log's present head, if that pays.
    pub(super) fn new(log: &Log, cursor: LogOffset, bytes_max: usize) -> Option<Box<Self>> {
        let backlog_bytes = log.head().0 - cursor.0;
        let slots_count = usize::try_from(backlog_bytes / BYTES_PER_SLOT)
            .ok()?
            .min(bytes_max / size_of::<u64>());
        // An empty slot must name no entry.
        let valid = cursor.max(LogOffset(1))..log.head();
        (backlog_bytes >= BACKLOG_BYTES_MIN && slots_count > 0).then(|| {
            Box::new(Self {
                slots: Vec::new(),
                slots_count,
                valid,
            })
        })
    }

    pub(super) fn is_over(&self, cursor: LogOffset) -> bool {
        cursor >= self.valid.end
    }

    fn slot(&mut self, key: &[u8]) -> &mut u64 {
        if self.slots.is_empty() {
            self.slots = vec![0; self.slots_count];
        }
        let hash = RandomState::with_seeds(1, 2, 3, 4).hash_one(key) % self.slots_count as u64;
        &mut self.slots[usize::try_from(hash).expect("below the count")]
    }

    /// Whether the follower has the value already that the entry `at` would bring. If not, what that entry touches is forgotten.
    pub(super) fn covers(&mut self, log: &Log, entry: &LogEntry<'_>, at: LogOffset) -> bool {
        let Some(key) = entry.kind.key() else {
            self.valid.start = at;
            return false;
        };
        let (earlier, slot) = (self.valid.start.max(log.oldest())..at, self.slot(key));
        let is_same = |(sent, _): (LogEntry<'_>, _)| {
            sent.range == entry.range && sent.kind.key() == Some(key)
        };
        let covers = matches!(entry.kind, LogKind::Changed(_))
            && earlier.contains(&LogOffset(*slot))
            && log.at(LogOffset(*slot)).is_some_and(is_same);
        if !covers {
            *slot = 0;
        }
        covers
    }

    /// The key's present value was sent for the entry `at`.
    pub(super) fn insert(&mut self, key: &[u8], at: LogOffset) {
        *self.slot(key) = at.0;
    }
}
