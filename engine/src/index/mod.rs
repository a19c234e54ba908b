//! The index: from a key's hash to the handle of its item.
//!
//! It stores handles only; the caller compares keys. Split by database and range, and inside a range by hash into
//! tables that grow one at a time (linear hashing), so that no step moves more than one table's entries and walking a
//! range costs only that range. Tables are in pages of the arena.
//!
//! ```text
//! hash  63..56: tag, compared before an item is touched
//!       55..24: which table of the range; one more table per 384 entries
//!       23.. 8: place in the table, which picks the bucket
//!
//! ranges[range] -> bucket of 12 handles -> item        a cache line each
//! ```

mod bucket;
mod cursor;
mod databases;
mod pool;
mod range;
mod sparse;
mod table;

use self::databases::Counts;
use cursor::Cursor;
pub use cursor::{cursor_of_range, range_of_cursor};
use databases::Databases;
use pool::{Pool, Surroundings};
use range::RangeIndex;
use table::{Lookup, Table};

use std::ops::Range;

use crate::key::Database;
use crate::limits::{RANDOM_PROBES_MAX, RANDOM_TABLES_MAX, SCAN_BUCKETS_MAX};
use crate::slab::{Handle, Slab};

/// What the index asks of items when it moves or visits their entries.
pub(crate) trait Items {
    /// The hash of the item's key.
    fn hash(&self, slab: &Slab, handle: Handle) -> u64;

    /// The range of the item's key, in whatever database it is.
    fn range(&self, slab: &Slab, handle: Handle) -> u16;

    /// Prefetches what `hash` reads.
    fn prefetch(&self, _slab: &Slab, _handle: Handle) {}
}

/// There is no slot for an entry, and no page to grow into.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Full;

/// All entries of one cache.
pub(crate) struct Index {
    databases: Databases,
    pool: Pool,
    entries_count: usize,
    directories_bytes: usize,
    /// The entries that some ranges are about to get, by their numbers.
    expected: std::collections::BTreeMap<u16, usize>,
}

impl Index {
    /// An empty index. Ranges without entries take no more memory.
    pub(crate) fn new(ranges_count: u16) -> Self {
        Self {
            databases: Databases::new(ranges_count),
            pool: Pool::default(),
            entries_count: 0,
            directories_bytes: 0,
            expected: std::collections::BTreeMap::new(),
        }
    }

    /// Bytes of an empty index.
    pub(crate) const fn bytes_for(ranges_count: u16) -> usize {
        ranges_count as usize * size_of::<RangeIndex>()
    }

    /// Number of entries.
    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.entries_count
    }

    /// Number of entries of one range.
    #[inline]
    pub(crate) fn range_len(&self, range: u16) -> usize {
        self.databases.range(range).len()
    }

    /// Number of entries of one database. O(databases).
    pub(crate) fn database_len(&self, database: Database) -> usize {
        self.databases
            .count(database, self.len(), |counts| counts.entries)
    }

    /// Bytes outside its pages. Lists that grow are counted twice, since the allocator may keep their old
    /// memory.
    #[inline]
    pub(crate) fn heap_bytes(&self) -> usize {
        self.databases.heap_bytes() + 2 * (self.directories_bytes + self.pool.heap_bytes())
    }

    /// The entry with this hash for which `is_match` holds. `is_match` is asked only about entries with the
    /// same tag: one in 25 searches for an absent key reads another item.
    #[inline(always)]
    pub(crate) fn find(
        &self,
        slab: &Slab,
        range: u16,
        hash: u64,
        is_match: impl FnMut(Handle) -> bool,
    ) -> Option<Handle> {
        let range = self.databases.range(range);
        range.table_of(hash).find(slab, hash, is_match)
    }

    /// The range that has the entry of `handle`, given its key's range in the first database.
    #[inline]
    pub(crate) fn locate(&self, slab: &Slab, range: u16, hash: u64, handle: Handle) -> u16 {
        self.databases.find(range, |range| {
            let found = range.table_of(hash).find(slab, hash, |held| held == handle);
            found.is_some()
        })
    }

    /// Starts to load what `find` reads first.
    #[inline]
    pub(crate) fn prefetch(&self, slab: &Slab, range: u16, hash: u64) -> Option<Lookup<'_>> {
        let range = self.databases.range(range);
        range.table_of(hash).prefetch(slab, hash)
    }

    /// Adds an entry. Moves at most one table's entries, and the tables of one page twice; asks `items` about
    /// each of these entries.
    ///
    /// If there is no memory for a larger table, the old one is filled to its last slot. An error changes
    /// nothing.
    pub(crate) fn insert(
        &mut self,
        slab: &mut Slab,
        range: u16,
        hash: u64,
        handle: Handle,
        items: &impl Items,
    ) -> Result<(), Full> {
        if self.databases.range(range).is_full() {
            self.split(slab, range, items);
        }
        let number = self.databases.range(range).number_of(hash);
        let table = *self.databases.range(range).table(number);
        if let Some(buckets_count) = table.grown() {
            let buckets_count = match self.expected.get(&range).filter(|_| table.len() == 0) {
                Some(&count) => self.databases.range(range).buckets_of(number, count),
                None => buckets_count,
            };
            let is_grown = self.rebuild(slab, (range, number), buckets_count, items);
            if !is_grown && !table.has_vacant() {
                return Err(Full);
            }
        }
        self.databases
            .counts_mut(range)
            .into_iter()
            .for_each(|counts| counts.entries += 1);
        let range = self.databases.range_mut(range);
        range.table_mut(number).put(slab, hash, handle);
        range.count_added();
        self.entries_count += 1;
        Ok(())
    }

    /// Lets the tables of an empty range begin at the size for so many entries. Growing there would read each item several times.
    pub(crate) fn expect(&mut self, range: u16, entries_count: usize) {
        if self.range_len(range) == 0 {
            self.expected.insert(range, entries_count);
            let range = self.databases.range_mut(range);
            self.directories_bytes -= range.heap_bytes();
            range.divide_for(entries_count);
            self.directories_bytes += range.heap_bytes();
        }
    }

    pub(crate) fn expect_nothing(&mut self) {
        self.expected.clear();
    }

    /// Makes the entry of `from` refer to `to`.
    pub(crate) fn replace(&self, slab: &mut Slab, range: u16, hash: u64, from: Handle, to: Handle) {
        let table = self.databases.range(range).table_of(hash);
        table.replace(slab, hash, from, to);
    }

    /// Removes the entry of `handle`. Moves at most one table's entries and `INDEX_RUNS_MAX` tables to other
    /// pages, and compacts at most two pages.
    pub(crate) fn remove(
        &mut self,
        slab: &mut Slab,
        range: u16,
        hash: u64,
        handle: Handle,
        items: &impl Items,
    ) {
        self.databases
            .counts_mut(range)
            .into_iter()
            .for_each(|counts| counts.entries -= 1);
        let index = self.databases.range_mut(range);
        let number = index.number_of(hash);
        let table = index.table_mut(number);
        table.take(slab, hash, handle);
        let table = *table;
        index.count_removed();
        self.entries_count -= 1;
        if table.len() == 0 {
            *index.table_mut(number) = Table::default();
            self.pool.free(slab, table.start(), table.buckets_count());
        } else if let Some(buckets_count) = table.shrunk() {
            self.rebuild(slab, (range, number), buckets_count, items);
        } else {
            return;
        }
        if self.pool.is_wasteful() {
            let databases = &mut self.databases;
            let mut around = Surroundings {
                slab,
                databases,
                items,
            };
            self.pool.empty_some(&mut around);
        }
    }

    /// Moves a table to another number of buckets; false if there is no memory.
    fn rebuild(
        &mut self,
        slab: &mut Slab,
        (range, number): (u16, usize),
        buckets_count: usize,
        items: &impl Items,
    ) -> bool {
        let databases = &mut self.databases;
        let mut around = Surroundings {
            slab,
            databases,
            items,
        };
        let Some(start) = self.pool.allocate(&mut around, buckets_count) else {
            return false;
        };
        // Where it is now: it may have been moved.
        let held = self.databases.range_mut(range).table_mut(number);
        let old = std::mem::replace(held, Table::new(slab, start, buckets_count));
        old.for_each(slab, items, |slab, hash, handle| {
            held.put(slab, hash, handle);
        });
        self.pool.free(slab, old.start(), old.buckets_count());
        true
    }

    /// Gives a range one more table, if there is memory.
    fn split(&mut self, slab: &mut Slab, range: u16, items: &impl Items) {
        let halves = self.databases.range(range).halves(slab, items);
        let databases = &mut self.databases;
        let mut around = Surroundings {
            slab,
            databases,
            items,
        };
        let Some(start) = self.pool.allocate(&mut around, halves.iter().sum()) else {
            return;
        };
        self.pool.cut(slab, start, halves);
        let range = self.databases.range_mut(range);
        let old = *range.table(range.next_split());
        let before = range.heap_bytes();
        range.split(slab, items, start, halves);
        self.directories_bytes += range.heap_bytes() - before;
        self.pool.free(slab, old.start(), old.buckets_count());
    }

    /// Forgets all entries. O(ranges + pages of the index).
    pub(crate) fn clear(&mut self, slab: &mut Slab) {
        self.pool.clear(slab);
        self.databases.clear();
        self.expect_nothing();
        self.entries_count = 0;
        self.directories_bytes = 0;
    }

    /// Gives each of two databases what the other had; `deadlines_count` is of all. O(databases), and O(ranges) with the
    /// first.
    pub(crate) fn swap(&mut self, one: Database, two: Database, deadlines_count: usize) {
        self.databases.swap(
            one,
            two,
            Counts {
                entries: self.len(),
                deadlines: deadlines_count,
            },
        );
    }

    /// Forgets a database that has no entry any more.
    pub(crate) fn remove_database(&mut self, database: Database) {
        debug_assert_eq!(self.database_len(database), 0);
        self.directories_bytes -= self.databases.remove(database);
    }

    /// Whether the first entry of this range needs memory for the range itself.
    #[inline]
    pub(crate) fn lacks_range(&self, range: u16) -> bool {
        self.databases.lacks(range)
    }

    /// Allocates that memory.
    pub(crate) fn add_range(&mut self, range: u16) {
        self.databases.range_mut(range);
    }

    /// Undoes `add_range`.
    pub(crate) fn remove_range(&mut self, range: u16) {
        self.databases.remove_range(range);
    }

    /// Counts an item with a deadline that came to a range, or left it.
    #[inline]
    pub(crate) fn count_deadline(&mut self, range: u16, has_come: bool) {
        if let Some(counts) = self.databases.counts_mut(range) {
            counts.deadlines = counts
                .deadlines
                .wrapping_add_signed(if has_come { 1 } else { -1 });
        }
    }

    /// Number of items with a deadline in a database, given the total of all databases.
    pub(crate) fn deadlines_count(&self, database: Database, of_all: usize) -> usize {
        self.databases
            .count(database, of_all, |counts| counts.deadlines)
    }

    /// Visits buckets of some ranges (clamped to the existing ones) until at least `count` entries were seen, and returns where to go on.
    ///
    /// 0 starts and ends. Entries are visited in the order of range and hash, which growth and
    /// moves don't change: an entry that is there from the first call to the last is visited, at
    /// least once. O(`count` + one bucket), plus at most `SCAN_BUCKETS_MAX` empty buckets.
    pub(crate) fn scan(
        &self,
        slab: &Slab,
        (database, part): (Database, Range<usize>),
        cursor: u64,
        count: usize,
        items: &impl Items,
        visit: &mut dyn FnMut(Handle),
    ) -> u64 {
        let ranges = (&self.databases, database);
        visit_ranges(ranges, slab, (cursor, part), count, false, items, visit)
    }

    /// Like `scan`, but a call continues to the end of a table, so no entry
    /// that stays is visited twice. Costs only these ranges.
    pub(crate) fn walk(
        &self,
        slab: &Slab,
        (database, part): (Database, Range<usize>),
        cursor: u64,
        count: usize,
        items: &impl Items,
        visit: &mut dyn FnMut(Handle),
    ) -> u64 {
        let ranges = (&self.databases, database);
        visit_ranges(ranges, slab, (cursor, part), count, true, items, visit)
    }

    /// An entry of some ranges chosen by `random` for which `is_wanted` holds. Its work is bounded, so it may
    /// find none when nearly all entries are unwanted.
    pub(crate) fn random(
        &self,
        slab: &Slab,
        (database, part): (Database, Range<usize>),
        random: u64,
        mut is_wanted: impl FnMut(Handle) -> bool,
    ) -> Option<Handle> {
        let part = self.databases.clamp(database, part);
        if self.entries_count == 0 || part.is_empty() {
            return None;
        }
        let range_of = |range| self.databases.range(database.range(range));
        let pick = |random| {
            let picked = part.clone().nth(scaled(random, part.len()));
            picked.expect("it is below their number")
        };
        let mut state = random;
        for _ in 0..RANDOM_PROBES_MAX {
            state = mix(state);
            let range = range_of(pick(state));
            state = mix(state);
            let found = range.random(slab, state);
            if let Some(handle) = found.filter(|&handle| is_wanted(handle)) {
                return Some(handle);
            }
        }
        let start = pick(mix(state));
        let ranges = (start..part.end).chain(part.start..start);
        let tables = ranges.map(range_of).flat_map(RangeIndex::tables);
        let tables = tables.take(RANDOM_TABLES_MAX);
        let mut walked = tables.flat_map(|table| table.iter(slab));
        walked.find(|&handle| is_wanted(handle))
    }

    /// Every entry with its range.
    pub(crate) fn iter<'a>(&'a self, slab: &'a Slab) -> impl Iterator<Item = (u16, Handle)> + 'a {
        self.databases.iter().flat_map(move |(number, range)| {
            let entries = range.tables().flat_map(move |table| table.iter(slab));
            entries.map(move |handle| (number, handle))
        })
    }

    /// Panics unless counts and bytes are right, every entry is found by its hash, and every table
    /// where the pages say.
    pub(crate) fn check_integrity(&self, slab: &Slab, items: &impl Items) {
        let (mut bytes, mut entries) = (0, 0);
        for (_, range) in self.databases.iter() {
            range.check_integrity(slab, items);
            bytes += range.heap_bytes();
            entries += range.len();
        }
        self.pool.check_integrity(slab, &self.databases, items);
        assert_eq!(entries, self.entries_count, "index entries");
        assert_eq!(bytes, self.directories_bytes, "index bytes");
    }
}

/// Visits the buckets of a part of a database, from a cursor on until there were enough. `by_tables`: it stops only at a table's start.
fn visit_ranges(
    (databases, database): (&Databases, Database),
    slab: &Slab,
    (cursor, part): (u64, Range<usize>),
    count: usize,
    by_tables: bool,
    items: &impl Items,
    visit: &mut dyn FnMut(Handle),
) -> u64 {
    let part = databases.clamp(database, part);
    let mut cursor = match cursor {
        0 => Cursor::start_of(part.start),
        cursor => Cursor::decode(cursor),
    };
    let (mut seen, mut buckets) = (0, 0);
    while part.contains(&cursor.range) {
        let is_enough = seen >= count.max(1) || buckets >= SCAN_BUCKETS_MAX + count;
        if is_enough && (!by_tables || cursor.is_at_table()) {
            return cursor.encode();
        }
        let range = databases.range(database.range(cursor.range));
        let whole_max = if by_tables {
            usize::MAX
        } else {
            count.saturating_sub(seen)
        };
        let next = range.visit(slab, (cursor, whole_max), items, |handle| {
            seen += 1;
            visit(handle);
        });
        cursor = next.unwrap_or_else(|| cursor.next_range());
        buckets += 1;
    }
    0
}

/// A step of the SplitMix64 sequence (Steele, Lea and Flood).
fn mix(state: u64) -> u64 {
    let state = state.wrapping_add(0x9E37_79B9_7F4A_7C15);
    let state = (state ^ (state >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    let state = (state ^ (state >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    state ^ (state >> 31)
}

/// `random` scaled to an index below `count`.
#[expect(
    clippy::cast_possible_truncation,
    reason = "the product's high half is below count"
)]
fn scaled(random: u64, count: usize) -> usize {
    ((u128::from(random) * count as u128) >> 64) as usize
}

#[cfg(test)]
mod tests;
