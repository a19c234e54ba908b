//! The order of use travels with the keys. Nobody uses the witnesses, so no copy of one may look young, however it got to its node.

use fulmar_engine::{Eviction, Idleness, Time};
use fulmar_shard::Held;

use super::losses::witnesses;
use super::{Case, Timeline, Verdict, require};
use crate::kernel::MS;
use crate::world::Process;

/// Ages are rough: an item may look so many times younger, and this much more.
const FACTOR: u64 = 4;
const SLACK_MS: u64 = 2_500;

/// Whether only uses move items in this case. Other policies, shares and flash move them too, and a full node may have no room for its ages.
pub(crate) fn applies(case: &Case, timeline: &Timeline) -> bool {
    let setup = &timeline.setup;
    matches!(setup.eviction, Eviction::Lru | Eviction::VolatileLru | Eviction::Never)
        && (setup.eviction == Eviction::Lru || !setup.is_memory_full)
        && setup.tenant_policy.is_none()
        && setup.flash.is_none()
        && !setup.is_upgraded
        && !setup.is_unruly
        && !timeline.was_clock_set(case)
        // A replica that was away meanwhile gets merged keys as new writes.
        && !(setup.is_cluster && timeline.has_lost_copies(case))
}

/// `case` spans the time since the witnesses were written.
pub(crate) fn check(process: &Process, machine: usize, case: &Case) -> Verdict {
    let age_ms = (case.span.end - case.span.start) / MS;
    for index in process.shards() {
        let Some(mut shard) = process.node.take_shard(index) else {
            continue;
        };
        let cache = shard.get().engine(index.index()).expect("it is its own");
        for name in witnesses().step_by(4) {
            let key = cache.key(name.as_bytes());
            if cache.peek(&key, Time(0)).is_some()
                && let Idleness::For(ms) = cache.idleness(&key, usize::MAX, process.node.time())
            {
                require(ms * FACTOR + SLACK_MS >= age_ms, || {
                    format!("{name} was last used {age_ms} ms ago, but node {machine} counts {ms}")
                })?;
            }
        }
    }
    Ok(())
}
