//! Keys that fit their share's minimum are neither evicted nor refused, whatever other clients write.

use super::{Verdict, require};
use crate::clients::{Failure, Reply};

/// The prefix of such keys.
pub(crate) const TENANT: &str = "tenant:";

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
