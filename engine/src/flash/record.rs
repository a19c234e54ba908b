//! One string in the file.
//!
//! ```text
//! its position in the log u64 | the string, or an LZ4 block if that is shorter
//! ```
//! The checksum stays in memory. On the disk it would also vouch for an older record in the same place.

use std::borrow::Cow;
use std::ops::Range;
use std::sync::Arc;

use super::BLOCK_BYTES;
use crate::Dictionary;
use crate::compression::decompress;
use crate::limits::FLASH_VALUE_BYTES;

pub(super) const HEADER_BYTES: usize = size_of::<u64>();

/// All that is needed to read a record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Location {
    /// In the log.
    pub position: u64,
    /// The length of the string.
    pub len: usize,
    /// The same as it is stored.
    pub stored_len: usize,
    /// That of the whole record.
    pub checksum: u32,
    /// What its block refers to.
    pub dictionary: Option<Arc<Dictionary>>,
}

/// Fills `record`, and returns its checksum.
pub(super) fn encode<'a>(
    position: u64,
    parts: impl Iterator<Item = &'a [u8]>,
    record: &mut [u8],
) -> u32 {
    record[..HEADER_BYTES].copy_from_slice(&position.to_le_bytes());
    let mut at = HEADER_BYTES;
    for part in parts {
        record[at..][..part.len()].copy_from_slice(part);
        at += part.len();
    }
    Location::checksum_of(record)
}

impl Location {
    /// The low half of XXH3. A CRC would be the same for all values that end with their own.
    #[expect(
        clippy::cast_possible_truncation,
        reason = "a stub has room for 32 bits"
    )]
    pub fn checksum_of(record: &[u8]) -> u32 {
        xxhash_rust::xxh3::xxh3_64(record) as u32
    }

    /// Whether a cache can have made it.
    pub fn is_valid(&self) -> bool {
        self.stored_len <= self.len && self.len <= *FLASH_VALUE_BYTES.end()
    }

    /// The position and the length of the blocks that have the record.
    pub fn blocks(&self) -> (u64, usize) {
        (
            self.position - self.in_blocks().start as u64,
            self.in_blocks().end.next_multiple_of(BLOCK_BYTES),
        )
    }

    /// The string in those blocks; `None` unless they have this very record.
    pub fn decode<'b>(&self, blocks: &'b [u8]) -> Option<Cow<'b, [u8]>> {
        self.unpack(self.stored(blocks.get(self.is_valid().then(|| self.in_blocks())?)?)?)
    }

    /// The string or its block, if these bytes begin with this very record.
    pub(super) fn stored<'b>(&self, bytes: &'b [u8]) -> Option<&'b [u8]> {
        let record = bytes.get(..HEADER_BYTES + self.stored_len)?;
        record
            .strip_prefix(&self.position.to_le_bytes())
            .filter(|_| Self::checksum_of(record) == self.checksum)
    }

    pub(super) fn record_bytes(&self) -> u64 {
        (HEADER_BYTES + self.stored_len) as u64
    }

    pub(super) fn unpack<'b>(&self, stored: &'b [u8]) -> Option<Cow<'b, [u8]>> {
        if stored.len() == self.len {
            return Some(stored.into());
        }
        let (mut plain, dictionary) = (
            vec![0; self.len],
            self.dictionary
                .as_deref()
                .map_or(&[][..], Dictionary::bytes),
        );
        (decompress(dictionary, stored, &mut plain) == Some(self.len)).then(|| plain.into())
    }

    #[expect(clippy::cast_possible_truncation, reason = "only the low bits count")]
    pub(super) fn in_blocks(&self) -> Range<usize> {
        let start = self.position as usize % BLOCK_BYTES;
        start..start + HEADER_BYTES + self.stored_len
    }
}
