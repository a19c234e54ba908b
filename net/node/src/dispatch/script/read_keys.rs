//! The keys whose data a script has received, and so may have copied.

use smallvec::SmallVec;

/// Beyond so many, all keys count as read.
const KEYS_MAX: usize = 64;

/// Their hashes, followed by those of the last read until it has returned data.
#[derive(Default)]
pub(super) struct ReadKeys {
    hashes: SmallVec<u64, 4>,
    kept_count: usize,
}

impl ReadKeys {
    /// A command is about to read the keys with these hashes.
    #[inline]
    pub(super) fn begin_read(&mut self, hashes: impl Iterator<Item = u64>) {
        self.hashes.truncate(self.kept_count);
        for hash in hashes {
            if self.hashes.len() > KEYS_MAX {
                break;
            } else if !self.hashes.contains(&hash) {
                self.hashes.push(hash);
            }
        }
    }

    /// It also reads keys that it does not name.
    pub(super) fn include_all(&mut self) {
        self.hashes.resize(KEYS_MAX + 1, 0);
    }

    /// It has returned data.
    pub(super) fn keep(&mut self) {
        self.kept_count = self.hashes.len();
    }

    #[inline]
    pub(super) fn has_any(&self, mut hashes: impl Iterator<Item = u64>) -> bool {
        let kept = &self.hashes[..self.kept_count];
        kept.len() > KEYS_MAX || !kept.is_empty() && hashes.any(|hash| kept.contains(&hash))
    }
}
