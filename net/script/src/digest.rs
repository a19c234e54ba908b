//! The SHA-1 of a script's text, by which clients refer to it.

use std::fmt;
use std::hash::{Hash, Hasher};

use fulmar_protocol::command::number::parse_hex;
use rustc_hash::FxHashMap;
use sha1::{Digest as _, Sha1};

/// The SHA-1 of a script's text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(align(8))]
pub struct Digest([u8; 20]);

impl Digest {
    /// Computes the digest of a text.
    #[must_use]
    pub fn of(text: &[u8]) -> Self {
        Self(Sha1::digest(text).into())
    }

    /// Parses 40 hexadecimal digits.
    #[must_use]
    pub fn parse(hex: &[u8]) -> Option<Self> {
        parse_hex(hex).map(Self)
    }
}

impl Hash for Digest {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        hasher.write_u64(u64::from_le_bytes(self.0.as_chunks().0[0]));
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0
            .iter()
            .try_for_each(|byte| write!(formatter, "{byte:02x}"))
    }
}

/// A map whose keys are the digests of scripts.
pub type DigestMap<T> = FxHashMap<Digest, T>;
