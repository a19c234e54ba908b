//! Of the transactions that have read one value under WATCH, at most one succeeds.

use std::collections::BTreeMap;

use super::timeline::Timeline;
use super::{Case, Excuse, Verdict, require};
use crate::clients::Reply;
use crate::kernel::MS;

/// The values from which an increment has succeeded, and when it began.
#[derive(Default)]
pub(crate) struct Transactions(BTreeMap<u64, u64>);

impl Transactions {
    /// No node leaves out its part because of a watched key.
    pub(crate) fn check_whole(executed: &Reply) -> Verdict {
        let is_left_out =
            |one: &Reply| matches!(one, Reply::Error(text) if text.starts_with("ERR not executed"));
        require(!executed.items().iter().any(is_left_out), || {
            "a transaction was executed in part".to_owned()
        })
    }

    pub(crate) fn claim(&mut self, value: u64, mut case: Case, timeline: &Timeline) -> Verdict {
        let other = self.0.insert(value, case.span.start);
        case.span.start = case.span.start.min(other.unwrap_or(u64::MAX));
        let may_be_late = || {
            case.span.end - case.span.start > 1_500 * MS
                && (timeline.was_struck(&Case {
                    keys: None,
                    ..case.clone()
                }) || timeline.busy_us(&case) > 1_500 * MS)
        };
        if other.is_none() || timeline.excuses_loss(&case) {
            return Ok(());
        }
        require(
            timeline.excuse(Excuse::LateCommit, &case, may_be_late()),
            || format!("two transactions have incremented {value}"),
        )?;
        // The late write has set the counter back, so the higher values come again.
        self.0.retain(|&claimed, _| claimed <= value);
        Ok(())
    }
}
