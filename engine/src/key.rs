//! Keys and their keyed hash.

use std::hash::{BuildHasher, Hasher};

use ahash::{AHasher, RandomState};

use crate::limits::{RANGE_BITS, RANGES_COUNT_MAX};

/// A keyed hash, the same for all shards of a process.
///
/// The caller provides the seeds. As long as clients don't know them, nobody can choose keys that collide.
#[derive(Clone, Copy)]
pub struct KeyHasher {
    seeds: [u64; 4],
}

impl KeyHasher {
    /// A hasher with these seeds.
    pub const fn new(seeds: [u64; 4]) -> Self {
        Self { seeds }
    }

    /// The hash of `bytes`. All bits matter: the index uses different ones to find a table, a bucket and an
    /// entry.
    #[inline(always)]
    pub fn hash(&self, bytes: &[u8]) -> u64 {
        let mut state = self.build_hasher();
        state.write(bytes);
        state.finish()
    }
}

/// For hash maps whose keys clients choose, and whose order follows from the seeds alone.
impl BuildHasher for KeyHasher {
    type Hasher = AHasher;

    #[inline]
    fn build_hasher(&self) -> AHasher {
        let [a, b, c, d] = self.seeds;
        RandomState::with_seeds(a, b, c, d).build_hasher()
    }
}

impl std::fmt::Debug for KeyHasher {
    /// Hides the seeds.
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("KeyHasher").finish_non_exhaustive()
    }
}

/// One of the databases of a cache, below `DATABASES_COUNT_MAX`: the same bytes in two of them are two keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Database(pub u8);

impl Database {
    /// The default database.
    pub const FIRST: Self = Self(0);

    /// The number that the index has for a range of it. Calls on one range take such a number.
    pub const fn range(self, range: u16) -> u16 {
        (self.0 as u16) << RANGE_BITS | range
    }

    /// The part of the index that such a number stands for.
    pub(crate) const fn part(number: u16) -> (Self, std::ops::Range<usize>) {
        let (database, range) = Self::of_range(number);
        (database, range as usize..range as usize + 1)
    }

    /// The database and the range that such a number stands for.
    pub const fn of_range(number: u16) -> (Self, u16) {
        let database = (number >> RANGE_BITS).to_le_bytes()[0];
        (Self(database), number & (RANGES_COUNT_MAX - 1))
    }
}

/// A key with its range and its hash, computed once per request.
#[derive(Clone, Copy, Debug)]
pub struct Key<'a> {
    bytes: &'a [u8],
    hash: u64,
    range: u16,
}

impl<'a> Key<'a> {
    /// A key. `range` must be what `Config::range_of` answers for `bytes`, or [`range`](Self::range) of the same key
    /// in its database, and `hash` what `Config::hasher` does: debug builds assert it when the key is stored.
    #[inline]
    pub const fn new(bytes: &'a [u8], range: u16, hash: u64) -> Self {
        Self { bytes, hash, range }
    }

    /// The key itself.
    #[inline]
    pub const fn bytes(&self) -> &'a [u8] {
        self.bytes
    }

    /// Whether it has these bytes.
    #[inline(always)]
    pub(crate) fn is(&self, bytes: &[u8]) -> bool {
        crate::short::equal(self.bytes, bytes)
    }

    /// The same key in another database.
    #[inline]
    #[must_use]
    pub const fn in_database(self, database: Database) -> Self {
        let (_, range) = Database::of_range(self.range);
        Self {
            range: database.range(range),
            ..self
        }
    }

    /// Its database.
    #[inline]
    pub const fn database(&self) -> Database {
        Database::of_range(self.range).0
    }

    /// Its range: in the first database below `Config::ranges_count`, in others a number above all of those.
    #[inline]
    pub const fn range(&self) -> u16 {
        self.range
    }

    /// Its range without its database.
    #[inline]
    pub const fn plain_range(&self) -> u16 {
        Database::of_range(self.range).1
    }

    /// A hash that also depends on its database. The low half is that of [`hash`](Self::hash).
    #[inline]
    pub const fn id(&self) -> u64 {
        self.hash ^ (self.database().0 as u64) << 48
    }

    /// Its hash.
    #[inline]
    pub const fn hash(&self) -> u64 {
        self.hash
    }
}

#[cfg(test)]
mod tests {
    use super::{Key, KeyHasher};

    #[test]
    fn a_key_differs_from_bytes_by_any_one_of_them() {
        for length in 0..40 {
            let bytes = vec![b'k'; length];
            let key = Key::new(&bytes, 0, 0);
            assert!(key.is(&bytes.clone()) && !key.is(&vec![b'k'; length + 1]));
            for at in 0..length {
                let mut other = bytes.clone();
                other[at] = b'x';
                assert!(!key.is(&other), "{at} of {length}");
            }
        }
    }

    #[test]
    fn hash_depends_on_the_seeds_and_on_every_byte() {
        let hasher = KeyHasher::new([1, 2, 3, 4]);
        assert_eq!(hasher.hash(b"a"), hasher.hash(b"a"));
        assert_ne!(hasher.hash(b"a"), hasher.hash(b"b"));
        assert_ne!(hasher.hash(b""), hasher.hash(b"\0"));
        assert_ne!(hasher.hash(b"a"), KeyHasher::new([1, 2, 3, 5]).hash(b"a"));
    }
}
