//! Lua scripts: the cache of their texts, and their execution on held shards.
//!
//! A script runs in time slices, between which its core serves others (`request/script.rs`).

pub(crate) mod cache;
mod caller;
mod core_scripts;
mod functions;
mod history;
mod identity;
mod interpreters;
mod libraries;
mod memory;
mod priority;
mod roaming;
mod run;
mod suspended;
mod undo;
mod watchdog;

pub(crate) use caller::{SLICE_US_MAX, SLICE_US_MIN};
pub(crate) use core_scripts::CoreScripts;
pub(crate) use functions::Author;
pub(crate) use priority::Contender;
pub(crate) use roaming::Permit;
pub(crate) use run::Started;
pub(crate) use suspended::Suspended;
