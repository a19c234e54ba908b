//! Measures how long commands take, for INFO, SLOWLOG and LATENCY.
//!
//! Reading a clock takes a noticeable part of a GET's time. So for commands on one key, and others that Redis
//! calls fast, one call in [`SAMPLED`] is measured and counts for as many. All other commands are measured
//! each time. So is any call that could be slow, but only for the slow log.

use std::sync::atomic::{AtomicI64, AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use fulmar_commands::table::{CommandId, CommandSpec, Flags};
use fulmar_protocol::command::Argv;
use fulmar_shard::Budget;

use super::slow_log::SlowLog;
use crate::locks::lock;

/// How many calls one measured call stands for. A power of two.
pub(crate) const SAMPLED: u64 = 16;

/// A command of a fast kind takes less than this, unless it copies a long value.
const FAST_US_MAX: u64 = 999;
/// With more arguments, no command is fast.
const FAST_ARGS_MAX: usize = 64;

/// The limits, and the commands that exceeded them.
pub(crate) struct LatencyMonitor {
    /// Commands that take at least this many microseconds are in the slow log; below 0: none are.
    pub(crate) slower_than_us: AtomicI64,
    pub(crate) commands_max: AtomicU32,
    /// LATENCY includes commands that take at least this many milliseconds; 0: none.
    pub(crate) event_ms: AtomicU32,
    slow: Mutex<SlowLog>,
}

impl LatencyMonitor {
    /// With the same defaults as in Redis.
    pub(crate) fn new(budget: &Arc<Budget>) -> Self {
        Self {
            slower_than_us: AtomicI64::new(10_000),
            commands_max: AtomicU32::new(128),
            event_ms: AtomicU32::new(0),
            slow: Mutex::new(SlowLog::new(Some(budget))),
        }
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, SlowLog> {
        lock(&self.slow)
    }

    /// The most commands in the slow log.
    pub(crate) fn commands_max(&self) -> usize {
        usize::try_from(self.commands_max.load(Ordering::Relaxed)).unwrap_or(usize::MAX)
    }

    /// Whether the slow log includes a command of this many microseconds.
    pub(crate) fn is_slow(&self, us: u64) -> bool {
        let slower_than_us = self.slower_than_us.load(Ordering::Relaxed);
        u64::try_from(slower_than_us).is_ok_and(|limit| us >= limit)
    }

    /// Whether a call could take long enough to be logged.
    #[inline]
    pub(crate) fn may_log(&self, spec: &CommandSpec, argv: &Argv<'_>) -> bool {
        // SET and SETEX are not fast in Redis's table, since they may free a large collection.
        let is_fast = spec.flags.contains(Flags::FAST)
            || matches!(
                spec.id,
                CommandId::SET | CommandId::SETEX | CommandId::PSETEX
            );
        !is_fast
            || argv.args.len() > FAST_ARGS_MAX
            || !argv.staged.is_empty()
            || self.is_slow(FAST_US_MAX)
    }

    /// Whether LATENCY includes it.
    pub(crate) fn is_event(&self, us: u64) -> bool {
        let event_ms = u64::from(self.event_ms.load(Ordering::Relaxed));
        event_ms > 0 && us >= event_ms * 1_000
    }
}

/// Whether only some calls of a command are measured.
#[inline]
pub(crate) fn is_sampled(spec: &CommandSpec) -> bool {
    spec.has_one_key || spec.flags.contains(Flags::FAST)
}
