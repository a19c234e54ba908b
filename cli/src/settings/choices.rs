//! Settings whose value is one of a few words.

use clap::ValueEnum;
use fulmar_cluster::Layout;
use fulmar_server::Eviction;
use serde::{Deserialize, Serialize};

/// See [`Layout`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(crate) enum LayoutName {
    /// Each node is the primary of some keys, as in Redis Cluster
    Spread,
    /// One node is the primary of all keys and others replicate it, as with Redis Sentinel
    Whole,
}

impl From<LayoutName> for Layout {
    fn from(name: LayoutName) -> Self {
        match name {
            LayoutName::Spread => Self::Spread,
            LayoutName::Whole => Self::Whole,
        }
    }
}

/// See [`fulmar_server::Minority`].
#[derive(Clone, Copy, Debug, Deserialize, Serialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(super) enum MinorityMode {
    /// Keep serving, and take over the ranges of unreachable nodes. In the layout whole, this needs a complete copy on this side of the partition
    Serve,
    /// Refuse writes; primaries and replicas on this side of the partition still serve their reads
    Refuse,
}

/// See [`fulmar_server::ClusterConfig::repeats_writes`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(super) enum UnansweredWrites {
    /// Tell the client that the outcome is unknown. Writes such as a plain SET or MSET are still resent, and may take effect twice
    Error,
    /// Resend any write to the new primary, so it may take effect twice
    Repeat,
}

/// A boolean setting, spelled `yes` or `no` as in Redis.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(super) enum Switch {
    No,
    Yes,
}

/// See [`fulmar_server::Dispatch`].
#[derive(Clone, Copy, Debug, Deserialize, Serialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(super) enum DispatchMode {
    /// Run the command on the current core if the shard is free
    Borrow,
    /// Send the command to the core that owns the shard
    Message,
}

/// See [`fulmar_server::Io`].
#[derive(Clone, Copy, Debug, Deserialize, Serialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(super) enum IoChoice {
    /// Use io_uring if all required features are available and permitted, otherwise epoll
    Auto,
    /// Use io_uring; fail to start if it is unavailable
    Uring,
    /// Use epoll
    Epoll,
}

#[derive(Clone, Copy, Debug, Deserialize, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Compression {
    /// Compress once memory is 80 % full, or earlier on a small server
    Auto,
    /// Do not compress; values that are already compressed stay compressed
    Off,
}

#[derive(Clone, Copy, Debug, PartialEq, Deserialize, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(super) enum ReplicationInfo {
    /// Every node that accepts writes reports the role master; replica lines in INFO have extra Fulmar fields
    Fulmar,
    /// With --layout whole, only the primary reports the role master; replica lines in INFO have only Redis's fields
    Redis,
}

/// See [`Eviction`].
#[derive(Clone, Copy, Debug, Deserialize, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(super) enum EvictionPolicy {
    /// Evict the least recently used among keys of similar size (exact LRU)
    #[serde(alias = "allkeys-lru", alias = "allkeys-random")]
    #[value(aliases = ["allkeys-lru", "allkeys-random"])]
    Lru,
    /// Evict keys that are not reused soon after insertion; popular keys survive scans
    #[serde(rename = "s3-fifo", alias = "allkeys-s3-fifo", alias = "allkeys-lfu")]
    #[value(name = "s3-fifo", aliases = ["allkeys-s3-fifo", "allkeys-lfu"])]
    S3Fifo,
    /// lru or s3-fifo, whichever has had fewer recent misses on a sample of the keys
    #[serde(alias = "allkeys-auto")]
    #[value(alias = "allkeys-auto")]
    Auto,
    /// Like lru, but evict only keys with a TTL
    #[serde(alias = "volatile-lfu", alias = "volatile-random")]
    #[value(aliases = ["volatile-lfu", "volatile-random"])]
    VolatileLru,
    /// Evict only keys with a TTL, preferring those close to expiry
    VolatileTtl,
    /// Never evict; refuse writes that do not fit
    Noeviction,
}

impl From<EvictionPolicy> for Eviction {
    fn from(policy: EvictionPolicy) -> Self {
        match policy {
            EvictionPolicy::Lru => Self::Lru,
            EvictionPolicy::Auto => Self::Auto,
            EvictionPolicy::S3Fifo => Self::S3Fifo,
            EvictionPolicy::VolatileLru => Self::VolatileLru,
            EvictionPolicy::VolatileTtl => Self::VolatileTtl,
            EvictionPolicy::Noeviction => Self::Never,
        }
    }
}
