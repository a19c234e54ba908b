//! Measurements for operators: metrics, the times of commands, and the slow log.

pub(crate) mod commands;
pub(crate) mod errors;
pub(crate) mod history;
pub(crate) mod latency_monitor;
pub(crate) mod metrics;
pub(crate) mod overview;
pub(crate) mod risks;
pub(crate) mod slow_log;
