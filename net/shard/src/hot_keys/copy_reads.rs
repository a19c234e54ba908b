//! The reads that copies have answered. They keep their key hot and recently used, and count in its shard's statistics.

use fulmar_engine::Key;

use super::Use;
use crate::{MemcachedCounter, Now, Shard};

/// Some reads of one key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CopyReads {
    /// Their number.
    pub count: u64,
    /// The length of their replies.
    pub bytes: u64,
    /// The hits and the misses among them,
    pub lookups: [u64; 2],
    /// and among those of memcached's clients.
    pub memcached_lookups: [u64; 2],
}

impl CopyReads {
    /// Adds others, so many times.
    pub fn add(&mut self, other: &Self, times: u64) {
        self.count += other.count * times;
        self.bytes += other.bytes * times;
        for index in 0..2 {
            self.lookups[index] += other.lookups[index] * times;
            self.memcached_lookups[index] += other.memcached_lookups[index] * times;
        }
    }
}

impl Shard {
    /// Counts them as if it had executed them.
    pub fn count_copy_reads(&mut self, key: &Key<'_>, reads: &CopyReads, now: Now) {
        self.hot_keys.note_many(Use::Read, key, reads.count);
        self.hot_keys.note_bytes(key, reads.bytes);
        self.cache.count_lookups(key, reads.lookups);
        self.memcached_counts
            .add(MemcachedCounter::GetHits, reads.memcached_lookups[0]);
        self.memcached_counts
            .add(MemcachedCounter::GetMisses, reads.memcached_lookups[1]);
        let exists = reads.count > 0 && self.cache.touch(key, now.time);
        self.survey.note_reads(key, reads.count, exists);
        if let Some(replica) = self.replica.as_mut().filter(|_| exists) {
            replica.note_read(key);
        }
    }

    /// Counts a long reply about a collection towards a hot key. A string counts its own.
    pub fn note_long_reply(&mut self, key: &Key<'_>, bytes: usize) {
        self.hot_keys.note_bytes(key, bytes as u64);
    }
}
