//! The first block of the file. Integers are little-endian.
//!
//! ```text
//! "FULMARFL" | version u32 | id u64 | length of the file u64 | zeros
//! ```

use super::BLOCK_BYTES;

const MAGIC: [u8; 8] = *b"FULMARFL";
const VERSION: u32 = 1;

/// What a file says of itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// A snapshot names its file by this.
    pub id: u64,
    /// The length of the file, in whole blocks.
    pub file_bytes: u64,
}

/// Why a file is not used.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the texts say what they mean")]
pub enum HeaderError {
    #[error("its header is missing or damaged")]
    Damaged,
    #[error("it has format version {0}, and this release reads up to {VERSION}")]
    Newer(u32),
}

impl Header {
    /// That of a new file of at most so many bytes.
    pub const fn new(id: u64, bytes_max: u64) -> Self {
        Self {
            id,
            file_bytes: bytes_max - bytes_max % BLOCK_BYTES as u64,
        }
    }

    /// A whole block.
    pub fn encode(self) -> Vec<u8> {
        let mut block = [
            &MAGIC[..],
            &VERSION.to_le_bytes(),
            &self.id.to_le_bytes(),
            &self.file_bytes.to_le_bytes(),
        ]
        .concat();
        block.resize(BLOCK_BYTES, 0);
        block
    }

    /// # Errors
    /// See [`HeaderError`].
    pub fn decode(block: &[u8]) -> Result<Self, HeaderError> {
        let fields = || {
            let (&version, rest) = block.strip_prefix(&MAGIC)?.split_first_chunk()?;
            let (&id, rest) = rest.split_first_chunk()?;
            Some((
                u32::from_le_bytes(version),
                Self::new(
                    u64::from_le_bytes(id),
                    u64::from_le_bytes(*rest.first_chunk()?),
                ),
            ))
        };
        match fields() {
            Some((VERSION, header)) if header.ring_bytes() > 0 => Ok(header),
            Some((version, _)) if version > VERSION => Err(HeaderError::Newer(version)),
            _ => Err(HeaderError::Damaged),
        }
    }

    /// What the file has for records.
    pub const fn ring_bytes(self) -> u64 {
        self.file_bytes.saturating_sub(BLOCK_BYTES as u64)
    }

    /// Where a position of the log lies in the file.
    pub const fn offset_of(self, position: u64) -> u64 {
        BLOCK_BYTES as u64 + position % self.ring_bytes()
    }
}
