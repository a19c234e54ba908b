//! Runs Lua scripts on held shards.

pub(crate) mod caller;
mod long_call;
mod memory;
mod read_keys;
mod room;
pub(crate) mod run;
pub(crate) mod suspended;
mod undo;
