//! What the shards of a node share for compression: whether memory is short, when to learn, and the plan.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use fulmar_engine::limits::{COMPRESSED_BYTES, DICTIONARIES_MAX, DICTIONARY_BYTES_MAX, PAGE_BYTES};
use fulmar_engine::{Cache, Codebook, Dictionary, Time};

use super::plan::{Plan, Quota};
use super::samples::Samples;
use super::schedule::Schedule;
use crate::{Account, Budget, Charge, Shard, ShardIndex};

/// Memory gets short when less than this many percent would be free without compression, and stays so up to the second.
const FREE_PERCENT: (usize, usize) = (20, 30);
/// It is tight with less than this free for each shard, or this fraction of the limit.
const TIGHT_BYTES: usize = 8 << 20;
const TIGHT_DIVISOR: usize = 8;
/// With fewer bytes of strings in a shard, the tables and the partly filled pages would take more than is saved.
const WORTH_BYTES: usize = 2 << 20;
/// What a shard seems to have if it compresses early.
const EARLY_BYTES: usize = 256 << 10;
/// Samples take this fraction of the limit, within these bounds.
const SAMPLES_DIVISOR: usize = 64;
const SAMPLES_BYTES: (usize, usize) = (256 << 10, 4 << 20);
/// The codebooks in use take about this fraction of the limit, and so do all dictionaries.
const DICTIONARIES_DIVISOR: usize = 32;

/// The state of a node's compression.
pub struct Learner {
    budget: Arc<Budget>,
    is_early: bool,
    exempt_prefixes: Vec<String>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    is_off: bool,
    is_short: bool,
    reports: Vec<Report>,
    /// `None` if nothing is compressed.
    plan: Option<Arc<Plan>>,
    /// `None` before the first lesson, and when that is to be forgotten.
    schedule: Option<Schedule>,
    is_learning: bool,
    /// All that a plan or an item may use.
    dictionaries: Vec<Weak<Dictionary>>,
    /// Those from before the last flush. A reply or a snapshot may still have them, but no plan.
    forgotten: Vec<Weak<Dictionary>>,
}

/// What a shard tells of itself, in bytes.
#[derive(Clone, Copy, Default)]
pub(super) struct Report {
    spare: usize,
    evictable: usize,
    values: u64,
    saved: u64,
    pub(super) written: u64,
    pub(super) tried: [u64; 2],
}

/// What it hears in return.
#[derive(Default)]
pub(super) struct Outlook {
    pub(super) plan: Option<Arc<Plan>>,
    pub(super) awaits_plan: bool,
    pub(super) is_tight: bool,
    pub(super) is_about_to_evict: bool,
    pub(super) is_about_to_refuse: bool,
    /// Its part of the memory of dictionaries and codebooks.
    pub(super) shared_bytes: usize,
}

/// Samples to learn from. A node has one at a time.
pub struct Lesson {
    learner: Arc<Learner>,
    samples: Samples,
    charge: Charge,
}

impl Report {
    pub(super) fn of(cache: &Cache) -> Self {
        let stats = cache.stats();
        Self {
            spare: cache.spare_bytes(),
            evictable: cache.evictable_bytes(),
            values: stats.value_bytes,
            saved: stats.saved_bytes,
            written: cache.compressible_bytes_ever(),
            tried: cache.tried_bytes_ever(),
        }
    }

    pub(super) fn plain_bytes(&self) -> u64 {
        self.values + self.saved
    }
}

impl Learner {
    /// One that is on. The values of keys with these prefixes are neither sampled nor compressed. One that `is_early` does not wait for short memory.
    pub fn new(budget: &Arc<Budget>, exempt_prefixes: Vec<String>, is_early: bool) -> Arc<Self> {
        let state = Mutex::new(State {
            reports: vec![Default::default(); budget.shards_count()],
            ..State::default()
        });
        Arc::new(Self {
            budget: Arc::clone(budget),
            is_early,
            exempt_prefixes,
            state,
        })
    }

    /// Whether strings are compressed when memory gets short.
    pub fn is_on(&self) -> bool {
        !self.state().is_off
    }

    /// The shards follow at their next tick. What is compressed stays so.
    pub fn set_on(&self, is_on: bool) {
        self.state().is_off = !is_on;
    }

    /// The number of dictionaries. Without one no string is compressed.
    pub fn dictionaries_count(&self) -> usize {
        self.state().dictionaries().count()
    }

    pub(crate) fn is_exempt(&self, key: &[u8]) -> bool {
        self.exempt_prefixes
            .iter()
            .any(|prefix| key.starts_with(prefix.as_bytes()))
    }

    /// Makes the dictionaries of a snapshot known.
    pub(crate) fn add<'a>(&self, dictionaries: impl Iterator<Item = &'a Arc<Dictionary>>) {
        self.state().add(dictionaries);
    }

    /// Drops the plan, and the result of a lesson that has begun.
    pub(super) fn forget(&self) {
        let mut state = self.state();
        (state.is_short, state.plan, state.schedule) = (false, None, None);
        state.forgotten = state.dictionaries.clone();
    }

    /// Takes a shard's report. The shard may get the task of drawing samples.
    pub(super) fn review(
        self: &Arc<Self>,
        shard: ShardIndex,
        report: Report,
        is_allowed: bool,
        now: Time,
    ) -> (Outlook, Option<Lesson>) {
        let (mut state, limit, shards_count) = (
            self.state(),
            self.budget.limit(),
            self.budget.shards_count(),
        );
        state.reports[shard.index()] = report;
        let reports = state.reports.iter();
        let is_early = self.is_early && reports.clone().any(|one| one.values > 0);
        let free = reports
            .clone()
            .map(|one| one.spare)
            .sum::<usize>()
            .saturating_add_signed(self.budget.available());
        let (saved, evictable) = reports.fold((0, 0), |sum, one| {
            (sum.0 + one.saved, sum.1 + one.evictable)
        });
        let percent = if state.is_short {
            FREE_PERCENT.1
        } else {
            FREE_PERCENT.0
        };
        let is_short =
            |free: usize, limit: usize| (free as u64) < saved + (limit / 100 * percent) as u64;
        let shares = self.budget.shares();
        let has_short_share = shares.iter().any(|(id, share)| {
            is_short(
                share.bytes_max.saturating_sub(shares.usage().bytes_of(id)),
                share.bytes_max,
            )
        });
        state.is_short =
            is_allowed && !state.is_off && (is_early || is_short(free, limit) || has_short_share);
        let least_limit = shares
            .iter()
            .map(|(_, share)| share.bytes_max)
            .fold(limit, usize::min)
            .max(limit / 8);
        if !state.is_short {
            (state.plan, state.schedule) = (None, None);
        }

        let lesson = state
            .try_begin_lesson(
                shard.index(),
                if is_early {
                    EARLY_BYTES
                } else {
                    least_limit / shards_count
                } as u64,
                now,
            )
            .then(|| Lesson {
                learner: Arc::clone(self),
                samples: Samples::new(
                    (limit / SAMPLES_DIVISOR).clamp(SAMPLES_BYTES.0, SAMPLES_BYTES.1),
                    if is_early { 0 } else { WORTH_BYTES },
                ),
                charge: Charge::new(Account::Samples, &self.budget),
            });
        let tight_bytes = (TIGHT_BYTES * shards_count).min(limit / TIGHT_DIVISOR);
        let codebooks_bytes = state
            .plan
            .as_ref()
            .map_or(0, |plan| plan.codebooks().count() * Codebook::BYTES);
        // A shard would evict before it gets what others have to spare.
        let own_free = (report.spare * shards_count).saturating_add_signed(self.budget.available());
        let outlook = Outlook {
            plan: state.plan.clone(),
            awaits_plan: state.is_learning && state.plan.is_none(),
            is_tight: own_free < tight_bytes,
            is_about_to_evict: own_free < tight_bytes / 4 * 3,
            is_about_to_refuse: free + evictable < tight_bytes,
            shared_bytes: (codebooks_bytes
                + state
                    .dictionaries()
                    .map(|one| one.bytes().len())
                    .sum::<usize>())
                / shards_count,
        };
        (outlook, lesson)
    }

    fn quota(&self) -> Quota {
        let room = self.budget.limit() / DICTIONARIES_DIVISOR;
        let each = DICTIONARY_BYTES_MAX
            + self.budget.shards_count() * (DICTIONARY_BYTES_MAX + COMPRESSED_BYTES.end());
        let groups_max = (room / (each + Codebook::BYTES)).clamp(1, DICTIONARIES_MAX / 2 - 1);
        let shares_count = self.budget.shares().iter().count();
        Quota {
            groups_max,
            has_one_share: shares_count == 1,
            dictionaries_max: (room / each)
                .max(2 * groups_max + shares_count + 1)
                .min(DICTIONARIES_MAX),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn try_begin_lesson(&mut self, shard: usize, even_bytes: u64, now: Time) -> bool {
        if !self.is_short || self.is_learning {
            return false;
        }
        let value_bytes = self.reports[shard].plain_bytes();
        self.is_learning = match &mut self.schedule {
            Some(schedule) => schedule.is_due(&self.reports, shard, even_bytes, now),
            None => {
                self.schedule = Schedule::first(&self.reports, value_bytes, even_bytes, now);
                self.schedule.is_some()
            }
        };
        self.is_learning
    }

    fn dictionaries(&self) -> impl Iterator<Item = Arc<Dictionary>> {
        self.dictionaries.iter().filter_map(Weak::upgrade)
    }

    fn add<'a>(&mut self, dictionaries: impl Iterator<Item = &'a Arc<Dictionary>>) {
        for new in dictionaries.map(Arc::downgrade) {
            self.dictionaries
                .retain(|one| one.strong_count() > 0 && !one.ptr_eq(&new));
            self.dictionaries.push(new);
        }
    }
}

impl Lesson {
    /// Draws some samples; false if it needs no more.
    pub(super) fn draw(&mut self, shard: &mut Shard, now: Time) -> bool {
        let wants_more = self
            .samples
            .draw(&shard.cache, &mut shard.random, now, |key| {
                !self.learner.is_exempt(key)
            });
        if wants_more && self.samples.is_promising() && self.samples.bytes() > self.charge.bytes() {
            // Where nothing can be evicted, the reserve has the room.
            let budget = &self.learner.budget;
            let _ = budget.make_room(
                budget.available().min(0) + PAGE_BYTES.cast_signed(),
                2,
                shard,
            );
            self.charge.set(self.charge.bytes() + PAGE_BYTES);
        }
        wants_more
    }

    /// `None` if nothing would shrink, which ends all compression until the next lesson.
    pub(super) fn if_promising(self) -> Option<Self> {
        if !self.samples.is_promising() {
            let mut state = self.learner.state();
            state.plan = None;
            // Such a lesson is cheap, and nothing else would notice a change.
            state
                .schedule
                .iter_mut()
                .for_each(|schedule| schedule.note_result(true));
        }
        self.samples.is_promising().then_some(self)
    }

    /// Trains dictionaries, and changes the plan where they are better. This takes up to some tenths of a second.
    pub fn learn(self) {
        let state = self.learner.state();
        let is_kept = |one: &Arc<Dictionary>| {
            !state
                .forgotten
                .iter()
                .any(|other| other.as_ptr() == Arc::as_ptr(one))
        };
        let (old, known) = (
            state.plan.clone().unwrap_or_default(),
            state.dictionaries().filter(is_kept).collect(),
        );
        drop(state);
        let new = old.revised(&self.samples, known, self.learner.quota());
        let mut state = self.learner.state();
        let Some(schedule) = &mut state.schedule else {
            return;
        };
        schedule.note_result(!new.is_like(&old));
        if !new.is_like(&old) {
            state.add(new.codebooks().map(|one| one.dictionary()));
            state.plan = Some(Arc::new(new)).filter(|new| new.codebooks().next().is_some());
        }
    }
}

impl Drop for Lesson {
    fn drop(&mut self) {
        self.learner.state().is_learning = false;
    }
}
