//! The memory limit: how many pages are left for items.
//!
//! ```text
//! memory_bytes_max = resident pages, of items and of the index + what the index has beside them
//!                    + wheel + age marks + ghost + page table + lease table + reserved bytes
//! ```
//! A few pages are kept free, for the index and for classes that have no item to evict: they take
//! one at once, and others are emptied step by step until the reserve is whole again.
//!
//! When the other terms on the right side grow, there are fewer pages: free ones go back to the system first,
//! then eviction empties whole ones.

use crate::cache::Cache;
use crate::config::{Config, ConfigError, PAGES_COUNT_MIN};
use crate::eviction::Eviction;
use crate::ghost::Ghost;
use crate::index::Index;
use crate::limits::{
    EVACUATED_CHUNKS_MAX, LOAN_BYTES, PAGE_BYTES, PAGES_PER_RESERVED, RESERVED_PAGES_MAX,
    RETURNED_PAGES_MAX,
};
use crate::order::{Lists, Queues};
use crate::slab::{Handle, PAGE_TABLE_ENTRY_BYTES};
use crate::time::Time;
use crate::wheel::Wheel;

/// Asked whether the limit may rise by this many bytes.
pub(super) type Lender = Box<dyn FnMut(usize) -> bool + Send>;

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
        if let Some(ghost) = &mut self.ghost
            && !ghost.suits(self.config.memory_bytes_max)
        {
            *ghost = Ghost::new(self.config.memory_bytes_max);
            self.side_bytes = Self::side_bytes_for(&self.config);
        }
        self.fit_limit();
    }

    fn fit_limit(&mut self) {
        self.fit_budget();
        self.slab
            .keep_reserve(self.reserve_count(self.slab.resident_max()));
    }

    /// Sets the callback that lends more memory when a write finds none and nothing is left to evict, as for a value
    /// that is longer than the limit. If `lender` agrees, the limit rises by the number of bytes that it was asked for.
    pub fn lend_by(&mut self, lender: impl FnMut(usize) -> bool + Send + 'static) {
        self.lender = Some(Box::new(lender));
    }

    /// Asks for a loan and raises the limit by it; false if there is none.
    pub(super) fn take_loan(&mut self) -> bool {
        let bytes = LOAN_BYTES.min(self.growth_bytes());
        let is_lent = bytes > 0 && self.lender.as_mut().is_some_and(|lender| lender(bytes));
        if is_lent {
            // All of it is for items, so the ghost must not grow.
            self.config.memory_bytes_max += bytes;
            self.fit_limit();
        }
        is_lent
    }

    /// How much higher [`set_memory_bytes_max`](Self::set_memory_bytes_max) can set the limit.
    pub fn growth_bytes(&self) -> usize {
        self.config.growth_bytes_max - self.config.memory_bytes_max
    }

    /// Bytes of the limit that the cache itself needs, for its tables.
    pub fn side_bytes(&self) -> usize {
        self.side_bytes + self.index.heap_bytes() + self.leases.bytes()
    }

    /// How far the limit can fall without an eviction: free pages beyond the reserve.
    pub fn free_bytes(&self) -> usize {
        let pages_count = self.slab.resident_max();
        let free_count = pages_count.saturating_sub(self.slab.in_use_count());
        free_count.saturating_sub(self.reserve_count(pages_count)) * PAGE_BYTES
    }

    /// Bytes that are in use and would be free without the items that may go.
    pub fn evictable_bytes(&self) -> usize {
        self.lists.pages_to_go_in_all(&self.slab) * PAGE_BYTES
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
        self.lists.next_idle_in_all(&self.slab)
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
        let pages_per_reserved = match self.lists.queues() {
            Queues::One | Queues::Fifo => PAGES_PER_RESERVED,
            Queues::Parted => PAGES_PER_RESERVED / 2,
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
        size_of::<Self>() + Wheel::BYTES + lists_bytes + ghost_bytes
    }

    /// Makes the resident pages fit the limit: free ones go at once, others are emptied step by step.
    pub(super) fn fit_budget(&mut self) {
        let others = self.side_bytes() + self.reserved_bytes;
        let left = self.config.memory_bytes_max.saturating_sub(others);
        // Every page that was ever touched has an entry in the table, resident or not.
        let with_table = left / (PAGE_BYTES + PAGE_TABLE_ENTRY_BYTES);
        let beside_table = left.saturating_sub(self.slab.table_bytes()) / PAGE_BYTES;
        self.slab.set_resident_max(with_table.min(beside_table));
        self.continue_shrinking();
        self.evacuate(EVACUATED_CHUNKS_MAX);
    }

    /// Gives some of the pages back to the system that were free for long enough; true if there are more.
    pub(super) fn return_unneeded(&mut self) -> bool {
        let Some(after_ms) = self.config.return_after_ms else {
            return false;
        };
        let Unneeded { pages_count, since } = self.unneeded;
        let pages_count = pages_count.min(self.slab.spare_count());
        let is_time = self.latest.0 - since.0 >= after_ms;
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
            if is_done || !self.evacuate_any() {
                return;
            }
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
        self.unpin_item(handle);
        self.fit_after_unpinning();
    }
}
