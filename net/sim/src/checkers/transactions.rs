//! Of the transactions that have read one value under WATCH, at most one succeeds.

use std::collections::BTreeMap;

use super::timeline::Timeline;
use super::{Case, Excuse, Verdict, require};
use crate::kernel::MS;

/// The values from which an increment has succeeded, and when it began.
#[derive(Default)]
pub(crate) struct Transactions(BTreeMap<u64, u64>);

impl Transactions {
    /// Joins and drains never make a node leave out its part.
    pub(crate) fn note_partial(case: &Case, timeline: &Timeline) -> Verdict {
        let may_be_late = timeline.was_struck(case) || timeline.busy_us(case) > 1_000 * MS;
        require(
            timeline.excuse(Excuse::PartialTransaction, case, may_be_late),
            || "a transaction was executed in part".to_owned(),
        )
    }

    pub(crate) fn claim(&mut self, value: u64, mut case: Case, timeline: &Timeline) -> Verdict {
        let other = self.0.insert(value, case.span.start);
        case.span.start = case.span.start.min(other.unwrap_or(u64::MAX));
        require(other.is_none() || timeline.excuses_loss(&case), || {
            format!("two transactions have incremented {value}")
        })
    }
}
