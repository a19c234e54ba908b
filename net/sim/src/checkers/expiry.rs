//! A key or field is there until its TTL ends. Then it is gone, and those who watch or track it are told.

use super::{Case, Excuse, Timeline, Verdict, require};
use crate::kernel::MS;

/// How long a node may take to notice an expiry by itself.
pub(crate) const LATE_US_MAX: u64 = 600 * MS;

/// What a client has seen of one key.
#[derive(Debug)]
pub(crate) struct Seen {
    /// Before and after the deadline.
    pub(crate) counts: [usize; 2],
    pub(crate) is_field: bool,
    pub(crate) is_invalidated: bool,
    /// Its EXEC got nil.
    pub(crate) is_aborted: bool,
}

pub(crate) fn check(seen: &Seen, case: &Case, timeline: &Timeline) -> Verdict {
    let is_told = || {
        seen.is_invalidated
            || timeline.excuse(Excuse::LateInvalidation, case, timeline.was_struck(case))
    };
    let is_right = seen.counts == [1, 0] && seen.is_aborted && is_told()
        || seen.counts == [1, 0] && timeline.excuses_delay(case, LATE_US_MAX, LATE_US_MAX / 2)
        || seen.is_field && timeline.excuse(Excuse::ClockJump, case, timeline.was_clock_set(case));
    timeline.unless_lost(
        require(is_right, || {
            format!("around a deadline, a client has {seen:?}: {case:?}")
        }),
        case,
    )
}
