//! The shards of a node: the tokens that guard them, and the batches by which cores send each other commands.

pub(crate) mod cells;
pub(crate) mod message;
pub(crate) mod token;
pub(crate) mod write_gate;
