//! What an item has in place of a string that is on flash.
//!
//! ```text
//! tag | dictionary | era of the last read | position u64 | length u24 | stored length u24 | checksum u32
//! ```
//! The tag lies where a packed collection has its type.

use crate::CollectionType;

const TAG: u8 = 6;
const _: () = assert!(CollectionType::ALL.len() <= TAG as usize);

#[derive(Clone, Copy, Debug)]
pub(crate) struct Stub {
    pub(crate) dictionary: u8,
    /// 0 if it was not read.
    pub(crate) read_era: u8,
    pub(crate) position: u64,
    pub(crate) len: usize,
    pub(crate) stored_len: usize,
    pub(crate) checksum: u32,
}

impl Stub {
    pub(crate) const BYTES: usize = 21;

    pub(crate) fn record_bytes(self) -> u64 {
        (super::record::HEADER_BYTES + self.stored_len) as u64
    }

    #[inline(always)]
    pub(crate) fn is_tag(first: u8) -> bool {
        first == TAG
    }

    pub(crate) fn encode(self) -> [u8; Self::BYTES] {
        let mut bytes = [0; Self::BYTES];
        bytes[..3].copy_from_slice(&[TAG, self.dictionary, self.read_era]);
        bytes[3..11].copy_from_slice(&self.position.to_le_bytes());
        bytes[11..14].copy_from_slice(&self.len.to_le_bytes()[..3]);
        bytes[14..17].copy_from_slice(&self.stored_len.to_le_bytes()[..3]);
        bytes[17..].copy_from_slice(&self.checksum.to_le_bytes());
        bytes
    }

    /// `None` for any other encoded value.
    pub(crate) fn decode(stored: &[u8]) -> Option<Self> {
        let bytes: &[u8; Self::BYTES] = stored
            .first_chunk()
            .filter(|bytes| Self::is_tag(bytes[0]))?;
        let length_at =
            |at: usize| u32::from_le_bytes([bytes[at], bytes[at + 1], bytes[at + 2], 0]) as usize;
        Some(Self {
            dictionary: bytes[1],
            read_era: bytes[2],
            position: u64::from_le_bytes(*bytes[3..].first_chunk()?),
            len: length_at(11),
            stored_len: length_at(14),
            checksum: u32::from_le_bytes(*bytes.last_chunk()?),
        })
    }
}
