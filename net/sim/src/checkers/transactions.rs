//! Of the transactions that have read one value under WATCH, at most one succeeds.

use std::collections::BTreeMap;

use super::timeline::Timeline;
use super::{Verdict, require};

/// The values from which an increment has succeeded, and when it began.
#[derive(Default)]
pub(crate) struct Transactions(BTreeMap<u64, u64>);

impl Transactions {
    /// Joins and drains never make a node leave out its part.
    pub(crate) fn note_partial(span: std::ops::Range<u64>, timeline: &Timeline) -> Verdict {
        let may_be_late = timeline.has_long_scripts || timeline.is_memory_full;
        require(may_be_late || !timeline.was_harmless(span), || {
            "a transaction was executed in part".to_owned()
        })
    }

    pub(crate) fn claim(&mut self, value: u64, since: u64, timeline: &Timeline) -> Verdict {
        let other = self.0.insert(value, since);
        require(
            other.is_none_or(|other| !timeline.keeps_all_since(other.min(since))),
            || format!("two transactions have incremented {value}"),
        )
    }
}
