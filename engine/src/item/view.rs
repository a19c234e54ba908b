//! Items as readers see them: borrowed from the cache, copied nowhere.

use std::num::NonZeroU128;
use std::ops::Range;

use crate::attributes::Attributes;
use crate::collection::tree::Tree;
use crate::collection::{Collection, Packed};
use crate::item::header::Meta;
use crate::item::layout::{Extensions, Layout, SEGMENT_HEADER_BYTES, segment_after};
use crate::key::KeyHasher;
use crate::slab::{Handle, Slab};
use crate::time::Time;

/// A live item.
#[derive(Clone, Copy)]
pub struct Item<'a> {
    slab: &'a Slab,
    handle: Handle,
    meta: Meta,
    wheel_ms: u64,
    hasher: &'a KeyHasher,
}

impl<'a> Item<'a> {
    pub(crate) fn handle(&self) -> Handle {
        self.handle
    }

    #[inline]
    pub(crate) fn new(
        slab: &'a Slab,
        (handle, meta): (Handle, Meta),
        wheel_ms: u64,
        hasher: &'a KeyHasher,
    ) -> Self {
        Self {
            slab,
            handle,
            meta,
            wheel_ms,
            hasher,
        }
    }

    #[inline]
    fn layout(&self) -> Layout {
        Layout::of(self.slab, self.handle, self.meta)
    }

    /// Its key.
    #[inline]
    pub fn key(&self) -> &'a [u8] {
        let layout = self.layout();
        self.slab.bytes(self.handle, layout.key_at, layout.key_len)
    }

    /// Its value, which means nothing if it is a collection.
    #[inline]
    pub fn value(&self) -> ItemValue<'a> {
        ItemValue::new(self.slab, self.handle, self.meta)
    }

    /// Its value, if that is a string.
    #[inline(always)]
    pub fn string(&self) -> Option<ItemValue<'a>> {
        (!self.meta.has(Meta::COLLECTION)).then(|| self.value())
    }

    /// Its value, if that is a collection.
    #[inline(always)]
    pub fn collection(&self) -> Option<Collection<'a>> {
        match self.meta.is_tree() {
            true => Some(Tree::new(self.slab, self.hasher, self.handle).into()),
            false => self.packed().map(Collection::from),
        }
    }

    #[inline(always)]
    pub(crate) fn packed(&self) -> Option<Packed<'a>> {
        let value = self.meta.has(Meta::COLLECTION).then(|| self.value())?;
        value.as_slice().map(Packed)
    }

    /// When it expires, if ever.
    #[inline]
    pub fn deadline(&self) -> Option<Time> {
        let read = || {
            Time(Extensions::deadline_ms(
                self.slab,
                self.handle,
                self.meta,
                self.wheel_ms,
            ))
        };
        (self.meta.has(Meta::TTL).then(read))
            .filter(|&at| !self.meta.is_hidden() || at != Time::NEVER)
    }

    /// Whether it has not ended by `now`. It may be hidden, or about to be.
    #[inline]
    pub(crate) fn is_kept(&self, now: Time) -> bool {
        let is_in_grace = |at: Time| now.0 - at.0 < self.attributes().grace_ms().into();
        self.deadline().is_none_or(|at| now < at || is_in_grace(at))
    }

    /// Whether its attributes may be other than [`Attributes::NONE`].
    #[inline]
    pub fn has_attributes(&self) -> bool {
        self.meta.has(Meta::ATTRIBUTES)
    }

    /// Its attributes.
    #[inline]
    pub fn attributes(&self) -> Attributes {
        Extensions::attributes(self.slab, self.handle, self.meta)
    }

    /// Its stamp, if `Cache::set_stamp` gave it one.
    pub fn stamp(&self) -> Option<NonZeroU128> {
        NonZeroU128::new(match self.meta.has(Meta::CHAIN) {
            true => Extensions::stamp(self.slab, self.handle, self.meta),
            false => self.packed()?.stamp(),
        })
    }
}

/// A value: one slice, or the parts of a long one.
#[derive(Clone, Copy)]
pub struct ItemValue<'a> {
    slab: &'a Slab,
    inline: Option<&'a [u8]>,
    first: Option<Handle>,
    len: usize,
}

impl<'a> ItemValue<'a> {
    /// A copy of its bytes.
    pub fn to_vec(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(self.len());
        self.copy_to(&mut bytes);
        bytes
    }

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

    /// Bytes in the value.
    #[inline]
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether it is the empty value.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The whole value, if it lies in one piece: always below a few KiB.
    #[inline]
    pub fn as_slice(&self) -> Option<&'a [u8]> {
        self.inline
    }

    /// The value piece by piece, in order; no piece is empty.
    #[inline]
    pub fn parts(&self) -> Parts<'a> {
        let inline = self.inline.filter(|bytes| !bytes.is_empty());
        Parts {
            slab: self.slab,
            inline,
            next: self.first,
        }
    }

    /// The bytes in `range`, cut to the value's length, piece by piece; no piece is empty.
    pub fn parts_in(&self, range: Range<usize>) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        let mut position = 0;
        self.parts()
            .map_while(move |part| {
                let within = within(&range, position, part.len());
                let is_behind = position >= range.end;
                position += part.len();
                (!is_behind).then(|| &part[within])
            })
            .filter(|part| !part.is_empty())
    }

    /// Appends a copy to `target`.
    pub fn copy_to(&self, target: &mut Vec<u8>) {
        target.reserve_exact(self.len);
        for part in self.parts() {
            target.extend_from_slice(part);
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
