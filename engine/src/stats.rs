//! Counters and gauges of one cache.

/// A snapshot; all fields are counts or bytes.
///
/// Every item that leaves is counted by its reason: `evicted`, `expired`, `deleted`, `replaced`
/// or `flushed`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// `get` calls that found a live item.
    pub hits: u64,
    /// `get` calls that found none.
    pub misses: u64,
    /// Values written, by any call.
    pub sets: u64,
    /// Items that left because their memory was needed.
    pub evicted: u64,
    /// Of those, the ones that were not the least recently used of their class: their page was needed, and
    /// there was no free chunk to move them to.
    pub evicted_early: u64,
    /// Items that left because their deadline had passed.
    pub expired: u64,
    /// Items that left by `delete`, or by a write whose deadline had already passed.
    pub deleted: u64,
    /// Items whose value was replaced by a write.
    pub replaced: u64,
    /// Items that left by `flush` or `drop_range`.
    pub flushed: u64,
    /// Pages that were emptied, for another class or for reserved bytes.
    pub pages_given_up: u64,
    /// Allocations that failed, since nothing could be evicted.
    pub out_of_memory: u64,
    /// Items held, including expired ones that aren't reclaimed yet.
    pub items: u64,
    /// Items held that have a deadline.
    pub items_with_ttl: u64,
    /// Bytes of the keys held.
    pub key_bytes: u64,
    /// Bytes of the values held, as they are stored.
    pub value_bytes: u64,
    /// Strings that are compressed.
    pub compressed_items: u64,
    /// By how much they are shorter.
    pub saved_bytes: u64,
    /// Memory of dictionaries, and for compressing.
    pub compression_bytes: u64,
    /// Pages that hold at least one chunk in use.
    pub pages_in_use: u64,
    /// Pages that are in use, or free and still resident. Pages that are being made resident don't count.
    pub pages_resident: u64,
    /// Pages that the limit allows right now.
    pub pages_total: u64,
    /// Bytes of the index: tables, directories, allocator overhead.
    pub index_bytes: u64,
    /// Bytes that others have taken from this cache's limit.
    pub reserved_bytes: u64,
    /// Value bytes under at least one lease.
    pub leased_bytes: u64,
    /// Memory of values that are being written and have no key yet.
    pub uncommitted_bytes: u64,
    /// Leased items that are no longer in the index.
    pub zombies: u64,
    /// The limit, from the configuration.
    pub memory_bytes_max: u64,
}

impl Stats {
    /// Sets the counters of events to zero. Gauges stay.
    pub(crate) fn reset_events(&mut self) {
        *self = Self {
            hits: 0,
            misses: 0,
            sets: 0,
            evicted: 0,
            evicted_early: 0,
            expired: 0,
            deleted: 0,
            replaced: 0,
            flushed: 0,
            pages_given_up: 0,
            out_of_memory: 0,
            ..*self
        };
    }
}

/// The same for one share.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShareStats {
    /// Items held.
    pub items: u64,
    /// The memory of its pages.
    pub bytes: u64,
    /// See [`Stats::hits`].
    pub hits: u64,
    /// See [`Stats::misses`].
    pub misses: u64,
    /// An estimate of the misses that would have been hits with twice the items.
    pub near_misses: u64,
    /// See [`Stats::evicted`].
    pub evicted: u64,
    /// The memory of the items that went to flash, if there are several shares.
    pub demoted_bytes: u64,
}

impl ShareStats {
    /// Adds those of another cache.
    pub fn add(&mut self, other: &Self) {
        self.items += other.items;
        self.bytes += other.bytes;
        self.hits += other.hits;
        self.misses += other.misses;
        self.near_misses += other.near_misses;
        self.evicted += other.evicted;
        self.demoted_bytes += other.demoted_bytes;
    }
}
