//! Moves memory between the budget and the shards' engines.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};

use fulmar_engine::limits::PAGE_BYTES;
use fulmar_engine::{Cache, Need, ShareId, Supply};

use super::{Budget, WORKING_BYTES};
use crate::Shard;

/// More than a shard writes between two calls of [`Budget::collect_unused`].
const COLLECTED_BYTES: usize = 2 << 20;
/// The most pages that a shard empties before the oldest items are looked for again.
pub(super) const PAGES_PER_STEP: usize = 8;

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

impl Budget {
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

    /// Keeps what [`reply_room`](Self::reply_room) needs to know of a shard.
    pub(crate) fn observe(&self, place: usize, cache: &Cache) {
        self.unused[place].store(cache.unused_bytes(), Relaxed);
        self.evictable[place].store(cache.evictable_bytes(), Relaxed);
        self.are_calm[place].store(cache.is_calm(), Relaxed);
    }

    /// What is available or unused in the shards. It looks no further once it has found `wanted`.
    pub fn spare_bytes(&self, wanted: usize, held: &mut dyn Held) -> isize {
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

    /// Notes that a shard may have much more memory than it uses.
    pub(crate) fn note_unused(&self) {
        self.has_unused.store(true, Relaxed);
    }

    /// The same if this engine has, and there is another that could use it.
    pub(crate) fn note_if_unused(&self, cache: &Cache) {
        if self.shards_count() > 1 && has_unused(cache) {
            self.note_unused();
        }
    }

    /// Takes some of that back if little is free, so that no other shard evicts meanwhile. To be called between writes.
    /// It goes step by step, since the shard may need its pages again, and returning them to the system takes time.
    #[inline]
    pub fn collect_unused(&self, held: &mut dyn Held) {
        if self.has_unused.load(Relaxed) && self.is_nearly_used_up() {
            self.collect(held);
        }
    }

    /// All shards may be written at once.
    fn is_nearly_used_up(&self) -> bool {
        self.available() < (COLLECTED_BYTES * self.shards_count()).cast_signed()
    }

    #[cold]
    fn collect(&self, held: &mut dyn Held) {
        let collect =
            |cache: &mut Cache| has_unused(cache) && self.take_free(cache, COLLECTED_BYTES);
        let mut may_have_more = false;
        for place in 0..self.shards_count() {
            may_have_more |= self.with(place, held, collect) != Some(false);
            if !self.is_nearly_used_up() {
                return;
            }
        }
        self.has_unused.store(may_have_more, Relaxed);
    }

    /// Takes at most so much of a shard's free memory; false if it has none.
    pub(super) fn take_free(&self, cache: &mut Cache, bytes_max: usize) -> bool {
        let bytes = cache.give_up(bytes_max);
        self.free.fetch_add(bytes.cast_signed(), Relaxed);
        bytes > 0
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
        self.make_room_among(&|_| true, wanted, pages_max, held)
    }

    /// The same with only some of the shards. The others count as busy.
    pub(super) fn make_room_among(
        &self,
        may_give: &dyn Fn(&Cache) -> bool,
        wanted: isize,
        pages_max: usize,
        held: &mut dyn Held,
    ) -> Result<(), Shortage> {
        self.make_room_in_order(may_give, Cache::is_calm, wanted, pages_max, held)
    }

    /// The same. Shards for which `goes_first` is true evict first, even if others have older items.
    pub(crate) fn make_room_in_order(
        &self,
        may_give: &dyn Fn(&Cache) -> bool,
        goes_first: fn(&Cache) -> bool,
        wanted: isize,
        pages_max: usize,
        held: &mut dyn Held,
    ) -> Result<(), Shortage> {
        let lacking = || (wanted - self.available()).max(0).unsigned_abs();
        let take_free = |cache: &mut Cache| self.take_free(cache, lacking());
        // A page of stubs stands for megabytes on flash, so it is not given up for buffers that come and go.
        let spares = |cache: &Cache| cache.has_only_stubs() && self.lacks_only_for_buffers();
        let (mut pages_left, mut by_age, mut exhausted) = (pages_max, Vec::new(), Vec::new());
        while lacking() > 0 {
            if pages_left == 0 {
                return Err(Shortage::Shrinking);
            }
            let mut has_taken = false;
            by_age.clear();
            for place in (0..self.shards_count()).filter(|place| !exhausted.contains(place)) {
                // The command that holds it has begun under its rules, and may need the room.
                let is_held = held.engine(place).is_some();
                self.with(place, held, |cache| {
                    self.are_calm[place].store(cache.is_calm(), Relaxed);
                    if may_give(cache) && (is_held || self.has_current_rules(cache)) {
                        has_taken |= take_free(cache);
                        let rank = (
                            !cache.has_only_stubs(),
                            goes_first(cache),
                            cache.oldest_idle_bytes(),
                        );
                        by_age.push((rank, place));
                    }
                });
            }
            if has_taken {
                pages_left -= 1;
                continue;
            }
            let Some(&(.., oldest)) = by_age.iter().max() else {
                return Err(if exhausted.len() == self.shards_count() {
                    Shortage::Full
                } else {
                    Shortage::Busy
                });
            };
            let pages_count = pages_left
                .min(PAGES_PER_STEP)
                .min(lacking().div_ceil(PAGE_BYTES));
            // One long victim frees many pages.
            let empty = |cache: &mut Cache| {
                let had_only_stubs = cache.has_only_stubs();
                for _ in 0..pages_count {
                    // With its last value it has lost its rank.
                    if lacking() == 0
                        || !may_give(cache)
                        || cache.has_only_stubs() != had_only_stubs
                    {
                        break;
                    }
                    if spares(cache)
                        || !cache.empty_page()
                        || !take_free(cache) && cache.evictable_bytes() == 0 && !cache.has_garbage()
                    {
                        return false;
                    }
                }
                true
            };
            match self.with(oldest, held, empty) {
                Some(true) => pages_left -= pages_count,
                _ => exhausted.push(oldest),
            }
        }
        Ok(())
    }

    /// Takes a step towards a deferred lower limit with what a shard can spare; false if there is none to take.
    pub fn repay_deferred(&self, shard: &mut Shard) -> bool {
        if self.deferred_bytes() == 0 {
            return false;
        }
        let cache = &mut shard.cache;
        let has_gathered = cache.free_bytes() == 0 && cache.gather_spare();
        let bytes = cache.give_up(COLLECTED_BYTES);
        // Writes must not find the node full meanwhile.
        let due = (self.available() + bytes.cast_signed() - WORKING_BYTES)
            .max(0)
            .unsigned_abs();
        let repay = |deferred: usize| deferred.saturating_sub(due);
        let repaid = self.deferred.update(Relaxed, Relaxed, repay).min(due);
        self.free
            .fetch_add(bytes.cast_signed() - repaid.cast_signed(), Relaxed);
        has_gathered || bytes > 0
    }

    /// Whether room that is not needed at once should be made later, since it would now cost strings that fit on flash.
    pub fn awaits_flash(&self, held: &mut dyn Held) -> bool {
        (0..self.shards_count())
            .any(|place| self.with(place, held, |cache| cache.awaits_flash()) == Some(true))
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
            let above = (free - floor).max(0).unsigned_abs();
            taken = self.part_of(above).max(PAGE_BYTES).min(bytes_max);
            (taken <= above).then(|| free - taken.cast_signed())
        };
        self.free
            .try_update(Relaxed, Relaxed, take)
            .map_or(0, |_| taken)
    }

    /// The most that a shard takes at a time, so that the others get what they will need.
    fn part_of(&self, free_bytes: usize) -> usize {
        free_bytes / (2 * self.shards_count())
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
        let bytes = PAGE_BYTES.min(bytes_max);
        match need {
            // Otherwise the first shards would keep what the others need for their items.
            Need::Ahead if bytes_max > budget.part_of(self.free_bytes()) => return 0,
            Need::Ahead | Need::Growth => return budget.take(bytes_max, floor),
            Need::Burst => {
                return budget.take(bytes, floor - budget.help_burst(self.place).cast_signed());
            }
            Need::SparingStubs => {
                return budget.take(bytes, floor - budget.spare_stubs(self.place).cast_signed());
            }
            Need::LastResort | Need::Loan | Need::Minimum => {}
        }
        let buffers = budget.passing_bytes().cast_signed();
        let made = budget.make_room(PAGE_BYTES.cast_signed() - buffers, usize::MAX, &mut ());
        if made == Err(Shortage::Busy) && need != Need::LastResort {
            budget.division.is_unsettled.store(true, Relaxed);
        }
        if budget.take_credit(self.place, bytes) {
            return bytes;
        }
        let floor = match need {
            Need::Minimum => 0,
            _ if self.has_claim() => budget.withheld_bytes(self.place).cast_signed(),
            Need::Loan => floor - (budget.reserve_bytes() / 4).cast_signed(),
            _ => floor,
        };
        budget.take(bytes, floor - buffers)
    }

    fn in_transit_bytes(&self) -> usize {
        self.budget.in_transit_bytes()
    }

    fn has_claim(&self) -> bool {
        self.budget.claims[self.place].load(Relaxed) > 0
    }

    fn lend_to(&mut self, share: ShareId, need: Need) -> bool {
        self.budget.help_burst_in(share, need)
    }

    fn free_bytes(&self) -> usize {
        self.budget.available().max(0).unsigned_abs()
    }
}

pub(crate) fn limit_of(cache: &Cache) -> usize {
    usize::try_from(cache.stats().memory_bytes_max).expect("64 bits")
}

/// Whether a shard has more free memory than it would keep for its next writes.
fn has_unused(cache: &Cache) -> bool {
    cache.free_bytes() > (limit_of(cache) / 8).max(2 * PAGE_BYTES)
}

#[cfg(test)]
mod tests {
    use fulmar_engine::{CollectionType, Config, Eviction, KeyHasher, Time};

    use super::*;
    use crate::{ShardIndex, Writes};

    #[test]
    fn a_shard_grows_ahead_only_if_all_shards_could() {
        for (shards_count, expected) in [(2, 32 << 20), (16, 0)] {
            let budget = Budget::new(160 << 20, shards_count, Eviction::Lru);
            let mut supply = ShardSupply { budget, place: 0 };
            assert_eq!(supply.take(32 << 20, Need::Ahead), expected);
        }
    }

    #[test]
    fn a_deleted_tree_makes_room_although_its_first_chunks_empty_no_page() {
        let mut config = Config::new(8 << 20, KeyHasher::new([1, 2, 3, 4]));
        config.eviction = Eviction::Never;
        let budget = Budget::new(8 << 20, 1, config.eviction);
        let mut shard = Shard::new(ShardIndex(0), config, 7).expect("sane limits");
        let key = shard.cache.key(b"set");
        let is_full = (0..100_000).any(|number| {
            let member = format!("{number:0200}");
            let added = shard
                .cache
                .edit_collection(&key, CollectionType::Set, Time(0), |set| {
                    set.put(member.as_bytes(), b"").is_ok()
                });
            added != Ok(true)
        });
        assert!(is_full);
        shard.cache.delete(&key, Time(0));
        let wanted = budget.available() + (4 << 20);
        assert_eq!(budget.make_room(wanted, usize::MAX, &mut shard), Ok(()));
    }

    #[test]
    fn only_admitted_writes_get_the_margin() {
        let budget = Budget::new(256 * PAGE_BYTES, 1, Eviction::Never);
        for (writes, pages_count) in [(Writes::Draining, 252), (Writes::Admitted, 4)] {
            let config = Config::new(16 << 20, KeyHasher::new([1, 2, 3, 4]));
            let mut shard = Shard::new(ShardIndex(0), config, 7).expect("sane limits");
            let _claim = budget.claim(writes, &mut shard);
            let budget = Arc::clone(&budget);
            let mut supply = ShardSupply { budget, place: 0 };
            let taken = (0..999).take_while(|_| supply.take(PAGE_BYTES, Need::LastResort) > 0);
            assert_eq!(taken.count(), pages_count);
        }
    }

    #[test]
    fn no_other_claim_gets_the_memory_of_a_move() {
        let budget = Budget::new(16 * PAGE_BYTES, 2, Eviction::Never);
        let claim = |index, writes| {
            let config = Config::new(16 << 20, KeyHasher::new([1, 2, 3, 4]));
            let mut shard = Shard::new(ShardIndex(index), config, 7).expect("sane limits");
            budget.claim(writes, &mut shard)
        };
        let take_pages = |place, count_max: usize| {
            let budget = Arc::clone(&budget);
            let mut supply = ShardSupply { budget, place };
            (0..count_max)
                .take_while(|_| supply.take(PAGE_BYTES, Need::LastResort) > 0)
                .count()
        };
        let outer = claim(0, Writes::Exceeding(8 * PAGE_BYTES));
        let inner = claim(0, Writes::Exceeding(2 * PAGE_BYTES));
        let other = claim(1, Writes::Admitted);
        assert_eq!(take_pages(0, 3), 3);
        drop(inner);
        assert_eq!(take_pages(1, 99), 14);
        assert_eq!(take_pages(0, 5), 5);
        drop((outer, other));
        assert_eq!(take_pages(0, 99), 0);
        assert_eq!(budget.claimed.load(Relaxed), 0);
        assert_eq!(budget.free.load(Relaxed), -6 * PAGE_BYTES.cast_signed());
    }

    #[test]
    fn no_other_claim_gets_the_memory_that_a_move_gives_back() {
        let budget = Budget::new(16 * PAGE_BYTES, 2, Eviction::Never);
        let claim = |index, writes| {
            let config = Config::new(16 << 20, KeyHasher::new([1, 2, 3, 4]));
            let mut shard = Shard::new(ShardIndex(index), config, 7).expect("sane limits");
            budget.claim(writes, &mut shard).expect("never refused")
        };
        let take_page = |place| {
            let budget = Arc::clone(&budget);
            ShardSupply { budget, place }.take(PAGE_BYTES, Need::LastResort) > 0
        };
        let moving = claim(0, Writes::Exceeding(8 * PAGE_BYTES));
        let other = claim(1, Writes::Admitted);
        assert_eq!((0..99).take_while(|_| take_page(1)).count(), 16);
        for _ in 0..4 {
            assert!(take_page(0));
            moving.settle_credit();
            budget.free.fetch_add(PAGE_BYTES.cast_signed(), Relaxed);
            assert!(!take_page(1));
        }
        drop((moving, other));
        assert_eq!(budget.claimed.load(Relaxed), 0);
        assert_eq!(budget.free.load(Relaxed), 0);
    }
}
