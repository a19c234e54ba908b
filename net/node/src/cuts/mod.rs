//! Replication in the layout `whole`, by [cuts](fulmar_cluster::replication::Cut).
//!
//! ```text
//! primary   core 0 begins a cut --> each shard closes it before its next write --> core 0 sends all parts on one link
//! follower  one core receives all parts --> queues them in one step --> each shard applies its own
//! ```
//! No core waits for another, and all of them encode and apply their own writes.

mod incoming;
mod outgoing;

pub(crate) use incoming::{ArrivingCut, IncomingCuts};
pub(crate) use outgoing::{CutLeader, OutgoingCuts, Pressure};
