//! In a share with `CONFIRM replicas`, no reply is undone while a complete copy lives. Its keys are counters, so they never fall.

use std::collections::{BTreeMap, BTreeSet};

use super::{Case, Excuse, Timeline, Verdict, require};
use crate::kernel::MS;

/// Its keys begin with this, and those that scripts declare instead contain it.
pub(crate) const SURE: &str = "sure:";
/// Such keys may be refused for so long after a fault is over.
const RECOVERY_US: u64 = 4_000 * MS;

#[derive(Default)]
pub(crate) struct Confirmed(BTreeMap<String, Counter>);

#[derive(Default)]
struct Counter {
    /// The highest value that a reply has had, and when its command was sent.
    shown: Shown,
    increments: BTreeSet<u64>,
    /// It has lost writes with an excuse.
    is_spoilt: bool,
}

pub(crate) type Shown = (u64, u64);

impl Confirmed {
    /// To be called before a command is sent.
    pub(crate) fn shown(&self, key: &str) -> Shown {
        self.0.get(key).map_or_default(|counter| counter.shown)
    }

    pub(crate) fn check(
        &mut self,
        timeline: &Timeline,
        (key, span): (&str, std::ops::Range<u64>),
        (before, since): Shown,
        (value, is_increment): (u64, bool),
    ) -> Verdict {
        let (counter, case) = (
            self.0.entry(key.to_owned()).or_default(),
            &Case::of_key(key, since..span.end),
        );
        counter.shown = counter.shown.max((value, span.start));
        if value >= before && (!is_increment || value > before && counter.increments.insert(value))
        {
            return Ok(());
        }
        counter.is_spoilt = counter.is_spoilt
            || timeline.excuse(Excuse::Evicted, case, timeline.was_evicted_at(case, true))
            || timeline.excuse(Excuse::LostRange, case, timeline.have_all_copies_died(case));
        require(counter.is_spoilt, || {
            format!(
                "{key} {} {value}, but was {before} at {} ms",
                if is_increment { "has become" } else { "is" },
                since / MS
            )
        })
    }
}

/// Whether a command on such keys may fail for lack of replicas. Drains and joins are no reason while two nodes stay.
pub(super) fn may_fail(timeline: &Timeline, case: &Case) -> bool {
    timeline.setup.has_confirmed_share
        && case
            .keys
            .as_ref()
            .is_none_or(|keys| keys.iter().any(|key| key.contains(SURE)))
        && timeline.excuse(
            Excuse::Unconfirmed,
            case,
            timeline.was_copy_struck(&case.extended(RECOVERY_US))
                || timeline.had_one_holder(case)
                || timeline.busy_us(case) > 1_000 * MS
                || timeline.have_all_copies_died(&case.extended(u64::MAX)),
        )
}
