//! The small form of a collection: its elements one behind the other, in its item's value.
//!
//! ```text
//! flags and type 1 | count 1 | stamp 16, if flagged | element* | unused bytes, if flagged
//! element:  length | name                     set, list
//!           length | name | length | value    hash
//!           length | name | length | deadline 6 | value    with a flag in the second length, which has two bytes
//!           length | name | score 8           sorted set
//! length:   one byte below 128, else two
//! ```
//! Hashes and sets keep the order of insertion, as Redis's small ones do.

use std::ops::Range;

use super::Text;
use super::element::SCORE_BYTES;
use super::{CollectionType, DEADLINE_BYTES, Element, FieldDeadline};
use crate::limits::{PACKED_BYTES_MAX, PACKED_ELEMENTS_MAX};
use crate::short;

const TYPE_MASK: u8 = 7;
const STAMPED: u8 = 1 << 3;
const PADDED: u8 = 1 << 4;
/// A field has, or had, a deadline.
const TIMED: u8 = 1 << 5;
/// A new buffer has this much room, so that it rarely grows.
const USUAL_BYTES: usize = 512;
const COUNT_AT: usize = 1;
const STAMP: Range<usize> = 2..18;
const LONG_LENGTH: u8 = 0x80;
const WITH_DEADLINE: u8 = LONG_LENGTH | 0x40;

const _: () = assert!(PACKED_ELEMENTS_MAX <= u8::MAX as usize && PACKED_BYTES_MAX < 1 << 14);

/// A packed collection.
#[derive(Clone, Copy)]
pub(crate) struct Packed<'a>(pub(crate) &'a [u8]);

/// An element, and where it lies.
pub(crate) struct Found<'a> {
    pub(crate) bytes: Range<usize>,
    pub(crate) name: &'a [u8],
    pub(crate) value: &'a [u8],
    pub(crate) deadline: FieldDeadline,
}

impl<'a> Found<'a> {
    #[inline]
    pub(crate) fn element(&self) -> Element<'a> {
        Element {
            deadline: self.deadline,
            ..Element::new(self.name, self.value)
        }
    }
}

impl<'a> Packed<'a> {
    #[inline]
    pub(crate) fn kind(self) -> CollectionType {
        CollectionType::ALL[usize::from(self.0[0] & TYPE_MASK)]
    }

    #[inline]
    pub(crate) fn len(self) -> usize {
        self.0[COUNT_AT].into()
    }

    /// Its fields, unless none of them has a deadline.
    #[inline]
    pub(crate) fn timed(self) -> Option<impl Iterator<Item = Found<'a>>> {
        (self.0[0] & TIMED != 0).then(|| self.iter())
    }

    /// Where its stamp lies, if it has room for one.
    #[inline]
    pub(crate) fn stamp_place(self) -> Option<Range<usize>> {
        (self.0[0] & STAMPED != 0).then_some(STAMP)
    }

    /// 0 if it has none.
    pub(crate) fn stamp(self) -> u128 {
        let bytes = self.stamp_place().and_then(|at| self.0[at].first_chunk());
        bytes.copied().map_or(0, u128::from_le_bytes)
    }

    #[inline]
    fn start(self) -> usize {
        self.stamp_place().map_or(STAMP.start, |stamp| stamp.end)
    }

    /// The element that begins at `start`.
    #[inline(always)]
    pub(crate) fn at(self, start: usize) -> Found<'a> {
        let (name, end) = self.text_at(start);
        let mut deadline = FieldDeadline::NEVER;
        let (value, end) = match self.kind() {
            CollectionType::Hash if self.0[end] >= WITH_DEADLINE => {
                let len = u16::from_be_bytes([self.0[end] - WITH_DEADLINE, self.0[end + 1]]);
                let (start, len) = (end + 2 + DEADLINE_BYTES, usize::from(len));
                deadline = FieldDeadline::read(&self.0[end + 2..]);
                (&self.0[start..start + len], start + len)
            }
            CollectionType::Hash => self.text_at(end),
            CollectionType::SortedSet => (&self.0[end..end + SCORE_BYTES], end + SCORE_BYTES),
            CollectionType::Set | CollectionType::List | CollectionType::Stream => (&[][..], end),
        };
        Found {
            bytes: start..end,
            name,
            value,
            deadline,
        }
    }

    #[inline(always)]
    fn text_at(self, at: usize) -> (&'a [u8], usize) {
        let (start, len) = match self.0[at] {
            len @ ..LONG_LENGTH => (at + 1, usize::from(len)),
            high => {
                let len = u16::from_be_bytes([high - LONG_LENGTH, self.0[at + 1]]);
                (at + 2, usize::from(len))
            }
        };
        (&self.0[start..start + len], start + len)
    }

    #[inline]
    pub(crate) fn iter(self) -> impl Iterator<Item = Found<'a>> {
        let mut start = self.start();
        (0..self.len()).map(
            #[inline(always)]
            move |_| {
                let found = self.at(start);
                start = found.bytes.end;
                found
            },
        )
    }

    #[inline]
    pub(crate) fn find(self, name: &[u8]) -> Option<Found<'a>> {
        let mut start = self.start();
        for _ in 0..self.len() {
            let found = self.at(start);
            // Names of one length mostly differ at their ends.
            if found.name.last() == name.last() && short::equal(found.name, name) {
                return Some(found);
            }
            start = found.bytes.end;
        }
        None
    }

    /// See [`Collection::search`](super::Collection::search).
    #[inline(always)]
    pub(crate) fn search(self, holds: impl Fn(Text<'_>) -> bool) -> (usize, Option<Text<'a>>) {
        let mut start = self.start();
        for rank in 0..self.len() {
            let name;
            (name, start) = self.text_at(start);
            if !holds(name.into()) {
                return (rank, Some(name.into()));
            }
        }
        (self.len(), None)
    }

    /// Where the element with this rank begins, or the last one ends.
    #[inline]
    pub(crate) fn offset_of(self, rank: usize) -> usize {
        match self.kind().is_list() {
            true => (0..rank).fold(self.start(), |start, _| self.text_at(start).1),
            false => (0..rank).fold(self.start(), |start, _| self.at(start).bytes.end),
        }
    }
}

/// A packed collection outside of the arena, where it is changed.
#[derive(Debug, Default)]
pub(crate) struct PackedBuffer(Vec<u8>);

impl PackedBuffer {
    /// Makes it an empty collection.
    pub(crate) fn begin(&mut self, kind: CollectionType, is_stamped: bool) {
        self.0.clear();
        self.0.reserve(USUAL_BYTES);
        self.0
            .push(kind as u8 | if is_stamped { STAMPED } else { 0 });
        self.0.resize(self.view().start(), 0);
    }

    /// Makes it a copy.
    #[inline]
    pub(crate) fn load(&mut self, packed: Packed<'_>) {
        let end = match packed.0[0] & PADDED {
            0 => packed.0.len(),
            _ => packed.offset_of(packed.len()),
        };
        self.0.clear();
        self.0.extend_from_slice(&packed.0[..end]);
        self.0[0] &= !PADDED;
    }

    #[inline]
    pub(crate) fn view(&self) -> Packed<'_> {
        Packed(&self.0)
    }

    /// Where the element with this rank begins, or the last one ends.
    #[inline]
    pub(crate) fn offset_of(&self, rank: usize) -> usize {
        match rank == self.view().len() {
            true => self.0.len(),
            false => self.view().offset_of(rank),
        }
    }

    pub(crate) fn clear_stamp(&mut self) {
        self.view()
            .stamp_place()
            .into_iter()
            .for_each(|place| self.0[place].fill(0));
    }

    /// Lengthens it to `len` with unused bytes. It can't be changed after that.
    pub(crate) fn pad(&mut self, len: usize) {
        self.0[0] |= PADDED;
        self.0.resize(len, 0);
    }

    /// Whether it stays small enough with one more element.
    #[inline]
    pub(crate) fn has_room(&self, name: &[u8], value: &[u8]) -> bool {
        self.view().len() < PACKED_ELEMENTS_MAX && self.has_bytes(name, value)
    }

    /// The same for an element that takes another's place.
    #[inline]
    pub(crate) fn has_bytes(&self, name: &[u8], value: &[u8]) -> bool {
        self.0.len() + name.len() + value.len() + 4 + DEADLINE_BYTES <= PACKED_BYTES_MAX
    }

    /// Adds an element at an offset, for which it must have room.
    pub(crate) fn insert(
        &mut self,
        offset: usize,
        (name, value): (&[u8], &[u8]),
        deadline: FieldDeadline,
    ) {
        let end = self.0.len();
        self.push_length(name);
        self.0.extend_from_slice(name);
        if deadline.is_set() {
            let [high, low] = length_of(value);
            self.0.extend([high + WITH_DEADLINE, low]);
            self.0.extend(deadline.to_bytes());
            self.0[0] |= TIMED;
        } else if self.view().kind() == CollectionType::Hash {
            self.push_length(value);
        }
        if !value.is_empty() {
            self.0.extend_from_slice(value);
        }
        if offset < end {
            // The new element moves from the end to its place, by way of a copy behind the end.
            let len = self.0.len();
            self.0.extend_from_within(end..);
            self.0.copy_within(offset..end, offset + len - end);
            self.0.copy_within(len.., offset);
            self.0.truncate(len);
        }
        self.0[COUNT_AT] += 1;
    }

    fn push_length(&mut self, text: &[u8]) {
        match length_of(text) {
            [0, len @ ..LONG_LENGTH] => self.0.push(len),
            [high, low] => self.0.extend([high + LONG_LENGTH, low]),
        }
    }

    /// Overwrites the bytes before `end`.
    #[inline]
    pub(crate) fn overwrite_before(&mut self, end: usize, value: &[u8]) {
        self.0[end - value.len()..end].copy_from_slice(value);
    }

    /// Removes `count` elements, which take these bytes.
    pub(crate) fn remove(&mut self, bytes: Range<usize>, count: usize) {
        self.0.drain(bytes);
        self.0[COUNT_AT] -= u8::try_from(count).expect("it has them");
    }
}

#[inline]
fn length_of(text: &[u8]) -> [u8; 2] {
    (u16::try_from(text.len()).expect("it has room")).to_be_bytes()
}
