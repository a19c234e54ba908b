//! What fills a shard, and what its clients ask for, from samples.
//!
//! ```text
//! accesses, by a countdown --+
//! evicted keys --------------+--> patterns --+
//! census: samples of items --+               +--> findings, once a second
//! accesses, by their hash -+----> curve -----+
//!                          +----> shadows ------> which policy is better
//! ```

mod census;
mod curve;
mod patterns;
#[cfg(test)]
mod tests;

use fulmar_cluster::replication::Role;
use fulmar_engine::{Cache, Comparison, Database, Key, Shadows, Time};

use self::census::Census;
use self::curve::Curve;
pub use self::curve::{CURVE_POINTS, HitCurve, curve_factor};
use self::patterns::Patterns;
pub use self::patterns::{Figure, Figures, Prefix, TYPES, add_figures, keep_largest};
use crate::{Now, Random, Shard};

/// Under load, one of so many accesses is a sample.
const GAP_MAX: u32 = 96;
/// The gap doubles after so many samples in a tick, and halves after a quarter of them.
const SAMPLES_PER_TICK: u32 = 16;
const STEP_MS: u64 = 1_000;

/// What a command has done to a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Touch {
    Hit,
    Miss,
    Write,
}

/// One of the largest keys that were seen.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "they are the key's")]
pub struct BigKey {
    pub key: Vec<u8>,
    pub database: Database,
    pub type_name: &'static str,
    pub bytes: usize,
}

/// What a shard has found out about the keys whose primary it is.
#[derive(Clone, Debug, Default)]
pub struct Findings {
    /// Their patterns.
    pub prefixes: Vec<Prefix>,
    /// The largest first.
    pub biggest: Vec<BigKey>,
    /// The hits with other amounts of memory.
    pub curve: HitCurve,
}

/// All that an access looks at, and the rest.
pub(crate) struct Survey {
    /// Accesses until the next sample.
    countdown: u32,
    /// The curve or the shadows follow the keys whose hashes end below this.
    threshold: u32,
    shadows: Box<Shadows>,
    fitted_at: Option<Time>,
    state: Option<Box<State>>,
}

struct State {
    /// The average of the present countdown, and of the next.
    gaps: (u32, u32),
    samples_count: u32,
    random: Random,
    patterns: Patterns,
    census: Census,
    curve: Curve,
    evicted_count: u64,
    stepped_at: Option<Time>,
}

impl Default for Survey {
    /// It takes no samples.
    fn default() -> Self {
        Self {
            countdown: u32::MAX,
            threshold: 0,
            shadows: Box::default(),
            fitted_at: None,
            state: None,
        }
    }
}

impl Survey {
    /// Counts an access, after it has happened.
    #[inline(always)]
    pub(crate) fn note(&mut self, touch: Touch, key: &Key<'_>, cache: &Cache, now: Time) {
        self.countdown -= 1;
        if self.countdown == 0 || curve::place_of(key.hash()) < self.threshold {
            self.sample(touch, key, cache, now);
        }
    }

    #[cold]
    fn sample(&mut self, touch: Touch, key: &Key<'_>, cache: &Cache, now: Time) {
        self.shadows.note(touch != Touch::Write, key, cache, now);
        let Some(state) = &mut self.state else {
            self.countdown = u32::MAX;
            return;
        };
        if curve::place_of(key.hash()) < state.curve.threshold() {
            state.curve.note(touch, key, cache, now);
        }
        if self.countdown > 0 {
            return;
        }
        let (weight, figures) = (
            f64::from(state.gaps.0),
            &mut state.patterns.find(key.bytes(), false).traffic,
        );
        figures[if touch == Touch::Write {
            Figure::Writes
        } else {
            Figure::Reads
        } as usize] += weight;
        figures[Figure::Hits as usize] += if touch == Touch::Hit { weight } else { 0.0 };
        state.samples_count += 1;
        let factor = 1 + u32::from(state.samples_count.is_multiple_of(SAMPLES_PER_TICK));
        let gap = (state.gaps.1 * factor).min(GAP_MAX);
        // It is random, so that no order of the accesses can match it.
        self.countdown = 1 + curve::place_of(state.random.next()) % (2 * gap - 1);
        state.gaps = (gap, gap);
    }

    /// Counts many reads of one key for its pattern.
    pub(crate) fn note_reads(&mut self, key: &Key<'_>, count: u64, are_hits: bool) {
        if let (Some(state), Ok(count @ 1..)) = (&mut self.state, u32::try_from(count)) {
            let figures = &mut state.patterns.find(key.bytes(), false).traffic;
            figures[Figure::Reads as usize] += f64::from(count);
            figures[Figure::Hits as usize] += f64::from(count * u32::from(are_hits));
        }
    }

    /// A key's item takes so many bytes now, without having been used.
    pub(crate) fn note_resized(&mut self, key: &Key<'_>, bytes: usize) {
        if curve::place_of(key.hash()) < self.threshold {
            self.shadows.resize(key, bytes);
            self.state
                .iter_mut()
                .for_each(|state| state.curve.resize(key, bytes));
        }
    }

    /// Forgets the reads that the curve has seen, and after a flush all else.
    pub(crate) fn reset(&mut self, has_flushed: bool) {
        if has_flushed {
            (*self.shadows, self.fitted_at) = Default::default();
        }
        if let Some(state) = &mut self.state {
            state.curve.reset(has_flushed);
            if has_flushed {
                state.patterns.clear();
                state.census = Census::default();
            }
        }
    }
}

impl Shard {
    /// Starts to sample. The parts of a key end with one of `separators`.
    pub fn begin_survey(&mut self, separators: &[u8]) {
        let state = State {
            gaps: (1, 1),
            samples_count: 0,
            random: Random(self.random.next()),
            patterns: Patterns::new(separators),
            census: Census::default(),
            curve: Curve::default(),
            evicted_count: 0,
            stepped_at: None,
        };
        self.survey = Survey {
            countdown: 1,
            threshold: state.curve.threshold(),
            state: Some(Box::new(state)),
            ..Survey::default()
        };
    }

    /// How LRU and S3-FIFO compare if the shard may have `limit_bytes`. To be called at every tick.
    pub fn compare_policies(&mut self, limit_bytes: usize, now: Now) -> Comparison {
        if self.survey.state.is_none() && !self.cache.is_choosing() {
            *self.survey.shadows = Shadows::default();
        } else if self
            .survey
            .fitted_at
            .is_none_or(|at| now.time.0 >= at.0 + STEP_MS)
        {
            #[expect(
                clippy::cast_possible_truncation,
                reason = "it is a share of the limit"
            )]
            let own_bytes = (limit_bytes as f64 * self.own_share()) as usize;
            self.survey.shadows.fit(&self.cache, own_bytes, now.time);
            self.survey.fitted_at = Some(now.time);
        }
        let Survey {
            threshold,
            shadows,
            state,
            ..
        } = &mut self.survey;
        *threshold = shadows
            .threshold()
            .max(state.as_ref().map_or(0, |state| state.curve.threshold()));
        shadows.comparison()
    }

    /// The rest of the memory belongs to replicas.
    fn own_share(&self) -> f64 {
        match (self.replication(), self.cache.len()) {
            (Some(one), all @ 1..) if !one.is_sole_primary() => {
                self.len_as(Role::Primary, Database::FIRST) as f64 / all as f64
            }
            _ => 1.0,
        }
    }

    /// Takes the samples of a tick, and returns new findings once a second. The shard may have `limit_bytes`.
    pub fn continue_survey(&mut self, limit_bytes: usize, now: Now) -> Option<Findings> {
        let mut state = self.survey.state.take()?;
        if std::mem::take(&mut state.samples_count) < SAMPLES_PER_TICK / 4 {
            state.gaps.1 = state.gaps.1.div_ceil(2);
        }
        let (stats, own_share) = (self.cache.stats(), self.own_share());
        let mut evicted = Vec::new();
        self.cache.take_evicted(|key| evicted.push(key.to_vec()));
        if !evicted.is_empty() {
            let count = stats
                .evicted
                .saturating_sub(std::mem::replace(&mut state.evicted_count, stats.evicted));
            for key in evicted
                .iter()
                .filter(|key| self.has_key_as(Role::Primary, key))
            {
                state.patterns.find(key, false).traffic[Figure::Evictions as usize] +=
                    count as f64 / evicted.len() as f64;
            }
        }
        (state.census).step(
            self,
            (&mut state.patterns, &mut state.random),
            (&stats, own_share),
            now.time,
        );
        let ms = now
            .time
            .0
            .saturating_sub(state.stepped_at.get_or_insert(now.time).0);
        let findings = (ms >= STEP_MS).then(|| {
            state.stepped_at = Some(now.time);
            let seconds = ms as f64 / 1_000.0;
            Findings {
                prefixes: state.patterns.step(seconds),
                biggest: state.census.biggest().to_vec(),
                curve: state
                    .curve
                    .step(seconds, limit_bytes as f64 * own_share, &stats),
            }
        });
        self.survey.state = Some(state);
        findings
    }
}
