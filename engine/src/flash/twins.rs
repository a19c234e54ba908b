//! The *twins* of promoted strings: their records, which are dead but may still be there. A string that leaves the memory
//! unchanged gets its twin back, instead of being written again.
//!
//! A twin is recognised by a digest of its string, so writes need not look here. The table forgets what it has no room for.

use super::Stub;

/// It takes at most this fraction of the cache's memory. Up to that it has so many places for each string that fits the memory.
pub(super) const MEMORY_DIVISOR: usize = 48;
const PLACES_PER_STRING: usize = 2;
const WAYS: usize = 8;

#[derive(Clone, Copy, Default)]
struct Twin {
    digest: u64,
    /// A part of its key's hash.
    tag: [u8; 3],
    /// All zeros if the place is free.
    stub: [u8; Stub::BYTES],
}

pub(super) struct Twins {
    buckets: Vec<[Twin; WAYS]>,
    buckets_max: usize,
}

impl Twins {
    pub(super) fn new(memory_bytes: usize, string_bytes: usize) -> Self {
        let count = (PLACES_PER_STRING * memory_bytes / string_bytes.max(1))
            .min(memory_bytes / MEMORY_DIVISOR / size_of::<Twin>());
        let buckets_max = 1 + count / WAYS;
        Self {
            buckets: Vec::with_capacity(buckets_max),
            buckets_max,
        }
    }

    pub(super) fn bytes(&self) -> usize {
        size_of_val(&*self.buckets)
    }

    pub(super) fn insert(&mut self, hash: u64, stub: Stub, digest: u64) {
        self.grow();
        self.take(hash);
        if let Some(bucket) = self.bucket_of(hash) {
            // Not the oldest: that is needed next, unless its key is gone.
            let free = bucket
                .iter()
                .position(|one| Stub::decode(&one.stub).is_none());
            bucket[free.unwrap_or_else(|| usize::from(digest.to_le_bytes()[0]) % WAYS)] = Twin {
                digest,
                tag: tag_of(hash),
                stub: stub.encode(),
            };
        }
    }

    /// The twin that was last inserted for a key's hash, or perhaps that of another key, and its digest.
    pub(super) fn take(&mut self, hash: u64) -> Option<(Stub, u64)> {
        let bucket = self.bucket_of(hash)?;
        let place = bucket.iter().position(|one| one.tag == tag_of(hash))?;
        let twin = std::mem::take(&mut bucket[place]);
        Some((Stub::decode(&twin.stub)?, twin.digest))
    }

    /// By 16 KiB at a time, so that the items can make room for it.
    fn grow(&mut self) {
        self.buckets.resize(
            self.buckets_max.min(self.buckets.len() + 64),
            Default::default(),
        );
    }

    fn bucket_of(&mut self, hash: u64) -> Option<&mut [Twin; WAYS]> {
        self.buckets
            .get_mut((hash >> 32) as usize % self.buckets_max)
    }
}

fn tag_of(hash: u64) -> [u8; 3] {
    let [a, b, c, ..] = hash.to_le_bytes();
    [a, b, c]
}
