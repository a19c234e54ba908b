//! No value that a client with tracking keeps stays outdated.

use super::history::Read;
use super::{Checkers, Verdict};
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
    match checkers
        .timeline
        .was_harmless(now.saturating_sub(INVALIDATION_US_MAX)..now)
        && now > read.sender.at + INVALIDATION_US_MAX
    {
        true => checkers
            .history
            .check_age(&again, value, &checkers.timeline, now),
        false => Ok(()),
    }
}
