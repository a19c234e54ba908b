//! A set of shards of this process.

use fulmar_cluster::ShardIndex;

/// Most shards a process has.
pub const SHARDS_COUNT_MAX: usize = 1_024;

const WORD_BITS: usize = u64::BITS as usize;

/// A set of shards, with one bit each, which iterates by rising index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShardMask {
    words: [u64; SHARDS_COUNT_MAX / WORD_BITS],
    /// The words from here on are 0. Most machines use only the first.
    words_count: usize,
}

impl ShardMask {
    /// No shard.
    pub const EMPTY: Self = Self {
        words: [0; SHARDS_COUNT_MAX / WORD_BITS],
        words_count: 0,
    };

    /// The first `count` shards.
    ///
    /// # Panics
    /// If `count` is above [`SHARDS_COUNT_MAX`].
    pub fn first(count: usize) -> Self {
        assert!(count <= SHARDS_COUNT_MAX);
        let mut mask = Self::EMPTY;
        let (whole, rest) = (count / WORD_BITS, count % WORD_BITS);
        mask.words_count = count.div_ceil(WORD_BITS);
        mask.words[..whole].fill(u64::MAX);
        if rest > 0 {
            mask.words[whole] = (1 << rest) - 1;
        }
        mask
    }

    /// Adds a shard.
    ///
    /// # Panics
    /// If its index is not below [`SHARDS_COUNT_MAX`].
    pub fn insert(&mut self, shard: ShardIndex) {
        self.words_count = self.words_count.max(shard.index() / WORD_BITS + 1);
        self.words[shard.index() / WORD_BITS] |= 1 << (shard.index() % WORD_BITS);
    }

    /// Adds all shards of `other`.
    pub fn extend(&mut self, other: &Self) {
        self.words_count = self.words_count.max(other.words_count);
        for (word, more) in self.words.iter_mut().zip(&other.words) {
            *word |= more;
        }
    }

    /// Whether `shard` is in the set.
    pub fn contains(&self, shard: ShardIndex) -> bool {
        let word = self.words.get(shard.index() / WORD_BITS);
        word.is_some_and(|word| word & (1 << (shard.index() % WORD_BITS)) != 0)
    }

    /// Whether no shard is in the set.
    pub fn is_empty(&self) -> bool {
        self.words_count == 0
    }

    /// The shards by rising index, in which order tokens are taken.
    pub fn iter(&self) -> impl Iterator<Item = ShardIndex> + use<'_> {
        self.words[..self.words_count]
            .iter()
            .enumerate()
            .flat_map(|(position, &word)| {
                let mut rest = word;
                std::iter::from_fn(move || {
                    let bit = (rest != 0).then(|| rest.trailing_zeros() as usize)?;
                    rest &= rest - 1;
                    let index =
                        u16::try_from(position * WORD_BITS + bit).expect("below the maximum");
                    Some(ShardIndex(index))
                })
            })
    }
}

impl From<ShardIndex> for ShardMask {
    fn from(shard: ShardIndex) -> Self {
        Self::from_iter([shard])
    }
}

impl FromIterator<ShardIndex> for ShardMask {
    fn from_iter<I: IntoIterator<Item = ShardIndex>>(shards: I) -> Self {
        let mut mask = Self::EMPTY;
        shards.into_iter().for_each(|shard| mask.insert(shard));
        mask
    }
}

#[cfg(test)]
mod tests {
    use super::{SHARDS_COUNT_MAX, ShardIndex, ShardMask};

    #[test]
    fn shards_come_back_in_order() {
        let mut mask = ShardMask::EMPTY;
        assert!(mask.is_empty());
        for index in [1_023, 0, 64, 63, 0] {
            mask.insert(ShardIndex(index));
        }
        let indices: Vec<u16> = mask.iter().map(|shard| shard.0).collect();
        assert_eq!(indices, [0, 63, 64, 1_023]);
        assert!(mask.contains(ShardIndex(63)));
        assert!(!mask.contains(ShardIndex(62)));
        assert!(!mask.contains(ShardIndex(u16::MAX)));
    }

    #[test]
    fn first_shards_are_a_prefix() {
        for count in [0, 1, 63, 64, 65, SHARDS_COUNT_MAX] {
            let mask = ShardMask::first(count);
            assert!(mask.iter().map(ShardIndex::index).eq(0..count));
        }
        let mut mask = ShardMask::first(3);
        let mut other = ShardMask::EMPTY;
        other.insert(ShardIndex(3));
        mask.extend(&other);
        assert_eq!(mask, ShardMask::first(4));
    }
}
