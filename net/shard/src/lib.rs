//! A shard is the state of one core: its engine, watched keys, listeners and replication log.
//!
//! Pure: no clock, no socket, no thread. The caller holds the shards' tokens, reads the clocks and owns the
//! bytes.
//!
//! ```text
//! handler --> Keyspace --> ShardSet --> Shard --> engine::Cache --> ValueSink
//! ```
//!
//! Invariants:
//! 1. Keys are written only through [`Keyspace`] and [`ShardStore`], and each write emits a [`Change`].
//! 2. Leases of long values in a reply are given back by the caller.
#![forbid(unsafe_code)]

mod change;
mod compression;
mod databases;
mod delayed_flush;
mod digests;
mod engine_access;
mod field_expiry;
mod flash;
mod hot_keys;
mod intents;
mod key_events;
mod keyspace;
mod listed_keys;
mod locks;
mod memcached_counts;
mod memory;
mod now;
mod patterns;
mod prefetch;
mod random;
mod receipts;
mod replica;
mod replication_stats;
mod reservations;
mod shard;
mod shard_mask;
mod shard_set;
pub mod snapshot;
mod stats;
pub mod survey;
mod transfer;
mod undo;
mod value_sink;
mod waiters;
mod watch;

pub use change::{Cause, Change, CollectionEdit, Edit, Effect, Extent, Listener};
pub use compression::{Demand, Learner, Lesson};
pub use databases::Databases;
pub use delayed_flush::DelayedFlush;
pub use digests::{Digests, parse_ranges};
pub use flash::{Fetched, Flash, Reader, Strings, Stubs};
pub use fulmar_cluster::Bug;
pub use fulmar_cluster::ShardIndex;
pub use fulmar_engine::{
    Attributes, Collection, CollectionType, Database, Direction, Element, Expiry, FieldDeadline,
    Freshness, Item, ItemValue as StringValue, Key, Progress, Put, Text, Time, Version,
};
pub use hot_keys::{
    COPIED_BYTES_MAX, CopyReads, HotKey, LeaseRules, ReadLease, Revocation, Revocations, Written,
    gap as hot_key_sample_gap,
};
pub use intents::IntentOwner;
pub use key_events::{KeyEvent, KeyEventClasses};
pub use keyspace::{
    Builder, ElementWriter, Entry, Head, KeyList, Keyspace, LongRead, PartWriter, RangeCursor,
    SCAN_COUNT_MAX, ScanPart, Target, Value,
};
pub use locks::{KeyLock, Resumption};
pub use memcached_counts::{MemcachedCounter, MemcachedCounts};
pub use memory::{
    Account, Balancer, Budget, Buffer, Charge, Claim, ClientCharge, Denial, Engines, Held, Input,
    OVERDRAFT_BYTES_MAX, Purpose, RecordsCharge, SHORT_REPLY_BYTES, Shortage, Transit,
    UNASKED_BYTES_MAX, Writes, share_reserve_bytes,
};
pub use now::Now;
pub use patterns::Patterns;
pub use prefetch::{PREFETCH_KEYS_MAX, PrefetchBatch};
pub use random::Random;
pub use replica::{Labels, ShardStore, WHOLE_DATABASES_COUNT};
pub use replication_stats::{FollowerLag, ReplicationStats};
pub use reservations::Reservations;
pub use shard::{Access, Content, Shard, StagedChain};
pub use shard_mask::{SHARDS_COUNT_MAX, ShardMask};
pub use shard_set::{Outcome, Pace, Placement, RangeOf, ShardSet, Single, Steps};
pub use stats::{KeyCounts, ShardStats};
pub use undo::{Recorded, UndoLog};
pub use value_sink::{LEASED_BYTES_MIN, Leased, ValueSink};
pub use waiters::Waiter;
pub use watch::{WATCHED_BYTES_MAX, WATCHED_KEYS_MAX, WatchToken, WatchesFull};
