//! The memory limit: how many pages are left for items.
//!
//! ```text
//! memory_bytes_max = resident pages, of items and of the index + what the index has beside them
//!                    + wheel + field timers + age marks + ghost + page table + lease table + dictionaries + segments for flash + reserved bytes
//! ```
//! A few pages are kept free, for the index and for classes that have no item to evict: they take
//! one at once, and others are emptied step by step until the reserve is whole again.
//!
//! When the other terms on the right side grow, there are fewer pages: free ones go back to the system first,
//! then eviction empties whole ones. A cache with a [`Supply`] first tries to raise its limit.

use crate::ShareId;
use crate::cache::Cache;
use crate::cache::shares::Ledger;
use crate::config::{Config, ConfigError, PAGES_COUNT_MIN};
use crate::eviction::Eviction;
use crate::ghost::Ghost;
use crate::index::Index;
use crate::key::Key;
use crate::limits::{
    EVACUATED_CHUNKS_MAX, PAGE_BYTES, PAGES_PER_RESERVED, RESERVED_PAGES_MAX, RETURNED_PAGES_MAX,
};
use crate::order::{Lists, Queues};
use crate::slab::{BINS_BYTES, Bin, Handle, PAGE_TABLE_ENTRY_BYTES};
use crate::time::Time;
use crate::wheel::Wheel;

/// Memory that several caches share, by which each can raise its limit.
pub trait Supply: Send {
    /// Takes at most `bytes_max` for the cache, and returns how much.
    fn take(&mut self, bytes_max: usize, need: Need) -> usize;

    /// How much is free.
    fn free_bytes(&self) -> usize;

    /// How much long commands and replies hold for the moment.
    fn in_transit_bytes(&self) -> usize {
        0
    }

    /// Whether the cache's present writes may use the reserves of shares.
    fn has_claim(&self) -> bool;

    /// Whether a share may exceed its maximum by another page, until the supply has evicted that share's oldest items.
    fn lend_to(&mut self, _share: ShareId, _need: Need) -> bool {
        false
    }
}

/// Why a cache asks for memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    /// It would make pages resident before they are needed. Less than it asks for is of no use.
    Ahead,
    /// It would have to evict.
    Growth,
    /// It would have to evict, and is in a [burst](Cache::is_in_burst).
    Burst,
    /// It has flash, and is about to ask for one of the next two. That could cost stubs, here or in another cache.
    SparingStubs,
    /// It has nothing left to evict, and a write would fail.
    LastResort,
    /// The same for a share that can evict all of its items, and so gives the memory back when it is asked to.
    Loan,
    /// The same for a share below its minimum.
    Minimum,
}

/// How far the work is behind that makes room without losing items: writing to flash, or compressing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lag {
    /// Waiting is of no use.
    None,
    /// Bulk writes should wait.
    Some,
    /// More writes would cost items.
    Much,
    /// The write would be refused or cause the first evictions, although compression is about to make its room.
    Blocking,
}

/// A cache asks for this fraction of its limit at a time, and at least for some pages.
const GROWTH_DIVISOR: usize = 16;
const GROWTH_BYTES_MIN: usize = 4 * PAGE_BYTES;
/// Memory is taken before it is needed only if the supply has this many times as much.
const PLENTY_FACTOR: usize = 4;
/// The most resident memory that goes back to the system in one call of [`Cache::give_up`].
const GIVEN_UP_BYTES_MAX: usize = 4 << 20;
/// About the most that one call of [`Cache::reclaim_dead`] frees.
const RECLAIMED_BYTES_MAX: usize = 16 << 20;

/// Covers the pages that stubs take before their victims have freed any.
const STUB_RESERVE_BYTES: usize = 2 * PAGE_BYTES;

/// Free pages that may go back to the system.
pub(super) struct Unneeded {
    /// The fewest that were free at any call since then.
    pages_count: usize,
    since: Time,
}

impl Unneeded {
    pub(super) const UNKNOWN: Self = Self {
        pages_count: usize::MAX,
        since: Time(0),
    };
}

impl Cache {
    /// Sets how many bytes of this cache's limit are taken by others, such as buffers of connections.
    ///
    /// When that rises, this call and later ones (writes, `advance`) empty as many pages, some hundred chunks
    /// at a time. Pages with leased or uncommitted values stay.
    pub fn set_reserved_bytes(&mut self, bytes: usize) {
        self.reserved_bytes = bytes;
        self.fit_budget();
    }

    /// Changes the memory limit, to at most `Config::growth_bytes_max`.
    ///
    /// When it falls, pages are emptied as by [`set_reserved_bytes`](Self::set_reserved_bytes).
    pub fn set_memory_bytes_max(&mut self, bytes: usize) {
        self.config.memory_bytes_max = bytes.min(self.config.growth_bytes_max);
        self.fit_limit();
    }

    /// Makes S3-FIFO remember about as many evicted keys as fit into `bytes`.
    pub fn size_ghost_for(&mut self, bytes: usize) {
        if let Some(ghost) = &mut self.ghost
            && !ghost.suits(bytes)
        {
            self.side_bytes -= ghost.bytes();
            *ghost = Ghost::new(bytes);
            self.side_bytes += ghost.bytes();
            self.fit_limit();
        }
    }

    /// While this is on, only one page is kept free, so that new items get the pages that old ones can take by growing.
    pub fn shrink_reserve(&mut self, is_on: bool) {
        if std::mem::replace(&mut self.is_reserve_shrunk, is_on) != is_on {
            self.slab
                .keep_reserve(self.reserve_count(self.slab.resident_max()));
        }
    }

    fn fit_limit(&mut self) {
        self.fit_budget();
        self.slab
            .keep_reserve(self.reserve_count(self.slab.resident_max()));
    }

    /// From now on the limit rises by what `supply` gives.
    pub fn set_supply(&mut self, supply: Box<dyn Supply>) {
        self.supply = Some(supply);
    }

    /// How much it could get from its supply now.
    pub fn supply_bytes(&self) -> usize {
        let bytes = self.supply.as_ref().map_or(0, |supply| supply.free_bytes());
        bytes.min(self.growth_bytes())
    }

    /// See [`Supply::has_claim`].
    pub(super) fn has_claim(&self) -> bool {
        self.supply
            .as_ref()
            .is_some_and(|supply| supply.has_claim())
    }

    /// Raises the limit by what the supply gives; false if that is nothing.
    pub(super) fn grow_limit(&mut self, need: Need) -> bool {
        let step_bytes = (self.config.memory_bytes_max / GROWTH_DIVISOR).max(GROWTH_BYTES_MIN);
        let is_last = matches!(need, Need::LastResort | Need::Loan);
        is_last && self.has_flash() && self.grow_limit_by(step_bytes, Need::SparingStubs)
            || self.grow_limit_by(step_bytes, need)
    }

    /// Raises the limit before it is reached, if the supply has plenty, so that pages can be made resident ahead.
    #[cold]
    pub(super) fn grow_ahead(&mut self, bytes: usize) {
        if self.supply_bytes() >= PLENTY_FACTOR * bytes {
            self.grow_limit_by(bytes, Need::Ahead);
        }
    }

    fn grow_limit_by(&mut self, step_bytes: usize, need: Need) -> bool {
        let bytes_max = step_bytes.min(self.growth_bytes());
        let supply = self.supply.as_mut().filter(|_| bytes_max > 0);
        let bytes = supply.map_or(0, |supply| supply.take(bytes_max, need));
        if bytes > 0 {
            self.config.memory_bytes_max += bytes;
            self.count_pages();
            self.slab
                .keep_reserve(self.reserve_count(self.slab.resident_max()));
        }
        bytes > 0
    }

    /// Lowers the limit by at most `bytes_max` of free memory, and returns by how much. Nothing is evicted.
    pub fn give_up(&mut self, bytes_max: usize) -> usize {
        let pages_count = self.slab.resident_max();
        let untouched_count = pages_count.saturating_sub(self.slab.resident_count());
        let bytes = (bytes_max
            .checked_next_multiple_of(PAGE_BYTES)
            .unwrap_or(usize::MAX))
        .min(self.free_bytes())
        .min(pages_count.saturating_sub(PAGES_COUNT_MIN) * PAGE_BYTES)
        .min(untouched_count * PAGE_BYTES + GIVEN_UP_BYTES_MAX);
        if bytes > 0 {
            self.config.memory_bytes_max -= bytes;
            self.count_pages();
            self.slab
                .keep_reserve(self.reserve_count(self.slab.resident_max()));
        }
        bytes
    }

    /// Empties a page for [`give_up`](Self::give_up), by moving or evicting items; false if none can be emptied.
    pub fn empty_page(&mut self) -> bool {
        self.slab.resident_max() > PAGES_COUNT_MIN
            && (self.drop_flushed() || self.give_up_page() || self.give_up_kept_tree(None))
    }

    /// How much higher [`set_memory_bytes_max`](Self::set_memory_bytes_max) can set the limit.
    pub fn growth_bytes(&self) -> usize {
        self.config.growth_bytes_max - self.config.memory_bytes_max
    }

    /// Bytes of the limit that the cache itself needs, for its tables.
    pub fn side_bytes(&self) -> usize {
        self.side_bytes
            + self.index.heap_bytes()
            + self.leases.bytes()
            + self.field_timers.bytes()
            + self.compression.bytes
            + self.age_demand.table_bytes
            + self
                .flash
                .as_ref()
                .map_or(0, |tier| tier.bytes() + STUB_RESERVE_BYTES)
    }

    /// What no share can have: these tables, the index, and both reserves.
    pub fn common_bytes(&self) -> usize {
        let of_shares: usize = self
            .lists
            .shares()
            .map(|share| self.slab.pages_of(share))
            .sum();
        let pages_count = self.slab.in_use_count().saturating_sub(of_shares)
            + self.reserve_count(self.slab.resident_max());
        pages_count * PAGE_BYTES + self.side_bytes() + self.reserved_bytes
    }

    /// How far the limit can fall without an eviction: free pages beyond the reserve.
    pub fn free_bytes(&self) -> usize {
        let pages_count = self.slab.resident_max();
        let free_count = pages_count.saturating_sub(self.slab.in_use_count());
        free_count.saturating_sub(self.reserve_count(pages_count)) * PAGE_BYTES
    }

    /// Whether so many bytes for a key, or for any, would displace items.
    pub fn lacks_room(&self, key: Option<&Key<'_>>, bytes: usize) -> bool {
        let is_full = |share| {
            self.is_divided()
                && self.shares.usage().bytes_of(share) + bytes + PAGE_BYTES
                    > self.shares[share].bytes_max
        };
        self.free_bytes() + self.supply_bytes() < bytes + PAGE_BYTES
            || key.map_or_else(
                || self.lists.shares().any(is_full),
                |key| is_full(self.share_of(key)),
            )
    }

    /// [`free_bytes`](Self::free_bytes), and the free nodes of trees, which can be moved together into free pages.
    pub fn unused_bytes(&self) -> usize {
        self.free_bytes()
            + self
                .node_bins()
                .map(|bin| self.spare_bytes_of(bin))
                .sum::<usize>()
    }

    /// The same, after it has freed what is left of deleted elements until `wanted` is unused.
    pub fn reclaim_dead(&mut self, wanted: usize) -> usize {
        // A step frees about a page.
        for _ in 0..RECLAIMED_BYTES_MAX / PAGE_BYTES {
            if self.unused_bytes() >= wanted || !self.free_some_dead() {
                break;
            }
        }
        self.unused_bytes()
    }

    /// Free pages, and those that the free chunks of each bin would make. O(bins).
    pub fn spare_bytes(&self) -> usize {
        self.free_bytes()
            + self
                .lists
                .shares()
                .flat_map(|share| self.slab.bins_of(share))
                .map(|bin| self.spare_bytes_of(bin))
                .sum::<usize>()
    }

    pub(super) fn spare_bytes_of(&self, bin: Bin) -> usize {
        self.slab.free_chunks_count(bin) / bin.chunks_per_page() * PAGE_BYTES
    }

    /// Bytes that are in use and would be free without the items that may go.
    pub fn evictable_bytes(&self) -> usize {
        self.lists
            .shares()
            .map(|share| self.borrowed_bytes(share))
            .sum()
    }

    /// Whether it still holds more than its limit, because pages are being emptied.
    pub fn is_above_limit(&self) -> bool {
        self.slab.resident_count() > self.slab.resident_max()
    }

    /// The clock that tells the ages of items: each use of an item adds its bytes.
    pub fn used_bytes_ever(&self) -> u64 {
        self.lists.clock()
    }

    /// Tells the cache the sum of [`used_bytes_ever`](Self::used_bytes_ever) over all caches of the process.
    pub fn observe_used_in_all(&mut self, bytes: u64) {
        self.lists.observe(bytes);
    }

    /// How many bytes were used in all caches since the last use of the items that go next.
    pub fn oldest_idle_bytes(&self) -> u64 {
        self.candidates(None)
            .evicting
            .iter()
            .map(|share| self.idle_bytes_of(share))
            .max()
            .unwrap_or(0)
    }

    /// How many pages fit a limit when there are no items.
    pub(super) fn pages_count(config: &Config, bytes: usize) -> Result<usize, ConfigError> {
        let fixed = Self::fixed_bytes(config);
        let per_page = PAGE_BYTES + PAGE_TABLE_ENTRY_BYTES;
        let pages_count = bytes.saturating_sub(fixed) / per_page;
        if pages_count < PAGES_COUNT_MIN {
            let bytes_min = fixed + PAGES_COUNT_MIN * per_page;
            return Err(ConfigError::MemoryTooSmall { bytes_min });
        }
        Ok(pages_count)
    }

    /// Pages that are kept free: more where items stay that make no room for the index, nor for themselves.
    pub(super) fn reserve_count(&self, pages_count: usize) -> usize {
        let pages_per_reserved = match self.lists.only_queues() {
            _ if self.is_reserve_shrunk => return 1,
            Some(Queues::One | Queues::Fifo) => PAGES_PER_RESERVED,
            Some(Queues::Parted) | None => PAGES_PER_RESERVED / 2,
        };
        (pages_count / pages_per_reserved).clamp(1, RESERVED_PAGES_MAX)
    }

    fn fixed_bytes(config: &Config) -> usize {
        Self::side_bytes_for(config) + Index::bytes_for(config.ranges_count)
    }

    /// Bytes of the tables whose size is fixed by the configuration.
    pub(super) fn side_bytes_for(config: &Config) -> usize {
        let ghost_bytes = match config.eviction {
            Eviction::S3Fifo => Ghost::bytes_for(config.memory_bytes_max),
            _ => 0,
        };
        let lists_bytes = Lists::bytes_for(config.eviction.queues());
        Self::tables_bytes(1) + lists_bytes + ghost_bytes
    }

    /// Those of them that don't depend on the policy.
    pub(super) fn tables_bytes(shares_count: usize) -> usize {
        let ledger_bytes = if shares_count > 1 { Ledger::BYTES } else { 0 };
        size_of::<Self>() + Wheel::BYTES + shares_count * (BINS_BYTES + ledger_bytes)
    }

    /// Makes the resident pages fit the limit: free ones go at once, others are emptied step by step.
    pub(super) fn fit_budget(&mut self) {
        self.count_pages();
        self.continue_shrinking();
        self.evacuate(EVACUATED_CHUNKS_MAX);
    }

    /// Tells the slab how many pages the limit leaves.
    pub(super) fn count_pages(&mut self) {
        let others = self.side_bytes() + self.reserved_bytes;
        let left = self.config.memory_bytes_max.saturating_sub(others);
        // Every page that was ever touched has an entry in the table, resident or not.
        let with_table = left / (PAGE_BYTES + PAGE_TABLE_ENTRY_BYTES);
        let beside_table = left.saturating_sub(self.slab.table_bytes()) / PAGE_BYTES;
        self.slab.set_resident_max(with_table.min(beside_table));
    }

    /// Gives some of the pages back to the system that were free for long enough; true if there are more.
    pub(super) fn return_unneeded(&mut self) -> bool {
        let Some(after_ms) = self.config.return_after_ms else {
            return false;
        };
        let Unneeded { pages_count, since } = self.unneeded;
        let pages_count = pages_count.min(self.slab.spare_count());
        let is_time = self.latest.0.saturating_sub(since.0) >= after_ms;
        self.unneeded = match is_time {
            false => Unneeded { pages_count, since },
            true if pages_count > 0 => {
                let returned_count = pages_count.min(RETURNED_PAGES_MAX);
                self.slab.discard(returned_count);
                let pages_count = pages_count - returned_count;
                Unneeded { pages_count, since }
            }
            true => Unneeded {
                since: self.latest,
                ..Unneeded::UNKNOWN
            },
        };
        is_time && self.unneeded.pages_count > 0 && pages_count > 0
    }

    /// Starts to empty a page if there are too many and none is being emptied.
    pub(super) fn continue_shrinking(&mut self) {
        for _ in 0..EVACUATED_CHUNKS_MAX {
            let is_done = !self.slab.is_over() || self.evacuation.is_some();
            if is_done || !self.grow_before_emptying() && !self.evacuate_any() {
                return;
            }
        }
    }

    /// Asks the supply for what no eviction frees. Otherwise the item that is being written would be evicted for it.
    pub(super) fn refill_reserve(&mut self) {
        while self.slab.is_over() && self.evacuation.is_none() && self.grow_limit(Need::LastResort)
        {
        }
    }

    /// Makes up for pages that could not be given up while they were pinned.
    pub(super) fn fit_after_unpinning(&mut self) {
        if self.slab.is_over() {
            self.fit_budget();
        }
    }

    /// As `fit_budget`, but spares the pages of this item as long as there are others.
    pub(super) fn fit_budget_around(&mut self, handle: Handle) {
        self.pin_item(handle);
        self.fit_budget();
        self.refill_reserve();
        self.unpin_item(handle);
        self.fit_after_unpinning();
    }
}
