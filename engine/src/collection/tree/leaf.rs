//! A leaf: entries in their order, with a byte or two of overhead each.
//!
//! ```text
//! meta 4 | parent 4 | count 2 | data bytes 2 | slot 0, slot 1 ... | free | ... entry 1, entry 0
//! slot:  the entry's length, 255 for a stub | a byte of its name's hash, if the format has tags
//! ```
//! An index has no slots, since its entries have one length.

use std::hint::select_unpredictable;
use std::ops::Range;

use super::entry::{
    Entry, Format, INDEX_ENTRY_BYTES, INLINE_BYTES_MAX, NewEntry, STUB_BYTES, tag_of,
};
use super::window::{self, WINDOW_BYTES};
use crate::collection::Direction;
use crate::collection::element::{key_of_score, score_of};
use crate::item::Meta;
use crate::limits::NODE_BYTES;
use crate::slab::{Handle, Plain};

/// The room for slots and entries.
pub(super) const BODY_BYTES: usize = NODE_BYTES - 12;
pub(super) const STUB: u8 = u8::MAX;
/// The bytes of slots with tags that are lengths.
const LENGTH_BITS: u64 = 0x5555_5555_5555_5555;
/// What the slots of an index would be.
static INDEX_SLOTS: [u8; BODY_BYTES] = [INDEX_ENTRY_BYTES.to_le_bytes()[0]; BODY_BYTES];

#[derive(Clone, Copy)]
#[repr(C)]
pub(super) struct Leaf {
    meta: u32,
    parent: u32,
    count: u16,
    data_bytes: u16,
    body: [u8; BODY_BYTES],
}

const _: () = assert!(size_of::<Leaf>() == NODE_BYTES && INLINE_BYTES_MAX < STUB as usize);
// After a split in the middle, either half must have room for any entry.
const _: () = assert!(3 * (INLINE_BYTES_MAX + 2) < BODY_BYTES);

// SAFETY: integers without padding, as its size shows.
unsafe impl Plain for Leaf {}

#[inline(always)]
pub(super) fn length_in(slot: u8) -> usize {
    match slot {
        STUB => STUB_BYTES,
        length => length.into(),
    }
}

/// The index of an entry, and where in the body it ends.
pub(super) struct Position {
    index: usize,
    end: usize,
}

impl Position {
    pub(super) const FIRST: Self = Self {
        index: 0,
        end: BODY_BYTES,
    };
}

impl Leaf {
    pub(super) fn begin(&mut self, format: Format, parent: Handle) {
        (self.meta, self.parent) = (Meta::node(format as u8, 0).0, parent.0);
        (self.count, self.data_bytes) = (0, 0);
    }

    #[inline]
    pub(super) fn format(&self) -> Format {
        Format::numbered(Meta(self.meta).node_format())
    }

    #[inline]
    pub(super) fn count(&self) -> usize {
        self.count.into()
    }

    #[inline]
    fn slot_bytes(&self) -> usize {
        usize::from(self.format() != Format::Index) + usize::from(self.format().has_tags())
    }

    #[inline]
    pub(super) fn used_bytes(&self) -> usize {
        self.count() * self.slot_bytes() + usize::from(self.data_bytes)
    }

    #[inline]
    pub(super) fn free_bytes(&self) -> usize {
        BODY_BYTES - self.used_bytes()
    }

    #[inline]
    pub(super) fn has_room(&self, entry_bytes: usize) -> bool {
        entry_bytes + self.slot_bytes() <= self.free_bytes()
    }

    /// The first byte of an entry's slot.
    #[inline(always)]
    fn slot(&self, index: usize) -> u8 {
        let slots = if self.format() == Format::Index {
            &INDEX_SLOTS
        } else {
            &self.body
        };
        slots[index * self.slot_bytes()]
    }

    /// The bytes of these entries, without their slots.
    #[inline(always)]
    fn data_bytes_of(&self, indexes: Range<usize>) -> usize {
        match indexes.len() {
            0 => 0,
            1 => length_in(self.slot(indexes.start)),
            count if self.format() == Format::Index => count * INDEX_ENTRY_BYTES,
            _ => self.sum_lengths(indexes),
        }
    }

    fn sum_lengths(&self, indexes: Range<usize>) -> usize {
        let has_tags = self.format().has_tags();
        let (mut at, end, mut sum) = (
            indexes.start << u8::from(has_tags),
            indexes.end << u8::from(has_tags),
            0,
        );
        while at < end {
            let Some(slots) = self.body[at..].first_chunk() else {
                return self.sum_one_by_one(indexes);
            };
            sum += window::sum_lengths(slots, window::mask(end - at, has_tags));
            at += WINDOW_BYTES;
        }
        sum
    }

    /// For a list of empty elements, whose slots reach the end.
    #[cold]
    fn sum_one_by_one(&self, indexes: Range<usize>) -> usize {
        indexes.map(|index| length_in(self.slot(index))).sum()
    }

    /// The bytes of these entries with their slots.
    pub(super) fn bytes_of(&self, indexes: Range<usize>) -> usize {
        indexes.len() * self.slot_bytes() + self.data_bytes_of(indexes)
    }

    /// The bytes of the names and values of these entries, with their deadlines; `None` if one is a stub.
    #[inline]
    pub(super) fn text_bytes_of(&self, indexes: Range<usize>) -> Option<usize> {
        let heads_bytes = if self.format() == Format::Fields {
            indexes.len()
        } else {
            0
        };
        self.blobs(indexes.clone())
            .next()
            .is_none()
            .then(|| self.data_bytes_of(indexes) - heads_bytes)
    }

    /// Where in the body the entry with this index ends.
    #[inline(always)]
    fn end_of(&self, index: usize) -> usize {
        let is_early = 2 * index <= self.count();
        let bytes = self.data_bytes_of(select_unpredictable(
            is_early,
            0..index,
            index..self.count(),
        ));
        select_unpredictable(is_early, BODY_BYTES - bytes, self.data_start() + bytes)
    }

    #[inline]
    fn data_start(&self) -> usize {
        BODY_BYTES - usize::from(self.data_bytes)
    }

    #[inline(always)]
    fn entry_before(&self, end: usize, slot: u8) -> Entry<'_> {
        Entry {
            format: self.format(),
            is_stub: slot == STUB,
            bytes: &self.body[end - length_in(slot)..end],
        }
    }

    #[inline(always)]
    pub(super) fn entry(&self, index: usize) -> Entry<'_> {
        debug_assert!(index < self.count());
        self.entry_before(self.end_of(index), self.slot(index))
    }

    /// The bytes of an entry, to change.
    #[inline]
    pub(super) fn entry_mut(&mut self, index: usize) -> &mut [u8] {
        let end = self.end_of(index);
        let length = length_in(self.slot(index));
        &mut self.body[end - length..end]
    }

    #[inline]
    pub(super) fn entries(&self, indexes: Range<usize>) -> impl Iterator<Item = Entry<'_>> {
        let mut end = self.end_of(indexes.start);
        indexes.map(
            #[inline(always)]
            move |index| {
                let entry = self.entry_before(end, self.slot(index));
                end -= entry.bytes.len();
                entry
            },
        )
    }

    /// The same, last first.
    #[inline]
    pub(super) fn entries_back(&self, indexes: Range<usize>) -> impl Iterator<Item = Entry<'_>> {
        let mut end = self.end_of(indexes.end);
        indexes.rev().map(
            #[inline(always)]
            move |index| {
                let slot = self.slot(index);
                end += length_in(slot);
                self.entry_before(end, slot)
            },
        )
    }

    /// The first segments of the blobs of these entries, each with its entry's index.
    #[inline]
    pub(super) fn blobs(&self, indexes: Range<usize>) -> impl Iterator<Item = (usize, Handle)> {
        let lengths = if self.format().has_tags() {
            LENGTH_BITS
        } else {
            u64::MAX
        };
        self.slots_with(indexes, STUB, lengths)
            .map(|index| (index, self.entry(index).blob()))
    }

    /// The indexes of the entries whose names may have this hash.
    #[inline(always)]
    pub(super) fn tagged(&self, hash: u64) -> impl Iterator<Item = usize> {
        debug_assert!(self.format().has_tags());
        self.slots_with(0..self.count(), tag_of(hash), !LENGTH_BITS)
    }

    /// The first such entry from a position on that `is_it`. The position moves behind it.
    #[inline(always)]
    pub(super) fn find_from(
        &self,
        from: &mut Position,
        hash: u64,
        is_it: impl Fn(Entry<'_>) -> bool,
    ) -> Option<Entry<'_>> {
        for index in self.slots_with(from.index..self.count(), tag_of(hash), !LENGTH_BITS) {
            let end = from.end - self.sum_lengths(from.index..index);
            let entry = self.entry_before(end, self.slot(index));
            if is_it(entry) {
                *from = Position {
                    index: index + 1,
                    end: end - entry.bytes.len(),
                };
                return Some(entry);
            }
        }
        None
    }

    /// Those of these indexes whose slots have a byte, at one of the places that `places` has a bit for.
    #[inline(always)]
    fn slots_with(
        &self,
        indexes: Range<usize>,
        byte: u8,
        places: u64,
    ) -> impl Iterator<Item = usize> {
        let (mut at, end, mut bits) = (
            indexes.start * self.slot_bytes(),
            indexes.end * self.slot_bytes(),
            0,
        );
        std::iter::from_fn(
            #[inline(always)]
            move || {
                while bits == 0 && at < end {
                    let start = at.min(BODY_BYTES - WINDOW_BYTES);
                    bits = window::equal(self.body[start..].first_chunk()?, byte) >> (at - start)
                        & places;
                    at += WINDOW_BYTES;
                }
                let found = at + bits.trailing_zeros() as usize - WINDOW_BYTES;
                bits &= bits.wrapping_sub(1);
                (found < end).then(|| found >> u8::from(self.format().has_tags()))
            },
        )
    }

    /// The number of a sorted set's members with a lower key. Their lengths differ, so a walk is faster than a binary search.
    #[inline]
    pub(super) fn count_scored_below(&self, key: u64) -> usize {
        const GROUP: usize = 8;
        let (mut count, mut start) = (0, BODY_BYTES);
        let is_below = |start: usize| key_of_score(score_of(&self.body[start..])) < key;
        while count + GROUP <= self.count()
            && let Some(slots) = self.body[2 * count..].first_chunk()
            && let last = start - window::sum_lengths(slots, window::mask(2 * GROUP, true))
            && is_below(last)
        {
            (count, start) = (count + GROUP, last);
        }
        let rest = self.body[2 * count..2 * self.count()].as_chunks::<2>().0;
        count
            + rest
                .iter()
                .take_while(|slot| {
                    start -= length_in(slot[0]);
                    is_below(start)
                })
                .count()
    }

    /// The entries of an index from one on: each key, and its leaf.
    #[inline(always)]
    pub(super) fn indexed_from(&self, index: usize) -> impl Iterator<Item = (u64, Handle)> {
        let (entries, _) =
            self.body[self.data_start()..BODY_BYTES - index * INDEX_ENTRY_BYTES].as_chunks();
        entries
            .iter()
            .rev()
            .map(|&entry| u64::from_le_bytes(entry))
            .map(|word| (word & u64::from(u32::MAX), Handle((word >> 32) as u32)))
    }

    /// The number of an index's entries with a lower key.
    #[inline]
    pub(super) fn count_indexed_below(&self, key: u64) -> usize {
        let (entries, _) = self.body[self.data_start()..].as_chunks::<INDEX_ENTRY_BYTES>();
        entries.len()
            - entries
                .partition_point(|&entry| u64::from_le_bytes(entry) & u64::from(u32::MAX) >= key)
    }

    /// The number of the first entries for which `holds`, which must be false for all others.
    #[inline]
    pub(super) fn count_while(&self, holds: impl Fn(Entry<'_>) -> bool) -> usize {
        self.partition_point(0..self.count(), holds)
    }

    /// The first of these indexes for which `holds` is false.
    #[inline(always)]
    pub(super) fn partition_point(
        &self,
        indexes: Range<usize>,
        holds: impl Fn(Entry<'_>) -> bool,
    ) -> usize {
        let (mut low, mut high) = (indexes.start, indexes.end);
        let mut low_end = if low == 0 {
            BODY_BYTES
        } else {
            self.end_of(low)
        };
        while low < high {
            let middle = low.midpoint(high);
            let end = low_end - self.data_bytes_of(low..middle);
            let entry = self.entry_before(end, self.slot(middle));
            match holds(entry) {
                true => (low, low_end) = (middle + 1, end - entry.bytes.len()),
                false => high = middle,
            }
        }
        low
    }

    /// A list's first entry for which `holds` is false. It looks at each fourth from one end, and then at those between.
    #[inline(always)]
    pub(super) fn search(
        &self,
        direction: Direction,
        holds: impl Fn(Entry<'_>) -> bool,
    ) -> Option<(usize, Entry<'_>)> {
        let slots = &self.body[..self.count()];
        let entry_at = |start: usize, slot: u8| Entry {
            format: Format::Records,
            is_stub: slot == STUB,
            bytes: &self.body[start..start + length_in(slot)],
        };
        let bytes_of = |group: &[u8; 4]| group.iter().map(|&slot| length_in(slot)).sum::<usize>();
        let (mut index, mut end) = (0, BODY_BYTES);
        if direction == Direction::Forward {
            for group in slots.as_chunks().0 {
                if !holds(entry_at(end - bytes_of(group), group[3])) {
                    break;
                }
                (index, end) = (index + group.len(), end - bytes_of(group));
            }
        } else {
            let (mut behind, mut start) = (slots.len(), self.data_start());
            for group in slots.as_rchunks().1.iter().rev() {
                if holds(entry_at(start, group[3])) {
                    (index, end) = (behind, start);
                    break;
                }
                (behind, start) = (behind - group.len(), start + bytes_of(group));
            }
        }
        for (index, &slot) in slots.iter().enumerate().skip(index) {
            end -= length_in(slot);
            if !holds(entry_at(end, slot)) {
                return Some((index, entry_at(end, slot)));
            }
        }
        None
    }

    /// The number of the first entries that take as nearly `bytes` as possible.
    pub(super) fn count_near(&self, bytes: usize) -> usize {
        let mut before = 0;
        let is_within = |&index: &usize| {
            let own = self.slot_bytes() + length_in(self.slot(index));
            before += own;
            before - own / 2 <= bytes
        };
        (0..self.count()).take_while(is_within).count()
    }

    /// Adds an entry, for which it must have room.
    #[inline]
    pub(super) fn insert(&mut self, index: usize, entry: &NewEntry<'_>) {
        let (slot, data) = self.open(index, 1, entry.len());
        slot[0] = match entry.blob {
            Some(_) => STUB,
            None => u8::try_from(entry.len()).expect("it is short"),
        };
        if let Some(tag) = slot.get_mut(1) {
            *tag = tag_of(entry.hash);
        }
        entry.write(data);
    }

    /// The same for an index.
    #[inline]
    pub(super) fn insert_indexed(&mut self, index: usize, key: u64, leaf: Handle) {
        self.open(index, 1, INDEX_ENTRY_BYTES)
            .1
            .copy_from_slice(&(key | u64::from(leaf.0) << 32).to_le_bytes());
    }

    /// Adds copies of another leaf's entries, for which it must have room.
    pub(super) fn insert_from(&mut self, index: usize, other: &Self, indexes: Range<usize>) {
        let (end, step) = (other.end_of(indexes.start), self.slot_bytes());
        let data_bytes = other.data_bytes_of(indexes.clone());
        let (slots, data) = self.open(index, indexes.len(), data_bytes);
        slots.copy_from_slice(&other.body[indexes.start * step..indexes.end * step]);
        data.copy_from_slice(&other.body[end - data_bytes..end]);
    }

    /// Makes a gap for `count` entries, and returns the room for their slots and their bytes.
    #[inline(always)]
    fn open(&mut self, index: usize, count: usize, data_bytes: usize) -> (&mut [u8], &mut [u8]) {
        let (step, start, end) = (self.slot_bytes(), self.data_start(), self.end_of(index));
        assert!(count * step + data_bytes <= self.free_bytes());
        if index < self.count() {
            let slots = index * step..self.count() * step;
            self.move_slots(slots, (index + count) * step);
            self.body.copy_within(start..end, start - data_bytes);
        }
        self.resize(self.count() + count, start - data_bytes);
        let (slots, data) = self.body[..end].split_at_mut(end - data_bytes);
        (&mut slots[index * step..(index + count) * step], data)
    }

    #[inline]
    pub(super) fn remove(&mut self, indexes: Range<usize>) {
        let (step, start) = (self.slot_bytes(), self.data_start());
        let data_bytes = self.data_bytes_of(indexes.clone());
        if indexes.end < self.count() {
            let behind = start..self.end_of(indexes.end);
            self.body.copy_within(behind, start + data_bytes);
            let slots = indexes.end * step..self.count() * step;
            self.move_slots(slots, indexes.start * step);
        }
        self.resize(self.count() - indexes.len(), start + data_bytes);
    }

    #[inline(always)]
    fn move_slots(&mut self, from: Range<usize>, to: usize) {
        if !from.is_empty() {
            self.body.copy_within(from, to);
        }
    }

    #[inline]
    #[expect(clippy::cast_possible_truncation, reason = "a leaf is small")]
    fn resize(&mut self, count: usize, data_start: usize) {
        (self.count, self.data_bytes) = (count as u16, (BODY_BYTES - data_start) as u16);
    }
}
