//! Counters, the times of commands, and the slow log.

pub(crate) mod commands;
pub(crate) mod counters;
pub(crate) mod errors;
pub(crate) mod history;
pub(crate) mod latency_monitor;
pub(crate) mod load_meter;
pub(crate) mod slow_log;
