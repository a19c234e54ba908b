//! A user can do what its rights allow, and nothing else, from the moment that a change was acknowledged.

use super::timeline::Timeline;
use super::{Case, Excuse, Verdict, require};
use crate::clients::{Failure, Reply};
use crate::kernel::MS;

/// How long a node may still lack a change after a fault.
const SPREAD_US: u64 = 1_000 * MS;

/// A user's read of a key.
#[derive(Clone, Copy)]
pub(crate) struct Attempt {
    pub(crate) is_granted: bool,
    /// A script reads it, perhaps on another node.
    pub(crate) is_script: bool,
}

/// `case` begins with the last change of the rights.
pub(crate) fn check(attempt: Attempt, reply: &Reply, timeline: &Timeline, case: &Case) -> Verdict {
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
    // A node that was not heard at the time of a change learns of it later.
    let case = &case.extended(SPREAD_US);
    let may_lag =
        || attempt.is_script && (timeline.was_struck(case) || timeline.was_changing(case));
    require(
        is_right || timeline.excuse(Excuse::LateRights, case, may_lag()),
        || {
            format!(
                "a user whose right is {} got {reply:?}",
                if attempt.is_granted {
                    "granted"
                } else {
                    "withdrawn"
                }
            )
        },
    )
}
