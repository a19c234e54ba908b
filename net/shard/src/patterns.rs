//! The keys that a DELMATCH means, in a form that other nodes can be sent: each pattern behind its length, as a u32.

use bytes::{Buf, BufMut};
use fulmar_protocol::command::glob;

/// A key must match the client's pattern, and one of those that its user is allowed.
pub struct Patterns(Vec<u8>);

impl Patterns {
    /// Copies the patterns.
    pub fn new(wanted: &[u8], allowed: &[&[u8]]) -> Self {
        let mut bytes = Vec::new();
        for pattern in [&wanted].into_iter().chain(allowed) {
            bytes.put_u32_le(u32::try_from(pattern.len()).expect("an argument is shorter"));
            bytes.put_slice(pattern);
        }
        Self(bytes)
    }

    pub(crate) fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

/// Whether a key matches what [`Patterns::as_bytes`] has given.
pub(crate) fn is_match(mut patterns: &[u8], key: &[u8]) -> bool {
    let mut results = std::iter::from_fn(|| {
        let length = patterns.try_get_u32_le().ok()? as usize;
        Some(glob::is_match(patterns.split_off(..length)?, key))
    });
    results.next() == Some(true) && results.any(|is_allowed| is_allowed)
}
