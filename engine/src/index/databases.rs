//! The ranges of all databases.
//!
//! The first database's ranges are stored separately, so other databases don't slow their lookup. Another database gets
//! its ranges with its first entry. An item does not record its database: a lookup by handle searches all of them,
//! which costs nothing if there is only one.

use super::range::RangeIndex;
use crate::key::Database;

pub(super) struct Databases {
    first: Box<[RangeIndex]>,
    others: Vec<Other>,
    /// Bytes of all ranges, whatever is in them.
    heap_bytes: usize,
    /// Stands for the ranges of databases without entries.
    none: RangeIndex,
}

/// A database other than the first.
struct Other {
    database: Database,
    ranges: Box<[RangeIndex]>,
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
        let first = new_ranges(ranges_count.into());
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
        let (database, range) = Database::of_range(number);
        let ranges = self.ranges_of(database);
        ranges.get(usize::from(range)).unwrap_or(&self.none)
    }

    /// The range with this number, created if its database has had no entry.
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
        &mut self.others[place].ranges[usize::from(range)]
    }

    /// A database's index in `others`, to which it is added if missing.
    fn place_of(&mut self, database: Database) -> usize {
        let mut others = self.others.iter();
        let place = others.position(|other| other.database == database);
        place.unwrap_or_else(|| {
            let ranges = new_ranges(self.first.len());
            self.heap_bytes += size_of_val(&*ranges);
            self.others.push(Other {
                database,
                ranges,
                counts: Counts::default(),
            });
            self.others.len() - 1
        })
    }

    /// Whether the database of this range has yet to get its ranges.
    #[inline]
    pub(super) fn lacks(&self, number: u16) -> bool {
        usize::from(number) >= self.first.len()
            && self.ranges_of(Database::of_range(number).0).is_empty()
    }

    /// All ranges of a database; none if it has had no entry.
    pub(super) fn ranges_of(&self, database: Database) -> &[RangeIndex] {
        match database {
            Database::FIRST => &self.first,
            _ => self
                .others
                .iter()
                .find(|other| other.database == database)
                .map_or(&[], |other| &other.ranges),
        }
    }

    /// Every range with its number.
    pub(super) fn iter(&self) -> impl Iterator<Item = (u16, &RangeIndex)> {
        let others = self.others.iter();
        let others = others.map(|other| (other.database, &other.ranges));
        let all = std::iter::once((Database::FIRST, &self.first)).chain(others);
        all.flat_map(|(database, ranges)| {
            let numbered = (0..).zip(ranges);
            numbered.map(move |(range, index)| (database.range(range), index))
        })
    }

    /// The number of the range, in whatever database, for which `is_it` holds. `range` is its number in the first.
    #[inline]
    pub(super) fn find(&self, range: u16, is_it: impl Fn(&RangeIndex) -> bool) -> u16 {
        if self.others.is_empty() || is_it(self.range(range)) {
            return range;
        }
        let mut others = self.others.iter();
        let found = others.find(|other| is_it(&other.ranges[usize::from(range)]));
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
            _ => self
                .others
                .iter()
                .find(|other| other.database == database)
                .map_or(0, |other| which(other.counts)),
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
        std::mem::swap(&mut self.first, &mut other.ranges);
        other.counts = in_first;
    }

    /// Removes an empty database, unless it is the first.
    pub(super) fn remove(&mut self, database: Database) {
        self.others.retain(|other| other.database != database);
        self.heap_bytes = (1 + self.others.len()) * size_of_val(&*self.first);
    }

    /// Forgets all entries.
    pub(super) fn clear(&mut self) {
        self.first.fill_with(RangeIndex::default);
        self.others.clear();
        self.heap_bytes = size_of_val(&*self.first);
    }
}

fn new_ranges(count: usize) -> Box<[RangeIndex]> {
    std::iter::repeat_with(RangeIndex::default)
        .take(count)
        .collect()
}
