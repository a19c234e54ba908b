//! What the shards of a node share for compression: whether memory is short, when to learn, and the plan.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use fulmar_engine::limits::{
    COMPRESSED_BYTES, DICTIONARIES_MAX, DICTIONARY_BYTES_MAX, PAGE_BYTES, SHARES_MAX,
};
use fulmar_engine::{Cache, Codebook, Dictionary, ShareId, ShareSet, Time};

use super::plan::{Plan, Quota};
use super::pressure::{Pressure, Report, Room};
use super::samples::Samples;
use super::schedule::{Occasion, Reason, Schedule};
use crate::{Account, Budget, Charge, Shard, ShardIndex};

/// Up to its maximum, a share counts as able to double, or to get this much in each shard.
const SCALE_BYTES_MIN: usize = 16 << 20;
/// Lower limits are deferred until nothing has been left to compress or to spare for so many ticks, and at most for so many.
const DEFERRED_TICKS: (u32, u32) = (3, 600);
/// With fewer bytes of strings in a shard, the tables and the partly filled pages would take more than is saved.
const WORTH_BYTES: usize = 2 << 20;
/// What a shard seems to have if it compresses early.
const EARLY_BYTES: usize = 256 << 10;
/// Samples take this fraction of the limit, within these bounds.
const SAMPLES_DIVISOR: usize = 64;
const SAMPLES_BYTES: (usize, usize) = (256 << 10, 4 << 20);
/// The codebooks in use take about this fraction of the limit, and so do all dictionaries.
const DICTIONARIES_DIVISOR: usize = 32;
/// About what the tables of a first plan take: in each shard, and for its dictionaries.
const FIRST_TABLES_BYTES: (usize, usize) = (576 << 10, 768 << 10);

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
    schedules: [Schedule; SHARES_MAX],
    /// The share that a lesson is under way for.
    learning: Option<(ShareId, Reason)>,
    /// Its samples have turned out to shrink.
    is_training: bool,
    /// Shares take turns, beginning behind this index.
    last_learnt: usize,
    /// While lower limits are deferred: the ticks without work, and all.
    deferred_ticks: Option<(u32, u32)>,
    /// What the shards had yet to return at the last of them.
    deferred_bytes: usize,
    /// All that a plan or an item may use.
    dictionaries: Vec<Weak<Dictionary>>,
    /// Those from before the last flush. A reply or a snapshot may still have them, but no plan.
    forgotten: Vec<Weak<Dictionary>>,
}

/// What a shard hears in return for its report.
#[derive(Default)]
pub(super) struct Outlook {
    pub(super) plan: Option<Arc<Plan>>,
    pub(super) pressures: [Pressure; SHARES_MAX],
    /// The shares for which a lesson is worth waiting for, and whether its samples are known to shrink.
    pub(super) awaited: Option<(ShareSet, bool)>,
    /// Writes must ask whether to compress first. Otherwise one does after so many bytes.
    pub(super) checks_writes: bool,
    pub(super) unchecked_bytes: u64,
    /// What should stay free during a lesson, for its tables and for the first pages of compressed strings.
    pub(super) margin_bytes: usize,
    /// Its part of the memory of dictionaries and codebooks.
    pub(super) shared_bytes: usize,
}

/// Samples to learn from. A node has one at a time.
pub struct Lesson {
    learner: Arc<Learner>,
    share: ShareId,
    samples: Samples,
    charge: Charge,
}

impl Outlook {
    pub(super) fn highest_pressure(&self) -> Pressure {
        self.pressures.into_iter().max().unwrap_or_default()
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

    /// The memory that compression will need when it begins. A share that can't evict must leave it free, or it would come out of
    /// another share's minimum.
    pub fn upcoming_bytes(&self) -> usize {
        let (state, (of_shard, of_node)) = (self.state(), FIRST_TABLES_BYTES);
        usize::from(!state.is_off && state.plan.is_none())
            * (of_shard * state.reports.len() + of_node)
    }

    /// To be called before a limit may be lowered. Items then get the time to shrink before they are evicted.
    pub fn defer_shrinking(&self) {
        let mut state = self.state();
        let written = state
            .reports
            .iter()
            .flat_map(|one| &one.shares)
            .map(|(bytes, traffic)| traffic.written.min(*bytes as u64));
        let may_compress = !state.is_off && written.sum::<u64>() >= WORTH_BYTES as u64;
        // One shard must not evict for what another can spare.
        let spare: usize = state.reports.iter().map(|one| one.spare).sum();
        if may_compress || state.reports.len() > 1 && spare >= WORTH_BYTES {
            state.deferred_ticks.get_or_insert_default().0 = 0;
            self.budget.set_deferring(true);
        }
    }

    /// Ends that time when it is of no more use. To be called once a tick.
    pub fn tick(&self) {
        let mut state = self.state();
        if let Some((idle, all)) = state.deferred_ticks {
            let deferred = self.budget.deferred_bytes();
            let has_work = deferred < std::mem::replace(&mut state.deferred_bytes, deferred)
                || state.learning.is_some()
                || state.reports.iter().any(|one| one.has_pass);
            // A shard whose core is delayed may still have all its work to do.
            let is_round_over = state.reports.iter().all(|one| one.is_new);
            if is_round_over {
                state.reports.iter_mut().for_each(|one| one.is_new = false);
            }
            let idle = if has_work {
                0
            } else {
                idle + u32::from(is_round_over)
            };
            state.deferred_ticks =
                (idle <= DEFERRED_TICKS.0 && all < DEFERRED_TICKS.1).then_some((idle, all + 1));
        }
        self.budget.set_deferring(state.deferred_ticks.is_some());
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
        (state.is_short, state.plan, state.schedules) = Default::default();
        state.forgotten = state.dictionaries.clone();
    }

    /// Takes a shard's report. The shard may get the task of drawing samples.
    pub(super) fn review(
        self: &Arc<Self>,
        shard: ShardIndex,
        report: &Report,
        is_allowed: bool,
        now: Time,
    ) -> (Outlook, Option<Lesson>) {
        let (mut state, shares) = (self.state(), self.budget.shares());
        state.reports[shard.index()] = *report;
        let room = Room::new(&self.budget, &shares, &state.reports, shard.index());
        let (is_on, has_values) = (
            is_allowed && !state.is_off,
            state.reports.iter().any(|one| one.values > 0),
        );
        state.is_short = is_on && (self.is_early && has_values || room.is_short(state.is_short));
        if !state.is_short {
            (state.plan, state.schedules) = Default::default();
        } else if !has_values || room.is_crowded_by_tables(&state.reports) {
            state.plan = None;
        }
        let mut pressures = [Pressure::None; SHARES_MAX];
        for (id, _) in shares.iter().filter(|_| is_on) {
            pressures[id.index()] = room.pressure_on(id, state.is_short);
        }
        let last = state.last_learnt;
        let mut in_turn = shares
            .iter()
            .filter(|(id, _)| id.index() > last)
            .chain(shares.iter().filter(|(id, _)| id.index() <= last));
        let occasion = |state: &State, id: ShareId| {
            self.occasion(
                state,
                shard.index(),
                (id, shares[id].bytes_max, pressures[id.index()]),
            )
        };
        let lesson = in_turn.find_map(|(id, _)| {
            (state.is_short && state.learning.is_none()).then_some(())?;
            let occasion = occasion(&state, id);
            self.begin_lesson(&mut state, id, occasion, now)
        });

        let occasions = shares.iter().map(|(id, _)| (id, occasion(&state, id)));
        let awaited = state.awaited(occasions, now);
        let codebooks_bytes = state
            .plan
            .as_ref()
            .map_or(0, |plan| plan.codebooks().count() * Codebook::BYTES);
        let outlook = Outlook {
            plan: state.plan.clone(),
            pressures,
            awaited,
            margin_bytes: room.margin_bytes(self.budget.limit()) / 8 * 7,
            checks_writes: state.plan.is_some()
                || awaited.is_some()
                || pressures.contains(&Pressure::Refusing),
            unchecked_bytes: if is_on {
                room.unchecked_bytes()
            } else {
                u64::MAX
            },
            shared_bytes: (codebooks_bytes
                + state
                    .dictionaries()
                    .map(|one| one.bytes().len())
                    .sum::<usize>())
                / state.reports.len(),
        };
        (outlook, lesson)
    }

    fn occasion(
        &self,
        state: &State,
        shard: usize,
        (share, bytes_max, pressure): (ShareId, usize, Pressure),
    ) -> Occasion {
        let ((bytes, traffic), limit) = (
            state.reports[shard].shares[share.index()],
            self.budget.limit(),
        );
        let even_bytes = bytes_max.min(limit) / state.reports.len();
        let scale_bytes = even_bytes.min(SCALE_BYTES_MIN.max(2 * bytes));
        let (scale_bytes, worth_bytes) = match self.is_early {
            true => (EARLY_BYTES, 0),
            // A small share gains room that it has no other way to get.
            false if bytes_max < limit => (scale_bytes, WORTH_BYTES.min(even_bytes / 4)),
            false => (scale_bytes, WORTH_BYTES),
        };
        Occasion {
            shard,
            traffic,
            pressure,
            bytes: (bytes as u64).min(state.reports[shard].values),
            scale_bytes: scale_bytes as u64,
            worth_bytes,
            has_dictionary: state
                .plan
                .as_ref()
                .is_some_and(|plan| plan.codebooks_of(share).next().is_some()),
        }
    }

    fn begin_lesson(
        self: &Arc<Self>,
        state: &mut State,
        share: ShareId,
        occasion: Occasion,
        now: Time,
    ) -> Option<Lesson> {
        let all = state.reports.iter().map(|one| one.shares[share.index()].1);
        let reason = state.schedules[share.index()].due(occasion, all, now)?;
        (state.learning, state.is_training, state.last_learnt) =
            (Some((share, reason)), false, share.index());
        Some(Lesson {
            learner: Arc::clone(self),
            share,
            samples: Samples::new(
                (self.budget.limit() / SAMPLES_DIVISOR).clamp(SAMPLES_BYTES.0, SAMPLES_BYTES.1),
                occasion.worth_bytes,
            ),
            charge: Charge::new(Account::Samples, &self.budget),
        })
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
    /// A share whose new values need a lesson also waits for the one before its own.
    fn awaited(
        &self,
        occasions: impl Iterator<Item = (ShareId, Occasion)>,
        now: Time,
    ) -> Option<(ShareSet, bool)> {
        let present = self.learning?;
        let waits = |&(id, at): &(ShareId, Occasion)| {
            present == (id, Reason::NewValues) || self.schedules[id.index()].has_new_values(at, now)
        };
        let shares: ShareSet = occasions.filter(waits).map(|(id, _)| id).collect();
        (shares != ShareSet::EMPTY).then_some((shares, self.is_training))
    }

    /// True if it differs from the present one.
    fn adopt(&mut self, plan: Plan) -> bool {
        let differs = !plan.is_like(&self.plan.clone().unwrap_or_default());
        if differs {
            self.add(plan.codebooks().map(|one| one.dictionary()));
            self.plan = Some(Arc::new(plan)).filter(|new| new.codebooks().next().is_some());
        }
        differs && self.plan.is_some()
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
        let wants_more =
            self.samples
                .draw((&shard.cache, self.share), &mut shard.random, now, |key| {
                    !self.learner.is_exempt(key)
                });
        if wants_more && self.samples.is_promising() && self.samples.bytes() > self.charge.bytes() {
            self.learner.state().is_training = true;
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

    pub(super) fn is_promising(&self) -> bool {
        self.samples.is_promising()
    }

    /// `None` if most would not shrink. Only the dictionaries that still have strings in the cache then go on.
    pub(super) fn if_promising(self, cache: &Cache) -> Option<Self> {
        if !self.samples.is_promising() {
            let mut state = self.learner.state();
            let plan = state.plan.clone().unwrap_or_default();
            state.adopt(plan.pruned(self.share, |one| {
                cache.dictionaries().any(|used| Arc::ptr_eq(one, used))
            }));
            // Such a lesson is cheap, and nothing else would notice a change.
            state.schedules[self.share.index()].note_result(true);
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
        let new = old.revised((self.share, &self.samples), known, self.learner.quota());
        let mut state = self.learner.state();
        // Otherwise it is to be forgotten.
        if state.schedules[self.share.index()].has_begun() {
            let has_changed = state.adopt(new);
            state.schedules[self.share.index()].note_result(has_changed);
        }
    }
}

impl Drop for Lesson {
    fn drop(&mut self) {
        self.learner.state().learning = None;
    }
}
