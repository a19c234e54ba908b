//! The bytes that an item has for its value, whatever they mean.

use std::ops::Range;

use crate::item::header::Meta;
use crate::item::layout::{Extensions, Layout, SEGMENT_HEADER_BYTES, segment_after};
use crate::slab::{Handle, Slab};

/// One slice, or the segments of a chain.
#[derive(Clone, Copy)]
pub(crate) struct Stored<'a> {
    slab: &'a Slab,
    pub(crate) inline: Option<&'a [u8]>,
    first: Option<Handle>,
    len: usize,
}

impl<'a> Stored<'a> {
    #[inline(always)]
    pub(crate) fn new(slab: &'a Slab, handle: Handle, meta: Meta) -> Self {
        if meta.has(Meta::CHAIN) {
            let chain = Extensions::segments(slab, handle, meta);
            return Self {
                slab,
                inline: None,
                first: chain.first.some(),
                len: chain.len,
            };
        }
        let layout = Layout::of(slab, handle, meta);
        let bytes = slab.bytes(handle, layout.value_at(), layout.inline_len);
        Self {
            slab,
            inline: Some(bytes),
            first: None,
            len: bytes.len(),
        }
    }

    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    #[inline]
    pub(crate) fn parts(&self) -> Parts<'a> {
        Parts {
            slab: self.slab,
            inline: self.inline.filter(|bytes| !bytes.is_empty()),
            next: self.first,
        }
    }

    /// Other bytes in its place.
    pub(super) fn with(&self, bytes: &'a [u8]) -> Parts<'a> {
        Parts {
            slab: self.slab,
            inline: Some(bytes),
            next: None,
        }
    }
}

/// The part of `range` that lies in a piece of `length` at `position`, relative to that piece. May be empty.
pub(crate) fn within(range: &Range<usize>, position: usize, length: usize) -> Range<usize> {
    let inside = |at: usize| at.saturating_sub(position).min(length);
    let from = inside(range.start);
    from..inside(range.end).max(from)
}

/// The pieces of a value.
#[derive(Clone)]
pub struct Parts<'a> {
    slab: &'a Slab,
    inline: Option<&'a [u8]>,
    next: Option<Handle>,
}

impl<'a> Parts<'a> {
    /// Their bytes in `range`, which is cut to their length.
    pub fn within(self, range: Range<usize>) -> impl Iterator<Item = &'a [u8]> {
        let mut position = 0;
        self.map_while(move |part| {
            let within = within(&range, position, part.len());
            let is_behind = position >= range.end;
            position += part.len();
            (!is_behind).then(|| &part[within])
        })
        .filter(|part| !part.is_empty())
    }

    /// The pieces of the chain that starts at this segment.
    pub(crate) fn of_chain(slab: &'a Slab, first: Handle) -> Self {
        Self {
            slab,
            inline: None,
            next: first.some(),
        }
    }
}

impl<'a> Iterator for Parts<'a> {
    type Item = &'a [u8];

    #[inline]
    fn next(&mut self) -> Option<&'a [u8]> {
        if let Some(bytes) = self.inline.take() {
            return Some(bytes);
        }
        let segment = self.next?;
        self.next = segment_after(self.slab, segment);
        let payload_bytes = self.slab.meta(segment).payload_bytes();
        Some(
            self.slab
                .bytes(segment, SEGMENT_HEADER_BYTES, payload_bytes),
        )
    }
}
