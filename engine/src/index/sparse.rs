//! The ranges of a database other than the first: only those that have been used.
//!
//! A shard is home to few of the ranges, and a new database has entries in fewer. So it begins with about 1 KiB, and
//! grows by one range at a time.
//!
//! # Invariants
//! 1. A group has one range for each bit that is set, in the order of the bits, and no room for more.

use super::range::RangeIndex;

const GROUP_RANGES_COUNT: usize = u64::BITS as usize;

pub(super) struct SparseRanges {
    groups: Box<[Group]>,
}

/// Consecutive ranges.
#[derive(Default)]
struct Group {
    present: u64,
    ranges: Vec<RangeIndex>,
}

impl SparseRanges {
    pub(super) fn new(ranges_count: usize) -> Self {
        let groups = std::iter::repeat_with(Group::default);
        Self {
            groups: groups
                .take(ranges_count.div_ceil(GROUP_RANGES_COUNT))
                .collect(),
        }
    }

    /// Bytes of all ranges, whatever is in them. O(groups).
    pub(super) fn heap_bytes(&self) -> usize {
        size_of_val(&*self.groups) + self.iter().count() * size_of::<RangeIndex>()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &RangeIndex> {
        self.groups.iter().flat_map(|group| &group.ranges)
    }

    #[inline]
    pub(super) fn get(&self, range: u16) -> Option<&RangeIndex> {
        let (group, bit) = group_and_bit(range);
        let group = self.groups.get(group)?;
        group.has(bit).then(|| &group.ranges[group.place_of(bit)])
    }

    /// A range, and whether it had to be added.
    pub(super) fn get_or_add(&mut self, range: u16) -> (&mut RangeIndex, bool) {
        let (group, bit) = group_and_bit(range);
        let group = &mut self.groups[group];
        let (place, is_new) = (group.place_of(bit), !group.has(bit));
        if is_new {
            group.present |= 1 << bit;
            group.ranges.reserve_exact(1);
            group.ranges.insert(place, RangeIndex::default());
        }
        (&mut group.ranges[place], is_new)
    }

    /// Removes a range that has not been used.
    pub(super) fn remove(&mut self, range: u16) {
        let (group, bit) = group_and_bit(range);
        let group = &mut self.groups[group];
        assert!(group.has(bit));
        let removed = group.ranges.remove(group.place_of(bit));
        assert!(removed.is_blank());
        group.ranges.shrink_to_fit();
        group.present &= !(1 << bit);
    }

    /// Exchanges its ranges with those of a database that has all. O(ranges).
    pub(super) fn swap(&mut self, all: &mut [RangeIndex]) {
        for (group, all) in (self.groups.iter_mut()).zip(all.chunks_mut(GROUP_RANGES_COUNT)) {
            let Group { present, ranges } = std::mem::take(group);
            let mut leaving = ranges.into_iter();
            let count = all.iter().filter(|range| !range.is_blank()).count();
            group.ranges.reserve_exact(count);
            for (bit, range) in all.iter_mut().enumerate() {
                if !range.is_blank() {
                    group.present |= 1 << bit;
                    group.ranges.push(std::mem::take(range));
                }
                if present & (1 << bit) != 0 {
                    *range = leaving.next().expect("each bit has a range");
                }
            }
        }
    }
}

impl Group {
    fn has(&self, bit: usize) -> bool {
        self.present & (1 << bit) != 0
    }

    fn place_of(&self, bit: usize) -> usize {
        (self.present & ((1 << bit) - 1)).count_ones() as usize
    }
}

fn group_and_bit(range: u16) -> (usize, usize) {
    let range = usize::from(range);
    (range / GROUP_RANGES_COUNT, range % GROUP_RANGES_COUNT)
}
