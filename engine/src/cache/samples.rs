//! Samples of items, by their memory and by their eviction.

use crate::ShareId;
use crate::cache::Cache;
use crate::item::{Item, Kind};
use crate::key::Database;
use crate::limits::PAGE_BYTES;
use crate::slab::Handle;
use crate::time::Time;

/// The most links that are followed from a chunk to its item.
const LINKS_MAX: usize = 16;
/// Only so much of a string can be hit by [`Cache::sample_memory`].
pub const SAMPLED_STRING_BYTES_MAX: usize = LINKS_MAX * PAGE_BYTES;
/// The key of one of so many evicted items is kept.
const EVICTIONS_PER_SAMPLE: u64 = 64;
const EVICTED_BYTES_MAX: usize = 8 << 10;
/// Only the beginning of a longer key is kept.
const EVICTED_KEY_BYTES_MAX: usize = 255;

impl Cache {
    /// The bytes that an item of this cache takes; estimated for long values. O(1).
    pub fn bytes_of(&self, item: &Item<'_>) -> usize {
        let outside = match item.collection() {
            // This is asked at each write of a sampled key.
            Some(collection) => Self::tree_bytes(&collection, 8),
            None if item.stored().inline.is_none() => item.stored().len(),
            None => 0,
        };
        self.slab.class_of(item.handle()).chunk_bytes() + outside
    }

    /// The memory from which [`sample_memory`](Self::sample_memory) chooses.
    pub fn sampled_bytes(&self) -> usize {
        self.slab.touched_count() * PAGE_BYTES
    }

    /// The numbers of a share's pages. O(pages).
    pub fn pages_of(&self, share: ShareId) -> Vec<u32> {
        let is_own = |&page: &u32| {
            self.slab
                .chunk_from(page as usize * PAGE_BYTES)
                .is_some_and(|chunk| self.slab.bin_of(chunk).share == share)
        };
        (0..)
            .take(self.slab.touched_count())
            .filter(is_own)
            .collect()
    }

    /// The memory of these.
    pub fn page_bytes_of(&self, share: ShareId) -> usize {
        self.slab.pages_of(share) * PAGE_BYTES
    }

    /// [`sample_memory`](Self::sample_memory) within one page.
    pub fn sample_page(&self, page: u32, random: u64, now: Time) -> Option<(Database, Item<'_>)> {
        self.sample_memory(u64::from(page) << 32 | random >> 32, now)
    }

    /// The live item that a random byte belongs to, if any.
    pub fn sample_memory(&self, random: u64, now: Time) -> Option<(Database, Item<'_>)> {
        let mut at = self.slab.random_chunk(random)?;
        for _ in 0..LINKS_MAX {
            if self.slab.meta(at).kind() == Kind::Segment {
                at = self.slab.previous(at).some()?;
            }
        }
        (self.slab.meta(at).kind() == Kind::Item && self.is_live(at, now)).then_some(())?;
        // That of a flushed database, or of a tree that is being built, is not found.
        let key = self.key(self.item(at).key());
        let is_in = |&database: &Database| self.find(&key.in_database(database)) == Some(at);
        Some((
            (0..self.databases_count()).map(Database).find(is_in)?,
            self.item(at),
        ))
    }

    /// Visits a sample of the keys that were evicted since the last call.
    pub fn take_evicted(&mut self, mut visit: impl FnMut(&[u8])) {
        let mut rest = &self.evicted_keys[..];
        while let Some(&length) = rest.split_off_first() {
            visit(
                rest.split_off(..length.into())
                    .expect("it was written with its length"),
            );
        }
        self.evicted_keys.clear();
    }

    #[inline]
    pub(super) fn sample_evicted(&mut self, handle: Handle, hash: u64) {
        if hash.is_multiple_of(EVICTIONS_PER_SAMPLE) && self.evicted_keys.len() < EVICTED_BYTES_MAX
        {
            let mut keys = std::mem::take(&mut self.evicted_keys);
            let key = self.item(handle).key();
            let key = &key[..key.len().min(EVICTED_KEY_BYTES_MAX)];
            keys.push(key.len().to_le_bytes()[0]);
            keys.extend_from_slice(key);
            self.evicted_keys = keys;
        }
    }
}
