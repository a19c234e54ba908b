//! The commands. Each is declared once, in the file of its family, with its handler.
//!
//! ```text
//! data/     commands on keys: their handlers reach values through `fulmar_shard::Keyspace`
//! server/   commands on the connection or the node: parsed here, answered by the node
//! table/    all families in one table: lookup, keys, COMMAND
//! acl/      users, and their rights to commands, keys and channels
//! ```
//!
//! Pure: the caller holds the shards that [`route()`] names, reads the clocks and owns the bytes.
#![forbid(unsafe_code)]

pub mod acl;
mod arguments;
mod call;
mod data;
mod guards;
mod part_sink;
mod route;
mod scratch;
pub mod server;
mod sliced_command;
pub mod table;
mod transaction;

pub use arguments::{integer, is};
pub use call::{Call, execute};
pub use data::combined::{CombinedReply, Deltas, Increment, Turn};
pub use data::matching::STEP_KEYS;
pub use data::{
    Combination, ScanOptions, decode_library_record, dump_libraries, last_byte_of_bit_fields,
    listed_pattern, rdb, restore_libraries, scan_cursor,
};
pub use guards::{CHECKED_MARK, WRITTEN_MARK, WatchedKey, is_guard};
pub use route::{Route, route};
pub use scratch::{Exported, Scratch};
pub use sliced_command::{SLICE_KEYS, SlicedCommand};
pub use transaction::{
    Leftovers, QUEUE_BYTES_MAX, QUEUE_COMMANDS_MAX, Replay, Transaction, WATCHES_MAX,
};
