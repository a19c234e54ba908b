//! How long an item has not been used. Items have no time of their own, so that of the next younger mark in their list counts.
//!
//! For one item that mark is searched. For many there is the *age table*, which takes a byte for each item while it is wanted.

use super::Cache;
use crate::item::Meta;
use crate::limits::PAGE_BYTES;
use crate::order::{Moment, Queues};
use crate::slab::Handle;
use crate::{Database, Eviction, Key, QueueState, Recency, Time};

/// The table is freed when nobody has wanted it for so long.
const KEPT_MS: u64 = 5_000;
/// About what it takes for a page, beside a byte for each item.
const BYTES_PER_PAGE: usize = 64;

/// What a search for that mark has found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Idleness {
    /// The item was not used for so many milliseconds. It may have been idle for about a quarter longer.
    For(u64),
    /// It is at least as idle as this key, from which the search can go on.
    Behind(Database, Vec<u8>),
    /// The eviction policy does not keep the order of use.
    Untracked,
}

/// The demand for ages.
#[derive(Default)]
pub(super) struct AgeDemand {
    until_ms: u64,
    /// Until then victims come in no order of age.
    unordered_until_ms: u64,
    /// The items that searches have looked at. Once these are as many as there are, the table pays.
    searched_count: usize,
    /// What the memory limit counts for the table.
    pub(super) table_bytes: usize,
}

pub(super) fn recency_of(meta: Meta, is_fifo: bool, idle_ms: u64) -> Recency {
    let queue = QueueState {
        is_main: meta.has(Meta::MAIN),
        is_used: meta.has(Meta::USED),
    };
    Recency {
        idle_ms,
        queue: is_fifo.then_some(queue),
    }
}

impl Cache {
    /// Looks at a key's item and at up to `count_max` younger ones. A missing key counts as used `now`.
    pub fn idleness(&mut self, key: &Key<'_>, count_max: usize, now: Time) -> Idleness {
        let share = self.share_of(key);
        if self.policy_of(share) == Eviction::S3Fifo {
            if !self.is_choosing || self.shares[share].eviction.is_some() {
                return Idleness::Untracked;
            }
            // A command must not begin to fail by itself, so `Auto` gives a lower bound.
            if self
                .find(key)
                .is_some_and(|handle| self.slab.meta(handle).has(Meta::USED))
            {
                return Idleness::For(0);
            }
        }
        self.age_demand.until_ms = now.0.saturating_add(KEPT_MS);
        let found = self.search_mark(key, count_max, Moment::of(now));
        if matches!(found, Idleness::Behind(..)) {
            self.age_demand.searched_count += count_max;
        }
        if self.age_demand.searched_count > self.len() {
            self.fill_age_table(count_max, now);
        }
        found
    }

    fn search_mark(&self, key: &Key<'_>, count_max: usize, now: Moment) -> Idleness {
        let first = self.find(key);
        if let Some(ms) =
            first.and_then(|handle| self.lists.tabled_idle_ms(&self.slab, handle, now))
        {
            return Idleness::For(ms);
        }
        for (count, handle) in
            std::iter::successors(first, |&handle| self.slab.previous(handle).some()).enumerate()
        {
            let meta = self.slab.meta(handle);
            if meta.has(Meta::MARKED)
                && let Some(since) = self.lists.unused_since(self.list_of(handle, meta), handle)
            {
                return Idleness::For(now.ms_since(since));
            }
            if count >= count_max {
                let (database, _) = Database::of_range(self.range_and_hash(handle).0);
                if database.0 < self.config.databases_count {
                    return Idleness::Behind(database, self.item(handle).key().to_vec());
                }
            }
        }
        Idleness::For(0)
    }

    /// How recently a key was used, if the age table knows that.
    pub fn recency(&self, key: &Key<'_>, now: Time) -> Option<Recency> {
        let handle = self.find(key)?;
        let idle_ms = self
            .lists
            .tabled_idle_ms(&self.slab, handle, Moment::of(now))?;
        let recency = recency_of(
            self.slab.meta(handle),
            self.queues_of(handle) == Queues::Fifo,
            idle_ms,
        );
        Some(recency.after(self.ms_before_demotion(handle, recency, now).unwrap_or(0)))
    }

    /// Items of any age arrive and go straight to flash, so their stubs need the ages from the table.
    pub(super) fn expect_cold_victims(&mut self, now: Time) {
        self.age_demand.unordered_until_ms = now.0.saturating_add(KEPT_MS);
        self.fill_age_table(0, now);
    }

    /// How long such a victim has been unused.
    pub(super) fn idle_ms_of_victim(&self, handle: Handle) -> Option<u64> {
        (self.latest.0 < self.age_demand.unordered_until_ms).then(|| {
            self.lists
                .tabled_idle_ms(&self.slab, handle, Moment::of(self.latest))
        })?
    }

    /// A stub's time is mostly that at which its string left the memory.
    fn ms_before_demotion(&self, handle: Handle, recency: Recency, now: Time) -> Option<u64> {
        let bin = Some(self.slab.bin_of(handle)).filter(|bin| bin.has_stubs())?;
        self.eviction_age_ms(bin.share, recency, now)
    }

    /// Whether [`recency`](Self::recency) may know something.
    #[inline]
    pub fn has_age_table(&self) -> bool {
        self.lists.has_table()
    }

    /// Whether [`fill_age_table`](Self::fill_age_table) has work to do. It has none without room for the table.
    pub fn lacks_ages(&self) -> bool {
        match self.lists.has_table() {
            true => !self.lists.is_table_complete(),
            false => !self.is_empty() && self.has_room_for_tables(2),
        }
    }

    /// Keeps the age table for some seconds. It gets up to `count_max` more items, and all that are [backdated](Self::backdate).
    pub fn fill_age_table(&mut self, count_max: usize, now: Time) {
        self.age_demand.until_ms = now.0.saturating_add(KEPT_MS);
        if !self.lacks_ages() {
            return;
        }
        if !self.lists.has_table() {
            self.lists.begin_table();
        }
        // It grows no faster than items make room.
        if self.slab.is_over() && self.evacuation.is_some() {
            return self.fit_budget();
        }
        self.lists.fill_table(&mut self.slab, count_max);
        self.fit_age_table();
    }

    fn has_room_for_tables(&self, count: usize) -> bool {
        let table_bytes = self.len() + self.slab.touched_count() * BYTES_PER_PAGE + PAGE_BYTES;
        self.free_bytes()
            + self.supply_bytes()
            + self.evictable_bytes()
            + self.age_demand.table_bytes
            >= count * table_bytes
    }

    pub(super) fn tick_age_table(&mut self, now: Time) {
        if now.0 >= self.age_demand.until_ms
            || self.lists.has_table() && !self.has_room_for_tables(1)
        {
            self.lists.end_table();
            self.age_demand.searched_count = 0;
        }
        self.fit_age_table();
    }

    pub(super) fn fit_age_table(&mut self) {
        let bytes = self.lists.table_bytes();
        if std::mem::replace(&mut self.age_demand.table_bytes, bytes) != bytes {
            self.fit_budget();
        }
    }
}
