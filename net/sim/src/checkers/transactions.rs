//! Of the transactions that have read one value under WATCH, at most one succeeds.

use std::collections::BTreeMap;

use super::timeline::Timeline;
use super::{Verdict, require};

/// The values from which an increment has succeeded, and when it began.
#[derive(Default)]
pub(crate) struct Transactions(BTreeMap<u64, u64>);

impl Transactions {
    pub(crate) fn claim(&mut self, value: u64, since: u64, timeline: &Timeline) -> Verdict {
        let other = self.0.insert(value, since);
        require(
            other.is_none_or(|other| !timeline.keeps_all_since(other.min(since))),
            || format!("two transactions have incremented {value}"),
        )
    }
}
