//! A subscriber gets a publisher's messages once and in order, all of them without faults, and never before the
//! writes that were sent before them.

use std::collections::{BTreeMap, BTreeSet};

use super::timeline::Timeline;
use super::{Verdict, require};
use crate::kernel::MS;

/// A message is at most this old when its subscriber looks at it.
const AGE_US_MAX: u64 = 5_000 * MS;

/// Writes that were announced, by key and number.
#[derive(Default)]
pub(crate) struct Messages {
    /// Those that were acknowledged, and when they were sent.
    written: BTreeMap<(String, u64), u64>,
    /// Those that a subscriber did not find after their message.
    overtaken: BTreeSet<(String, u64)>,
}

impl Messages {
    pub(crate) fn note_written(
        &mut self,
        key: &str,
        number: u64,
        sent_at: u64,
        timeline: &Timeline,
    ) -> Verdict {
        self.written.insert((key.to_owned(), number), sent_at);
        self.check(&(key.to_owned(), number), timeline)
    }

    pub(crate) fn note_overtaken(
        &mut self,
        key: &str,
        number: u64,
        timeline: &Timeline,
    ) -> Verdict {
        // While a range is handed over, its former primary answers reads until it has the new topology.
        if timeline.is_calm() {
            self.overtaken.insert((key.to_owned(), number));
        }
        self.check(&(key.to_owned(), number), timeline)
    }

    fn check(&self, write: &(String, u64), timeline: &Timeline) -> Verdict {
        let is_kept = self
            .written
            .get(write)
            .is_some_and(|&at| timeline.keeps_all_since(at));
        require(!is_kept || !self.overtaken.contains(write), || {
            format!("a message has overtaken its write {write:?}")
        })
    }
}

/// The last number that one subscriber has of each publisher, and when it came.
#[derive(Default)]
pub(crate) struct Subscription(BTreeMap<String, (u64, u64)>);

impl Subscription {
    pub(crate) fn check(
        &mut self,
        publisher: &str,
        number: u64,
        timeline: &Timeline,
        now: u64,
    ) -> Verdict {
        let Some((last, at)) = self.0.insert(publisher.to_owned(), (number, now)) else {
            return Ok(());
        };
        let span = at.saturating_sub(AGE_US_MAX)..now;
        let may_miss = !timeline.was_harmless(span.clone()) || !timeline.was_calm(at..now);
        require(number == last + 1 || number > last && may_miss, || {
            format!("message {number} of {publisher} follows {last}")
        })
    }
}
