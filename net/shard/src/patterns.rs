//! The keys that a DELMATCH means, in a form that other nodes can be sent: each pattern behind its length, as a u32.

use bytes::{Buf, BufMut};
use fulmar_protocol::command::glob;

/// A key must match the client's pattern, and one of those that its user is allowed.
pub struct Patterns(Vec<u8>);

impl Patterns {
    /// Copies the patterns.
    pub fn new(wanted: &[u8], allowed: &[&[u8]]) -> Self {
        let mut all = Self(Vec::new());
        [&wanted]
            .into_iter()
            .chain(allowed)
            .for_each(|one| all.push(one));
        all
    }

    pub(crate) fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Patterns that together match the same keys. Each takes at most `bytes_max`, unless a single allowed pattern is too long for that.
    pub(crate) fn parts(&self, bytes_max: usize) -> Vec<Self> {
        let (mut allowed, mut parts) = (each(&self.0), Vec::<Self>::new());
        let wanted = allowed.next().unwrap_or_default();
        for pattern in allowed {
            match parts.last_mut() {
                Some(last) if last.0.len() + size_of::<u32>() + pattern.len() <= bytes_max => {
                    last.push(pattern);
                }
                _ => parts.push(Self::new(wanted, &[pattern])),
            }
        }
        parts
    }

    fn push(&mut self, pattern: &[u8]) {
        (self.0).put_u32_le(u32::try_from(pattern.len()).expect("an argument is shorter"));
        self.0.put_slice(pattern);
    }
}

/// Whether a key matches what [`Patterns::as_bytes`] has given.
pub(crate) fn is_match(patterns: &[u8], key: &[u8]) -> bool {
    let mut results = each(patterns).map(|pattern| glob::is_match(pattern, key));
    results.next() == Some(true) && results.any(|is_allowed| is_allowed)
}

fn each(mut patterns: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let length = patterns.try_get_u32_le().ok()? as usize;
        patterns.split_off(..length)
    })
}
