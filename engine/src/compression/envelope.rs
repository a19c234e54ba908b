//! The first bytes of a compressed string.
//!
//! ```text
//! tag 3 bits, tried slot + 1 above them | slot | length of the string u16 | LZ4 block
//! ```
//! The tag lies where a packed collection has its type.

use std::borrow::Cow;

use super::Slot;
use crate::collection::CollectionType;
use crate::limits::{COMPRESSED_BYTES, DICTIONARIES_MAX};

const TAG_BITS: u32 = 3;
const TAG: u8 = (1 << TAG_BITS) - 1;
/// A string is stored compressed if that saves this fraction of it.
const SAVING_DIVISOR: usize = 8;

const _: () = assert!(CollectionType::ALL.len() <= TAG as usize);
const _: () = assert!(DICTIONARIES_MAX < 1 << (u8::BITS - TAG_BITS));
const _: () = assert!(*COMPRESSED_BYTES.end() <= u16::MAX as usize);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Envelope {
    pub(crate) slot: Slot,
    /// The last dictionary that was tried thoroughly.
    pub(crate) tried: Option<Slot>,
    len: u16,
}

impl Envelope {
    pub(crate) const BYTES: usize = 4;

    pub(crate) fn new(slot: Slot, effort: super::Effort, len: usize) -> Self {
        Self {
            slot,
            tried: (effort == super::Effort::Thorough).then_some(slot),
            len: len.try_into().expect("longer strings stay plain"),
        }
    }

    /// The length of the string.
    #[inline]
    pub(crate) fn len(self) -> usize {
        self.len.into()
    }

    /// Whether a string of `len` is worth storing in so many bytes.
    pub(crate) fn pays(len: usize, stored_bytes: usize) -> bool {
        stored_bytes <= len - len / SAVING_DIVISOR
    }

    #[inline(always)]
    pub(crate) fn is_tag(first: u8) -> bool {
        first & TAG == TAG
    }

    pub(crate) fn encode(self) -> [u8; Self::BYTES] {
        let [low, high] = self.len.to_le_bytes();
        [
            TAG | self.tried.map_or(0, |slot| slot.0 + 1) << TAG_BITS,
            self.slot.0,
            low,
            high,
        ]
    }

    /// `None` for a packed collection.
    #[inline]
    pub(crate) fn decode(stored: &[u8]) -> Option<Self> {
        let &[first, slot, low, high] = stored.first_chunk()?;
        Self::is_tag(first).then(|| Self {
            slot: Slot(slot),
            tried: (first >> TAG_BITS).checked_sub(1).map(Slot),
            len: u16::from_le_bytes([low, high]),
        })
    }
}

/// What follows the envelope in these stored pieces.
pub(crate) fn block_of<'a>(mut parts: impl Iterator<Item = &'a [u8]>) -> Cow<'a, [u8]> {
    let mut block = Cow::from(&parts.next().expect("it has an envelope")[Envelope::BYTES..]);
    parts.for_each(|part| block.to_mut().extend_from_slice(part));
    block
}
