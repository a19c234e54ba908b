//! A node's memory: one budget for the items of all shards and for all buffers.
//!
//! ```text
//! limit = the shards' limits + buffers + free
//! ```
//! A shard takes free memory before it evicts, and a long buffer is [reserved](Budget::reserve) before it is allocated.
//! If nothing is free, whoever needs memory makes room: the shard with the oldest items gives up pages.
//!
//! A [reply](Budget::reserve_reply) is different, since a mistaken count must not empty the cache. It borrows from the
//! process's fixed base, and beyond that evicts very little.
//!
//! Where some items can't be evicted, the last free memory is a reserve. Only writes that belong together and have
//! [claimed](Budget::claim) it may use it, so that they are refused whole or run whole.

use std::sync::atomic::{AtomicBool, AtomicIsize, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock, Weak};

use fulmar_engine::limits::PAGE_BYTES;
use fulmar_engine::{Cache, Eviction, Need, Supply};

/// Buffers may take this much for which the items have not made room yet. It is a part of the process's fixed base.
pub const OVERDRAFT_BYTES_MAX: usize = 8 << 20;
/// Long replies may take this much of the base, with one, two, or more shards. The items never make room for that.
const LOANS_BYTES_MAX: [usize; 3] = [8 << 20, 12 << 20, 16 << 20];
/// What is left of the overdraft beside a whole loan.
const OVERDRAFT_BYTES_MIN: usize = 2 << 20;
/// A reply up to this length may use the overdraft as well.
const SHORT_REPLY_BYTES: usize = 1 << 20;
/// The replies that are on their way evict at most this fraction of the limit.
const REPLY_DIVISOR: usize = 32;
/// The reserve is this fraction of the limit, within these bounds.
const RESERVE_DIVISOR: usize = 32;
const RESERVE_BYTES: (usize, usize) = (2 << 20, 64 << 20);
/// With less free memory, a connection's next commands may use it up.
const FULL_BYTES: isize = 2 << 20;
/// What a stored argument takes beside its bytes and their rounding: half of an item's header and index entry.
const ARGUMENT_OVERHEAD_BYTES: usize = 32;
/// The values of [`size_of_item`].
const SIZES_COUNT: usize = 8 * (PAGE_BYTES.ilog2() as usize + 2);
/// More than a shard writes between two calls of [`Budget::collect_unused`].
const COLLECTED_BYTES: usize = 2 << 20;
/// The most pages that a shard empties before the oldest items are looked for again.
const PAGES_PER_STEP: usize = 8;

/// The engines of all shards.
pub trait Engines: Send + Sync {
    /// Calls `work` with the engine at this index, unless it is in use.
    fn visit(&self, place: usize, work: &mut dyn FnMut(&mut Cache));
}

/// The engines that the caller has in use.
pub trait Held {
    /// The engine at this index, if it is one of them.
    fn engine(&mut self, place: usize) -> Option<&mut Cache>;
}

impl Held for () {
    fn engine(&mut self, _: usize) -> Option<&mut Cache> {
        None
    }
}

/// Why there is no room for something.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shortage {
    /// Some room was made, and another call makes more.
    Shrinking,
    /// Shards that may have memory are in use.
    Busy,
    /// Nothing can be evicted.
    Full,
}

/// The memory of a node.
#[derive(Debug)]
pub struct Budget {
    limit: AtomicUsize,
    /// Negative while buffers are overdrawn, or after the limit was lowered.
    free: AtomicIsize,
    buffers: AtomicUsize,
    /// What long commands, replies and messages take on their way, in buffers or in shards.
    in_transit: AtomicUsize,
    /// What long replies have borrowed, and whether one has done so since the last tick.
    loan: AtomicUsize,
    is_loan_new: AtomicBool,
    /// The policy keeps some items.
    has_reserve: AtomicBool,
    /// A shard may have much more than it uses.
    has_unused: AtomicBool,
    /// What each shard could give back at the last tick.
    unused: Box<[AtomicUsize]>,
    /// What each shard could evict then.
    evictable: Box<[AtomicUsize]>,
    claimed: AtomicUsize,
    /// For each shard, the claims that include it.
    claims: Box<[AtomicUsize]>,
    engines: OnceLock<Weak<dyn Engines>>,
}

/// Memory of buffers, which returns to the budget when this is dropped.
#[derive(Debug)]
#[must_use]
pub struct Charge {
    budget: Arc<Budget>,
    bytes: usize,
    in_transit: usize,
}

/// The right of some shards to use the reserve, until this is dropped.
#[derive(Debug, Default)]
#[must_use]
pub struct Claim(Option<Claimed>);

#[derive(Debug)]
struct Claimed {
    budget: Arc<Budget>,
    bytes: usize,
    /// These bytes are beyond the limit.
    is_overdrawn: bool,
    places: Vec<usize>,
}

impl Budget {
    /// A budget of which the shards have nothing yet.
    pub fn new(limit: usize, shards_count: usize, eviction: Eviction) -> Arc<Self> {
        let budget = Self {
            limit: AtomicUsize::new(limit),
            free: AtomicIsize::new(limit.cast_signed()),
            buffers: AtomicUsize::new(0),
            in_transit: AtomicUsize::new(0),
            loan: AtomicUsize::new(0),
            is_loan_new: AtomicBool::new(false),
            has_reserve: AtomicBool::new(false),
            has_unused: AtomicBool::new(false),
            claimed: AtomicUsize::new(0),
            unused: (0..shards_count).map(|_| AtomicUsize::new(0)).collect(),
            evictable: (0..shards_count).map(|_| AtomicUsize::new(0)).collect(),
            claims: (0..shards_count).map(|_| AtomicUsize::new(0)).collect(),
            engines: OnceLock::new(),
        };
        budget.set_eviction(eviction);
        Arc::new(budget)
    }

    /// Supplies these engines, none of which is in use. They keep only what they need.
    pub fn supply(self: &Arc<Self>, engines: Weak<dyn Engines>) {
        self.engines.get_or_init(|| engines);
        for place in 0..self.shards_count() {
            self.with(place, &mut (), |cache| {
                cache.give_up(usize::MAX);
                self.free.fetch_sub(limit_of(cache).cast_signed(), Relaxed);
                let budget = Arc::clone(self);
                cache.set_supply(Box::new(ShardSupply { budget, place }));
            });
        }
    }

    /// The limit of the node.
    pub fn limit(&self) -> usize {
        self.limit.load(Relaxed)
    }

    /// More memory can be used at once. With less, room has to be made.
    pub fn set_limit(&self, bytes: usize) {
        let before = self.limit.swap(bytes, Relaxed);
        self.free
            .fetch_add(bytes.cast_signed() - before.cast_signed(), Relaxed);
    }

    /// Keeps a reserve if the policy needs one.
    pub fn set_eviction(&self, eviction: Eviction) {
        self.has_reserve.store(!eviction.may_lose(false), Relaxed);
    }

    /// The memory of all buffers.
    pub fn buffers_bytes(&self) -> usize {
        self.buffers.load(Relaxed)
    }

    /// Whether that is more than an eighth of the limit.
    pub(crate) fn has_many_buffers(&self) -> bool {
        self.buffers_bytes() > self.limit() / 8
    }

    /// What long commands, replies and messages take on their way. It ends by itself, so it is worth waiting for.
    pub fn in_transit_bytes(&self) -> usize {
        self.in_transit.load(Relaxed)
    }

    /// What any shard or buffer can take without an eviction; negative if room has to be made.
    pub fn available(&self) -> isize {
        self.free.load(Relaxed) - (self.reserve_bytes() + self.claimed.load(Relaxed)).cast_signed()
    }

    /// The memory of buffers for which the items have yet to make room.
    pub fn overdraft_bytes(&self) -> usize {
        self.uncovered_bytes().saturating_sub(self.loan_bytes())
    }

    /// What long replies have borrowed.
    pub fn loan_bytes(&self) -> usize {
        self.loan.load(Relaxed)
    }

    /// The buffers that must not decide whether a write fails, since they come and go.
    fn passing_bytes(&self) -> usize {
        self.buffers_bytes()
            .min(OVERDRAFT_BYTES_MAX + self.loan_bytes())
    }

    fn loan_bytes_max(&self) -> usize {
        LOANS_BYTES_MAX[self.shards_count().clamp(1, LOANS_BYTES_MAX.len()) - 1]
    }

    /// The bound on the loan and the overdraft together. The reserve adds to it, since it is mostly unused.
    fn uncovered_bytes_max(&self) -> usize {
        self.loan_bytes_max() + OVERDRAFT_BYTES_MIN + self.reserve_bytes().min(RESERVE_BYTES.0)
    }

    fn uncovered_bytes(&self) -> usize {
        self.available()
            .min(0)
            .unsigned_abs()
            .min(self.buffers_bytes())
    }

    /// The number of shards.
    pub fn shards_count(&self) -> usize {
        self.claims.len()
    }

    fn reserve_bytes(&self) -> usize {
        if !self.has_reserve.load(Relaxed) {
            return 0;
        }
        let (limit, (least, most)) = (self.limit(), RESERVE_BYTES);
        (limit / RESERVE_DIVISOR).clamp(least, most).min(limit / 8)
    }

    // --- buffers ---

    /// Counts buffers that are too short to be reserved first.
    pub fn charge(self: &Arc<Self>, bytes: usize) -> Charge {
        let mut charge = Charge {
            budget: Arc::clone(self),
            bytes: 0,
            in_transit: 0,
        };
        charge.set(bytes);
        charge
    }

    /// Reserves memory for a buffer, and makes room for it. All buffers together get three quarters of the limit.
    ///
    /// # Errors
    /// There is no room now.
    pub fn reserve(
        self: &Arc<Self>,
        bytes: usize,
        held: &mut dyn Held,
    ) -> Result<Charge, Shortage> {
        // Charged first, so that two callers can't count on the same free memory.
        let charge = self.charge(bytes);
        if self.buffers_bytes() > (self.limit() / 4 * 3).max(OVERDRAFT_BYTES_MAX) {
            return Err(Shortage::Full);
        }
        self.limit_overdraft(held).map(|()| charge)
    }

    /// Reserves memory for a reply: what is free, then the loan, and then, if it `may_evict`, a little of the items'.
    ///
    /// # Errors
    /// That is not enough. Nothing was evicted, unless shards are in use.
    pub fn reserve_reply(
        self: &Arc<Self>,
        bytes: usize,
        may_evict: bool,
        held: &mut dyn Held,
    ) -> Result<Charge, Shortage> {
        let spare = self.spare_bytes(bytes.saturating_sub(self.loan_bytes_max()), held);
        let evicted_max = usize::from(may_evict)
            * (self.limit() / REPLY_DIVISOR)
                .saturating_sub(self.buffers_bytes().saturating_sub(self.loan_bytes_max()));
        // A short one is served even while a long one has the loan.
        let lent_max = if bytes <= SHORT_REPLY_BYTES {
            self.uncovered_bytes_max()
        } else {
            self.loan_bytes_max()
        };
        if bytes > (lent_max + evicted_max).saturating_add_signed(spare) {
            if crate::Bug::EvictsForLongReply.is_on() {
                let _ = self.make_room(self.limit().cast_signed(), usize::MAX, held);
            }
            return Err(Shortage::Full);
        }
        let charge = self.borrow(bytes);
        self.limit_overdraft(held).map(|()| charge)
    }

    /// The same for the next part of a reply whose length is not known.
    ///
    /// # Errors
    /// The buffers have all that replies may take.
    pub fn reserve_reply_part(
        self: &Arc<Self>,
        bytes: usize,
        held: &mut dyn Held,
    ) -> Result<Charge, Shortage> {
        let is_modest = self.buffers_bytes() < self.loan_bytes_max() + self.limit() / REPLY_DIVISOR;
        // The buffers of the link that brings it are not a part of the loan.
        let owed_max = self.loan_bytes_max() + OVERDRAFT_BYTES_MIN / 2;
        match is_modest || self.spare_bytes(0, held) > -owed_max.cast_signed() {
            true => self.reserve_reply(bytes, true, held),
            false => Err(Shortage::Full),
        }
    }

    /// What is available or unused in the shards. It looks no further once it has found `wanted`.
    fn spare_bytes(&self, wanted: usize, held: &mut dyn Held) -> isize {
        let (mut spare, mut places) = (self.available(), 0..self.shards_count());
        while spare.saturating_sub_unsigned(wanted) < 0
            && let Some(place) = places.next()
        {
            let lacking = spare.saturating_sub_unsigned(wanted).unsigned_abs();
            spare += self
                .with(place, held, |cache| cache.reclaim_dead(lacking))
                .unwrap_or(0)
                .cast_signed();
        }
        // After the limit was lowered, the items owe more than the buffers.
        spare.max(-self.buffers_bytes().cast_signed())
    }

    /// About the longest reply that could be reserved now. This asks no shard.
    pub fn reply_room(&self) -> usize {
        let sum = |all: &[AtomicUsize]| all.iter().map(|bytes| bytes.load(Relaxed)).sum::<usize>();
        let evictable = if self.has_reserve() {
            sum(&self.evictable)
        } else {
            usize::MAX
        };
        (self.loan_bytes_max() + evictable.min(self.limit() / REPLY_DIVISOR) + sum(&self.unused))
            .saturating_add_signed(self.available())
            .max(SHORT_REPLY_BYTES)
    }

    /// Keeps what [`reply_room`](Self::reply_room) needs to know of a shard.
    pub(crate) fn observe(&self, place: usize, cache: &Cache) {
        self.unused[place].store(cache.unused_bytes(), Relaxed);
        self.evictable[place].store(cache.evictable_bytes(), Relaxed);
    }

    /// Counts a reply that has the only copy of something, whether there is room or not.
    pub fn force_reply(self: &Arc<Self>, bytes: usize, held: &mut dyn Held) -> Charge {
        let charge = self.borrow(bytes);
        let _ = self.limit_overdraft(held);
        charge
    }

    fn borrow(self: &Arc<Self>, bytes: usize) -> Charge {
        if self.available() < (bytes + self.loan_bytes_max()).cast_signed() && bytes > 0 {
            // Its buffer is somewhat larger than estimated.
            let loan = (self.uncovered_bytes() + 2 * bytes).min(self.loan_bytes_max());
            self.is_loan_new.store(true, Relaxed);
            self.loan.fetch_max(loan, Relaxed);
        }
        self.charge(bytes)
    }

    /// Ends the loans of the replies that were sent. To be called once a tick.
    pub(crate) fn settle_loan(&self) {
        if !self.is_loan_new.swap(false, Relaxed) {
            self.loan.fetch_min(self.uncovered_bytes(), Relaxed);
        }
    }

    /// Makes room for the buffers beyond [`OVERDRAFT_BYTES_MAX`].
    ///
    /// # Errors
    /// There is none now.
    pub fn limit_overdraft(&self, held: &mut dyn Held) -> Result<(), Shortage> {
        let allowed = OVERDRAFT_BYTES_MAX.min(self.uncovered_bytes_max() - self.loan_bytes());
        match self.overdraft_bytes().saturating_sub(allowed) {
            0 => Ok(()),
            // After the limit was lowered, the items owe more than that.
            lacking => self.make_room(self.available() + lacking.cast_signed(), usize::MAX, held),
        }
    }

    // --- writes that belong together ---

    /// Whether writes can fail for lack of memory, so that those that belong together need a claim.
    #[inline]
    pub fn has_reserve(&self) -> bool {
        self.has_reserve.load(Relaxed)
    }

    /// Whether the next writes may find no memory, since little is free and some items can't be evicted.
    #[inline]
    pub fn is_full(&self) -> bool {
        self.has_reserve() && self.available() < FULL_BYTES
    }

    /// The most memory that arguments of these lengths need when they are stored. Each size may need a new page in each
    /// shard.
    pub fn bytes_to_store(&self, lengths: impl Iterator<Item = usize>) -> usize {
        let (mut bytes, mut pages_counts) = (0, [0; SIZES_COUNT]);
        for length in lengths {
            bytes += length + length / 4 + ARGUMENT_OVERHEAD_BYTES;
            // Names, options and most keys are that short. Half of the reserve has their pages.
            if length >= ARGUMENT_OVERHEAD_BYTES {
                let count = &mut pages_counts[size_of_item(length.min(PAGE_BYTES))];
                *count = self.shards_count().min(*count + 1);
            }
        }
        bytes + pages_counts.iter().sum::<usize>() * PAGE_BYTES
    }

    /// Makes sure that the held shards can store `bytes` and half of the reserve; `None` if they can't.
    pub fn claim(self: &Arc<Self>, bytes: usize, held: &mut dyn Held) -> Option<Claim> {
        self.claim_down_to(bytes, self.reserve_bytes() / 2, held)
    }

    /// The same for writes that free memory first, and get a quarter of the reserve.
    pub fn claim_rest(self: &Arc<Self>, bytes: usize, held: &mut dyn Held) -> Option<Claim> {
        self.claim_down_to(bytes, self.reserve_bytes() / 4 * 3, held)
    }

    /// Lets the held shards use what is left of the reserve, for writes that drain the memory.
    pub fn claim_all(self: &Arc<Self>, held: &mut dyn Held) -> Claim {
        self.overdraw(0, held)
    }

    /// The same and `bytes` beyond the limit, for a value that moves. Its old place must be freed at once.
    pub(crate) fn overdraw(self: &Arc<Self>, bytes: usize, held: &mut dyn Held) -> Claim {
        let owed = self.free.load(Relaxed).min(0).unsigned_abs();
        let bytes = if bytes > 0 { bytes + owed } else { 0 };
        let claim = self.new_claim(bytes, true, self.places_of(held));
        self.free.fetch_add(bytes.cast_signed(), Relaxed);
        claim
    }

    /// Whether so much of the reserve is in use that nothing new may be stored, not even in gaps of the pages that came
    /// from it. Otherwise producers would keep these pages, until consumers can't work.
    pub fn is_reserve_low(&self, held: &mut dyn Held) -> bool {
        let least = -(self.reserve_bytes() / 2 + self.passing_bytes() + self.claimed.load(Relaxed))
            .cast_signed();
        self.make_room(least, PAGES_PER_STEP, held) == Err(Shortage::Full)
    }

    fn places_of(&self, held: &mut dyn Held) -> Vec<usize> {
        (0..self.shards_count())
            .filter(|&place| held.engine(place).is_some())
            .collect()
    }

    fn new_claim(self: &Arc<Self>, bytes: usize, is_overdrawn: bool, places: Vec<usize>) -> Claim {
        self.claimed.fetch_add(bytes, Relaxed);
        for &place in &places {
            self.claims[place].fetch_add(1, Relaxed);
        }
        let budget = Arc::clone(self);
        Claim(Some(Claimed {
            budget,
            bytes,
            is_overdrawn,
            places,
        }))
    }

    /// `used_max` is how much of the reserve others may have used.
    fn claim_down_to(
        self: &Arc<Self>,
        bytes: usize,
        used_max: usize,
        held: &mut dyn Held,
    ) -> Option<Claim> {
        if !self.has_reserve() {
            return Some(Claim(None));
        }
        let places = self.places_of(held);
        // It is a part of a transaction or a script.
        let is_claimed = |&place: &usize| self.claims[place].load(Relaxed) > 0;
        if !places.is_empty() && places.iter().all(is_claimed) {
            return Some(Claim(None));
        }
        let claim = self.new_claim(bytes, false, places);
        let least = -(used_max + self.passing_bytes()).cast_signed();
        self.make_room(least, usize::MAX, held).ok().map(|()| claim)
    }

    // --- making room ---

    /// Notes that a shard may have much more memory than it uses.
    pub(crate) fn note_unused(&self) {
        self.has_unused.store(true, Relaxed);
    }

    /// Takes some of that back if little is free, so that no other shard evicts meanwhile. To be called between writes.
    /// It goes step by step, since the shard may need its pages again, and returning them to the system takes time.
    #[inline]
    pub fn collect_unused(&self, held: &mut dyn Held) {
        if self.has_unused.load(Relaxed) && self.available() < COLLECTED_BYTES.cast_signed() {
            self.collect(held);
        }
    }

    #[cold]
    fn collect(&self, held: &mut dyn Held) {
        let collect = |cache: &mut Cache| {
            let bytes = if has_unused(cache) {
                cache.give_up(COLLECTED_BYTES)
            } else {
                0
            };
            self.free.fetch_add(bytes.cast_signed(), Relaxed);
            bytes > 0
        };
        let mut may_have_more = false;
        for place in 0..self.shards_count() {
            may_have_more |= self.with(place, held, collect) != Some(false);
            if self.available() >= COLLECTED_BYTES.cast_signed() {
                return;
            }
        }
        self.has_unused.store(may_have_more, Relaxed);
    }

    /// Takes memory from the shards until `wanted` is [available](Self::available): first what is free, and then at
    /// most `pages_max` pages with the oldest items.
    ///
    /// # Errors
    /// There is less.
    pub fn make_room(
        &self,
        wanted: isize,
        pages_max: usize,
        held: &mut dyn Held,
    ) -> Result<(), Shortage> {
        let lacking = || (wanted - self.available()).max(0).unsigned_abs();
        let take_free = |cache: &mut Cache| {
            let bytes = cache.give_up(lacking());
            self.free.fetch_add(bytes.cast_signed(), Relaxed);
            bytes > 0
        };
        let (mut pages_left, mut by_age, mut exhausted) = (pages_max, Vec::new(), Vec::new());
        while lacking() > 0 {
            if pages_left == 0 {
                return Err(Shortage::Shrinking);
            }
            let mut has_taken = false;
            by_age.clear();
            for place in (0..self.shards_count()).filter(|place| !exhausted.contains(place)) {
                self.with(place, held, |cache| {
                    has_taken |= take_free(cache);
                    by_age.push((cache.oldest_idle_bytes(), place));
                });
            }
            if has_taken {
                pages_left -= 1;
                continue;
            }
            let Some(&(_, oldest)) = by_age.iter().max() else {
                return Err(if exhausted.len() == self.shards_count() {
                    Shortage::Full
                } else {
                    Shortage::Busy
                });
            };
            let pages_count = pages_left
                .min(PAGES_PER_STEP)
                .min(lacking().div_ceil(PAGE_BYTES));
            let empty = |cache: &mut Cache| {
                (0..pages_count).all(|_| {
                    cache.empty_page() && (take_free(cache) || cache.evictable_bytes() > 0)
                })
            };
            match self.with(oldest, held, empty) {
                Some(true) => pages_left -= pages_count,
                _ => exhausted.push(oldest),
            }
        }
        Ok(())
    }

    /// Calls `work` with the engine at this index, unless somebody else has it in use.
    pub(crate) fn with<R>(
        &self,
        place: usize,
        held: &mut dyn Held,
        work: impl FnOnce(&mut Cache) -> R,
    ) -> Option<R> {
        if let Some(cache) = held.engine(place) {
            return Some(work(cache));
        }
        let (mut work, mut result) = (Some(work), None);
        let engines = self.engines.get()?.upgrade()?;
        engines.visit(place, &mut |cache| {
            result = work.take().map(|work| work(cache));
        });
        result
    }

    /// Takes at most `bytes_max`, so that `floor` stays free.
    fn take(&self, bytes_max: usize, floor: isize) -> usize {
        let mut taken = 0;
        let take = |free: isize| {
            // When little is left, no shard takes what the others will need.
            let above = (free - floor).max(0).unsigned_abs();
            taken = (above / (2 * self.shards_count()))
                .max(PAGE_BYTES)
                .min(bytes_max);
            (taken <= above).then(|| free - taken.cast_signed())
        };
        self.free
            .fetch_update(Relaxed, Relaxed, take)
            .map_or(0, |_| taken)
    }
}

impl Claim {
    /// Lets it cover a shard that was not held when it was made.
    pub fn include(&mut self, place: usize) {
        if let Some(Claimed { budget, places, .. }) = &mut self.0 {
            budget.claims[place].fetch_add(1, Relaxed);
            places.push(place);
        }
    }
}

impl Charge {
    /// How much it is.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Changes it, whether there is room or not.
    pub fn set(&mut self, bytes: usize) {
        let more = bytes.wrapping_sub(std::mem::replace(&mut self.bytes, bytes));
        self.budget.buffers.fetch_add(more, Relaxed);
        self.budget.free.fetch_sub(more.cast_signed(), Relaxed);
    }

    /// How much of the memory in transit is its owner's.
    pub fn in_transit(&self) -> usize {
        self.in_transit
    }

    /// Changes that.
    pub fn set_in_transit(&mut self, bytes: usize) {
        let more = bytes.wrapping_sub(std::mem::replace(&mut self.in_transit, bytes));
        self.budget.in_transit.fetch_add(more, Relaxed);
    }

    /// Adds the buffers of another to it.
    pub fn merge(&mut self, mut other: Self) {
        self.bytes += std::mem::take(&mut other.bytes);
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.set(0);
        self.set_in_transit(0);
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        if let Some(Claimed {
            budget,
            bytes,
            is_overdrawn,
            places,
        }) = &self.0
        {
            if *is_overdrawn {
                budget.free.fetch_sub(bytes.cast_signed(), Relaxed);
            }
            budget.claimed.fetch_sub(*bytes, Relaxed);
            for &place in places {
                budget.claims[place].fetch_sub(1, Relaxed);
            }
        }
    }
}

/// The budget as one shard's engine sees it.
struct ShardSupply {
    budget: Arc<Budget>,
    place: usize,
}

impl Supply for ShardSupply {
    fn take(&mut self, bytes_max: usize, need: Need) -> usize {
        let budget = &*self.budget;
        let floor = (budget.reserve_bytes() + budget.claimed.load(Relaxed)).cast_signed();
        if need == Need::Growth {
            return budget.take(bytes_max, floor);
        }
        let buffers = budget.passing_bytes().cast_signed();
        let has_claim = budget.claims[self.place].load(Relaxed) > 0;
        let _ = budget.make_room(PAGE_BYTES.cast_signed() - buffers, usize::MAX, &mut ());
        budget.take(
            PAGE_BYTES.min(bytes_max),
            if has_claim { 0 } else { floor } - buffers,
        )
    }

    fn free_bytes(&self) -> usize {
        self.budget.available().max(0).unsigned_abs()
    }
}

pub(crate) fn limit_of(cache: &Cache) -> usize {
    usize::try_from(cache.stats().memory_bytes_max).expect("64 bits")
}

/// Whether a shard has more free memory than it would keep for its next writes.
pub(crate) fn has_unused(cache: &Cache) -> bool {
    cache.free_bytes() > (limit_of(cache) / 8).max(2 * PAGE_BYTES)
}

/// Divides lengths of at least 8 about as finely as the slab classes do: eight steps from one power of two to the next.
fn size_of_item(length: usize) -> usize {
    let power = length.ilog2() as usize;
    8 * power + (length >> (power - 3)) - 8
}

#[cfg(test)]
mod tests {
    use fulmar_engine::{Config, Expiry, KeyHasher, Time};

    use super::*;

    impl Held for Cache {
        fn engine(&mut self, _: usize) -> Option<&mut Cache> {
            Some(self)
        }
    }

    #[test]
    fn the_room_for_a_reply_includes_what_a_volatile_policy_may_evict() {
        let room_with = |expiry| {
            let mut config = Config::new(8 << 20, KeyHasher::new([1, 2, 3, 4]));
            config.eviction = Eviction::VolatileLru;
            let budget = Budget::new(64 << 20, 1, config.eviction);
            let mut cache = Cache::new(config).expect("sane limits");
            for name in (0..10_000_u32).map(u32::to_le_bytes) {
                let _ = cache.set(&cache.key(&name), &[7; 1_000], expiry, Time(0));
            }
            budget.observe(0, &cache);
            budget.reply_room() - cache.unused_bytes()
        };
        assert_eq!(
            room_with(Expiry::At(Time(9_000))) - room_with(Expiry::Never),
            2 << 20
        );
    }

    /// A core does not sleep while room is being made.
    #[test]
    fn a_shard_with_nothing_to_evict_is_not_shrinking() {
        let mut config = Config::new(4 << 20, KeyHasher::new([1, 2, 3, 4]));
        config.eviction = Eviction::Never;
        let mut cache = Cache::new(config).expect("sane limits");
        for name in (0..10_000_u32).map(u32::to_le_bytes) {
            let _ = cache.set(&cache.key(&name), &[7; 1_000], Expiry::Never, Time(0));
        }
        let budget = Budget::new(0, 1, Eviction::Never);
        assert_eq!(
            budget.make_room(1 << 20, 2, &mut cache),
            Err(Shortage::Full)
        );
    }
}
