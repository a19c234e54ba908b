//! The shards of a node: the tokens that guard them, the queues for these, and how cores send each other commands.

mod cells;
pub(crate) mod contenders;
pub(crate) mod latches;
pub(crate) mod message;
#[cfg(test)]
mod model;
pub(crate) mod split;
pub(crate) mod token;
pub(crate) mod write_gate;

/// What `model` replaces.
mod sync {
    pub(super) use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, AtomicU64, AtomicUsize};
    pub(super) use std::sync::{Mutex, MutexGuard};

    /// How often a taken token is checked before its core does something else, after about a microsecond.
    pub(super) const SPINS_MAX: u32 = 32;
}
