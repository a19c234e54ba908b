//! The statistics of a shard or a node.

use std::collections::BTreeMap;

use fulmar_engine::flash::FlashStats;
use fulmar_engine::{ShareStats, Stats};

use crate::{HotKey, MemcachedCounts, ReplicationStats};

/// The number of keys of a database, for INFO.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyCounts {
    /// Keys of ranges whose primary is this node.
    pub keys: u64,
    /// The keys among them that have a deadline.
    pub with_deadline: u64,
    /// The sum of their times to live, estimated from a sample.
    pub ttl_ms_sum: u64,
}

/// The statistics of a shard, or their sum over several shards.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShardStats {
    /// The engine's counts and sizes.
    pub engine: Stats,
    /// The policy by which it evicts now.
    pub eviction: fulmar_engine::Eviction,
    /// Those of each share, by its name.
    pub shares: BTreeMap<String, ShareStats>,
    /// The keys of each database.
    pub databases: Vec<KeyCounts>,
    /// Keys watched right now.
    pub watched_keys: u64,
    /// Keys on which clients are blocked.
    pub blocking_keys: u64,
    /// Fields of hashes that have expired.
    pub expired_fields: u64,
    /// Writes to keys since the start. This is never reset.
    pub changes_count: u64,
    /// Its replication's statistics.
    pub replication: ReplicationStats,
    /// Its strings on flash.
    pub flash: FlashStats,
    /// Its hot keys, in no order.
    pub hot_keys: Vec<HotKey>,
    /// The outcomes of memcached's commands.
    pub memcached: MemcachedCounts,
}

impl ShardStats {
    /// The number of keys in all databases.
    pub fn keys_count(&self) -> u64 {
        self.databases.iter().map(|counts| counts.keys).sum()
    }

    /// Adds the statistics of another shard.
    pub fn add(&mut self, other: &Self) {
        add_engine(&mut self.engine, &other.engine);
        self.eviction = other.eviction;
        self.flash.add(&other.flash);
        for (name, more) in &other.shares {
            self.shares.entry(name.clone()).or_default().add(more);
        }
        let databases_count = self.databases.len().max(other.databases.len());
        self.databases.resize(databases_count, KeyCounts::default());
        for (sum, more) in self.databases.iter_mut().zip(&other.databases) {
            sum.keys += more.keys;
            sum.ttl_ms_sum = sum.ttl_ms_sum.saturating_add(more.ttl_ms_sum);
            sum.with_deadline += more.with_deadline;
        }
        self.watched_keys += other.watched_keys;
        self.blocking_keys += other.blocking_keys;
        self.expired_fields += other.expired_fields;
        self.changes_count += other.changes_count;
        self.memcached.add_all(&other.memcached);
        self.replication.add(&other.replication);
        self.hot_keys.extend_from_slice(&other.hot_keys);
    }
}

fn add_engine(sum: &mut Stats, other: &Stats) {
    // All fields are named, so that a new one cannot be forgotten.
    let Stats {
        hits,
        misses,
        sets,
        evicted,
        evicted_early,
        expired,
        deleted,
        replaced,
        flushed,
        pages_given_up,
        out_of_memory,
        items,
        items_with_ttl,
        key_bytes,
        value_bytes,
        compressed_items,
        saved_bytes,
        compression_bytes,
        pages_in_use,
        pages_resident,
        pages_total,
        index_bytes,
        reserved_bytes,
        leased_bytes,
        uncommitted_bytes,
        zombies,
        memory_bytes_max,
    } = *other;
    sum.hits += hits;
    sum.misses += misses;
    sum.sets += sets;
    sum.evicted += evicted;
    sum.evicted_early += evicted_early;
    sum.expired += expired;
    sum.deleted += deleted;
    sum.replaced += replaced;
    sum.flushed += flushed;
    sum.pages_given_up += pages_given_up;
    sum.out_of_memory += out_of_memory;
    sum.items += items;
    sum.items_with_ttl += items_with_ttl;
    sum.key_bytes += key_bytes;
    sum.value_bytes += value_bytes;
    sum.compressed_items += compressed_items;
    sum.saved_bytes += saved_bytes;
    sum.compression_bytes += compression_bytes;
    sum.pages_in_use += pages_in_use;
    sum.pages_resident += pages_resident;
    sum.pages_total += pages_total;
    sum.index_bytes += index_bytes;
    sum.reserved_bytes += reserved_bytes;
    sum.leased_bytes += leased_bytes;
    sum.uncommitted_bytes += uncommitted_bytes;
    sum.zombies += zombies;
    sum.memory_bytes_max += memory_bytes_max;
}
