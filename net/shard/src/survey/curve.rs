//! The hit ratio with other amounts of memory, by spatial sampling (SHARDS: Waldspurger and others, FAST 2015).
//!
//! Keys with low hashes are kept in the order of their last use, also after their eviction. A read would hit in an LRU cache
//! that has room for its key and all that were used since. A Fenwick tree sums their sizes. When there are too many keys, the
//! oldest go, or the share of hashes shrinks.

use fulmar_engine::{Cache, Key, Stats, Time};
use hashbrown::HashTable;

use super::Touch;

/// From a quarter to four times the memory, four for each doubling.
pub const CURVE_POINTS: usize = 17;
/// The one with the present memory.
const PRESENT: usize = CURVE_POINTS / 2;
/// Each use takes the next slot.
const SLOTS_COUNT: usize = 1 << 14;
const KEYS_MAX: usize = SLOTS_COUNT / 4 * 3;
/// What a key takes in the engine's index.
const INDEX_BYTES: u64 = 7;
const FIRST_THRESHOLD: u32 = u32::MAX / 128;
/// Reads of so many seconds ago count 1/e.
const MEMORY_SECONDS: f64 = 600.0;

/// The memory of a point, as a multiple of the present.
pub fn curve_factor(point: usize) -> f64 {
    ((point as f64 - PRESENT as f64) / 4.0).exp2()
}

/// Recent reads, those of them that were sampled, and those that would have missed at each point.
pub type HitCurve = (f64, f64, [f64; CURVE_POINTS]);

#[expect(clippy::cast_possible_truncation, reason = "any of its bits will do")]
#[inline(always)]
pub(super) fn place_of(hash: u64) -> u32 {
    hash as u32
}

#[derive(Clone, Copy)]
struct Slot {
    hash: u64,
    /// 0 if its key has left.
    bytes: u64,
    deadline: Time,
}

pub(super) struct Curve {
    threshold: u32,
    slots: Vec<Slot>,
    sums: Vec<u64>,
    total_bytes: u64,
    places: HashTable<u16>,
    /// The memory at each point.
    sizes: [f64; CURVE_POINTS],
    /// Reads by the number of points at which they would have missed.
    needs: [f64; CURVE_POINTS + 1],
    samples_count: f64,
    /// The real hits and misses, and the engine's counts of them.
    real: [f64; 2],
    counted: [u64; 2],
}

impl Default for Curve {
    fn default() -> Self {
        Self {
            threshold: FIRST_THRESHOLD,
            slots: Vec::new(),
            sums: Vec::new(),
            total_bytes: 0,
            places: HashTable::new(),
            sizes: [f64::INFINITY; CURVE_POINTS],
            needs: [0.0; CURVE_POINTS + 1],
            samples_count: 0.0,
            real: [0.0; 2],
            counted: [0; 2],
        }
    }
}

impl Curve {
    pub(super) fn threshold(&self) -> u32 {
        self.threshold
    }

    /// How many keys each of these stands for.
    fn scale(&self) -> f64 {
        f64::from(u32::MAX) / f64::from(self.threshold)
    }

    pub(super) fn note(&mut self, touch: Touch, key: &Key<'_>, cache: &Cache, now: Time) {
        let hash = key.id();
        let old = self.remove(hash).filter(|(slot, _)| slot.deadline > now);
        if touch != Touch::Write {
            let needed = old.map(|(_, bytes)| bytes as f64 * self.scale());
            // A hit on an unknown key, such as one from a snapshot, fits the present memory.
            let unknown = if touch == Touch::Hit {
                PRESENT
            } else {
                CURVE_POINTS
            };
            let points_count = needed.map_or(unknown, |needed| {
                self.sizes.partition_point(|&size| size < needed)
            });
            self.needs[points_count] += self.scale();
            self.samples_count += 1.0;
        }
        let slot = match old {
            Some((slot, _)) if touch != Touch::Write => Some(slot),
            _ => cache.peek(key, now).map(|item| Slot {
                hash,
                bytes: cache.bytes_of(&item) as u64 + INDEX_BYTES,
                deadline: item.deadline().unwrap_or(Time::NEVER),
            }),
        };
        slot.into_iter().for_each(|slot| self.push(slot));
        if self.slots.len() == SLOTS_COUNT {
            self.compact();
        }
    }

    /// Returns a key's slot, and its bytes with those of all later ones.
    fn remove(&mut self, hash: u64) -> Option<(Slot, u64)> {
        let found = self.places.find_entry(spread(hash), |&place| {
            self.slots[usize::from(place)].hash == hash
        });
        let place = usize::from(found.ok()?.remove().0);
        let (slot, since_bytes) = (
            self.slots[place],
            self.total_bytes - self.bytes_before(place),
        );
        self.set_bytes(place, 0);
        Some((slot, since_bytes))
    }

    pub(super) fn resize(&mut self, key: &Key<'_>, bytes: usize) {
        if let Some(&place) = self.places.find(spread(key.id()), |&place| {
            self.slots[usize::from(place)].hash == key.id()
        }) {
            self.set_bytes(place.into(), bytes as u64 + INDEX_BYTES);
        }
    }

    fn set_bytes(&mut self, mut place: usize, bytes: u64) {
        let old = std::mem::replace(&mut self.slots[place].bytes, bytes);
        self.total_bytes = self.total_bytes - old + bytes;
        while let Some(sum) = self.sums.get_mut(place) {
            (*sum, place) = (*sum - old + bytes, place | (place + 1));
        }
    }

    fn bytes_before(&self, mut place: usize) -> u64 {
        let mut sum = 0;
        while place > 0 {
            (sum, place) = (sum + self.sums[place - 1], place & (place - 1));
        }
        sum
    }

    fn push(&mut self, slot: Slot) {
        let place = self.slots.len();
        let below = (0..place.trailing_ones()).map(|level| self.sums[place - (1 << level)]);
        self.sums.push(slot.bytes + below.sum::<u64>());
        self.slots.push(slot);
        self.total_bytes += slot.bytes;
        let place = u16::try_from(place).expect("there are fewer slots");
        (self.places).insert_unique(spread(slot.hash), place, |&place| {
            spread(self.slots[usize::from(place)].hash)
        });
    }

    fn compact(&mut self) {
        let (mut slots, mut left) = (
            std::mem::take(&mut self.slots),
            self.sizes[CURVE_POINTS - 1] / self.scale(),
        );
        slots.reverse();
        slots.retain(|slot| {
            left -= slot.bytes as f64;
            slot.bytes > 0 && left >= 0.0
        });
        while slots.len() > KEYS_MAX {
            self.threshold -= self.threshold.div_ceil(8);
            slots.retain(|slot| place_of(slot.hash) < self.threshold);
        }
        self.forget_keys();
        slots.into_iter().rev().for_each(|slot| self.push(slot));
    }

    fn forget_keys(&mut self) {
        self.slots.clear();
        self.sums.clear();
        self.places.clear();
        self.total_bytes = 0;
    }

    pub(super) fn reset(&mut self, has_flushed: bool) {
        (self.needs, self.samples_count, self.real) = Default::default();
        match has_flushed {
            true => self.forget_keys(),
            false => self.counted = [0; 2],
        }
    }

    /// Lets `seconds` pass. From now on the items may have `limit_bytes`.
    pub(super) fn step(&mut self, seconds: f64, limit_bytes: f64, stats: &Stats) -> HitCurve {
        self.sizes = std::array::from_fn(|point| limit_bytes * curve_factor(point));
        let before = std::mem::replace(&mut self.counted, [stats.hits, stats.misses]);
        let [hits, misses] =
            [0, 1].map(|it| self.real[it] + self.counted[it].saturating_sub(before[it]) as f64);
        let sampled: [f64; CURVE_POINTS] =
            std::array::from_fn(|point| self.needs[point + 1..].iter().sum());
        // The real misses are known, and correct the luck of the sample.
        let correction =
            ((misses + self.scale()) / (sampled[PRESENT] + self.scale())).clamp(0.5, 2.0);
        let curve = (
            hits + misses,
            self.samples_count,
            sampled.map(|count| (count * correction).min(hits + misses)),
        );
        let kept = (-seconds / MEMORY_SECONDS).exp();
        (self.needs, self.real) = (
            self.needs.map(|count| count * kept),
            [hits * kept, misses * kept],
        );
        self.samples_count *= kept;
        curve
    }
}

/// The low bits of these hashes are not random.
fn spread(hash: u64) -> u64 {
    hash.rotate_left(32).wrapping_mul(0x9E37_79B9_7F4A_7C15)
}
