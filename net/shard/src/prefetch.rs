//! Hashes the keys of several commands, or of one with many keys, and starts to load their items before the
//! first command is executed, so that their waits for memory overlap.

use arrayvec::ArrayVec;
use fulmar_cluster::replication::Replication;
use fulmar_cluster::{Range, ShardIndex};
use fulmar_engine::{Database, Intent, Key};

use crate::Shard;

/// The most keys loaded at a time. More would push each other out of the first-level cache.
pub const PREFETCH_KEYS_MAX: usize = 16;

/// What a command or an entry of the log uses of its range's state.
const RANGE_STATE_BYTES: usize = 192;

/// Up to [`PREFETCH_KEYS_MAX`] keys, each with its shard.
#[derive(Default)]
pub struct PrefetchBatch<'k>(ArrayVec<(ShardIndex, Key<'k>), PREFETCH_KEYS_MAX>);

impl<'k> PrefetchBatch<'k> {
    /// Adds a key.
    ///
    /// # Panics
    /// If the batch is full.
    #[inline]
    pub fn push(&mut self, key: (ShardIndex, Key<'k>)) {
        self.0.push(key);
    }

    /// The same keys in another database.
    #[cold]
    pub fn in_database(&self, database: Database) -> Self {
        Self(
            self.0
                .iter()
                .map(|&(shard, key)| (shard, key.in_database(database)))
                .collect(),
        )
    }

    /// All keys, in order.
    #[inline]
    pub fn keys(&self) -> &[(ShardIndex, Key<'k>)] {
        &self.0
    }

    /// Calls `visit` once for each shard that has keys here.
    #[inline]
    pub fn for_each_shard(&self, mut visit: impl FnMut(ShardIndex)) {
        let mut seen = ArrayVec::<ShardIndex, PREFETCH_KEYS_MAX>::new();
        for (shard, _) in &self.0 {
            if seen.last() != Some(shard) && !seen.contains(shard) {
                seen.push(*shard);
                visit(*shard);
            }
        }
    }

    /// The keys of one shard.
    #[inline]
    pub fn of(&self, shard: ShardIndex) -> impl Iterator<Item = &Key<'k>> + Clone {
        self.0
            .iter()
            .filter(move |(of, _)| *of == shard)
            .map(|(_, key)| key)
    }
}

impl Shard {
    /// Starts to load what commands on these keys will need.
    #[inline]
    pub fn prefetch<'k>(&self, keys: impl Iterator<Item = &'k Key<'k>> + Clone) {
        if let Some(replication) = self.replication() {
            keys.clone()
                .for_each(|key| prefetch_range(key, replication));
        }
        self.cache.prefetch(keys);
    }
}

#[inline]
pub(crate) fn prefetch_range(key: &Key<'_>, replication: &Replication) {
    if let Some(address) =
        Range::from_index(key.plain_range()).and_then(|range| replication.address_of(range))
    {
        Intent::Read.get(address, RANGE_STATE_BYTES);
    }
}
