//! A subscriber gets a publisher's messages once and in order, all of them without faults, and never before the
//! writes that were sent before them.

use std::collections::{BTreeMap, BTreeSet};

use super::timeline::Timeline;
use super::{Case, Excuse, Verdict, require};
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
        self.overtaken.insert((key.to_owned(), number));
        self.check(&(key.to_owned(), number), timeline)
    }

    fn check(&self, write: &(String, u64), timeline: &Timeline) -> Verdict {
        let sent_at = self
            .written
            .get(write)
            .filter(|_| self.overtaken.contains(write));
        require(
            sent_at.is_none_or(|&at| timeline.excuses_loss(&Case::of_key(&write.0, at..u64::MAX))),
            || format!("a message has overtaken its write {write:?}"),
        )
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
        machines: u16,
        timeline: &Timeline,
        now: u64,
    ) -> Verdict {
        let Some((last, at)) = self.0.insert(publisher.to_owned(), (number, now)) else {
            return Ok(());
        };
        let case = &Case {
            keys: Some(Vec::new()),
            machines,
            span: at..now,
        }
        .extended(AGE_US_MAX);
        let may_miss = || timeline.was_struck(case) || timeline.was_changing(case);
        require(
            number == last + 1
                || number > last && timeline.excuse(Excuse::LostMessage, case, may_miss()),
            || format!("message {number} of {publisher} follows {last}"),
        )
    }
}
