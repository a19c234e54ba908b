//! When to learn for a share again: soon while lessons improve the plan or the values change, and otherwise ever more rarely.

use fulmar_engine::{Time, Traffic};

use super::pressure::Pressure;

/// The first lesson is drawn from a shard in which the share has this fraction of its [scale](Occasion::scale_bytes).
const FIRST_DIVISOR: u64 = 16;
/// From this pressure on, a period ends after so many milliseconds, if this fraction of the scale was written in it.
const PERIODS: [(Pressure, u64, u64); 4] = [
    (Pressure::Short, 250, 4),
    (Pressure::Short, 5_000, 32),
    (Pressure::Evicting, 0, 8),
    (Pressure::Refusing, 0, 32),
];
/// The values have changed if a period's ratio differs by this factor.
const DRIFT_FACTOR: f64 = 1.2;
/// So many lessons in a row try to win back a ratio that has fallen. The samples of the first ones are mostly old values.
const TRIES_MAX: u8 = 8;
/// Each lesson without a result makes the pause this many times longer, within these bounds.
const PAUSE_FACTOR: u64 = 4;
const PAUSE_MS: (u64, u64) = (2_000, 120_000);

/// What a shard knows of a share when it might draw a lesson.
#[derive(Clone, Copy)]
pub(super) struct Occasion {
    pub(super) shard: usize,
    pub(super) traffic: Traffic,
    pub(super) pressure: Pressure,
    /// Its memory in that shard, and about what that can become.
    pub(super) bytes: u64,
    pub(super) scale_bytes: u64,
    /// With fewer bytes of strings, compression would not pay.
    pub(super) worth_bytes: usize,
    pub(super) has_dictionary: bool,
}

/// Why a lesson begins.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Reason {
    Routine,
    /// It is likely to make much room, so it is worth waiting for.
    NewValues,
}

#[derive(Default)]
pub(super) struct Schedule {
    /// When the present period began, and the traffic in each shard until then.
    period: Option<(Time, Vec<Traffic>)>,
    /// When the last lesson began, and the ratio that is expected since.
    lesson: (u64, f64),
    /// The lessons since the ratio fell below that.
    tries_count: u8,
    pause_ms: u64,
}

impl Schedule {
    pub(super) fn has_begun(&self) -> bool {
        self.period.is_some()
    }

    /// Whether a shard is to draw a lesson now. `all` has the traffic of each shard.
    pub(super) fn due(
        &mut self,
        at: Occasion,
        all: impl Iterator<Item = Traffic>,
        now: Time,
    ) -> Option<Reason> {
        if !self.has_begun() {
            self.has_new_values(at, now).then_some(())?;
            (self.period, self.lesson) = (Some((now, all.collect())), (now.0, 1.0));
            return Some(Reason::NewValues);
        }
        let (ratio, (learnt_at, old_ratio)) = (self.ratio_of_period(at, now)?, self.lesson);
        self.period = Some((now, all.collect()));
        if ratio.max(old_ratio) > DRIFT_FACTOR * ratio.min(old_ratio) {
            self.pause_ms = 0;
        }
        (now.0 >= learnt_at + self.pause_ms).then_some(())?;
        let has_fallen = old_ratio > DRIFT_FACTOR * ratio;
        (self.lesson, self.tries_count) = match self.tries_count + 1 {
            count @ ..TRIES_MAX if has_fallen => ((now.0, old_ratio), count),
            _ => ((now.0, ratio), 0),
        };
        let are_new = has_fallen
            || self.pause_ms == 0
                && (!at.has_dictionary
                    || ratio < DRIFT_FACTOR
                    || at.pressure == Pressure::Refusing);
        Some(if are_new {
            Reason::NewValues
        } else {
            Reason::Routine
        })
    }

    /// Whether the next lesson will be one for [new values](Reason::NewValues).
    pub(super) fn has_new_values(&self, at: Occasion, now: Time) -> bool {
        if !self.has_begun() {
            return at.bytes > at.scale_bytes / FIRST_DIVISOR;
        }
        self.ratio_of_period(at, now)
            .is_some_and(|ratio| self.lesson.1 > DRIFT_FACTOR * ratio)
    }

    /// `None` until the period is over.
    fn ratio_of_period(&self, at: Occasion, now: Time) -> Option<f64> {
        let (began, traffic) = self.period.as_ref()?;
        let (old, new) = (traffic[at.shard], at.traffic);
        let is_over = |&(pressure, ms, divisor): &(Pressure, u64, u64)| {
            at.pressure >= pressure
                && now.0 >= began.0 + ms
                && new.written - old.written > at.scale_bytes / divisor
        };
        let [before, after] = [0, 1].map(|place| (1 + new.tried[place] - old.tried[place]) as f64);
        PERIODS.iter().any(is_over).then_some(before / after)
    }

    pub(super) fn note_result(&mut self, has_changed_plan: bool) {
        self.pause_ms = if has_changed_plan {
            0
        } else {
            (PAUSE_FACTOR * self.pause_ms).clamp(PAUSE_MS.0, PAUSE_MS.1)
        };
    }
}

#[cfg(test)]
mod tests {
    use super::{Occasion, Pressure, Reason, Schedule, Time, Traffic};

    #[test]
    fn a_fallen_ratio_gets_several_lessons_before_they_pause() {
        let (mut schedule, mut traffic) = (Schedule::default(), Traffic::default());
        let mut is_awaited = |ratio: u64| {
            traffic.written += 6 << 20;
            traffic.tried = [traffic.written, traffic.tried[1] + (6 << 20) / ratio];
            let at = Occasion {
                shard: 0,
                traffic,
                pressure: Pressure::Evicting,
                bytes: 24 << 20,
                scale_bytes: 24 << 20,
                worth_bytes: 0,
                has_dictionary: true,
            };
            let reason = schedule.due(at, [traffic].into_iter(), Time(0));
            reason.inspect(|_| schedule.note_result(false)) == Some(Reason::NewValues)
        };
        let counts = [6, 3, 6].map(|ratio| (0..20).filter(|_| is_awaited(ratio)).count());
        assert_eq!(counts, [1, 8, 0]);
    }
}
