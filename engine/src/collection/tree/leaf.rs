//! A leaf: entries in their order, with a byte or two of overhead each.
//!
//! ```text
//! meta 4 | parent 4 | count 2 | data bytes 2 | slot 0, slot 1 ... | free | ... entry 1, entry 0
//! slot:  the entry's length, 255 for a stub | a byte of its name's hash, if the format has tags
//! ```

use std::ops::Range;

use super::entry::key_of_score;
use super::entry::{
    Entry, Format, INDEX_ENTRY_BYTES, INLINE_BYTES_MAX, NewEntry, STUB_BYTES, tag_of,
};
use crate::collection::element::score_of;
use crate::item::Meta;
use crate::limits::NODE_BYTES;
use crate::slab::{Handle, Plain};

/// The room for slots and entries.
pub(super) const BODY_BYTES: usize = NODE_BYTES - 12;
const STUB: u8 = u8::MAX;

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
fn length_in(slot: &[u8]) -> usize {
    match slot[0] {
        STUB => STUB_BYTES,
        length => length.into(),
    }
}

/// With 16 bits, one instruction adds many.
#[inline(always)]
#[expect(clippy::cast_possible_truncation, reason = "a stub is short")]
fn sum_lengths(slots: impl Iterator<Item = u16>) -> usize {
    slots
        .map(|length| {
            if length == STUB.into() {
                STUB_BYTES as u16
            } else {
                length
            }
        })
        .sum::<u16>()
        .into()
}

impl Leaf {
    pub(super) fn begin(&mut self, format: Format, parent: Handle) {
        (self.meta, self.parent) = (Meta::node(format as u8, 0).0, parent.0);
        (self.count, self.data_bytes) = (0, 0);
    }

    #[inline]
    pub(super) fn format(&self) -> Format {
        Format::ALL[usize::from(Meta(self.meta).node_format())]
    }

    #[inline]
    pub(super) fn count(&self) -> usize {
        self.count.into()
    }

    #[inline]
    fn slot_bytes(&self) -> usize {
        1 + usize::from(self.format().has_tags())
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

    #[inline]
    fn slots(&self, indexes: Range<usize>) -> std::slice::Chunks<'_, u8> {
        let step = self.slot_bytes();
        self.body[indexes.start * step..indexes.end * step].chunks(step)
    }

    /// The bytes of these entries, without their slots.
    #[inline]
    fn data_bytes_of(&self, indexes: Range<usize>) -> usize {
        let Range { start, end } = indexes;
        match self.format() {
            Format::Index => (end - start) * INDEX_ENTRY_BYTES,
            Format::Positions | Format::Records => {
                sum_lengths(self.body[start..end].iter().map(|&slot| slot.into()))
            }
            _ => sum_lengths(
                self.body[2 * start..2 * end]
                    .as_chunks()
                    .0
                    .iter()
                    .map(|&slot| u16::from_le_bytes(slot) & 0xff),
            ),
        }
    }

    /// The same with them.
    pub(super) fn bytes_of(&self, indexes: Range<usize>) -> usize {
        indexes.len() * self.slot_bytes() + self.data_bytes_of(indexes)
    }

    /// The bytes of the names and values of these entries, with their deadlines; `None` if one is a stub.
    pub(super) fn text_bytes_of(&self, indexes: Range<usize>) -> Option<usize> {
        let step = self.slot_bytes();
        let has_stub =
            memchr::memchr_iter(STUB, &self.body[indexes.start * step..indexes.end * step])
                .any(|at| at % step == 0);
        let heads_bytes = if self.format() == Format::Fields {
            indexes.len()
        } else {
            0
        };
        (!has_stub).then(|| self.data_bytes_of(indexes) - heads_bytes)
    }

    /// Where in the body the entry with this index ends.
    #[inline]
    fn end_of(&self, index: usize) -> usize {
        match 2 * index <= self.count() {
            true => BODY_BYTES - self.data_bytes_of(0..index),
            false => self.data_start() + self.data_bytes_of(index..self.count()),
        }
    }

    #[inline]
    fn data_start(&self) -> usize {
        BODY_BYTES - usize::from(self.data_bytes)
    }

    #[inline(always)]
    fn entry_before(&self, end: usize, slot: &[u8]) -> Entry<'_> {
        Entry {
            format: self.format(),
            is_stub: slot[0] == STUB,
            bytes: &self.body[end - length_in(slot)..end],
        }
    }

    #[inline]
    pub(super) fn entry(&self, index: usize) -> Entry<'_> {
        debug_assert!(index < self.count());
        self.entry_before(self.end_of(index), &self.body[index * self.slot_bytes()..])
    }

    /// The bytes of an entry, to change.
    #[inline]
    pub(super) fn entry_mut(&mut self, index: usize) -> &mut [u8] {
        let end = self.end_of(index);
        let length = length_in(&self.body[index * self.slot_bytes()..]);
        &mut self.body[end - length..end]
    }

    #[inline]
    pub(super) fn entries(&self, indexes: Range<usize>) -> impl Iterator<Item = Entry<'_>> {
        let mut end = self.end_of(indexes.start);
        self.slots(indexes).map(move |slot| {
            let entry = self.entry_before(end, slot);
            end -= entry.bytes.len();
            entry
        })
    }

    /// The same, last first.
    #[inline]
    pub(super) fn entries_back(&self, indexes: Range<usize>) -> impl Iterator<Item = Entry<'_>> {
        let mut end = self.end_of(indexes.end);
        self.slots(indexes).rev().map(move |slot| {
            end += length_in(slot);
            self.entry_before(end, slot)
        })
    }

    /// The first segments of the blobs of these entries, each with its entry's index.
    pub(super) fn blobs(&self, indexes: Range<usize>) -> impl Iterator<Item = (usize, Handle)> {
        let all = indexes.clone().zip(self.slots(indexes));
        let stubs = all.filter(|(_, slot)| slot[0] == STUB);
        stubs.map(|(index, _)| (index, self.entry(index).blob()))
    }

    /// The indexes of the entries whose names may have this hash.
    #[inline]
    pub(super) fn tagged(&self, hash: u64) -> impl Iterator<Item = usize> {
        debug_assert!(self.format().has_tags());
        memchr::memchr_iter(tag_of(hash), &self.body[..2 * self.count()])
            .filter(|at| at % 2 == 1)
            .map(|at| at / 2)
    }

    /// The number of a sorted set's members with a lower key. Their lengths differ, so a walk is faster than a binary search.
    #[inline]
    pub(super) fn count_scored_below(&self, key: u64) -> usize {
        let (slots, mut start) = (self.body[..2 * self.count()].as_chunks::<2>().0, BODY_BYTES);
        let is_below = |start: usize| key_of_score(score_of(&self.body[start..])) < key;
        let mut count = 0;
        for group in slots.as_chunks::<8>().0 {
            let last =
                start - sum_lengths(group.iter().map(|&slot| u16::from_le_bytes(slot) & 0xff));
            if !is_below(last) {
                break;
            }
            (start, count) = (last, count + group.len());
        }
        count
            + slots[count..]
                .iter()
                .take_while(|&slot| {
                    start -= length_in(slot);
                    is_below(start)
                })
                .count()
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
    #[inline]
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
            let entry = self.entry_before(end, &self.body[middle * self.slot_bytes()..]);
            match holds(entry) {
                true => (low, low_end) = (middle + 1, end - entry.bytes.len()),
                false => high = middle,
            }
        }
        low
    }

    /// The number of the first entries that take as nearly `bytes` as possible.
    pub(super) fn count_near(&self, bytes: usize) -> usize {
        let mut before = 0;
        let is_within = |slot: &&[u8]| {
            let own = slot.len() + length_in(slot);
            before += own;
            before - own / 2 <= bytes
        };
        self.slots(0..self.count()).take_while(is_within).count()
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

    /// Adds copies of another leaf's entries, for which it must have room.
    pub(super) fn insert_from(&mut self, index: usize, other: &Self, indexes: Range<usize>) {
        let (end, step) = (other.end_of(indexes.start), self.slot_bytes());
        let data_bytes = other.data_bytes_of(indexes.clone());
        let (slots, data) = self.open(index, indexes.len(), data_bytes);
        slots.copy_from_slice(&other.body[indexes.start * step..indexes.end * step]);
        data.copy_from_slice(&other.body[end - data_bytes..end]);
    }

    /// Makes a gap for `count` entries, and returns the room for their slots and their bytes.
    #[inline]
    fn open(&mut self, index: usize, count: usize, data_bytes: usize) -> (&mut [u8], &mut [u8]) {
        let (step, start, end) = (self.slot_bytes(), self.data_start(), self.end_of(index));
        assert!(count * step + data_bytes <= self.free_bytes());
        if index < self.count() {
            let slots = index * step..self.count() * step;
            self.body.copy_within(slots, (index + count) * step);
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
            self.body.copy_within(slots, indexes.start * step);
        }
        self.resize(self.count() - indexes.len(), start + data_bytes);
    }

    #[inline]
    #[expect(clippy::cast_possible_truncation, reason = "a leaf is small")]
    fn resize(&mut self, count: usize, data_start: usize) {
        (self.count, self.data_bytes) = (count as u16, (BODY_BYTES - data_start) as u16);
    }
}
