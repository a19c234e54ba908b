//! A shard is the state of one core: this crate executes commands on it, and determines which shards a
//! command needs.
//!
//! Pure: no clock, no socket, no thread. The caller holds the shards' tokens, reads the clocks and owns the
//! bytes.
//!
//! ```text
//!            route: which shards?                execute: on the shards that are held
//! Command --------> Route --tokens--> ShardSet --------------> engine::Cache --> ValueSink
//!    |                                    |
//!    +-- Transaction: MULTI ... EXEC -----+   replays its queue over one ShardSet
//! ```
//!
//! Invariants:
//! 1. All writes of values and deadlines, and all deletions by clients, go through [`execute()`], so that
//!    watched keys and the replication log notice them. Writes that other nodes send as primaries go through
//!    [`ShardStore`].
//! 2. Staged chains that a command got are stored or freed when it returns. Leases of long values that it
//!    returns are given back by the caller.
//! 3. A command replies exactly once.
#![forbid(unsafe_code)]

mod balance;
mod balancer;
mod changes;
mod counters;
mod databases;
mod digests;
mod dump;
mod edit;
mod execute;
mod f80;
mod hot_keys;
mod key_events;
mod loans;
mod now;
mod prefetch;
mod primary_keys;
mod replica;
mod replication_stats;
mod route;
mod shard;
mod shard_mask;
mod shard_set;
mod sliced_command;
mod transaction;
mod value_sink;
mod watch;

pub use balancer::{Balancer, Engines};
pub use changes::{Change, ChangeListener};
pub use counters::{CommandCounts, Counters, DURATIONS_COUNT, Durations, KeyCounts, ShardStats};
pub use databases::Databases;
pub use digests::parse_ranges;
pub use execute::{Outcome, SCAN_COUNT_MAX, ScanPart, execute, execute_scan};
pub use hot_keys::{HotKey, gap as hot_key_sample_gap};
pub use key_events::{KeyEvent, KeyEventClasses, KeyListener};
pub use loans::Loans;
pub use now::Now;
pub use prefetch::{PREFETCH_KEYS_MAX, PrefetchBatch};
pub use replica::ShardStore;
pub use replication_stats::{FollowerLag, ReplicationStats};
pub use route::{Route, route};
pub use shard::{Access, Shard, StagedChain};
pub use shard_mask::{SHARDS_COUNT_MAX, ShardMask};
pub use shard_set::{Placement, RangeOf, ShardSet, Single};
pub use sliced_command::{SLICE_KEYS, SlicedCommand};
pub use transaction::{
    Leftovers, QUEUE_BYTES_MAX, QUEUE_COMMANDS_MAX, Replay, Transaction, WATCHES_MAX,
};
pub use value_sink::{LEASED_BYTES_MIN, Leased, ValueSink};
pub use watch::{WATCHED_BYTES_MAX, WATCHED_KEYS_MAX, WatchToken, WatchesFull};
