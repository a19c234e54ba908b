//! A subscriber gets a publisher's messages once and in order, all of them without faults, and never before the
//! writes that were sent before them.

use std::collections::{BTreeMap, BTreeSet};

use super::timeline::Timeline;
use super::{Case, Excuse, Verdict, require};
use crate::kernel::MS;

/// A message is at most this old when its subscriber looks at it.
const AGE_US_MAX: u64 = 5_000 * MS;

/// A confirmed message arrives within this time.
const DELIVERY_US_MAX: u64 = 1_000 * MS;

/// A message whose PUBLISH was confirmed.
pub(crate) struct Published {
    pub(crate) publisher: String,
    pub(crate) number: u64,
    /// Its publisher's machine, from the command to the reply.
    pub(crate) case: Case,
}

/// Writes that were announced, by key and number.
#[derive(Default)]
pub(crate) struct Messages {
    /// Those that were acknowledged, and when they were sent.
    written: BTreeMap<(String, u64), u64>,
    /// Those that a subscriber did not find after their message.
    overtaken: BTreeSet<(String, u64)>,
    pub(crate) published: Vec<Published>,
}

impl Messages {
    /// Whether a subscriber that has just read this message is behind, so that later ones may wait in its socket.
    pub(crate) fn is_old(&self, publisher: &str, number: u64, now: u64) -> bool {
        let found = self
            .published
            .iter()
            .rfind(|one| one.number == number && one.publisher == publisher);
        found.is_some_and(|one| one.case.span.end + DELIVERY_US_MAX / 2 < now)
    }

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

/// What one subscriber has received.
#[derive(Default)]
pub(crate) struct Subscription {
    /// The last number of each publisher, and when it came.
    last: BTreeMap<String, (u64, u64)>,
    pub(crate) confirmed_at: Option<u64>,
    /// The published messages that were looked for.
    checked_count: usize,
}

impl Subscription {
    /// The messages that are due by now have come to the subscriber on `machine`.
    pub(crate) fn check_arrived(
        &mut self,
        messages: &Messages,
        machine: usize,
        timeline: &Timeline,
        now: u64,
    ) -> Verdict {
        let unchecked = messages.published[self.checked_count..].iter();
        for one in unchecked.take_while(|one| one.case.span.end + DELIVERY_US_MAX < now) {
            self.checked_count += 1;
            let case = &Case {
                span: one.case.span.start..now,
                ..one.case.clone()
            }
            .through(machine);
            require(
                self.confirmed_at.is_none_or(|at| at > case.span.start)
                    || self
                        .last
                        .get(&one.publisher)
                        .is_some_and(|&(number, _)| number >= one.number)
                    || excuses_missed(case, timeline)
                    || timeline.excuses_delay(case, DELIVERY_US_MAX, DELIVERY_US_MAX / 2),
                || {
                    format!(
                        "message {} of {} has not come: {case:?}",
                        one.number, one.publisher
                    )
                },
            )?;
        }
        Ok(())
    }

    pub(crate) fn check(
        &mut self,
        publisher: &str,
        number: u64,
        machines: u16,
        timeline: &Timeline,
        now: u64,
    ) -> Verdict {
        let Some((last, at)) = self.last.insert(publisher.to_owned(), (number, now)) else {
            return Ok(());
        };
        let case = &Case {
            keys: Some(Vec::new()),
            machines,
            span: at..now,
        }
        .extended(AGE_US_MAX);
        require(
            number == last + 1 || number > last && excuses_missed(case, timeline),
            || format!("message {number} of {publisher} follows {last}"),
        )
    }
}

fn excuses_missed(case: &Case, timeline: &Timeline) -> bool {
    timeline.excuse(
        Excuse::LostMessage,
        case,
        timeline.was_struck(case) || timeline.was_changing(case),
    )
}
