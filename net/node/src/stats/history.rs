//! The node's traffic of the last hour, and of the last second.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use super::commands::Durations;

const STEP_SECONDS: i64 = 10;
const POINTS_MAX: usize = 360;

/// A Unix time; commands, hits, misses and evictions a second, and bytes in use; the median and the 99th percentile in
/// microseconds. It is short, since nodes send many.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Point(pub(crate) i64, pub(crate) [f32; 5], pub(crate) [u64; 2]);

#[derive(Default)]
pub(crate) struct History {
    pub(crate) points: VecDeque<Point>,
    pub(crate) latest: Point,
    /// At the last second, and at the last point.
    totals: [Option<Totals>; 2],
}

#[derive(Clone)]
pub(crate) struct Totals {
    pub(crate) unix_ms: i64,
    pub(crate) counts: [u64; 4],
    /// Both nodes count these commands.
    pub(crate) forwards_count: u64,
    pub(crate) used_bytes: u64,
    pub(crate) durations: Durations,
}

impl Point {
    /// Adds another node's point of the same time. The slowest node has the percentiles.
    pub(crate) fn add(&mut self, other: &Self) {
        self.1
            .iter_mut()
            .zip(other.1)
            .for_each(|(sum, more)| *sum += more);
        self.2 = [0, 1].map(|place| self.2[place].max(other.2[place]));
    }
}

impl History {
    /// To be called at each tick.
    pub(crate) fn tick(&mut self, unix_ms: i64, totals: impl FnOnce() -> Totals) {
        let is_due = |totals: &Option<Totals>, ms: i64| {
            totals
                .as_ref()
                .is_none_or(|one| one.unix_ms / ms != unix_ms / ms)
        };
        if !is_due(&self.totals[0], 1_000) {
            return;
        }
        let totals = totals();
        if is_due(&self.totals[1], STEP_SECONDS * 1_000)
            && let Some(before) = self.totals[1].replace(totals.clone())
        {
            let mut point = totals.since(&before);
            point.0 -= point.0 % STEP_SECONDS;
            // The clock may have been set back.
            self.points.retain(|old| old.0 < point.0);
            self.points.push_back(point);
            self.points
                .drain(..self.points.len().saturating_sub(POINTS_MAX));
        }
        self.latest = totals.since(self.totals[0].as_ref().unwrap_or(&totals));
        self.totals[0] = Some(totals);
    }
}

impl Totals {
    fn since(&self, before: &Self) -> Point {
        let seconds = (self.unix_ms - before.unix_ms).max(1_000) as f32 / 1_000.0;
        let rate =
            |place: usize| self.counts[place].saturating_sub(before.counts[place]) as f32 / seconds;
        let durations = Durations(std::array::from_fn(|step| {
            self.durations.0[step].saturating_sub(before.durations.0[step])
        }));
        let forwards = (self.forwards_count - before.forwards_count) as f32 / seconds;
        let figures = [
            (rate(0) - forwards).max(0.0),
            rate(1),
            rate(2),
            rate(3),
            self.used_bytes as f32,
        ];
        Point(
            self.unix_ms / 1_000,
            figures,
            [500, 990].map(|per_mille| durations.percentile_us(per_mille)),
        )
    }
}
