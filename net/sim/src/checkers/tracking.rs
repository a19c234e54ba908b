//! No value that a client with tracking keeps stays outdated.

use super::history::Read;
use super::{Case, Checkers, Excuse, Verdict, require};
use crate::clients::Reply;
use crate::kernel::MS;

/// How long an invalidation may take without faults, including the client's pause.
const INVALIDATION_US_MAX: u64 = 1_000 * MS;

/// Checks the value of `read` as if it had just been read.
pub(crate) fn check_kept(read: &Read, value: &Reply, checkers: &Checkers, now: u64) -> Verdict {
    let mut again = Read {
        stale_us: INVALIDATION_US_MAX,
        ..read.clone()
    };
    again.sender.at = now;
    if now <= read.sender.at + INVALIDATION_US_MAX {
        return Ok(());
    }
    let timeline = &checkers.timeline;
    checkers
        .history
        .check_age(&again, value, timeline, now)
        .or_else(|violation| {
            let case = &Case::of_key(&read.key, now - INVALIDATION_US_MAX..now)
                .through(read.sender.machine);
            let may_be_late =
                timeline.excuse(Excuse::LateInvalidation, case, timeline.was_struck(case))
                    || timeline.excuses_delay(case, INVALIDATION_US_MAX, INVALIDATION_US_MAX / 2);
            require(may_be_late, || violation.0)
        })
}
