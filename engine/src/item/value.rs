//! A string as readers see it: plain, compressed, or fetched from flash.

use std::borrow::Cow;
use std::cell::OnceCell;
use std::ops::Range;
use std::sync::Arc;

use crate::compression::{Compressed, Decoder, Dictionary, Effort, Envelope, block_of};
use crate::flash::{Stub, Tier};
use crate::item::stored::{Parts, Stored};

/// A string: one slice, or the parts of a long one. A compressed one is decompressed when its bytes are first asked for.
/// Asking for them panics unless its item [is ready](crate::Item::is_ready).
#[derive(Clone)]
pub struct ItemValue<'a> {
    stored: Stored<'a>,
    encoding: Option<Encoding<'a>>,
    plain: OnceCell<Box<[u8]>>,
}

#[derive(Clone, Copy)]
pub(super) enum Encoding<'a> {
    Compressed(Envelope, &'a Decoder),
    OnFlash(&'a Tier),
}

impl<'a> ItemValue<'a> {
    #[inline(always)]
    pub(super) fn new(stored: Stored<'a>, encoding: Option<Encoding<'a>>) -> Self {
        Self {
            stored,
            encoding,
            plain: OnceCell::new(),
        }
    }

    /// Bytes in the value.
    #[inline]
    pub fn len(&self) -> usize {
        match self.encoding {
            None => self.stored.len(),
            Some(Encoding::Compressed(envelope, _)) => envelope.len(),
            Some(Encoding::OnFlash(_)) => stub_in(self.stored.inline).len,
        }
    }

    /// Whether it is the empty value.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Whether its item is a stub.
    #[inline]
    pub fn is_on_flash(&self) -> bool {
        matches!(self.encoding, Some(Encoding::OnFlash(_)))
    }

    /// The whole value, if it lies in one piece: always below a few KiB.
    #[inline]
    pub fn as_slice(&self) -> Option<&[u8]> {
        self.stored
            .inline
            .map(|bytes| self.encoding.map_or(bytes, |_| self.decoded()))
    }

    /// The value piece by piece, in order; no piece is empty.
    #[inline]
    pub fn parts(&self) -> Parts<'_> {
        match self.encoding {
            None => self.stored.parts(),
            Some(_) => self.stored.with(self.decoded()),
        }
    }

    /// Lends the same pieces, which needs no allocation.
    #[inline]
    pub fn with_parts<R>(&self, read: impl FnOnce(Parts<'_>) -> R) -> R {
        match self.envelope() {
            None => read(self.parts()),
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

    /// By how much compression has shortened it in memory.
    #[inline]
    pub fn saved_bytes(&self) -> usize {
        self.envelope()
            .map_or(0, |(envelope, _)| envelope.len() - self.stored.len())
    }

    /// Its compressed form, if it is stored so.
    #[inline]
    pub fn compressed(&self) -> Option<Compressed<'a>> {
        self.envelope().map(|(envelope, decoder)| Compressed {
            dictionary: Cow::Borrowed(&decoder.dictionary),
            effort: envelope.tried.map_or(Effort::Fast, |_| Effort::Thorough),
            len: envelope.len(),
            block: self.block(),
        })
    }

    pub(crate) fn dictionary(&self) -> Option<&'a Arc<Dictionary>> {
        self.envelope().map(|(_, decoder)| &decoder.dictionary)
    }

    #[inline(always)]
    fn envelope(&self) -> Option<(Envelope, &'a Decoder)> {
        match self.encoding? {
            Encoding::Compressed(envelope, decoder) => Some((envelope, decoder)),
            Encoding::OnFlash(_) => None,
        }
    }

    fn block(&self) -> Cow<'a, [u8]> {
        block_of(self.stored.parts())
    }

    #[cold]
    fn decoded(&self) -> &[u8] {
        let (Some(Encoding::OnFlash(tier)), None) = (self.encoding, self.plain.get()) else {
            return self.plain.get_or_init(|| self.to_vec().into());
        };
        match tier
            .value(stub_in(self.stored.inline))
            .expect("it was fetched")
        {
            Cow::Borrowed(plain) => plain,
            Cow::Owned(plain) => self.plain.get_or_init(|| plain.into()),
        }
    }
}

#[cold]
fn stub_in(inline: Option<&[u8]>) -> Stub {
    inline.and_then(Stub::decode).expect("it is on flash")
}
