//! When to learn again: soon while lessons improve the plan or the values change, and otherwise ever more rarely.

use fulmar_engine::Time;

use super::learner::Report;

/// The first lesson is drawn from a shard whose values take this fraction of an even share of the memory.
const FIRST_DIVISOR: u64 = 16;
/// A period ends after so many milliseconds, if this fraction of the memory was written in it.
const PERIODS: [(u64, u64); 2] = [(250, 4), (5_000, 32)];
/// The values have changed if a period's ratio differs by this factor.
const DRIFT_FACTOR: f64 = 1.2;
/// Each lesson without a result makes the pause this many times longer, within these bounds.
const PAUSE_FACTOR: u64 = 4;
const PAUSE_MS: (u64, u64) = (2_000, 120_000);

pub(super) struct Schedule {
    /// When the present period began, and the shards' reports then.
    period: (Time, Vec<Report>),
    /// When the last lesson began, and the ratio of the period before it.
    lesson: (Time, f64),
    pause_ms: u64,
}

impl Schedule {
    /// `None` if a shard with these values is too empty for the first lesson.
    pub(super) fn first(
        reports: &[Report],
        value_bytes: u64,
        even_bytes: u64,
        now: Time,
    ) -> Option<Self> {
        (value_bytes > even_bytes / FIRST_DIVISOR).then(|| Self {
            period: (now, reports.to_vec()),
            lesson: (now, 1.0),
            pause_ms: 0,
        })
    }

    /// Whether a shard is to draw a lesson now.
    pub(super) fn is_due(
        &mut self,
        reports: &[Report],
        shard: usize,
        even_bytes: u64,
        now: Time,
    ) -> bool {
        let (began, old, new) = (self.period.0, self.period.1[shard], reports[shard]);
        if !PERIODS.iter().any(|&(ms, divisor)| {
            now.0 >= began.0 + ms && new.written - old.written > even_bytes / divisor
        }) {
            return false;
        }
        self.period = (now, reports.to_vec());
        let [before, after] = [0, 1].map(|place| (1 + new.tried[place] - old.tried[place]) as f64);
        let (ratio, (learnt_at, old_ratio)) = (before / after, self.lesson);
        if ratio.max(old_ratio) > DRIFT_FACTOR * ratio.min(old_ratio) {
            self.pause_ms = 0;
        }
        let is_due = now.0 >= learnt_at.0 + self.pause_ms;
        if is_due {
            self.lesson = (now, ratio);
        }
        is_due
    }

    pub(super) fn note_result(&mut self, has_changed_plan: bool) {
        self.pause_ms = if has_changed_plan {
            0
        } else {
            (PAUSE_FACTOR * self.pause_ms).clamp(PAUSE_MS.0, PAUSE_MS.1)
        };
    }
}
