//! Runs Lua scripts on held shards.

pub(crate) mod caller;
mod long_call;
mod memory;
pub(crate) mod run;
pub(crate) mod suspended;
mod undo;
