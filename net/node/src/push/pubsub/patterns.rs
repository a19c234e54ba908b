//! Patterns of channels, found by their first characters.
//!
//! Each channel that matches a pattern begins with the pattern's text up to its first special character. So a
//! channel is compared only with patterns that have the same beginning, however many others there are:
//! `user:1:*` costs nothing for messages to `user:2:x`. Patterns that begin with `*` are compared with all
//! channels.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use fulmar_engine::KeyHasher;
use fulmar_protocol::command::glob;

use super::subscribers;
use super::subscribers::{ByName, Subscribers};
use crate::client::registry::Registration;

/// Only this many bytes of the beginning count, which limits the number of look-ups for a channel.
const BEGINNING_BYTES_MAX: usize = 32;

/// All patterns that have subscribers.
pub(super) struct Patterns {
    by_beginning: HashMap<Box<[u8]>, ByName, KeyHasher>,
    /// The number of beginnings of each length.
    lengths: BTreeMap<usize, usize>,
}

/// The text with which every matching channel begins, or a part of it.
fn beginning(pattern: &[u8]) -> &[u8] {
    let special = pattern.iter().position(|byte| b"*?[\\".contains(byte));
    let length = special.unwrap_or(pattern.len()).min(BEGINNING_BYTES_MAX);
    &pattern[..length]
}

impl Patterns {
    pub(super) fn new(hasher: KeyHasher) -> Self {
        Self {
            by_beginning: HashMap::with_hasher(hasher),
            lengths: BTreeMap::new(),
        }
    }

    /// As [`subscribers::add`].
    pub(super) fn add(&mut self, pattern: &[u8], client: &Registration) -> (Arc<[u8]>, bool) {
        let beginning = beginning(pattern);
        if !self.by_beginning.contains_key(beginning) {
            *self.lengths.entry(beginning.len()).or_default() += 1;
        }
        let empty = ByName::with_hasher(*self.by_beginning.hasher());
        let alike = self.by_beginning.entry(beginning.into()).or_insert(empty);
        subscribers::add(alike, pattern, client)
    }

    /// As [`subscribers::remove`].
    pub(super) fn remove(&mut self, pattern: &[u8], client: &Registration) -> bool {
        let beginning = beginning(pattern);
        let Some(alike) = self.by_beginning.get_mut(beginning) else {
            return false;
        };
        let was_last = subscribers::remove(alike, pattern, client);
        if alike.is_empty() {
            self.by_beginning.remove(beginning);
            subscribers::shrink(&mut self.by_beginning);
            if let Some(count) = self.lengths.get_mut(&beginning.len()) {
                *count -= 1;
            }
            self.lengths.retain(|_, count| *count > 0);
        }
        was_last
    }

    /// The subscribers of each pattern.
    pub(super) fn subscribers(&self) -> impl Iterator<Item = &Subscribers> {
        self.by_beginning.values().flat_map(ByName::values)
    }

    /// Calls `visit` with each pattern that matches the channel, and its subscribers.
    pub(super) fn visit(&self, channel: &[u8], mut visit: impl FnMut(&[u8], &Subscribers)) {
        for &length in self
            .lengths
            .keys()
            .take_while(|&&length| length <= channel.len())
        {
            let Some(alike) = self.by_beginning.get(&channel[..length]) else {
                continue;
            };
            for (pattern, subscribers) in alike {
                if glob::is_match(pattern, channel) {
                    visit(pattern, subscribers);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use fulmar_engine::KeyHasher;
    use fulmar_protocol::command::glob;

    use super::Patterns;
    use crate::client::registry::tests::registration;

    const LONG: &str = "a-beginning-of-more-than-thirty-two-bytes";

    #[test]
    fn a_channel_finds_the_patterns_that_it_fits() {
        let mut all: Vec<String> = [
            "", "*", "?", "a", "ab", "a*", "ab*c", "[ab]*", "\\*", "a\\b", "b*",
        ]
        .map(str::to_owned)
        .into();
        all.extend([format!("{LONG}*"), format!("{LONG}x*"), LONG.to_owned()]);
        let client = registration(1);
        let mut patterns = Patterns::new(KeyHasher::new([1, 2, 3, 4]));
        for pattern in &all {
            assert!(patterns.add(pattern.as_bytes(), &client).1, "{pattern}");
            assert!(!patterns.add(pattern.as_bytes(), &client).1, "{pattern}");
        }
        let check = |patterns: &Patterns, all: &[String]| {
            for channel in [
                "",
                "a",
                "ab",
                "abc",
                "b",
                "*",
                "xyz",
                LONG,
                &format!("{LONG}xy"),
            ] {
                let mut found = Vec::new();
                patterns.visit(channel.as_bytes(), |pattern, subscribers| {
                    assert_eq!(subscribers.iter().count(), 1);
                    found.push(String::from_utf8(pattern.to_vec()).expect("text"));
                });
                found.sort();
                let fits = |one: &&String| glob::is_match(one.as_bytes(), channel.as_bytes());
                let mut expected: Vec<String> = all.iter().filter(fits).cloned().collect();
                expected.sort();
                assert_eq!(found, expected, "{channel}");
            }
        };
        check(&patterns, &all);
        while let Some(pattern) = all.pop() {
            assert!(patterns.remove(pattern.as_bytes(), &client), "{pattern}");
            assert!(!patterns.remove(pattern.as_bytes(), &client), "{pattern}");
            check(&patterns, &all);
        }
        assert!(patterns.by_beginning.is_empty() && patterns.lengths.is_empty());
    }
}
