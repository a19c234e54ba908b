//! Who holds each shard's token, who waits for it, and how they tell each other. `model.rs` checks all interleavings.
//!
//! ```text
//! state:  the first in the queue u16 | the holder u16
//! ```
//!
//! # Invariants
//! 1. A token has one holder at most.
//! 2. While somebody has reserved it, only the core with the oldest ticket can take it, and guests.
//! 3. All queues are in the order of the same tickets. So the oldest is the first wherever it waits, and there is no deadlock.
//! 4. That core gets a signal when the token is free for it. Holder and queue share one word, so none is lost.

use std::collections::BTreeSet;
use std::sync::PoisonError;
use std::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed, Release};

use fulmar_cluster::ShardIndex;

use super::sync::{
    AtomicBool, AtomicU8, AtomicU32, AtomicU64, AtomicUsize, Mutex, MutexGuard, SPINS_MAX,
};

const HOLDER: u32 = 0xFFFF;
const FIRST_SHIFT: u32 = 16;

const AWAKE: u8 = 0;
const SIGNALLED: u8 = 1;
const ASLEEP: u8 = 2;

/// Who takes a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Taker(u32);

impl Taker {
    /// Needs a shard only for a moment and can't wait, so it goes ahead of the queue.
    pub(crate) const GUEST: Self = Self(HOLDER);

    #[inline]
    pub(crate) fn core(own: ShardIndex) -> Self {
        Self(u32::from(own.0) + 1)
    }
}

/// For how long a token is taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Hold {
    /// For some commands at most.
    Brief,
    /// By a script that runs over several turns.
    Long,
    /// By a script that has run for so long that commands must not wait for it.
    Blocked,
}

/// How a ticket stands in one queue.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Standing {
    /// The token is kept for it once the older ones have had it.
    Reserving,
    /// It keeps its place, but lets others pass: it has a long wait elsewhere.
    Aside,
    /// It waits for a lock, and reserves the token when one [ends](Latches::unpark). Meanwhile it may also stand aside.
    Parked {
        is_aside: bool,
    },
    Gone,
}

/// Other cores write these, so each has its own pair of cache lines.
#[derive(Default)]
#[repr(align(128))]
struct Line<T>(T);

#[derive(Default)]
struct Latch {
    state: Line<AtomicU32>,
    /// A [`Hold`]. It is read often and rarely written.
    hold: Line<AtomicU8>,
    queue: Line<Mutex<Queue>>,
}

/// A ticket stands for a waiting command or chore, so their number is bounded like that of connections.
#[derive(Default)]
struct Queue {
    reserving: BTreeSet<(u64, Taker)>,
    aside: BTreeSet<(u64, Taker)>,
    parked: BTreeSet<(u64, Taker)>,
    unlocks_count: u64,
}

/// Those of one node.
#[derive(Default)]
pub(crate) struct Latches {
    by_shard: Box<[Latch]>,
    /// By core, and for the control thread.
    signals: Box<[Line<AtomicU8>]>,
    /// The cores that were asleep at their signal.
    sleepers: Line<Mutex<Vec<u32>>>,
    has_sleepers: Line<AtomicBool>,
    next_ticket: Line<AtomicU64>,
    long_holds_count: Line<AtomicUsize>,
}

impl Latches {
    pub(super) fn new(shards_count: usize) -> Self {
        Self {
            by_shard: (0..shards_count).map(|_| Latch::default()).collect(),
            signals: (0..=shards_count).map(|_| Line::default()).collect(),
            ..Self::default()
        }
    }

    // --- tokens ---

    #[inline]
    pub(super) fn try_take(&self, shard: usize, taker: Taker) -> bool {
        let state = &self.by_shard[shard].state.0;
        state.compare_exchange(0, taker.0, Acquire, Relaxed).is_ok() || try_contended(state, taker)
    }

    #[inline]
    pub(super) fn release(&self, shard: usize, taker: Taker) {
        let state = self.by_shard[shard].state.0.fetch_sub(taker.0, Release);
        debug_assert_eq!(state & HOLDER, taker.0, "only its holder releases a token");
        if state > HOLDER {
            self.signal(Taker(state >> FIRST_SHIFT));
        }
    }

    /// Whether a token is free, and reserved for this core.
    pub(super) fn is_ready_for(&self, shard: ShardIndex, taker: Taker) -> bool {
        self.by_shard[shard.index()].state.0.load(Relaxed) == taker.0 << FIRST_SHIFT
    }

    #[inline]
    pub(super) fn hold(&self, shard: ShardIndex) -> Hold {
        match self.by_shard[shard.index()].hold.0.load(Relaxed) {
            0 => Hold::Brief,
            1 => Hold::Long,
            _ => Hold::Blocked,
        }
    }

    /// For the holder. All who wait get a signal if this is news.
    pub(super) fn set_hold(&self, shard: ShardIndex, hold: Hold) {
        match (self.hold(shard), hold) {
            (before, _) if before == hold => return,
            (Hold::Brief, _) => _ = self.long_holds_count.0.fetch_add(1, Relaxed),
            (_, Hold::Brief) => _ = self.long_holds_count.0.fetch_sub(1, Relaxed),
            _ => {}
        }
        let latch = &self.by_shard[shard.index()];
        latch.hold.0.store(hold as u8, Relaxed);
        let queue = lock(&latch.queue);
        queue
            .reserving
            .iter()
            .chain(&queue.aside)
            .for_each(|&(_, taker)| self.signal(taker));
    }

    pub(super) fn long_holds_count(&self) -> usize {
        self.long_holds_count.0.load(Relaxed)
    }

    // --- queues ---

    pub(super) fn draw_ticket(&self) -> u64 {
        self.next_ticket.0.fetch_add(1, Relaxed)
    }

    pub(super) fn set_standing(&self, shard: ShardIndex, ticket: (u64, Taker), standing: Standing) {
        let latch = &self.by_shard[shard.index()];
        let mut queue = lock(&latch.queue);
        queue.reserving.remove(&ticket);
        queue.aside.remove(&ticket);
        queue.parked.remove(&ticket);
        queue
            .parked
            .extend(matches!(standing, Standing::Parked { .. }).then_some(ticket));
        match standing {
            Standing::Reserving => _ = queue.reserving.insert(ticket),
            Standing::Aside | Standing::Parked { is_aside: true } => _ = queue.aside.insert(ticket),
            _ => queue
                .aside
                .first()
                .into_iter()
                .for_each(|&(_, next)| self.signal(next)),
        }
        self.publish_first(latch, &queue);
    }

    /// For the holder, when a lock has ended. So nobody gets the token before those who have waited for that.
    pub(super) fn unpark(&self, shard: ShardIndex) {
        let latch = &self.by_shard[shard.index()];
        let queue = &mut *lock(&latch.queue);
        queue.reserving.append(&mut queue.parked);
        queue.unlocks_count += 1;
        self.publish_first(latch, queue);
    }

    pub(super) fn unlocks_count(&self, shard: ShardIndex) -> u64 {
        lock(&self.by_shard[shard.index()].queue).unlocks_count
    }

    pub(super) fn is_parked(&self, shard: ShardIndex, ticket: (u64, Taker)) -> bool {
        lock(&self.by_shard[shard.index()].queue)
            .parked
            .contains(&ticket)
    }

    fn publish_first(&self, latch: &Latch, queue: &Queue) {
        let first = queue.reserving.first().map_or(0, |(_, taker)| taker.0);
        let replace = |state: u32| {
            (state >> FIRST_SHIFT != first).then_some(first << FIRST_SHIFT | state & HOLDER)
        };
        match latch
            .state
            .0
            .try_update(Relaxed, Relaxed, replace)
            .map(|state| state & HOLDER)
        {
            Ok(0) if first != 0 => self.signal(Taker(first)),
            // So that it hands over at the end of its command.
            Ok(holder @ 1..HOLDER) if first != 0 => self.signal(Taker(holder)),
            _ => {}
        }
    }

    /// Whether a shard's queue has an older ticket.
    pub(super) fn has_older(&self, shard: ShardIndex, ticket: u64) -> bool {
        let queue = lock(&self.by_shard[shard.index()].queue);
        [&queue.reserving, &queue.aside]
            .iter()
            .any(|all| all.first().is_some_and(|&(oldest, _)| oldest < ticket))
    }

    // --- signals ---

    #[inline]
    fn signal_of(&self, core: Taker) -> &AtomicU8 {
        &self.signals[core.0 as usize - 1].0
    }

    /// Asks a core to look at what it waits for. If it sleeps, it is among the [sleepers](Self::take_sleepers).
    #[cold]
    pub(crate) fn signal(&self, core: Taker) {
        if self.signal_of(core).swap(SIGNALLED, AcqRel) == ASLEEP {
            let mut sleepers = lock(&self.sleepers);
            sleepers.push(core.0 - 1);
            self.has_sleepers.0.store(true, Relaxed);
        }
    }

    /// The cores that must be woken. Each thread that may have given a signal asks before it pauses.
    #[inline]
    pub(crate) fn take_sleepers(&self) -> Option<Vec<u32>> {
        self.has_sleepers.0.load(Relaxed).then(|| {
            let mut sleepers = lock(&self.sleepers);
            self.has_sleepers.0.store(false, Relaxed);
            std::mem::take(&mut *sleepers)
        })
    }

    /// A core's own end of its signals.
    pub(crate) fn receiver(&self, core: Taker) -> Signal<'_> {
        Signal(self.signal_of(core))
    }
}

#[derive(Clone, Copy)]
pub(crate) struct Signal<'n>(&'n AtomicU8);

impl Signal<'_> {
    #[inline]
    pub(crate) fn is_set(self) -> bool {
        self.0.load(Relaxed) == SIGNALLED
    }

    /// To be called before the core looks.
    pub(crate) fn clear(self) {
        self.0.swap(AWAKE, AcqRel);
    }

    /// False if it must not sleep. It counts as asleep until its next signal, so a core without any only reads here.
    #[inline]
    pub(crate) fn fall_asleep(self) -> bool {
        self.0.load(Relaxed) == ASLEEP
            || self
                .0
                .compare_exchange(AWAKE, ASLEEP, AcqRel, Relaxed)
                .is_ok()
    }
}

#[cold]
fn try_contended(state: &AtomicU32, taker: Taker) -> bool {
    for _ in 0..SPINS_MAX {
        let seen = state.load(Relaxed);
        if taker != Taker::GUEST && ![0, taker.0].contains(&(seen >> FIRST_SHIFT)) {
            return false;
        }
        if seen & HOLDER == 0
            && state
                .compare_exchange(seen, seen | taker.0, Acquire, Relaxed)
                .is_ok()
        {
            return true;
        }
        std::hint::spin_loop();
    }
    false
}

fn lock<T>(line: &Line<Mutex<T>>) -> MutexGuard<'_, T> {
    line.0.lock().unwrap_or_else(PoisonError::into_inner)
}
