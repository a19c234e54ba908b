//! Divides each share's memory between the shards.
//!
//! A share at one of its limits evicts its own items in the shard that writes, so its parts would never change. Therefore the shard
//! with its oldest items gives up pages, which the others then take. A share far above its maximum shrinks in all shards
//! that have old items.

use fulmar_engine::limits::{PAGE_BYTES, SHARES_MAX};
use fulmar_engine::{Cache, ShareId};

/// Ages that differ by less than this fraction count as equal.
const TOLERANCE_DIVISOR: u64 = 3;
/// A shard whose items have less than this fraction of another's age keeps them while the share shrinks.
const YOUNG_DIVISOR: u64 = 8;
/// The shard with the oldest items pays for an excess alone if that takes at most this fraction of its part.
const SMALL_EXCESS_DIVISOR: usize = 3;
/// A shard gives up at most this fraction of its part at a time for the others' writes.
const STEP_DIVISOR: usize = 16;
/// A share shrinks only once all but this fraction has reached its pages. Leased items may take long.
const STRAYS_DIVISOR: usize = 256;

/// What one shard had of one share at its last report.
#[derive(Clone, Copy, Debug, Default)]
struct Part {
    bytes: usize,
    idle_bytes: u64,
    evicted_count: u64,
    demoted_bytes: u64,
    is_at_limit: bool,
    /// What it has evicted since the report before, at the limit, for its own writes.
    wanted_bytes: usize,
    /// What it was told to give up.
    owed_bytes: usize,
}

#[derive(Debug)]
pub(super) struct ShareBalance(Vec<[Part; SHARES_MAX]>);

impl ShareBalance {
    pub(super) fn new(shards_count: usize) -> Self {
        Self(vec![Default::default(); shards_count])
    }

    /// Takes a shard's report, and tells it what to give up.
    pub(super) fn visit(&mut self, place: usize, cache: &mut Cache) {
        let shares = std::sync::Arc::clone(cache.shares());
        for (id, share) in shares.iter().filter(|_| shares.are_several()) {
            let used = shares.usage().bytes_of(id);
            if shares.usage().bytes_with_strays(id) > used + used / STRAYS_DIVISOR {
                // Its oldest items have yet to arrive.
                continue;
            }
            let is_at_limit =
                used + PAGE_BYTES > share.bytes_max || used.abs_diff(share.bytes_min) <= PAGE_BYTES;
            self.0[place][id.index()].update(cache, id, is_at_limit);
            let excess_pages = used.saturating_sub(share.bytes_max) / PAGE_BYTES;
            let owed = self.owed_bytes(place, id, excess_pages, used);
            self.0[place][id.index()].owed_bytes = owed;
            cache.shrink_share(id, owed);
        }
    }

    /// The age of a share's oldest items, going by the last reports.
    pub(super) fn oldest_idle_bytes(&self, share: ShareId) -> u64 {
        let ages = self.0.iter().map(|parts| parts[share.index()].idle_bytes);
        ages.max().unwrap_or(0)
    }

    fn owed_bytes(
        &self,
        place: usize,
        share: ShareId,
        excess_pages: usize,
        used_bytes: usize,
    ) -> usize {
        let (own, parts) = (
            self.0[place][share.index()],
            self.0.iter().map(|parts| parts[share.index()]),
        );
        let oldest_idle_bytes = self.oldest_idle_bytes(share);
        let is_oldest = own.idle_bytes == oldest_idle_bytes;
        if own.idle_bytes < oldest_idle_bytes / YOUNG_DIVISOR {
            return 0;
        }
        if excess_pages > 0 {
            // Ages are rough, and even one page could cost another shard a long value that it has just stored.
            let oldest_pays_all = parts.clone().any(|other| {
                other.idle_bytes == oldest_idle_bytes
                    && excess_pages * PAGE_BYTES <= other.bytes / SMALL_EXCESS_DIVISOR
            });
            if oldest_pays_all {
                return usize::from(is_oldest) * excess_pages * PAGE_BYTES;
            }
            let pages = excess_pages * (own.bytes / PAGE_BYTES) / (used_bytes / PAGE_BYTES);
            return pages.max(is_oldest.into()) * PAGE_BYTES;
        }
        let younger = parts.filter(|other| {
            other.idle_bytes + other.idle_bytes / TOLERANCE_DIVISOR < own.idle_bytes
        });
        match is_oldest && own.is_at_limit {
            true => younger
                .map(|other| other.wanted_bytes)
                .sum::<usize>()
                .min(own.bytes / STEP_DIVISOR),
            false => 0,
        }
    }
}

impl Part {
    fn update(&mut self, cache: &Cache, share: ShareId, is_at_limit: bool) {
        let (stats, bytes) = (cache.share_stats(share), |bytes| {
            usize::try_from(bytes).unwrap_or(usize::MAX)
        });
        let evicted_bytes = stats.evicted.saturating_sub(self.evicted_count)
            * (stats.bytes / stats.items.max(1))
            + stats.demoted_bytes.saturating_sub(self.demoted_bytes);
        // Otherwise the items may have gone for somebody else.
        let is_for_own = is_at_limit && self.owed_bytes == 0 && bytes(stats.bytes) >= self.bytes;
        *self = Self {
            bytes: bytes(stats.bytes),
            idle_bytes: cache.idle_bytes_of(share),
            evicted_count: stats.evicted,
            demoted_bytes: stats.demoted_bytes,
            is_at_limit,
            wanted_bytes: if is_for_own { bytes(evicted_bytes) } else { 0 },
            owed_bytes: 0,
        };
    }
}
