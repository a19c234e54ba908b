//! A command that must not be repeated is executed at most once, and exactly once if it was acknowledged.

use std::collections::BTreeMap;

use super::history::Outcome;
use super::timeline::Timeline;
use super::{Case, Verdict, require};
use crate::clients::Reply;

/// Keys that one client each increments.
#[derive(Default)]
pub(crate) struct Counters(BTreeMap<String, Counter>);

#[derive(Default)]
struct Counter {
    /// The increments that may have been executed.
    sent: i64,
    /// The last result.
    last: i64,
    /// When the increment with the last result was sent.
    last_sent_at: u64,
}

impl Counters {
    pub(crate) fn begin(&mut self, key: &str) {
        self.0.entry(key.to_owned()).or_default().sent += 1;
    }

    pub(crate) fn end(
        &mut self,
        key: &str,
        sent_at: u64,
        reply: &Reply,
        outcome: Outcome,
        timeline: &Timeline,
        now: u64,
    ) -> Verdict {
        let counter = self.0.get_mut(key).expect("it was begun");
        counter.sent -= i64::from(outcome == Outcome::NotExecuted);
        let &Reply::Integer(value) = reply else {
            return Ok(());
        };
        let (sent, last) = (counter.sent, std::mem::replace(&mut counter.last, value));
        let since = std::mem::replace(&mut counter.last_sent_at, sent_at);
        require(value <= sent, || {
            format!("{key} is {value} after {sent} increments")
        })?;
        require(
            value > last || timeline.excuses_loss(&Case::of_key(key, since..now)),
            || format!("{key} went from {last} to {value}"),
        )
    }
}
