//! A node's part of a SCAN through a whole cluster. That goes range by range, so its cursor outlasts moves and failovers.

use fulmar_cluster::{Range, RangeSet};
use fulmar_engine::Item;
use fulmar_engine::{cursor_of_range, range_of_cursor};

use super::walk::SCAN_STEP_COUNT;
use super::{KeyList, Keyspace, SCAN_COUNT_MAX, Value};
use crate::Access;

const PLACE_BITS: u32 = 41;
const TERM_BITS: u32 = 11;
const MARK: u64 = 1 << (PLACE_BITS + TERM_BITS);

/// The cursor of such a SCAN. Each node has its own order of keys, so a place within a range holds only for one term.
///
/// ```text
///  52  51         41 40                           0
/// | 1 | range's term | range, and a place within it |
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RangeCursor(u64);

impl RangeCursor {
    /// The start of the first range.
    pub const START: Self = Self(MARK);

    /// `None` if the number is no such cursor.
    pub fn new(number: u64) -> Option<Self> {
        (number / MARK == 1).then_some(Self(number))
    }

    /// The start of a range.
    pub fn of(range: Range) -> Self {
        Self(MARK | cursor_of_range(range.index()))
    }

    /// The number that clients get, which is below 2^53.
    pub fn number(self) -> u64 {
        self.0
    }

    /// The range that the cursor is in.
    pub fn range(self) -> Range {
        Range::from_index(range_of_cursor(self.place())).expect("11 bits")
    }

    fn place(self) -> u64 {
        self.0 % (1 << PLACE_BITS)
    }

    fn at(place: u64, term: u64) -> Self {
        Self(MARK | (term % (1 << TERM_BITS)) << PLACE_BITS | place)
    }
}

impl Keyspace<'_> {
    /// Looks at about `count` keys of some ranges, and stops early at one that this node does not serve. Returns where to go
    /// on unless all are done, and the keys that are wanted. Their shards must be held.
    pub fn scan_ranges(
        &mut self,
        ranges: &RangeSet,
        cursor: RangeCursor,
        count: usize,
        is_wanted: &dyn Fn(&[u8], Value<'_>) -> bool,
    ) -> (Option<RangeCursor>, KeyList) {
        let (mut found, mut left_count) = (KeyList::default(), count.clamp(1, SCAN_COUNT_MAX));
        let database = self.database();
        for range in ranges.iter().filter(|&range| range >= cursor.range()) {
            let home = self.shards.homes().home(range).index();
            let shard = &*self.shards.at(home);
            let start = if range == cursor.range() {
                cursor
            } else {
                RangeCursor::of(range)
            };
            let write = shard.replication().and_then(|one| one.last_write(range));
            let Some(write) =
                write.filter(|_| left_count > 0 && shard.can_serve(range.index(), Access::Read))
            else {
                return (Some(start), found);
            };
            let is_of_term = start == RangeCursor::at(start.place(), write.term.0);
            let mut place = if is_of_term { start.place() } else { 0 };
            loop {
                let (step_count, mut seen_count) = (left_count.min(SCAN_STEP_COUNT), 0);
                let mut visit = |item: Item<'_>| {
                    seen_count += 1;
                    if is_wanted(item.key(), Value::of(&item)) {
                        found.push(item.key());
                    }
                };
                let number = database.range(range.index());
                place =
                    (shard.cache).scan_range(number, place, step_count, self.now.time, &mut visit);
                left_count = if found.fills_page() {
                    0
                } else {
                    left_count.saturating_sub(seen_count)
                };
                if place == 0 {
                    break;
                } else if left_count == 0 || seen_count < step_count {
                    return (Some(RangeCursor::at(place, write.term.0)), found);
                }
            }
        }
        (None, found)
    }
}
