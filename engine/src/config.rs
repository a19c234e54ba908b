//! The configuration of a cache.

use thiserror::Error;

use crate::attributes::Version;
use crate::eviction::Eviction;
use crate::key::KeyHasher;
use crate::limits::{
    DATABASES_COUNT_MAX, ELEMENTS_MAX, PAGE_BYTES, RANGES_COUNT_MAX, VALUE_BYTES_MAX,
};

/// Bytes of the largest arena: a handle is a u32 that counts units of 8 bytes, and the handles of the last 64
/// KiB are reserved for marks.
pub const ARENA_BYTES_MAX: usize = (32 << 30) - PAGE_BYTES;

/// Fewest pages that items must have for a cache to be worth opening.
pub(crate) const PAGES_COUNT_MIN: usize = 6;

/// The configuration of a cache.
#[derive(Clone, Copy, Debug)]
pub struct Config {
    /// Memory this cache may hold, in bytes: items, index, side tables and what others reserve.
    /// At most 32 GiB - 64 KiB.
    pub memory_bytes_max: usize,
    /// The highest limit that [`set_memory_bytes_max`](crate::Cache::set_memory_bytes_max) can set: address
    /// space is reserved for it. Raised to `memory_bytes_max` if it is lower, cut to 32 GiB if it is higher.
    pub growth_bytes_max: usize,
    /// Free memory goes back to the system after it was not needed for this many ms. `None` keeps it.
    pub return_after_ms: Option<u64>,
    /// Longest value, in bytes; at most `VALUE_BYTES_MAX`.
    pub value_bytes_max: usize,
    /// Most elements of a large collection; cut to `ELEMENTS_MAX`.
    pub elements_max: usize,
    /// Which items are evicted when memory is needed.
    pub eviction: Eviction,
    /// Number of databases that keys can be in, 1 to `DATABASES_COUNT_MAX`. Those without items cost nothing.
    pub databases_count: u8,
    /// Number of ranges that the keys of each are divided into, 1 to `RANGES_COUNT_MAX`. Each costs 64 bytes
    /// when empty.
    pub ranges_count: u16,
    /// Hashes keys. Must be the hasher that made each `Key`.
    pub hasher: KeyHasher,
    /// The range of a key, below `ranges_count`. Items don't store their range, so the cache asks
    /// when it evicts or expires one.
    pub range_of: fn(&[u8]) -> u16,
    /// The first version that is given; later ones count up from it. A random start keeps a restarted process
    /// from giving the same versions again.
    pub first_version: Version,
}

impl Config {
    /// One range, values up to 64 MiB, exact LRU.
    pub fn new(memory_bytes_max: usize, hasher: KeyHasher) -> Self {
        Self {
            memory_bytes_max,
            growth_bytes_max: memory_bytes_max,
            return_after_ms: None,
            value_bytes_max: 64 << 20,
            elements_max: ELEMENTS_MAX,
            eviction: Eviction::Lru,
            databases_count: 1,
            ranges_count: 1,
            hasher,
            range_of: |_| 0,
            first_version: Version(1),
        }
    }

    pub(crate) fn check(&self) -> Result<(), ConfigError> {
        if self.memory_bytes_max > ARENA_BYTES_MAX {
            return Err(ConfigError::MemoryTooLarge {
                bytes_max: ARENA_BYTES_MAX,
            });
        }
        if self.value_bytes_max > VALUE_BYTES_MAX {
            return Err(ConfigError::ValueLimitTooLarge {
                bytes_max: VALUE_BYTES_MAX,
            });
        }
        if !(1..=RANGES_COUNT_MAX).contains(&self.ranges_count) {
            return Err(ConfigError::RangesCount);
        }
        if !(1..=DATABASES_COUNT_MAX).contains(&self.databases_count) {
            return Err(ConfigError::DatabasesCount);
        }
        Ok(())
    }
}

/// Why a cache couldn't be opened. Happens at start only.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum ConfigError {
    /// Too little memory for the side tables and a few pages.
    #[error("memory limit is too small: at least {bytes_min} bytes are needed")]
    MemoryTooSmall {
        /// The least that works with the rest of this configuration.
        bytes_min: usize,
    },
    /// More memory than 32-bit handles can reach.
    #[error("memory limit is too large: one shard can hold at most {bytes_max} bytes")]
    MemoryTooLarge {
        /// The largest valid value.
        bytes_max: usize,
    },
    /// `value_bytes_max` is above `VALUE_BYTES_MAX`.
    #[error("value limit is too large: at most {bytes_max} bytes")]
    ValueLimitTooLarge {
        /// The largest valid value.
        bytes_max: usize,
    },
    /// `ranges_count` is 0 or above `RANGES_COUNT_MAX`.
    #[error("keys are divided into 1 to {RANGES_COUNT_MAX} ranges")]
    RangesCount,
    /// `databases_count` is 0 or above `DATABASES_COUNT_MAX`.
    #[error("there are 1 to {DATABASES_COUNT_MAX} databases")]
    DatabasesCount,
    /// The system refused the address space.
    #[error("cannot map the arena: {0}")]
    Map(rustix::io::Errno),
}
