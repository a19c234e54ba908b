//! Elements as readers see them: borrowed from the cache.

use std::borrow::Cow;
use std::cmp::Ordering;

use super::FieldDeadline;
use crate::item::{Parts, SEGMENT_HEADER_BYTES};
use crate::short;
use crate::slab::{Handle, Slab};

/// Bytes of a sorted set's value.
pub(crate) const SCORE_BYTES: usize = size_of::<f64>();

/// A hash's field, a set's member, or a list's element.
#[derive(Clone, Copy)]
pub struct Element<'a> {
    /// The field's name, the member, or the list's element.
    pub name: Text<'a>,
    /// The field's value, or the member's score. Empty in sets and lists.
    pub value: Text<'a>,
    /// Only a hash's field can have one. It may be past.
    pub deadline: FieldDeadline,
}

impl<'a> Element<'a> {
    /// One that does not expire.
    #[inline]
    pub fn new(name: &'a [u8], value: &'a [u8]) -> Self {
        Self {
            name: name.into(),
            value: value.into(),
            deadline: FieldDeadline::NEVER,
        }
    }

    /// Its score; 0 unless it is of a sorted set.
    #[inline]
    pub fn score(&self) -> f64 {
        score_of(self.value.head)
    }

    /// The length of its name and its value.
    #[inline]
    pub fn bytes_count(&self) -> usize {
        self.name.len() + self.value.len()
    }

    /// Whether it comes before this member in a sorted set.
    #[inline(always)]
    pub fn is_before(&self, score: f64, name: &[u8]) -> bool {
        self.score() < score || self.score() == score && self.name.compare(name).is_lt()
    }
}

/// The score in a sorted set's value.
#[inline]
pub(crate) fn score_of(value: &[u8]) -> f64 {
    value.first_chunk().copied().map_or(0.0, f64::from_le_bytes)
}

/// A number with the order of the score, in which both zeros are equal.
#[inline]
#[must_use]
pub fn key_of_score(score: f64) -> u64 {
    let bits = (score + 0.0).to_bits();
    bits ^ ((bits.cast_signed() >> 63).cast_unsigned() | 1 << 63)
}

/// Bytes of an element. Long ones lie in several pieces.
#[derive(Clone, Copy)]
pub struct Text<'a> {
    head: &'a [u8],
    /// The segment behind `head`, if that is not all.
    rest: Option<(&'a Slab, Handle)>,
    len: usize,
}

impl<'a> From<&'a [u8]> for Text<'a> {
    #[inline]
    fn from(head: &'a [u8]) -> Self {
        Self {
            head,
            rest: None,
            len: head.len(),
        }
    }
}

impl<'a> Text<'a> {
    /// `len` bytes of a chain, from `offset` on.
    pub(crate) fn in_chain(slab: &'a Slab, first: Handle, mut offset: usize, len: usize) -> Self {
        let mut segment = first;
        while len > 0 && offset >= slab.meta(segment).payload_bytes() {
            offset -= slab.meta(segment).payload_bytes();
            segment = slab.next(segment);
        }
        if len == 0 {
            return Self::from(&[][..]);
        }
        let head_bytes = len.min(slab.meta(segment).payload_bytes() - offset);
        Self {
            head: slab.bytes(segment, SEGMENT_HEADER_BYTES + offset, head_bytes),
            rest: (head_bytes < len).then(|| (slab, slab.next(segment))),
            len,
        }
    }

    /// Its length.
    #[inline]
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether it has no bytes.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Its first piece.
    #[inline]
    pub fn head(&self) -> &'a [u8] {
        self.head
    }

    /// All of it, if it lies in one piece.
    #[inline]
    pub fn as_slice(&self) -> Option<&'a [u8]> {
        self.rest.is_none().then_some(self.head)
    }

    /// All of it, copied if it lies in several pieces.
    #[inline(always)]
    pub fn bytes(&self) -> Cow<'a, [u8]> {
        match self.as_slice() {
            Some(bytes) => Cow::Borrowed(bytes),
            None => Cow::Owned(self.joined()),
        }
    }

    #[cold]
    fn joined(self) -> Vec<u8> {
        self.parts().collect::<Vec<_>>().concat()
    }

    /// Its pieces, in order.
    pub fn parts(&self) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        let rest = (self.rest.into_iter()).flat_map(|(slab, first)| Parts::of_chain(slab, first));
        let mut left = self.len;
        std::iter::once(self.head)
            .chain(rest)
            .map_while(move |part| {
                let part = &part[..part.len().min(left)];
                left -= part.len();
                (!part.is_empty()).then_some(part)
            })
    }

    /// Whether it has these bytes.
    #[inline(always)]
    pub fn is(&self, bytes: &[u8]) -> bool {
        match self.as_slice() {
            Some(own) => short::equal(own, bytes),
            None => self.len == bytes.len() && self.compare_parts(bytes).is_eq(),
        }
    }

    /// Its place beside `bytes` in lexicographic order.
    #[inline(always)]
    pub fn compare(&self, bytes: &[u8]) -> Ordering {
        match self.as_slice() {
            Some(own) => short::compare(own, bytes),
            None => self.compare_parts(bytes),
        }
    }

    #[cold]
    fn compare_parts(self, mut bytes: &[u8]) -> Ordering {
        for part in self.parts() {
            let (same, rest) = bytes.split_at(part.len().min(bytes.len()));
            match part.cmp(same) {
                Ordering::Equal => bytes = rest,
                order => return order,
            }
        }
        0.cmp(&bytes.len())
    }
}
