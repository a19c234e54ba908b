//! Once the cluster has settled, no cached value is read that a surviving node has confirmed as deleted or replaced.

use super::timeline::Timeline;
use super::{Case, Excuse, Verdict, require};

/// Of the keys that are written before anything else happens.
pub(crate) const CACHED_COUNT: usize = 160;

#[derive(Default)]
pub(crate) struct Invalidations {
    /// The keys below this number have been taken by a client.
    pub(crate) taken_count: usize,
    /// Each key's number, the time from its command to the reply, and whether that was DELMATCH.
    pub(crate) confirmed: Vec<(usize, Case, bool)>,
}

pub(crate) fn check(
    (invalidation, by_pattern): (&Case, bool),
    has_old_value: bool,
    timeline: &Timeline,
    now: u64,
) -> Verdict {
    let (setup, since) = (
        &timeline.setup,
        &Case {
            span: invalidation.span.start..now,
            ..invalidation.clone()
        },
    );
    let excuse = |excuse, applies| timeline.excuse(excuse, since, applies);
    let has_failed_over = || timeline.has_failed_over(since);
    // A pattern has found the key evicted at its primary.
    let is_left_over =
        || by_pattern && timeline.was_evicted_at(&since.extended(since.span.start), true);
    let holds = !has_old_value
        || excuse(
            Excuse::ProtectedKey,
            has_failed_over() && !setup.eviction.may_lose(true),
        )
        || excuse(
            Excuse::NoMerges,
            setup.is_upgraded && (has_failed_over() || is_left_over()),
        )
        || excuse(
            Excuse::Failover,
            has_failed_over() && timeline.has_primary_died(invalidation),
        )
        || excuse(Excuse::OldSnapshot, timeline.may_be_rolled_back(since));
    require(holds, || {
        format!("a value is back that was invalidated: {invalidation:?}")
    })
}
