//! Copies of the replies about hot keys. A copy answers only while the key's shard promises, by a read lease, not to change the key.
//!
//! ```text
//! board.rs    the hot keys that this node knows of, and its leases from other nodes
//! copies.rs   one core's copies
//! order.rs    whether a copy would overtake its client's earlier commands
//! reads.rs    which commands a copy can answer
//! ```
//!
//! `request/hot_reads.rs` uses the copies, and `dispatch/leases.rs` talks to other nodes. See `docs/internals/hot-keys.md`.

pub(crate) mod board;
pub(crate) mod copies;
pub(crate) mod order;
pub(crate) mod reads;
