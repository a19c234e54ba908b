//! The counters of each share.
//!
//! A ghost remembers a sample of the evicted keys: of as many as the share has items. A miss of one of them would have been a hit
//! with twice the memory.

use crate::ghost::{Ghost, MEMORY_BYTES_PER_KEY};
use crate::limits::PAGE_BYTES;
use crate::order::ListId;
use crate::slab::Handle;
use crate::{Cache, Key, ShareId, ShareStats};

/// The most keys that are remembered.
const SAMPLES_MAX: usize = 2_048;

pub(in crate::cache) struct Ledger {
    counts: ShareStats,
    evicted: Ghost,
    /// One of so many keys is a sample; a power of two.
    gap: u64,
    samples_count: usize,
    /// See [`Cache::shrink_share`].
    pub(super) pages_max: Option<usize>,
    /// That order was given while the share was above its maximum.
    pub(super) is_for_excess: bool,
    /// This cache's estimates for both kinds of [strays](crate::shares::Strays).
    pub(super) stray_bytes: [usize; 2],
}

impl Ledger {
    pub(in crate::cache) const BYTES: usize =
        size_of::<Self>() + Ghost::bytes_for(SAMPLES_MAX * MEMORY_BYTES_PER_KEY);

    pub(super) fn new() -> Self {
        Self {
            counts: ShareStats::default(),
            evicted: Ghost::new(SAMPLES_MAX * MEMORY_BYTES_PER_KEY),
            gap: 1,
            samples_count: 0,
            pages_max: None,
            is_for_excess: false,
            stray_bytes: [0; 2],
        }
    }

    pub(in crate::cache) fn reset(&mut self) {
        self.counts = ShareStats::default();
    }

    /// The ghost uses both ends of the hash.
    fn is_sample(&self, hash: u64) -> bool {
        hash >> 16 & (self.gap - 1) == 0
    }
}

impl Cache {
    /// Counters and gauges of a share. O(classes).
    pub fn share_stats(&self, share: ShareId) -> ShareStats {
        let of_all = ShareStats {
            hits: self.stats.hits,
            misses: self.stats.misses,
            evicted: self.stats.evicted,
            ..ShareStats::default()
        };
        ShareStats {
            items: self.items_of(share) as u64,
            bytes: (self.slab.pages_of(share) * PAGE_BYTES) as u64,
            ..self
                .ledgers
                .get(share.index())
                .map_or(of_all, |ledger| ledger.counts)
        }
    }

    fn items_of(&self, share: ShareId) -> usize {
        if self.slab.pages_of(share) == 0 {
            return 0;
        }
        ListId::of_share(share)
            .map(|list| self.lists.count(list))
            .sum()
    }

    #[inline]
    pub(in crate::cache) fn count_hit(&mut self, share: ShareId) {
        self.ledgers[share.index()].counts.hits += 1;
    }

    /// Counts hits and misses of a key that were answered without this cache.
    pub fn count_lookups(&mut self, key: &Key<'_>, [hits, misses]: [u64; 2]) {
        self.stats.hits += hits;
        self.stats.misses += misses;
        if self.is_divided() {
            let counts =
                &mut self.ledgers[self.shares.of_key(key.database(), key.bytes()).index()].counts;
            counts.hits += hits;
            counts.misses += misses;
        }
    }

    #[inline(never)]
    pub(in crate::cache) fn count_miss(&mut self, key: &Key<'_>) {
        let ledger = &mut self.ledgers[self.shares.of_key(key.database(), key.bytes()).index()];
        ledger.counts.misses += 1;
        if ledger.counts.evicted > 0
            && ledger.is_sample(key.hash())
            && ledger.evicted.take(key.hash(), ledger.samples_count)
        {
            ledger.counts.near_misses += ledger.gap;
        }
    }

    pub(in crate::cache) fn count_eviction(&mut self, handle: Handle, hash: u64) {
        let home = self.slab.bin_of(handle).share;
        let share = if self.has_strays() {
            self.due_share(handle)
        } else {
            home
        };
        if share != home {
            self.forget_stray(home, share, self.bytes_of(&self.item(handle)));
        }
        let ledger = &mut self.ledgers[share.index()];
        ledger.counts.evicted += 1;
        if ledger.is_sample(hash) {
            ledger.evicted.add(hash);
        }
    }

    pub(in crate::cache) fn count_demotion(&mut self, share: ShareId, bytes: usize) {
        if let Some(ledger) = self.ledgers.get_mut(share.index()) {
            ledger.counts.demoted_bytes += bytes as u64;
        }
    }

    /// Adapts the samples to the numbers of items.
    pub(super) fn fit_ledgers(&mut self) {
        for share in ShareId::all().take(self.ledgers.len()) {
            let items_count = self.items_of(share);
            let gap = items_count.div_ceil(SAMPLES_MAX).next_power_of_two();
            let ledger = &mut self.ledgers[share.index()];
            (ledger.gap, ledger.samples_count) = (gap as u64, items_count / gap);
        }
    }
}
