//! Whether LRU or S3-FIFO would miss less, from a miniature cache for each.
//!
//! Both see only the keys with low hashes, and have as small a share of the memory.

mod miniature;

use self::miniature::{Miniature, Traits};
use crate::cache::Cache;
use crate::eviction::Eviction;
use crate::key::Key;
use crate::time::Time;

const POLICIES: [Eviction; 2] = [Eviction::Lru, Eviction::S3Fifo];
/// The sample is halved when a miniature has more items, and doubled when a full one has an eighth of them.
const ITEMS_MAX: usize = 2_048;
/// The largest sample: if it only gives advice, and if it chooses the policy.
const THRESHOLDS_MAX: [u32; 2] = [u32::MAX / 128, u32::MAX / 16];
/// What a key takes in the index.
const INDEX_BYTES: usize = 7;
/// The counts fade to this share, so many times in each turnover.
const KEPT_SHARE: f64 = 0.9;
const FADES_PER_TURNOVER: usize = 4;
/// A policy wins if it saves this share of the other's misses, and this many standard deviations.
const MARGIN: f64 = 0.01;
const DEVIATIONS: f64 = 2.5;

/// Recent sampled reads that have missed: only under LRU, only under S3-FIFO, and under both.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Comparison(pub [f64; 3]);

impl Comparison {
    /// Adds that of another cache.
    pub fn add(&mut self, other: &Self) {
        self.0 = std::array::from_fn(|place| self.0[place] + other.0[place]);
    }

    /// The policy that is clearly better, and the share of the other's misses that it saves.
    pub fn winner(&self) -> Option<(Eviction, f64)> {
        let [lru, s3_fifo, both] = self.0;
        let (lead, misses) = ((lru - s3_fifo).abs(), both + lru.max(s3_fifo));
        (lead > MARGIN * misses && lead > DEVIATIONS * (lru + s3_fifo).sqrt())
            .then(|| (POLICIES[usize::from(lru > s3_fifo)], lead / misses))
    }
}

/// The two miniatures of one cache.
pub struct Shadows {
    threshold: u32,
    memory_bytes: usize,
    miniatures: [Miniature; 2],
    comparison: Comparison,
    /// Since the counts have last faded.
    added_bytes: usize,
}

impl Default for Shadows {
    /// They see no key before they are [fitted](Self::fit).
    fn default() -> Self {
        Self {
            threshold: 0,
            memory_bytes: 0,
            miniatures: POLICIES.map(Miniature::new),
            comparison: Comparison::default(),
            added_bytes: 0,
        }
    }
}

impl Shadows {
    /// They follow the keys whose hashes have a low half below this.
    pub fn threshold(&self) -> u32 {
        self.threshold
    }

    /// What they have found.
    pub fn comparison(&self) -> Comparison {
        self.comparison
    }

    /// Drops expired items, and stands for `memory_bytes` of this cache from now on. To be called about once a second.
    pub fn fit(&mut self, cache: &Cache, memory_bytes: usize, now: Time) {
        let threshold_max = THRESHOLDS_MAX[usize::from(cache.is_choosing())];
        let lru = &self.miniatures[0];
        self.threshold = match self.threshold {
            _ if !cache.eviction().may_lose(false) => return *self = Self::default(),
            _ if lru.len() == 0 => threshold_max,
            threshold if lru.len() < ITEMS_MAX / 8 && lru.bytes() > self.capacity() / 4 * 3 => {
                (2 * threshold).min(threshold_max)
            }
            threshold => threshold.min(threshold_max),
        };
        self.memory_bytes = memory_bytes;
        self.thin_out(now);
    }

    /// Follows a read or a write of a key, after it has happened.
    pub fn note(&mut self, is_read: bool, key: &Key<'_>, cache: &Cache, now: Time) {
        if !is_sampled(key.id(), self.threshold) {
            return;
        }
        let item = cache.peek(key, now).map(|item| Traits {
            bytes: cache.bytes_of(&item) + INDEX_BYTES,
            deadline: item.deadline().unwrap_or(Time::NEVER),
        });
        let capacity = self.capacity();
        let hits = self.miniatures.each_mut().map(|one| {
            let is_hit = one.touch(key.id(), now);
            match item {
                // After a miss in the miniature alone, a client would have written the item.
                Some(item) => one.store(key.id(), item, capacity),
                None if is_read => {}
                None => one.remove(key.id()),
            }
            is_hit
        });
        match hits {
            [false, true] if is_read => self.comparison.0[0] += 1.0,
            [true, false] if is_read => self.comparison.0[1] += 1.0,
            [false, false] if is_read => self.comparison.0[2] += 1.0,
            _ => {}
        }
        self.added_bytes += item
            .filter(|_| hits != [true; 2])
            .map_or(0, |item| item.bytes);
        if self.added_bytes > capacity / FADES_PER_TURNOVER {
            (self.comparison.0, self.added_bytes) =
                (self.comparison.0.map(|count| count * KEPT_SHARE), 0);
        }
        if self.miniatures.iter().any(|one| one.len() > ITEMS_MAX) {
            self.threshold /= 2;
            self.thin_out(now);
        }
    }

    /// A key's item takes so many bytes now, without having been used.
    pub fn resize(&mut self, key: &Key<'_>, bytes: usize) {
        self.miniatures
            .iter_mut()
            .for_each(|one| one.resize(key.id(), bytes + INDEX_BYTES));
    }

    fn capacity(&self) -> usize {
        usize::try_from((self.memory_bytes as u128 * u128::from(self.threshold)) >> u32::BITS)
            .expect("it is less than the memory")
    }

    fn thin_out(&mut self, now: Time) {
        for one in &mut self.miniatures {
            one.retain(|id, item| is_sampled(id, self.threshold) && now < item.deadline);
        }
    }
}

fn is_sampled(id: u64, threshold: u32) -> bool {
    id % (1 << u32::BITS) < threshold.into()
}
