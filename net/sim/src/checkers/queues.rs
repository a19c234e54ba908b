//! Each confirmed job is delivered once, or is still there. No client waits while one of its keys has a job.

use std::collections::BTreeMap;
use std::ops::Range as Span;

use super::timeline::Timeline;
use super::{Case, Excuse, Verdict, Violation, require};
use crate::kernel::MS;

/// How long a client may wait beside a job: one before it that has gone keeps its turn for up to two ticks.
const WAKING_US_MAX: u64 = 400 * MS;

#[derive(Default)]
pub(crate) struct Queues {
    jobs: BTreeMap<Vec<u8>, Job>,
    /// The waits that have ended without a job.
    in_vain: Vec<Case>,
    /// The pops whose outcome nobody knows. Each may have taken one job.
    unanswered: Vec<Case>,
}

struct Job {
    key: String,
    /// From its push to the reply, if there is one.
    pushed: Span<u64>,
    is_taken: bool,
}

impl Queues {
    pub(crate) fn begin_push(&mut self, key: &str, name: &str, now: u64) {
        self.jobs.insert(
            name.into(),
            Job {
                key: key.to_owned(),
                pushed: now..u64::MAX,
                is_taken: false,
            },
        );
    }

    pub(crate) fn end_push(&mut self, name: &str, now: u64) {
        self.jobs
            .get_mut(name.as_bytes())
            .expect("it was begun")
            .pushed
            .end = now;
    }

    pub(crate) fn time_out(&mut self, mut wait: Case, timeout_us: u64) {
        // After its timeout a client need not be served.
        wait.span.end = wait.span.end.min(wait.span.start + timeout_us);
        self.in_vain.push(wait);
    }

    pub(crate) fn give_up(&mut self, wait: Case) {
        self.unanswered.push(wait);
    }

    pub(crate) fn take(&mut self, name: &[u8], wait: &Case, timeline: &Timeline) -> Verdict {
        let (text, job) = (String::from_utf8_lossy(name), self.jobs.get_mut(name));
        let job = job.ok_or_else(|| Violation(format!("{text} was never pushed")))?;
        let was_taken = std::mem::replace(&mut job.is_taken, true);
        // It was in its queue at least until this client asked, and this client waited until it got it.
        let others = self.in_vain.iter().filter(|other| has_key(other, &job.key));
        let mut waits = others
            .map(|other| (other, other.span.end.min(wait.span.start)))
            .chain([(wait, wait.span.end)]);
        let verdict =
            require(!was_taken, || format!("{text} went to two clients")).and_then(|()| {
                waits.try_for_each(|(other, end)| {
                    let beside = &Case {
                        span: other.span.start.max(job.pushed.end).min(end)..end,
                        ..other.clone()
                    };
                    let us = end - beside.span.start;
                    let is_in_time = us <= WAKING_US_MAX
                        || timeline.excuse(
                            Excuse::Unavailable,
                            beside,
                            timeline.was_copy_struck(beside) || timeline.was_changing(beside),
                        )
                        || timeline.excuses_delay(beside, us, WAKING_US_MAX);
                    require(is_in_time, || {
                        format!(
                            "a client has waited beside {text} for {} ms: {beside:?}",
                            us / MS
                        )
                    })
                })
            });
        verdict.or_else(|violation| {
            job.may_be_lost(timeline, wait.span.end)
                .then_some(())
                .ok_or(violation)
        })
    }

    /// To be called when all queues have been emptied.
    pub(crate) fn check_delivered(&self, timeline: &Timeline, now: u64) -> Verdict {
        let is_missing = |job: &Job| {
            !job.is_taken && job.pushed.end < u64::MAX && !job.may_be_lost(timeline, now)
        };
        let mut counts = BTreeMap::<&str, usize>::new();
        for (name, job) in self.jobs.iter().filter(|(_, job)| is_missing(job)) {
            let pops = || self.unanswered.iter().filter(|pop| has_key(pop, &job.key));
            let count = counts.entry(&job.key).or_default();
            *count += 1;
            // A node notices only after a while that its client has gone.
            let may_have_it = |pop: &&Case| {
                let after = &Case {
                    span: pop.span.end..job.pushed.start.max(pop.span.end),
                    ..(*pop).clone()
                };
                after.span.end - after.span.start <= WAKING_US_MAX + timeline.busy_us(after)
                    || timeline.was_struck(pop)
            };
            let is_excused = pops().find(may_have_it).is_some_and(|pop| {
                timeline.excuse(Excuse::JobOnItsWay, pop, *count <= pops().count())
            });
            require(is_excused, || {
                format!(
                    "{} of {} was confirmed, and is lost",
                    name.escape_ascii(),
                    job.key
                )
            })?;
        }
        Ok(())
    }
}

impl Job {
    fn may_be_lost(&self, timeline: &Timeline, now: u64) -> bool {
        // A replica that has evicted a queue may lack later jobs, too.
        let ever = &Case::of_key(&self.key, 0..now);
        let since = &Case::of_key(&self.key, self.pushed.start..now);
        timeline.excuses_loss(since)
            || timeline.excuse(
                Excuse::Evicted,
                ever,
                timeline.was_evicted(ever) && timeline.has_moved(since),
            )
    }
}

fn has_key(case: &Case, key: &str) -> bool {
    case.keys.iter().flatten().any(|other| other == key)
}
