//! The guard chooses one caller at a time, unless a failover has lost its lock.

use super::timeline::Timeline;
use super::{Case, Excuse, Verdict, require};
use crate::kernel::MS;

/// No lock and no value lasts less long.
pub(crate) const PERIOD_MS: u64 = 300;
/// A node reads its clock once for many commands.
const SLACK_MS: u64 = 100;

#[derive(Default)]
pub(crate) struct Guard {
    /// When each chosen caller has asked.
    asked_at: Vec<u64>,
    /// The stores that have found no memory, or have no reply.
    pub(crate) doubtful_stores_count: u64,
}

impl Guard {
    pub(crate) fn choose(&mut self, case: &Case, timeline: &Timeline) -> Verdict {
        let uses_store = std::cell::Cell::new(false);
        let follows_failed_store = |both: &Case| {
            let applies = self.doubtful_stores_count > 0 && timeline.was_full(both);
            uses_store.set(uses_store.get() || applies);
            timeline.excuse(Excuse::FailedGuardStore, both, applies)
        };
        let is_too_close = |&at: &u64| {
            let both = &case.extended(case.span.start.saturating_sub(at));
            both.span.end - both.span.start < (PERIOD_MS - SLACK_MS) * MS
                && !timeline.excuses_loss(both)
                && !follows_failed_store(both)
        };
        let verdict = require(!self.asked_at.iter().any(is_too_close), || {
            "two callers were told to compute".to_owned()
        });
        self.doubtful_stores_count -= u64::from(uses_store.get());
        self.asked_at.push(case.span.start);
        verdict
    }
}
