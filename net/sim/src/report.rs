//! What a run tells: its result, and on request its log.

use std::cell::RefCell;
use std::fmt;

use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::format::Writer;

use crate::checkers::{Finding, Tally};
use crate::kernel::Kernel;

thread_local! {
    /// The kernel of this thread's latest run, for the times in the log.
    static LATEST: RefCell<Option<Kernel>> = const { RefCell::new(None) };
}

/// The result of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// The first broken promise.
    pub finding: Option<Finding>,
    /// The virtual time that it took.
    pub simulated_ms: u64,
    /// The turns of all cores.
    pub turns_count: u64,
    /// The replies that clients got.
    pub replies_count: u64,
    /// The rounds that a [crowd](crate::Plan::crowded) has ended in time.
    pub rounds_count: u64,
    /// For how long shards were held, summed over them; and the work that was done meanwhile.
    pub held_us: (u64, u64),
    /// A hash of all bytes that were sent, with their times.
    pub trace_hash: u64,
    /// What was judged and excused.
    pub tally: Tally,
}

pub(crate) fn follow_clock(kernel: &Kernel) {
    LATEST.set(Some(kernel.clone()));
}

/// Calls `run`, and prints what nodes and clients log meanwhile, with virtual times. `filter` is as in `FULMAR_LOG`.
pub fn trace<R>(filter: &str, run: impl FnOnce() -> R) -> R {
    let time: fn(&mut Writer<'_>) -> fmt::Result = |out| {
        let us = LATEST.with_borrow(|kernel| kernel.as_ref().map_or(0, Kernel::now));
        write!(out, "{:3}.{:06}", us / 1_000_000, us % 1_000_000)
    };
    let log = tracing_subscriber::fmt().with_env_filter(EnvFilter::new(filter));
    let log = log
        .with_timer(time)
        .with_target(false)
        .with_level(false)
        .with_ansi(false);
    tracing::subscriber::with_default(log.finish(), run)
}
