//! What has happened in each share of late.

use std::collections::BTreeMap;

use fulmar_engine::{Share, ShareStats, Time};

const STEP_MS: u64 = 1_000;
/// Events of so many seconds ago count 1/e.
const MEMORY_SECONDS: f64 = 10.0;

/// Hits, misses, near misses and evictions.
pub(crate) type Events<T> = [T; 4];

/// The recent events of each share: their counts at the last step, and their numbers a second.
#[derive(Default)]
pub(crate) struct Trends {
    stepped_ms: u64,
    by_name: BTreeMap<String, (Events<u64>, Events<f64>)>,
}

impl Trends {
    pub(crate) fn rates(&self, name: &str) -> Events<f64> {
        self.by_name.get(name).map_or([0.0; 4], |&(_, rates)| rates)
    }

    pub(crate) fn tick(&mut self, now: Time, counted: impl FnOnce() -> Vec<(Share, ShareStats)>) {
        if now.0 < self.stepped_ms + STEP_MS {
            return;
        }
        let seconds = (now.0 - std::mem::replace(&mut self.stepped_ms, now.0)) as f64 / 1e3;
        let kept = (-seconds / MEMORY_SECONDS).exp();
        let step = |(share, stats): (Share, ShareStats)| {
            let counts = [stats.hits, stats.misses, stats.near_misses, stats.evicted];
            let (before, rates) = self
                .by_name
                .get(&share.name)
                .copied()
                .unwrap_or((counts, [0.0; 4]));
            let rate = |event: usize| {
                kept * rates[event]
                    + (1.0 - kept) * counts[event].saturating_sub(before[event]) as f64 / seconds
            };
            (share.name, (counts, std::array::from_fn(rate)))
        };
        self.by_name = counted().into_iter().map(step).collect();
    }
}
