//! Counts error replies by their first word.

use std::collections::BTreeMap;
use std::sync::Mutex;

use crate::locks::lock;

/// Scripts can invent codes. Those beyond this many count as `ERR`, and so do odd or long ones.
const CODES_MAX: usize = 128;
const CODE_BYTES_MAX: usize = 32;

#[derive(Default)]
pub(crate) struct Errors(Mutex<BTreeMap<Box<str>, u64>>);

impl Errors {
    /// Counts the error at the end of some replies in RESP.
    pub(crate) fn count(&self, replies: &[u8]) {
        let line = replies
            .trim_ascii_end()
            .rsplit(|&byte| byte == b'\n')
            .next()
            .unwrap_or_default();
        let Some(text) = line.strip_prefix(b"-") else {
            return;
        };
        let word = text.split(|&byte| byte == b' ').next().unwrap_or_default();
        let is_usual = (1..=CODE_BYTES_MAX).contains(&word.len())
            && word
                .iter()
                .all(|&byte| byte.is_ascii_alphanumeric() || byte == b'_');
        let mut counts = lock(&self.0);
        let fits =
            |code: &&str| is_usual && (counts.len() < CODES_MAX || counts.contains_key(*code));
        let code = str::from_utf8(word).ok().filter(fits).unwrap_or("ERR");
        match counts.get_mut(code) {
            Some(count) => *count += 1,
            None => _ = counts.insert(code.into(), 1),
        }
    }

    pub(crate) fn all(&self) -> Vec<(Box<str>, u64)> {
        lock(&self.0).clone().into_iter().collect()
    }

    pub(crate) fn reset(&self) {
        lock(&self.0).clear();
    }
}

#[cfg(test)]
mod tests {
    use super::{CODES_MAX, Errors};

    #[test]
    fn only_the_last_reply_counts_and_codes_are_bounded() {
        let errors = Errors::default();
        for replies in [
            "-OOM a\r\n",
            "+OK\r\n-OOM b\r\n",
            "-OOM c\r\n:1\r\n",
            "-a:b\r\n",
            "-\r\n",
            "",
        ] {
            errors.count(replies.as_bytes());
        }
        assert_eq!(errors.all(), [("ERR".into(), 2), ("OOM".into(), 2)]);
        (0..1_000).for_each(|number| errors.count(format!("-E{number} x\r\n").as_bytes()));
        assert_eq!(errors.all().len(), CODES_MAX);
    }
}
