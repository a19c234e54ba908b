//! No job goes to two blocked clients, and none of them waits while one of its keys has a job.

use std::collections::BTreeMap;
use std::ops::Range;

use super::timeline::Timeline;
use super::{Verdict, require};
use crate::kernel::MS;

/// How long a client may wait beside a job: one before it that has gone keeps its turn for up to two ticks.
const WAKING_US_MAX: u64 = 400 * MS;

#[derive(Default)]
pub(crate) struct Queues {
    jobs: BTreeMap<Vec<u8>, Job>,
    /// For each key, the waits that have ended without a job.
    in_vain: BTreeMap<Vec<u8>, Vec<Range<u64>>>,
}

struct Job {
    sent_at: u64,
    confirmed_at: u64,
    is_taken: bool,
}

impl Queues {
    pub(crate) fn begin_push(&mut self, name: &str, sent_at: u64) {
        let job = Job {
            sent_at,
            confirmed_at: u64::MAX,
            is_taken: false,
        };
        self.jobs.insert(name.into(), job);
    }

    pub(crate) fn end_push(&mut self, name: &str, now: u64) {
        self.jobs
            .get_mut(name.as_bytes())
            .expect("it was begun")
            .confirmed_at = now;
    }

    pub(crate) fn time_out(&mut self, keys: &[&str], wait: Range<u64>, timeout_us: u64) {
        for key in keys {
            // After its timeout a client need not be served.
            let end = wait.end.min(wait.start + timeout_us);
            self.in_vain
                .entry(key.as_bytes().into())
                .or_default()
                .push(wait.start..end);
        }
    }

    pub(crate) fn take(
        &mut self,
        (key, name): (&[u8], &[u8]),
        wait: Range<u64>,
        timeline: &Timeline,
    ) -> Verdict {
        let (text, job) = (String::from_utf8_lossy(name), self.jobs.get_mut(name));
        let job = job.ok_or_else(|| super::Violation(format!("{text} was never pushed")))?;
        let was_taken = std::mem::replace(&mut job.is_taken, true);
        require(!was_taken || !timeline.keeps_all_since(job.sent_at), || {
            format!("{text} went to two clients")
        })?;
        // It was in its queue at least until this client asked, and this client waited until it got it.
        let others = (self.in_vain.get(key).into_iter().flatten())
            .map(|other| other.start..other.end.min(wait.start));
        for other in others.chain([wait.clone()]) {
            let beside = other.start.max(job.confirmed_at)..other.end;
            let us = beside.end.saturating_sub(beside.start);
            let is_excused = || {
                timeline.has_long_scripts
                    || timeline.is_memory_full
                    || !timeline.was_calm(beside.clone())
            };
            require(us <= WAKING_US_MAX || is_excused(), || {
                format!(
                    "a client has waited beside {text} for {} ms, from {} ms on",
                    us / MS,
                    beside.start / MS
                )
            })?;
        }
        Ok(())
    }
}
