//! How a core reaches the shards of its process: it takes a shard's `token`, or sends a `message` to the shard's core.
//! `dispatch` decides which.

pub(crate) mod cells;
pub(crate) mod dispatch;
pub(crate) mod held_shards;
pub(crate) mod message;
pub(crate) mod token;
pub(crate) mod write_gate;
