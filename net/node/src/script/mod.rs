//! The scripts and functions that a node knows, its interpreters, and the limits on long scripts.

pub(crate) mod cache;
mod core_scripts;
mod functions;
mod history;
mod identity;
pub(crate) mod interpreters;
mod libraries;
pub(crate) mod roaming;
pub(crate) mod watchdog;

pub(crate) use self::core_scripts::CoreScripts;
pub(crate) use self::functions::Author;
pub(crate) use self::roaming::Permit;
