//! Finds the hot keys of a shard: those that are accessed so often that they alone load a core.
//!
//! ```text
//! every access --countdown--> sample --sketch--> candidate --rate--> hot --> cool
//! ```
//! Accesses are sampled at random gaps. Each sample is counted in a sketch of recent accesses. A key that was
//! sampled often becomes a candidate, whose reads and writes are counted separately. Each half second a
//! candidate's rate is measured and smoothed. It is hot from the threshold on, and cool again after two
//! seconds below half of it. Long replies count as further accesses.
//!
//! Cost: a decrement for each access, two or three cache lines for each sample, 16 KiB, and the candidates'
//! keys.

mod copy_reads;
mod leases;
mod sketch;

use hashbrown::HashTable;

use fulmar_engine::{Database, Key, Time};

pub use self::copy_reads::CopyReads;
pub(crate) use self::leases::Leases;
pub use self::leases::{COPIED_BYTES_MAX, LeaseRules, ReadLease, Revocation, Revocations, Written};
use self::sketch::Sketch;

/// Samples per second that a key at the threshold should have.
const SAMPLES_PER_SECOND: u32 = 64;
/// The longest average gap between two samples, in accesses.
const GAP_MAX: u32 = 64;
/// The time between two measurements, after which the sketch halves its counts, too.
const STEP_MS: u64 = 500;
/// A measurement changes a candidate's rate by this fraction of the difference.
const SMOOTHING: u64 = 4;
/// A candidate is hot after this many measurements, or at once if its rate is this many times the threshold.
const MEASUREMENTS_MIN: u8 = 4;
const CLEARLY_HOT: u64 = 2;
/// A hot key below this fraction of the threshold cools,
const COOL_SHARE: u64 = 2;
/// and after this time it does not count as hot any more.
const COOL_MS: u64 = 2_000;
/// A candidate that is not hot is dropped below this fraction of the threshold.
const FORGET_SHARE: u64 = 4;
/// A key becomes a candidate if it was sampled as often as one at this fraction of the threshold.
const CANDIDATE_SHARE: u64 = 2;
/// The most candidates, including hot keys.
const CANDIDATES_MAX: usize = 64;
/// A key is worth copies if it is read at least this many times as often as it is written,
const READS_PER_WRITE_MIN: u64 = 4;
/// and written at most so often in a second.
const WRITES_MAX: u64 = 50;
/// So many bytes of replies count as one more access.
const BYTES_PER_ACCESS: u64 = 16 << 10;
/// Longer keys are never candidates.
const HOT_KEY_BYTES_MAX: usize = 1_024;

/// The kind of an access.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Use {
    Read,
    Write,
    /// [`BYTES_PER_ACCESS`] of a reply.
    Bytes,
}

/// A hot key and its rates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HotKey {
    /// The key.
    pub key: Box<[u8]>,
    /// Its database.
    pub database: Database,
    /// Reads per second, misses included.
    pub reads_per_second: u64,
    /// Writes per second, deletions included.
    pub writes_per_second: u64,
    /// Both, and what its long replies count as.
    pub load: u64,
}

/// The detector of a shard.
pub(crate) struct HotKeys {
    /// Accesses until the next sample.
    countdown: u32,
    /// The average number of accesses between two samples.
    gap: u32,
    random: u64,
    /// A key with this many accesses a second is hot; 0: no key is.
    threshold: u64,
    candidate_samples: u16,
    sketch: Sketch,
    candidates: HashTable<Candidate>,
    stepped_at: Time,
}

struct Candidate {
    hash: u64,
    key: Box<[u8]>,
    database: Database,
    /// Samples since the last measurement, by [`Use`].
    samples: [u32; 3],
    /// Smoothed, per second.
    rates: [u64; 3],
    measurements: u8,
    /// It was added since the last measurement, so the first one is too low.
    is_new: bool,
    is_hot: bool,
    cool_since: Option<Time>,
}

/// The average number of accesses between two samples, for a threshold of `per_second`.
pub fn gap(per_second: u32) -> u32 {
    (per_second / SAMPLES_PER_SECOND).clamp(1, GAP_MAX)
}

impl HotKeys {
    /// Keys with `per_second` accesses a second are hot; 0: no key is. `seed` is for the sampling.
    pub(crate) fn new(per_second: u32, seed: u64) -> Self {
        let gap = gap(per_second);
        let step_samples = u64::from(per_second) * STEP_MS / 1_000 / u64::from(gap);
        let candidate_samples = u16::try_from(step_samples / CANDIDATE_SHARE).unwrap_or(u16::MAX);
        Self {
            countdown: if per_second == 0 { u32::MAX } else { gap },
            gap,
            random: seed | 1,
            threshold: per_second.into(),
            candidate_samples: candidate_samples.max(2),
            sketch: Sketch::new(),
            candidates: HashTable::new(),
            stepped_at: Time(0),
        }
    }

    /// Counts an access; true if it was a sample.
    #[inline]
    pub(crate) fn note(&mut self, how: Use, key: &Key<'_>) -> bool {
        self.countdown -= 1;
        let is_sample = self.countdown == 0;
        if is_sample {
            self.sample(how, key);
        }
        is_sample
    }

    /// Counts many accesses, with as many samples as they would have caused on average.
    #[cold]
    pub(crate) fn note_many(&mut self, how: Use, key: &Key<'_>, count: u64) {
        let gap = u64::from(self.gap);
        if let (1.., samples @ 1..) = (
            self.threshold,
            count.saturating_add(self.next_random() % gap) / gap,
        ) {
            self.add_samples(how, key, samples.try_into().unwrap_or(u32::MAX));
        }
    }

    /// Counts the length of replies.
    #[inline]
    pub(crate) fn note_bytes(&mut self, key: &Key<'_>, bytes: u64) {
        if bytes >= BYTES_PER_ACCESS {
            self.note_many(Use::Bytes, key, bytes / BYTES_PER_ACCESS);
        }
    }

    #[cold]
    fn sample(&mut self, how: Use, key: &Key<'_>) {
        if self.threshold == 0 {
            self.countdown = u32::MAX;
            return;
        }
        self.countdown = self.next_gap();
        self.add_samples(how, key, 1);
    }

    #[inline(always)]
    fn add_samples(&mut self, how: Use, key: &Key<'_>, count: u32) {
        if let Some(candidate) = self.find_mut(key) {
            let samples = &mut candidate.samples[how as usize];
            *samples = samples.saturating_add(count);
        } else if self
            .sketch
            .add(hash_of(key), count.try_into().unwrap_or(u16::MAX))
            >= self.candidate_samples
        {
            self.admit(key);
        }
    }

    /// Uniform from 1 to twice the average, so that no pattern in the accesses can match it.
    fn next_gap(&mut self) -> u32 {
        1 + u32::try_from(self.next_random() >> 40).expect("24 bits") % (2 * self.gap - 1)
    }

    /// Xorshift64.
    fn next_random(&mut self) -> u64 {
        self.random ^= self.random << 13;
        self.random ^= self.random >> 7;
        self.random ^= self.random << 17;
        self.random
    }

    fn admit(&mut self, key: &Key<'_>) {
        if key.bytes().len() > HOT_KEY_BYTES_MAX {
            return;
        }
        if self.candidates.len() >= CANDIDATES_MAX && !self.forget_coldest() {
            return;
        }
        let candidate = Candidate {
            hash: hash_of(key),
            key: key.bytes().into(),
            database: key.database(),
            samples: [0; 3],
            rates: [0; 3],
            measurements: 0,
            is_new: true,
            is_hot: false,
            cool_since: None,
        };
        self.candidates
            .insert_unique(candidate.hash, candidate, |one| one.hash);
    }

    /// False if all are hot or new.
    fn forget_coldest(&mut self) -> bool {
        let measured = self.candidates.iter();
        let measured = measured.filter(|one| !one.is_hot && one.measurements > 0);
        let Some(hash) = measured.min_by_key(|one| one.rate()).map(|one| one.hash) else {
            return false;
        };
        let entry = self.candidates.find_entry(hash, |one| one.hash == hash);
        entry.is_ok_and(|entry| {
            entry.remove();
            true
        })
    }

    /// The hot keys that are mostly read.
    pub(crate) fn worth_copies(&self) -> impl Iterator<Item = HotKey> + '_ {
        self.hot().filter(|hot| {
            hot.writes_per_second <= WRITES_MAX.min(hot.reads_per_second / READS_PER_WRITE_MIN)
        })
    }

    fn find_mut(&mut self, key: &Key<'_>) -> Option<&mut Candidate> {
        let hash = hash_of(key);
        let is_it = |one: &Candidate| {
            one.hash == hash && *one.key == *key.bytes() && one.database == key.database()
        };
        self.candidates.find_mut(hash, is_it)
    }

    /// Measures the candidates if the time has come. To be called at every tick.
    pub(crate) fn advance(&mut self, now: Time) {
        let ms = now.0.saturating_sub(self.stepped_at.0);
        if ms < STEP_MS || self.threshold == 0 {
            return;
        }
        self.stepped_at = now;
        self.sketch.halve();
        let (threshold, gap) = (self.threshold, u64::from(self.gap));
        self.candidates.retain(|one| {
            let samples = std::mem::take(&mut one.samples);
            if std::mem::take(&mut one.is_new) {
                return true;
            }
            let measured = samples.map(|count| u64::from(count) * gap * 1_000 / ms);
            one.measure(measured);
            one.update(measured.iter().sum(), threshold, now)
        });
    }

    /// The hot keys, in no order.
    pub(crate) fn hot(&self) -> impl Iterator<Item = HotKey> + '_ {
        let hot = self.candidates.iter().filter(|one| one.is_hot);
        hot.map(|one| HotKey {
            key: one.key.clone(),
            database: one.database,
            reads_per_second: one.rates[0],
            writes_per_second: one.rates[1],
            load: one.rate(),
        })
    }
}

/// Unlike a key's own hash it depends on the database.
fn hash_of(key: &Key<'_>) -> u64 {
    key.hash().rotate_left(key.database().0.into())
}

impl Candidate {
    fn rate(&self) -> u64 {
        self.rates.iter().sum()
    }

    fn measure(&mut self, measured: [u64; 3]) {
        let smooth = |rate: u64, now: u64| (rate * (SMOOTHING - 1) + now) / SMOOTHING;
        self.rates = match self.measurements {
            0 => measured,
            _ => std::array::from_fn(|how| smooth(self.rates[how], measured[how])),
        };
        // Otherwise a burst of writes would keep the key without copies for many seconds.
        let writes = &mut self.rates[Use::Write as usize];
        if measured[Use::Write as usize] == 0 {
            *writes = (*writes).min(2 * WRITES_MAX).max(*writes / SMOOTHING);
        }
        self.measurements = self.measurements.saturating_add(1);
    }

    /// Decides whether the key is hot; false if the candidate is to be dropped. `measured` is not smoothed:
    /// with the smoothed rate a very hot key would take long to cool.
    fn update(&mut self, measured: u64, threshold: u64, now: Time) -> bool {
        if measured >= threshold / COOL_SHARE {
            self.cool_since = None;
            let is_sure = self.measurements >= MEASUREMENTS_MIN;
            self.is_hot |= self.rate() >= threshold * if is_sure { 1 } else { CLEARLY_HOT };
            return true;
        }
        let since = *self.cool_since.get_or_insert(now);
        self.is_hot &= now.0 - since.0 < COOL_MS;
        self.is_hot || self.rate() >= threshold / FORGET_SHARE
    }
}

#[cfg(test)]
mod tests;
