//! The figures of one cache's part of the flash tier.

/// Counters and gauges of one cache.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FlashStats {
    /// Stubs.
    pub items: u64,
    /// The bytes of their records.
    pub record_bytes: u64,
    /// Uses of their strings by commands.
    pub hits: u64,
    /// Strings that went to flash.
    pub demoted: u64,
    /// Those of them whose records were still there.
    pub reused: u64,
    /// The bytes of the records that compaction has moved.
    pub moved_bytes: u64,
    /// Records that it could not read.
    pub damaged: u64,
    /// Strings that came back.
    pub promoted: u64,
    /// Strings that were evicted instead, since the disk or its limit allowed no write.
    pub skipped: u64,
    /// The bytes of the strings that were stored in memory, or came back into it.
    pub memory_written_bytes: u64,
}

impl FlashStats {
    /// Adds those of another cache.
    pub fn add(&mut self, other: &Self) {
        self.items += other.items;
        self.record_bytes += other.record_bytes;
        self.hits += other.hits;
        self.demoted += other.demoted;
        self.reused += other.reused;
        self.moved_bytes += other.moved_bytes;
        self.damaged += other.damaged;
        self.promoted += other.promoted;
        self.skipped += other.skipped;
        self.memory_written_bytes += other.memory_written_bytes;
    }
}
