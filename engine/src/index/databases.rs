//! The ranges of all databases.
//!
//! The first database's ranges are stored separately, so other databases don't slow their lookup. Another database gets
//! each range with its first entry. An item does not record its database: a lookup by handle searches all of them,
//! which costs nothing if there is only one.

use std::ops::Range;

use super::range::RangeIndex;
use super::sparse::SparseRanges;
use crate::key::Database;

pub(super) struct Databases {
    first: Box<[RangeIndex]>,
    others: Vec<Other>,
    /// Bytes of all ranges, whatever is in them.
    heap_bytes: usize,
    /// Stands for the ranges that a database lacks.
    none: RangeIndex,
}

/// A database other than the first.
struct Other {
    database: Database,
    ranges: SparseRanges,
    counts: Counts,
}

/// The number of entries, and of those with a deadline.
#[derive(Clone, Copy, Default)]
pub(super) struct Counts {
    pub(super) entries: usize,
    pub(super) deadlines: usize,
}

impl Databases {
    pub(super) fn new(ranges_count: u16) -> Self {
        let first = std::iter::repeat_with(RangeIndex::default);
        let first: Box<[_]> = first.take(ranges_count.into()).collect();
        Self {
            heap_bytes: size_of_val(&*first),
            first,
            others: Vec::new(),
            none: RangeIndex::default(),
        }
    }

    pub(super) fn heap_bytes(&self) -> usize {
        self.heap_bytes
    }

    #[inline]
    pub(super) fn range(&self, number: u16) -> &RangeIndex {
        match self.first.get(usize::from(number)) {
            Some(range) => range,
            None => self.range_of_other(number),
        }
    }

    #[cold]
    fn range_of_other(&self, number: u16) -> &RangeIndex {
        self.existing(number).unwrap_or(&self.none)
    }

    /// A range of a database other than the first, if it has been added.
    fn existing(&self, number: u16) -> Option<&RangeIndex> {
        let (database, range) = Database::of_range(number);
        self.other(database)?.ranges.get(range)
    }

    fn other(&self, database: Database) -> Option<&Other> {
        self.others.iter().find(|other| other.database == database)
    }

    /// The range with this number, which is added if missing.
    #[inline]
    pub(super) fn range_mut(&mut self, number: u16) -> &mut RangeIndex {
        if usize::from(number) < self.first.len() {
            &mut self.first[usize::from(number)]
        } else {
            self.range_of_other_mut(number)
        }
    }

    #[cold]
    fn range_of_other_mut(&mut self, number: u16) -> &mut RangeIndex {
        let (database, range) = Database::of_range(number);
        let place = self.place_of(database);
        let (range, is_new) = self.others[place].ranges.get_or_add(range);
        self.heap_bytes += usize::from(is_new) * size_of::<RangeIndex>();
        range
    }

    /// A database's index in `others`, to which it is added if missing.
    fn place_of(&mut self, database: Database) -> usize {
        let mut others = self.others.iter();
        let place = others.position(|other| other.database == database);
        place.unwrap_or_else(|| {
            let ranges = SparseRanges::new(self.first.len());
            self.heap_bytes += ranges.heap_bytes();
            self.others.push(Other {
                database,
                ranges,
                counts: Counts::default(),
            });
            self.others.len() - 1
        })
    }

    /// Whether this range has yet to be added.
    #[inline]
    pub(super) fn lacks(&self, number: u16) -> bool {
        usize::from(number) >= self.first.len() && self.existing(number).is_none()
    }

    /// Those of some ranges that exist; none if the database has had no entry.
    pub(super) fn clamp(&self, database: Database, part: Range<usize>) -> Range<u16> {
        let exists = database == Database::FIRST || self.other(database).is_some();
        let count = if exists { self.first.len() } else { 0 };
        let clamp = |range: usize| u16::try_from(range.min(count)).expect("at most 2,048 ranges");
        clamp(part.start)..clamp(part.end)
    }

    /// Every range with its number.
    pub(super) fn iter(&self) -> impl Iterator<Item = (u16, &RangeIndex)> {
        let others = self.others.iter().map(|other| other.database);
        let all = std::iter::once(Database::FIRST).chain(others);
        all.flat_map(move |database| {
            let ranges = self.clamp(database, 0..usize::MAX);
            let numbers = ranges.map(move |range| database.range(range));
            numbers.map(move |number| (number, self.range(number)))
        })
    }

    /// The number of the range, in whatever database, for which `is_it` holds. `range` is its number in the first.
    #[inline]
    pub(super) fn find(&self, range: u16, is_it: impl Fn(&RangeIndex) -> bool) -> u16 {
        if self.others.is_empty() || is_it(self.range(range)) {
            return range;
        }
        let mut others = self.others.iter();
        let found = others.find(|other| other.ranges.get(range).is_some_and(&is_it));
        let found = found.expect("an entry is in one of the databases");
        found.database.range(range)
    }

    /// The counts of a range's database. The first has none of its own.
    #[inline]
    pub(super) fn counts_mut(&mut self, number: u16) -> Option<&mut Counts> {
        let (database, _) = Database::of_range(number);
        Some(
            &mut self
                .others
                .iter_mut()
                .find(|other| other.database == database)?
                .counts,
        )
    }

    /// One count of a database, given the total of all databases.
    pub(super) fn count(
        &self,
        database: Database,
        of_all: usize,
        which: fn(Counts) -> usize,
    ) -> usize {
        match database {
            Database::FIRST => {
                of_all
                    - self
                        .others
                        .iter()
                        .map(|other| which(other.counts))
                        .sum::<usize>()
            }
            _ => self.other(database).map_or(0, |other| which(other.counts)),
        }
    }

    /// Swaps two databases, given the totals of all.
    pub(super) fn swap(&mut self, one: Database, two: Database, of_all: Counts) {
        if one == two {
            return;
        }
        if one != Database::FIRST && two != Database::FIRST {
            for other in &mut self.others {
                other.database = match other.database {
                    database if database == one => two,
                    database if database == two => one,
                    database => database,
                };
            }
            return;
        }
        let in_first = Counts {
            entries: self.count(Database::FIRST, of_all.entries, |counts| counts.entries),
            deadlines: self.count(Database::FIRST, of_all.deadlines, |counts| counts.deadlines),
        };
        let named = if one == Database::FIRST { two } else { one };
        let place = self.place_of(named);
        let other = &mut self.others[place];
        other.ranges.swap(&mut self.first);
        other.counts = in_first;
        self.count_bytes();
    }

    /// Removes an empty database, unless it is the first. Returns the bytes of its ranges' directories.
    pub(super) fn remove(&mut self, database: Database) -> usize {
        let bytes = self.other(database).map_or(0, |other| {
            other.ranges.iter().map(RangeIndex::heap_bytes).sum()
        });
        self.others.retain(|other| other.database != database);
        self.count_bytes();
        bytes
    }

    /// Removes a range that was just added, and its database if that has no other.
    pub(super) fn remove_range(&mut self, number: u16) {
        let (database, range) = Database::of_range(number);
        let place = self.place_of(database);
        self.others[place].ranges.remove(range);
        if self.others[place].ranges.iter().next().is_none() {
            self.others.remove(place);
        }
        self.count_bytes();
    }

    /// Forgets all entries.
    pub(super) fn clear(&mut self) {
        self.first.fill_with(RangeIndex::default);
        self.others.clear();
        self.count_bytes();
    }

    fn count_bytes(&mut self) {
        let others = self.others.iter().map(|other| other.ranges.heap_bytes());
        self.heap_bytes = size_of_val(&*self.first) + others.sum::<usize>();
    }
}
