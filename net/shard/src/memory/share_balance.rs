//! Divides each share's memory between the shards.
//!
//! A share at one of its limits evicts its own items in the shard that writes, so its parts would never change. Therefore the shard
//! with its oldest items gives up pages, which the others then take. A share far above its maximum shrinks in all shards
//! that have old items. That happens in rounds: if the excess were divided again while a shard is late, the others would pay twice.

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

/// How far a share is above its maximum, in pages.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Excess {
    pages_count: usize,
    used_pages_count: usize,
}

/// How far a shard has come in a round of shrinking.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
enum Progress {
    /// It has yet to be told its part of the excess that the round began with.
    Due(Excess),
    Paying,
    #[default]
    Done,
}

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
    progress: Progress,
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
            let excess = Excess {
                pages_count: used.saturating_sub(share.bytes_max) / PAGE_BYTES,
                used_pages_count: used / PAGE_BYTES,
            };
            if excess.pages_count > 0 && self.parts(id).all(|part| part.progress == Progress::Done)
            {
                for parts in &mut self.0 {
                    parts[id.index()].progress = Progress::Due(excess);
                }
            }
            let own = self.0[place][id.index()];
            let (owed_bytes, is_for_excess) = match own.progress {
                _ if excess.pages_count == 0 => (self.owed_for_writes(own, id), false),
                Progress::Due(excess) => (self.owed_for_excess(own, id, excess), true),
                Progress::Paying => (cache.owed_bytes_of(id), true),
                Progress::Done => (0, false),
            };
            let own = &mut self.0[place][id.index()];
            own.owed_bytes = owed_bytes;
            own.progress = match is_for_excess && owed_bytes > 0 {
                true => Progress::Paying,
                false => Progress::Done,
            };
            cache.shrink_share(id, owed_bytes);
        }
    }

    /// The age of a share's oldest items, going by the last reports.
    pub(super) fn oldest_idle_bytes(&self, share: ShareId) -> u64 {
        let ages = self.parts(share).map(|part| part.idle_bytes);
        ages.max().unwrap_or(0)
    }

    fn parts(&self, share: ShareId) -> impl Iterator<Item = Part> {
        self.0.iter().map(move |parts| parts[share.index()])
    }

    fn owed_for_excess(&self, own: Part, share: ShareId, excess: Excess) -> usize {
        let oldest_idle_bytes = self.oldest_idle_bytes(share);
        let is_oldest = own.idle_bytes == oldest_idle_bytes;
        if own.idle_bytes < oldest_idle_bytes / YOUNG_DIVISOR {
            return 0;
        }
        // Ages are rough, and even one page could cost another shard a long value that it has just stored.
        let oldest_pays_all = self.parts(share).any(|other| {
            other.idle_bytes == oldest_idle_bytes
                && excess.pages_count * PAGE_BYTES <= other.bytes / SMALL_EXCESS_DIVISOR
        });
        if oldest_pays_all {
            return usize::from(is_oldest) * excess.pages_count * PAGE_BYTES;
        }
        let pages_count = excess.pages_count * (own.bytes / PAGE_BYTES) / excess.used_pages_count;
        pages_count.max(is_oldest.into()) * PAGE_BYTES
    }

    /// What the shard with the oldest items gives up for the writes in the others.
    fn owed_for_writes(&self, own: Part, share: ShareId) -> usize {
        if own.idle_bytes < self.oldest_idle_bytes(share) || !own.is_at_limit {
            return 0;
        }
        let younger = self.parts(share).filter(|other| {
            other.idle_bytes + other.idle_bytes / TOLERANCE_DIVISOR < own.idle_bytes
        });
        let wanted_bytes: usize = younger.map(|other| other.wanted_bytes).sum();
        wanted_bytes.min(own.bytes / STEP_DIVISOR)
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
            progress: match self.progress {
                Progress::Paying if cache.owed_bytes_of(share) == 0 => Progress::Done,
                progress => progress,
            },
        };
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use fulmar_engine::{Config, Expiry, KeyHasher, Share, Shares, Time};

    use super::*;

    #[test]
    fn the_others_do_not_pay_for_a_shard_that_shrinks_late() {
        let config = Config::new(16 << 20, KeyHasher::new([1, 2, 3, 4]));
        let mut caches = [(); 2].map(|()| Cache::new(config).expect("sane limits"));
        let limited = |bytes_max| {
            vec![Share {
                prefixes: vec!["p".into()],
                bytes_max,
                ..Share::named("pages")
            }]
        };
        let before = Arc::new(Shares::default().replaced_by(limited(usize::MAX)));
        let after = Arc::new(before.replaced_by(limited(4 << 20)));
        let pages = after.find("pages").expect("a share");
        for cache in &mut caches {
            cache.set_shares(&before);
            for name in (0..4_000).map(|number| format!("p{number}")) {
                let key = cache.key(name.as_bytes());
                let stored = cache.set(&key, &[7; 2_000], Expiry::Never, Time(0));
                assert_eq!(stored, Ok(()));
            }
        }
        caches.iter_mut().for_each(|cache| cache.set_shares(&after));

        let mut balance = ShareBalance::new(2);
        for working_count in [1, 1, 1, 2, 2, 2] {
            for (place, cache) in caches.iter_mut().enumerate() {
                balance.visit(place, cache);
            }
            for cache in &mut caches[..working_count] {
                while cache.advance(Time(0), 1_000) {}
            }
        }
        assert_eq!(after.usage().bytes_of(pages), 4 << 20);
        let [prompt, late] = caches.map(|cache| cache.evictable_bytes_of(pages));
        assert!(prompt.abs_diff(late) <= 2 * PAGE_BYTES, "{prompt}, {late}");
    }
}
