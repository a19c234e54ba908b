//! Fulmar's storage engine: a single-owner cache of byte strings and collections, with exact LRU (or S3-FIFO) and TTL.
//!
//! It is one core's memory: no thread, no lock, no clock, no socket. `now` comes in as an argument. Of other caches it knows
//! only a common [`Supply`] of memory, the [`Usage`] of each share, and the [`flash::Log`].
//!
//! ```text
//!           Key (bytes, range, hash)
//!             |
//!   Cache ----+--> Index        range -> table -> u32 handle; tables in pages of the same arena
//!             |      |
//!             |      v
//!             +--> Slab         handle -> chunk in a 64 KiB page of one arena
//!             |      header | extensions | key | value       (or segments of a long value, or a tree)
//!             +--> Lists        the order in which items go, per bin (share and slab class), links in the headers
//!             +--> Wheel        deadlines, links inside the TTL extension
//! ```
//!
//! # Invariants
//! 1. Every chunk is exactly one of: free, item, segment of a long value, node or blob of a tree, zombie (a pinned
//!    item outside of the index).
//! 2. An item is in the index once, in one list of its largest chunk's class once, and in the
//!    wheel once if it has a deadline.
//! 3. Resident pages, index, wheel, side tables and reserved bytes together stay at or below
//!    `Config::memory_bytes_max`.
//! 4. Of one bin, exactly the least recently used items go when the bin evicts for itself, unless
//!    `Config::eviction` says otherwise.
//! 5. A share that has at most its minimum loses items only to its own writes.
//!
//! `Cache::check_integrity` proves 1 and 2 and the counters of 3.
//!
//! ```
//! use fulmar_engine::{Cache, Config, Expiry, Key, KeyHasher, Time};
//!
//! let hasher = KeyHasher::new([1, 2, 3, 4]);
//! let mut cache = Cache::new(Config::new(16 << 20, hasher)).unwrap();
//! let key = Key::new(b"greeting", 0, hasher.hash(b"greeting"));
//! cache.set(&key, b"hello", Expiry::At(Time(5_000)), Time(0)).unwrap();
//! assert_eq!(cache.get(&key, Time(4_999)).unwrap().value().as_slice(), Some(&b"hello"[..]));
//! assert!(cache.get(&key, Time(5_000)).is_none());
//! ```

mod attributes;
mod cache;
mod collection;
mod compression;
mod config;
mod error;
mod eviction;
pub mod flash;
mod ghost;
mod index;
mod item;
mod key;
pub mod limits;
mod order;
mod prefetch;
#[doc(hidden)]
pub mod probe;
mod recency;
mod shadows;
mod shares;
pub mod short;
mod slab;
mod stats;
mod time;
mod vector;
mod wheel;

pub use attributes::{Attributes, Freshness, Version};
pub use cache::{
    Cache, Chain, Draft, Editor, End, Guide, Idleness, Lag, Lease, LongReadId, Need, PackedCopy,
    Progress, Put, Reclaim, Rooms, SAMPLED_STRING_BYTES_MAX, SWEEP_MEMORY_DIVISOR, StringReadId,
    Supply, Traffic,
};
pub use collection::{
    Collection, CollectionType, Direction, Element, FieldDeadline, Text, key_of_score,
};
pub use compression::{Codebook, Compressed, Compressor, Dictionary, Effort, shrinks_to};
pub use config::{ARENA_BYTES_MAX, Config, ConfigError};
pub use error::{IncrError, StoreError};
pub use eviction::Eviction;
pub use index::{cursor_of_range, range_of_cursor};
pub use item::{Item, ItemValue, Parts};
pub use key::{Database, Key, KeyHasher};
pub use limits::{DATABASES_COUNT_MAX, KEY_BYTES_MAX, VALUE_BYTES_MAX};
pub use order::Arrival;
pub use recency::{QueueState, Recency};
pub use shadows::{Comparison, Shadows};
pub use shares::{Share, ShareId, ShareSet, Shares, Usage};
pub use slab::{Populate, Span};
pub use stats::{ShareStats, Stats};
pub use time::{Expiry, Time};
pub use vector::vectorized;

pub use prefetch::Intent;
