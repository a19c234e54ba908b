//! A user can do what its rights allow, and nothing else, from the moment that a change was acknowledged.

use super::timeline::Timeline;
use super::{Verdict, Violation, require};
use crate::clients::{Failure, Reply};
use crate::kernel::MS;

/// How long a change takes to reach all nodes without faults.
const SPREAD_US: u64 = 1_000 * MS;

/// A user's read of a key.
#[derive(Clone, Copy)]
pub(crate) struct Attempt {
    pub(crate) is_granted: bool,
    pub(crate) changed_at: u64,
    pub(crate) sent_at: u64,
    /// A script reads it, perhaps on another node.
    pub(crate) is_script: bool,
}

pub(crate) fn check(attempt: Attempt, reply: &Reply, timeline: &Timeline, now: u64) -> Verdict {
    let is_allowed = match reply {
        Reply::Error(text) if text.starts_with("NOPERM") || text.contains("can't access") => false,
        _ if reply
            .failure()
            .is_some_and(|failure| failure != Failure::Own) =>
        {
            return Ok(());
        }
        _ => true,
    };
    let is_right = is_allowed == attempt.is_granted && (!is_allowed || *reply == Reply::Null);
    let has_spread = attempt.sent_at > attempt.changed_at + SPREAD_US
        && timeline.was_calm(attempt.sent_at - SPREAD_US..now);
    if !is_right && attempt.is_script && !has_spread {
        return Err(Violation::Known(
            "a forwarded script has the rights that its node knows, which may be outdated",
        ));
    }
    require(is_right, || {
        format!(
            "a user whose right is {} got {reply:?}",
            if attempt.is_granted {
                "granted"
            } else {
                "withdrawn"
            }
        )
    })
}
