//! Multiple databases: flushing or swapping one takes a single step, whatever its size.

use crate::cache::{Cache, Need};
use crate::key::Database;
use crate::limits::{ADVANCE_WORK_MAX, DATABASES_COUNT_MAX};

impl Cache {
    /// Number of databases that keys can be in.
    pub fn databases_count(&self) -> u8 {
        self.config.databases_count
    }

    /// Number of items of one database, as [`len`](Self::len) counts them. O(databases).
    pub fn database_len(&self, database: Database) -> usize {
        self.index.database_len(database)
    }

    /// Number of items with a deadline in one database. O(databases).
    pub fn database_deadlines(&self, database: Database) -> usize {
        self.index.deadlines_count(database, self.wheel.count())
    }

    /// Makes all databases but the first refuse new keys, or ends that.
    pub fn close_other_databases(&mut self, are_closed: bool) {
        self.open_range_max = if are_closed {
            Database(1).range(0) - 1
        } else {
            u16::MAX
        };
    }

    /// Allocates a range of another database than the first, for its first key; false if there is no room. Writes with
    /// a claim get it from the supply's reserve, as they get pages.
    pub(super) fn open_range(&mut self, range: u16) -> bool {
        self.index.add_range(range);
        self.fit_budget();
        self.refill_reserve();
        while self.slab.is_over() && !self.can_restore_reserve() && self.drop_flushed() {
            self.fit_budget();
        }
        let mut fits = !self.slab.is_over() || self.can_restore_reserve();
        // `refill_reserve` relies on a page that is being emptied. Writes with a claim must not fail for that.
        while !fits && self.has_claim() && self.grow_limit(Need::LastResort) {
            fits = !self.slab.is_over();
        }
        if !fits {
            self.index.remove_range(range);
            self.count_pages();
        }
        fits
    }

    /// Swaps the items of two databases. O(databases). With the first it is O(ranges), plus the cost of a lower limit,
    /// since the other one may need more ranges.
    pub fn swap_databases(&mut self, one: Database, two: Database) {
        self.swap_databases_and(one, two, |_| {});
    }

    /// Like [`swap_databases`](Self::swap_databases). `follow` is called after the swap, before anything is evicted.
    pub fn swap_databases_and(
        &mut self,
        one: Database,
        two: Database,
        follow: impl FnOnce(&mut Self),
    ) {
        self.index.swap(one, two, self.wheel.count());
        // Otherwise an empty database would keep some memory from each swap with the first.
        for (first, other) in [(one, two), (two, one)] {
            if first == Database::FIRST && other != first && self.database_len(other) == 0 {
                self.index.remove_database(other);
            }
        }
        if one.0.max(two.0) < self.config.databases_count && !self.shares.are_alike(one, two) {
            self.begin_relocation();
        }
        follow(self);
        self.fit_budget();
    }

    /// Empties a database.
    ///
    /// If other databases have items, [`advance`](Self::advance) removes the flushed items beyond `ADVANCE_WORK_MAX`;
    /// until then they count in [`len`](Self::len) and take memory. They are kept under an unused database number. If
    /// no number is free, the earliest flush is completed at once.
    pub fn flush_database(&mut self, database: Database) {
        let emptied = self.flushed.iter().chain([&database]);
        if emptied.map(|&one| self.database_len(one)).sum::<usize>() == self.len() {
            return self.flush();
        }
        if self.database_len(database) == 0 {
            return;
        }
        let unused = loop {
            let mut others = (self.config.databases_count..=DATABASES_COUNT_MAX).map(Database);
            match others.find(|other| !self.flushed.contains(other)) {
                Some(unused) => break unused,
                None => self.remove_flushed(ADVANCE_WORK_MAX),
            };
        };
        self.swap_databases(database, unused);
        self.flushed.push(unused);
        self.remove_flushed(ADVANCE_WORK_MAX);
    }

    /// Whether flushed items or deleted trees have yet to be freed.
    pub fn has_garbage(&self) -> bool {
        self.has_dead_trees() || !self.flushed.is_empty()
    }

    /// Makes room for a write that would be refused otherwise: a policy may keep flushed items, too. False if there
    /// are neither such items nor dead trees.
    pub(super) fn drop_flushed(&mut self) -> bool {
        let has_some = self.free_some_dead() || !self.flushed.is_empty();
        self.remove_flushed(ADVANCE_WORK_MAX);
        has_some
    }

    /// Removes `count` items that were flushed, or some dozen more; true if there may be more.
    pub(super) fn remove_flushed(&mut self, count: usize) -> bool {
        let Some(&database) = self.flushed.first() else {
            return false;
        };
        let cursor = self.flushed_cursor;
        let items = Self::indexed(&self.config);
        let mut handles = Vec::new();
        let mut collect = |handle| handles.push(handle);
        let next = self.index.scan(
            &self.slab,
            (database, 0..usize::MAX),
            cursor,
            count,
            &items,
            &mut collect,
        );
        self.drop_all(database, handles);
        self.flushed_cursor = next;
        if next == 0 && self.database_len(database) == 0 {
            self.index.remove_database(database);
            self.flushed.remove(0);
            self.fit_budget();
        }
        !self.flushed.is_empty()
    }
}
