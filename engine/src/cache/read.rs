//! Reading: by key, by cursor, at random.

use std::ops::Range;

use crate::cache::Cache;
use crate::item::{Extensions, Item, Layout, Meta, key_of};
use crate::key::{Database, Key};
use crate::order::Queues;
use crate::slab::{ClassId, Handle};
use crate::time::Time;

/// The most items that are prefetched together: these fit the first-level cache.
const PREFETCHED_MAX: usize = 16;

impl Cache {
    /// The live item of a key; counts a hit or a miss, and the item as used. An expired item is reclaimed on the spot, and a miss. O(1).
    #[inline(always)]
    pub fn get(&mut self, key: &Key<'_>, now: Time) -> Option<Item<'_>> {
        let Some(handle) = self.find_live(key, now) else {
            self.stats.misses += 1;
            if self.is_divided() {
                self.count_miss(key);
            }
            return None;
        };
        let meta = self.slab.meta(handle);
        self.hit(handle, meta);
        // A use changes only flags that no reader looks at.
        Some(self.item_with(handle, meta))
    }

    /// The live item of a key; changes nothing. O(1).
    #[inline(always)]
    pub fn peek(&self, key: &Key<'_>, now: Time) -> Option<Item<'_>> {
        Some(self.item(self.peek_handle(key, now)?))
    }

    /// A handle is returned in a register, but an item would go through memory.
    #[inline(never)]
    fn peek_handle(&self, key: &Key<'_>, now: Time) -> Option<Handle> {
        self.find(key).filter(|&handle| self.is_live(handle, now))
    }

    /// Whether a range has a live item whose key has this hash; changes nothing. O(1).
    pub fn has_hash(&self, range: u16, hash: u64, now: Time) -> bool {
        let is_match = |handle| self.config.hasher.hash(key_of(&self.slab, handle)) == hash;
        let found = self.index.find(&self.slab, range, hash, is_match);
        found.is_some_and(|handle| self.is_live(handle, now))
    }

    /// Bytes of the chunks that hold a key's live item, estimated for a tree; changes nothing. O(length of a string).
    pub fn footprint(&self, key: &Key<'_>, now: Time) -> Option<usize> {
        let handle = self.peek_handle(key, now)?;
        let chunk_bytes = |handle| self.slab.class_of(handle).chunk_bytes();
        let segments = self.segments(handle, self.slab.meta(handle));
        let tree_bytes =
            (self.item(handle).collection()).map_or(0, |one| Self::tree_bytes(&one, usize::MAX));
        Some(chunk_bytes(handle) + tree_bytes + segments.map(chunk_bytes).sum::<usize>())
    }

    /// The bytes of a key's item without its key, and without a long value; `None` if there is no live item. O(1).
    pub fn bytes_beside_key(&self, key: &Key<'_>, now: Time) -> Option<usize> {
        let handle = self.peek_handle(key, now)?;
        Some(Layout::of(&self.slab, handle, self.slab.meta(handle)).bytes() - key.bytes().len())
    }

    /// The size of the chunk for a key's item with so many more bytes, if its share has no page of that size yet. O(1).
    pub fn new_chunk_size(&self, key: &Key<'_>, bytes_beside_key: usize) -> Option<usize> {
        let class = ClassId::fitting(key.bytes().len() + bytes_beside_key)?;
        (self.slab.owned_count(self.bin_for(key, class)) == 0).then(|| class.chunk_bytes())
    }

    /// Makes a key's item the most recently used; false if there is no live one. O(1).
    pub fn touch(&mut self, key: &Key<'_>, now: Time) -> bool {
        let Some(handle) = self.find_live(key, now) else {
            return false;
        };
        self.touch_handle(handle);
        true
    }

    /// Visits live items of a database, `count` or somewhat more, and returns the cursor to go on with.
    ///
    /// 0 starts and ends. Every key that is there from the first call to the last is visited at
    /// least once, however the index grows in between. A call visits whole index buckets, so it
    /// may visit some dozen items more than `count`; it passes over at most `SCAN_BUCKETS_MAX` empty
    /// buckets. Cursors are below 2^42: the top 22 bits are free for whoever scans several caches.
    pub fn scan(
        &self,
        database: Database,
        cursor: u64,
        count: usize,
        now: Time,
        visit: &mut dyn FnMut(Item<'_>),
    ) -> u64 {
        let items = Self::indexed(&self.config);
        let mut visit_live = self.visit_live(now, visit);
        self.index.scan(
            &self.slab,
            (database, 0..usize::MAX),
            cursor,
            count,
            &items,
            &mut visit_live,
        )
    }

    /// The same for one range.
    pub fn scan_range(
        &self,
        range: u16,
        cursor: u64,
        count: usize,
        now: Time,
        visit: &mut dyn FnMut(Item<'_>),
    ) -> u64 {
        let (part, items) = (Database::part(range), Self::indexed(&self.config));
        self.index.scan(
            &self.slab,
            part,
            cursor,
            count,
            &items,
            &mut self.visit_live(now, visit),
        )
    }

    /// The same for a key's range, with hidden items and those that have expired.
    pub fn scan_range_any(
        &self,
        key: &Key<'_>,
        cursor: u64,
        count: usize,
        visit: &mut dyn FnMut(Item<'_>),
    ) -> u64 {
        let (part, items) = (Database::part(key.range()), Self::indexed(&self.config));
        // First all handles, so that the items' cache misses overlap.
        let mut handles = Vec::with_capacity(2 * count);
        let next = (self.index).scan(&self.slab, part, cursor, count, &items, &mut |handle| {
            self.slab.prefetch(handle);
            handles.push(handle);
        });
        handles
            .into_iter()
            .for_each(|handle| visit(self.item(handle)));
        next
    }

    /// As `scan`, but ends with an index table, so that each key that is there from the first call
    /// to the last is visited exactly once: a call visits up to a table (`INDEX_MOVES_MAX`) more.
    pub fn walk(
        &self,
        database: Database,
        cursor: u64,
        count: usize,
        now: Time,
        visit: &mut dyn FnMut(Item<'_>),
    ) -> u64 {
        let all = 0..usize::from(self.config.ranges_count);
        self.walk_ranges((database, all), cursor, count, now, visit)
    }

    /// As `walk`, but of one range alone: costs only that range. 0 starts and ends here, too.
    pub fn walk_range(
        &self,
        range: u16,
        cursor: u64,
        count: usize,
        now: Time,
        visit: &mut dyn FnMut(Item<'_>),
    ) -> u64 {
        self.walk_ranges(Database::part(range), cursor, count, now, visit)
    }

    /// The same with hidden items.
    pub fn walk_range_any(
        &self,
        range: u16,
        cursor: u64,
        count: usize,
        now: Time,
        visit: &mut dyn FnMut(Item<'_>),
    ) -> u64 {
        let (part, items) = (Database::part(range), Self::indexed(&self.config));
        let mut visit_kept = |handle| {
            if self.item(handle).is_kept(now.max(self.latest)) {
                visit(self.item(handle));
            }
        };
        (self.index).walk(&self.slab, part, cursor, count, &items, &mut visit_kept)
    }

    fn walk_ranges(
        &self,
        part: (Database, Range<usize>),
        cursor: u64,
        count: usize,
        now: Time,
        visit: &mut dyn FnMut(Item<'_>),
    ) -> u64 {
        let items = Self::indexed(&self.config);
        let mut visit_live = self.visit_live(now, visit);
        self.index
            .walk(&self.slab, part, cursor, count, &items, &mut visit_live)
    }

    fn visit_live(&self, now: Time, visit: &mut dyn FnMut(Item<'_>)) -> impl FnMut(Handle) {
        move |handle| {
            if self.is_live(handle, now) {
                visit(self.item(handle));
            }
        }
    }

    /// A live item of a database chosen by `random`; nearly uniform. Bounded work, so that it may miss when
    /// nearly all items have expired and wait to be reclaimed.
    pub fn random(&self, database: Database, random: u64, now: Time) -> Option<Item<'_>> {
        let all = 0..usize::from(self.config.ranges_count);
        self.random_in((database, all), random, now)
    }

    /// As `random`, but of one range of the first database alone.
    pub fn random_of_range(&self, range: u16, random: u64, now: Time) -> Option<Item<'_>> {
        let range = usize::from(range);
        self.random_in((Database::FIRST, range..range + 1), random, now)
    }

    fn random_in(
        &self,
        part: (Database, Range<usize>),
        random: u64,
        now: Time,
    ) -> Option<Item<'_>> {
        let is_live = |handle| self.is_live(handle, now);
        let handle = self.index.random(&self.slab, part, random, is_live)?;
        Some(self.item(handle))
    }

    /// Prefetches what calls on `keys` will read, so that their cache misses overlap: first all buckets of
    /// the index, then the items, then, if a use moves items, their neighbours in the list. Changes nothing.
    /// It pays from two keys on.
    #[inline(never)]
    pub fn prefetch<'k>(&self, keys: impl Iterator<Item = &'k Key<'k>>) {
        let (mut lookups, mut keys_count) = ([None; PREFETCHED_MAX], 0);
        for (lookup, key) in lookups.iter_mut().zip(keys) {
            *lookup = self.index.prefetch(&self.slab, key.range(), key.hash());
            keys_count += 1;
        }
        let (mut candidates, mut count) = ([Handle(0); PREFETCHED_MAX], 0);
        for lookup in lookups[..keys_count].iter().flatten() {
            let found = lookup.find(&self.slab, |_| true);
            if let (Some(handle), Some(place)) = (found, candidates.get_mut(count)) {
                self.slab.prefetch(handle);
                *place = handle;
                count += 1;
            }
        }
        if self.lists.only_queues() != Some(Queues::Fifo) {
            for &handle in &candidates[..count] {
                self.slab.prefetch_neighbours(handle);
            }
        }
    }

    /// Prefetches the place in the index for a key that is likely to be new. Unlike [`prefetch`](Self::prefetch), it does not wait for that.
    #[inline]
    pub fn prefetch_new(&self, key: &Key<'_>) {
        self.index.prefetch(&self.slab, key.range(), key.hash());
    }

    /// The handle of a key's live item. An expired one is reclaimed, or hidden.
    #[inline(always)]
    pub(super) fn find_live(&mut self, key: &Key<'_>, now: Time) -> Option<Handle> {
        let now = self.observe(now);
        let handle = self.find(key)?;
        if !self.is_live_at(handle, now) {
            if !self.is_expiry_paused() {
                self.expire_if_due(key, handle);
            }
            return None;
        }
        Some(handle)
    }

    /// The same for a deletion: a hidden item is removed, too.
    #[inline(always)]
    pub(super) fn find_or_expire(&mut self, key: &Key<'_>, now: Time) -> Option<Handle> {
        let now = self.observe(now);
        let handle = self.find(key)?;
        if !self.is_live_at(handle, now) {
            self.reclaim_found(key, handle);
            return None;
        }
        Some(handle)
    }

    /// For a write: the key's live item, and the item that the write replaces. The latter may be hidden, and stays
    /// in case the write fails.
    #[inline(always)]
    pub(super) fn find_replaced(
        &mut self,
        key: &Key<'_>,
        now: Time,
    ) -> (Option<Handle>, Option<Handle>) {
        let now = self.observe(now);
        match self.find(key) {
            Some(handle) if !self.is_live_at(handle, now) => (None, self.find_hidden(key, handle)),
            found => (found, found),
        }
    }

    #[cold]
    pub(super) fn expire_if_due(&mut self, key: &Key<'_>, handle: Handle) {
        let held_at = self
            .held_at
            .filter(|_| self.slab.meta(handle).has(Meta::LEASED));
        self.expire_by(key, handle, held_at.unwrap_or(self.latest));
    }

    fn expire_by(&mut self, key: &Key<'_>, handle: Handle, time: Time) {
        if self.deadline(handle).is_some_and(|at| at <= time) {
            self.expire(key.range(), key.hash(), handle);
        }
    }

    /// What is left of an item that is not live, once it has expired if that is due.
    #[cold]
    fn find_hidden(&mut self, key: &Key<'_>, handle: Handle) -> Option<Handle> {
        self.expire_by(key, handle, self.latest);
        self.find(key)
    }

    #[cold]
    fn reclaim_found(&mut self, key: &Key<'_>, handle: Handle) {
        if let Some(hidden) = self.find_hidden(key, handle) {
            self.remove(key, hidden);
        }
    }

    /// An item's deadline.
    #[inline]
    pub(super) fn deadline(&self, handle: Handle) -> Option<Time> {
        let meta = self.slab.meta(handle);
        let wheel_ms = self.wheel.time_ms();
        let read = || Time(Extensions::deadline_ms(&self.slab, handle, meta, wheel_ms));
        meta.has(Meta::TTL).then(read)
    }

    #[inline]
    pub(super) fn item(&self, handle: Handle) -> Item<'_> {
        self.item_with(handle, self.slab.meta(handle))
    }

    #[inline]
    fn item_with(&self, handle: Handle, meta: Meta) -> Item<'_> {
        let (wheel_ms, hasher) = (self.wheel.time_ms(), &self.config.hasher);
        Item::new(
            &self.slab,
            (handle, meta),
            wheel_ms,
            (hasher, &self.compression.decoders, &self.flash),
        )
    }

    #[inline(always)]
    pub(super) fn is_live(&self, handle: Handle, now: Time) -> bool {
        self.is_live_at(handle, now.max(self.latest))
    }

    #[inline(always)]
    pub(super) fn is_live_at(&self, handle: Handle, now: Time) -> bool {
        let (meta, wheel_ms) = (self.slab.meta(handle), self.wheel.time_ms());
        let deadline_ms = || Extensions::deadline_ms(&self.slab, handle, meta, wheel_ms);
        match meta.0 & Meta::TTL {
            0 => true,
            Meta::HIDDEN => false,
            _ => now.0 < deadline_ms(),
        }
    }
}
