//! Of the transactions that have read one value under WATCH, at most one succeeds.

use std::collections::BTreeMap;

use super::timeline::Timeline;
use super::{Case, Verdict, require};
use crate::clients::Reply;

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
        require(other.is_none() || timeline.excuses_loss(&case), || {
            format!("two transactions have incremented {value}")
        })
    }
}
