//! Keys that fit their share's minimum are neither evicted nor refused, whatever other clients write.

use fulmar_engine::probe::Evicted;

use super::{Verdict, require};
use crate::clients::{Failure, Reply};
use crate::plan::Setup;

/// The prefix of such keys.
pub(crate) const TENANT: &str = "tenant:";

/// What follows that prefix in the keys whose rule changes during a run.
pub(crate) fn changing_part(setup: &Setup) -> &'static str {
    // A node that is full of keys that stay has no memory for another minimum.
    if setup.is_memory_full && !setup.eviction.may_lose(false) {
        ""
    } else {
        "b"
    }
}

/// Whether a policy that the item's share can have allows that.
pub(super) fn may_lose(item: &Evicted, setup: &Setup) -> bool {
    match (
        item.key.strip_prefix(TENANT.as_bytes()),
        setup.tenant_policy,
    ) {
        (Some(rest), Some(policy)) => {
            rest.starts_with(changing_part(setup).as_bytes()) || policy.may_lose(item.has_deadline)
        }
        _ => setup.eviction.may_lose(item.has_deadline),
    }
}

pub(crate) fn check_eviction(key: &[u8]) -> Verdict {
    require(!key.starts_with(TENANT.as_bytes()), || {
        format!(
            "{} was evicted below its share's minimum",
            key.escape_ascii()
        )
    })
}

pub(crate) fn check_write(key: &str, reply: &Reply) -> Verdict {
    require(reply.failure() != Some(Failure::OutOfMemory), || {
        format!("{key} was refused below its share's minimum")
    })
}
