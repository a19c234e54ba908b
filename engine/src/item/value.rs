//! A string as readers see it, compressed or not.

use std::borrow::Cow;
use std::cell::OnceCell;
use std::ops::Range;
use std::sync::Arc;

use crate::compression::{Compressed, Decoder, Dictionary, Effort, Envelope, block_of};
use crate::item::stored::{Parts, Stored};

/// A string: one slice, or the parts of a long one. A compressed one is decompressed when its bytes are first asked for.
#[derive(Clone)]
pub struct ItemValue<'a> {
    stored: Stored<'a>,
    compressed: Option<(Envelope, &'a Decoder)>,
    plain: OnceCell<Box<[u8]>>,
}

impl<'a> ItemValue<'a> {
    #[inline(always)]
    pub(super) fn new(stored: Stored<'a>, compressed: Option<(Envelope, &'a Decoder)>) -> Self {
        Self {
            stored,
            compressed,
            plain: OnceCell::new(),
        }
    }

    /// Bytes in the value.
    #[inline]
    pub fn len(&self) -> usize {
        self.compressed
            .map_or_else(|| self.stored.len(), |(envelope, _)| envelope.len())
    }

    /// Whether it is the empty value.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The whole value, if it lies in one piece: always below a few KiB.
    #[inline]
    pub fn as_slice(&self) -> Option<&[u8]> {
        self.stored
            .inline
            .map(|bytes| self.compressed.map_or(bytes, |_| self.decompressed()))
    }

    /// The value piece by piece, in order; no piece is empty.
    #[inline]
    pub fn parts(&self) -> Parts<'_> {
        match self.compressed {
            None => self.stored.parts(),
            Some(_) => self.stored.with(self.decompressed()),
        }
    }

    /// Lends the same pieces, which needs no allocation.
    #[inline]
    pub fn with_parts<R>(&self, read: impl FnOnce(Parts<'_>) -> R) -> R {
        match self.compressed {
            None => read(self.stored.parts()),
            Some((envelope, decoder)) => decoder.read(&self.block(), envelope.len(), |plain| {
                read(self.stored.with(plain))
            }),
        }
    }

    /// The bytes in `range`, cut to the value's length, piece by piece; no piece is empty.
    pub fn parts_in(&self, range: Range<usize>) -> impl Iterator<Item = &[u8]> {
        self.parts().within(range)
    }

    /// Appends a copy to `target`.
    pub fn copy_to(&self, target: &mut Vec<u8>) {
        target.reserve_exact(self.len());
        self.with_parts(|parts| parts.for_each(|part| target.extend_from_slice(part)));
    }

    /// A copy of its bytes.
    pub fn to_vec(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.copy_to(&mut bytes);
        bytes
    }

    /// By how much compression has shortened it.
    #[inline]
    pub fn saved_bytes(&self) -> usize {
        self.len() - self.stored.len()
    }

    /// Its compressed form, if it is stored so.
    #[inline]
    pub fn compressed(&self) -> Option<Compressed<'a>> {
        self.compressed.map(|(envelope, decoder)| Compressed {
            dictionary: Cow::Borrowed(&decoder.dictionary),
            effort: envelope.tried.map_or(Effort::Fast, |_| Effort::Thorough),
            len: envelope.len(),
            block: self.block(),
        })
    }

    pub(crate) fn dictionary(&self) -> Option<&'a Arc<Dictionary>> {
        self.compressed.map(|(_, decoder)| &decoder.dictionary)
    }

    fn block(&self) -> Cow<'a, [u8]> {
        block_of(self.stored.parts())
    }

    #[cold]
    fn decompressed(&self) -> &[u8] {
        self.plain.get_or_init(|| self.to_vec().into())
    }
}
