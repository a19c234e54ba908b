//! The axes of plots: the position of a value, and the round values that get labels.
//!
//! A plot is as wide as the page allows, so positions are fractions of an axis. Labels have a fixed size and
//! must not overlap, so some are left out on a phone.

use crate::units::grouped;

/// The maximum number of intervals on a linear axis.
const PARTS_MAX: u32 = 6;
/// The maximum number of 1-2-5 steps on a logarithmic axis. Beyond this its ticks are powers of ten.
const STEPS_MAX: usize = 10;
const STEPS_PER_DECADE: usize = 3;
/// The minimum widths of a plot: on a phone of 360 pixels, and where page.css uses its wide layout.
const PHONE_PIXELS: f64 = 280.0;
const WIDE_PIXELS: f64 = 500.0;
/// The width of a character of a label.
const CHARACTER_PIXELS: f64 = 7.0;
/// The tolerance for rounding errors of a multiple.
const ROUNDING: f64 = 1e-9;

/// Units, chosen by the axis maximum: the threshold for using each, its size, and its suffix.
type Units = [(f64, f64, &'static str)];
const SECONDS: &Units = &[
    (0.0, 1e-3, " ms"),
    (0.1, 1.0, " s"),
    (600.0, 60.0, " min"),
    (36e3, 3600.0, " h"),
];
const PER_SECOND: &Units = &[(0.0, 1.0, ""), (1e4, 1e3, "k"), (1e6, 1e6, "M")];

/// An axis of a plot.
#[derive(Clone, Debug)]
pub(super) struct Axis {
    low: f64,
    high: f64,
    is_log: bool,
    ticks: Vec<Tick>,
}

/// A round value.
#[derive(Clone, Debug)]
pub(super) struct Tick {
    value: f64,
    /// Empty if there is no room for it.
    pub(super) label: String,
    /// Whether there is room for the label on a wide page only.
    pub(super) is_wide: bool,
}

impl Tick {
    fn new(value: f64, label: String) -> Self {
        Self {
            value,
            label,
            is_wide: false,
        }
    }
}

impl Axis {
    /// An axis of time, from zero to exactly `end` seconds.
    pub(super) fn time(end: f64) -> Self {
        let mut axis = Self::linear(end, SECONDS, |steps| (steps * (1.0 + ROUNDING)).floor());
        axis.high = end;
        axis.part_labels();
        axis
    }

    /// An axis of a rate, from zero to the first tick that is not below `most`.
    pub(super) fn per_second(most: f64) -> Self {
        Self::linear(most.max(1.0), PER_SECOND, |steps| {
            (steps * (1.0 - ROUNDING)).ceil()
        })
    }

    /// An axis from zero to a tick near `end`. `whole` rounds the number of steps.
    fn linear(end: f64, units: &Units, whole: fn(f64) -> f64) -> Self {
        let unit = units.iter().rfind(|(from, ..)| end >= *from);
        let &(_, size, name) = unit.unwrap_or(&units[0]);
        let mut steps = (-9..18).flat_map(|power: i32| {
            let decimals = usize::try_from(-power).unwrap_or(0);
            [1.0, 2.0, 5.0].map(|digit| (digit * 10_f64.powi(power), decimals))
        });
        let parts = |step: f64| whole(end / size / step);
        let (step, decimals) = steps
            .find(|(step, _)| parts(*step) <= f64::from(PARTS_MAX))
            .expect("more than any rate and any time");
        let tick = |count: u32| {
            let value = f64::from(count) * step;
            let label = match count {
                0 => "0".to_owned(),
                _ => format!("{value:.decimals$}{name}"),
            };
            Tick::new(value * size, label)
        };
        let ticks = (0..=PARTS_MAX).filter(|count| f64::from(*count) <= parts(step));
        Self {
            low: 0.0,
            high: parts(step) * step * size,
            is_log: false,
            ticks: ticks.map(tick).collect(),
        }
    }

    /// A logarithmic axis of latencies in nanoseconds, which begins and ends with a tick.
    pub(super) fn latency(least: f64, most: f64) -> Self {
        let round = |power| [1, 2, 5].map(|digit| digit * 10_u64.pow(power));
        // The ticks go beyond the longest recorded latency, which is an hour.
        let rounds: Vec<u64> = (0..14).flat_map(round).collect();
        let mut high = rounds.partition_point(|&ns| (ns as f64) < most);
        // At least a factor of ten, so that small differences look small.
        high = high.max(STEPS_PER_DECADE);
        let mut low = rounds.partition_point(|&ns| ns as f64 <= least).max(1) - 1;
        low = low.min(high - STEPS_PER_DECADE);
        let mut step = 1;
        if high - low > STEPS_MAX {
            step = STEPS_PER_DECADE;
            low -= low % step;
            high = high.next_multiple_of(step);
        }
        let ticks = rounds.iter().take(high + 1).skip(low).step_by(step);
        Self {
            low: rounds[low] as f64,
            high: rounds[high] as f64,
            is_log: true,
            ticks: ticks
                .map(|&ns| Tick::new(ns as f64, latency_label(ns)))
                .collect(),
        }
    }

    /// An axis of percentiles by the rarity of higher values: the 99.9th is at 3.
    pub(super) fn percentiles(rarest: f64) -> Self {
        let high = rarest.max(1.0);
        let nines = (1_u8..)
            .map(f64::from)
            .zip(1..)
            .take_while(|(place, _)| *place <= high);
        let nines = nines.map(|(place, count)| {
            let label = match count {
                1 => "p90".to_owned(),
                2 => "p99".to_owned(),
                _ => format!("p99.{}", "9".repeat(count - 2)),
            };
            Tick::new(place, label)
        });
        let median = Tick::new(2_f64.log10(), "p50".to_owned());
        let mut axis = Self {
            low: 0.0,
            high,
            is_log: false,
            ticks: std::iter::once(median).chain(nines).collect(),
        };
        axis.part_labels();
        axis
    }

    /// Removes labels that would overlap the previous one.
    fn part_labels(&mut self) {
        let places: Vec<f64> = self.ticks().map(|(place, _)| place).collect();
        let (mut phone_free, mut wide_free) = (f64::MIN, f64::MIN);
        for (tick, place) in self.ticks.iter_mut().zip(places) {
            let half = label_pixels(&tick.label) / 2.0;
            let fits = |free_from: &mut f64, pixels: f64| {
                let fits = place * pixels - half >= *free_from;
                if fits {
                    *free_from = place * pixels + half + CHARACTER_PIXELS;
                }
                fits
            };
            tick.is_wide = !fits(&mut phone_free, PHONE_PIXELS);
            if !fits(&mut wide_free, WIDE_PIXELS) {
                tick.label.clear();
            }
        }
    }

    /// The position of a value: 0 is the beginning of the axis, 1 its end.
    pub(super) fn place(&self, value: f64) -> f64 {
        let scaled = |value: f64| if self.is_log { value.log10() } else { value };
        let low = scaled(self.low);
        (scaled(value) - low) / (scaled(self.high) - low)
    }

    /// The round values with their positions.
    pub(super) fn ticks(&self) -> impl Iterator<Item = (f64, &Tick)> {
        self.ticks.iter().map(|tick| (self.place(tick.value), tick))
    }
}

fn latency_label(ns: u64) -> String {
    let (size, unit) = match ns {
        0..1_000 => (1, "ns"),
        1_000..1_000_000 => (1_000, "us"),
        1_000_000..1_000_000_000 => (1_000_000, "ms"),
        _ => (1_000_000_000, "s"),
    };
    format!("{} {unit}", grouped(ns / size))
}

fn label_pixels(label: &str) -> f64 {
    label.chars().map(|_| CHARACTER_PIXELS).sum()
}

#[cfg(test)]
mod tests {
    use super::{Axis, CHARACTER_PIXELS, PHONE_PIXELS, WIDE_PIXELS, label_pixels};
    use proptest::prelude::*;

    /// The height of a plot and of a line of text, as in page.css.
    const PLOT_PIXELS: f64 = 240.0;
    const TEXT_PIXELS: f64 = 15.0;

    /// 1, 2 or 5, followed by zeros.
    fn is_round(value: f64) -> bool {
        let digits = format!("{value:.6e}");
        ["1.000000e", "2.000000e", "5.000000e"]
            .iter()
            .any(|round| digits.starts_with(round))
    }

    /// `room` gives the size of a label, on an axis that is `pixels` long.
    #[track_caller]
    fn check(axis: &Axis, room: fn(&str) -> f64, pixels: f64) {
        assert!(axis.ticks.len() >= 2, "{axis:?}");
        let mut free_from = f64::MIN;
        for (place, tick) in axis.ticks() {
            assert!((-1e-8..=1.0 + 1e-8).contains(&place), "{axis:?}");
            let is_hidden = tick.is_wide && pixels < WIDE_PIXELS;
            if !tick.label.is_empty() && !is_hidden {
                let (middle, half) = (place * pixels, room(&tick.label) / 2.0);
                assert!(
                    middle - half >= free_from,
                    "{tick:?} meets another: {axis:?}"
                );
                free_from = middle + half;
            }
        }
    }

    /// On a phone and on wide pages.
    #[track_caller]
    fn check_x(axis: &Axis) {
        let width = |label: &str| label_pixels(label) + CHARACTER_PIXELS / 2.0;
        for pixels in [PHONE_PIXELS, WIDE_PIXELS, 2.0 * WIDE_PIXELS] {
            check(axis, width, pixels);
        }
    }

    #[track_caller]
    fn check_y(axis: &Axis) {
        check(axis, |_| TEXT_PIXELS, PLOT_PIXELS);
    }

    /// From a thousandth to a hundred million, small ones as often as large ones.
    fn sizes() -> impl Strategy<Value = f64> {
        (-3.0..8.0).prop_map(|power| 10_f64.powf(power))
    }

    proptest! {
        #[test]
        fn time_has_round_ticks_that_do_not_meet(end in sizes()) {
            let axis = Axis::time(end);
            check_x(&axis);
            let step = axis.ticks[1].value;
            prop_assert!([1.0, 60.0, 3600.0].iter().any(|unit| is_round(step / unit)), "{axis:?}");
            prop_assert!(axis.ticks[0].value == 0.0 && axis.place(end) == 1.0);
            prop_assert!(axis.ticks.last().expect("some").value + step > end, "{axis:?}");
        }

        #[test]
        fn rates_lie_between_round_ticks(most in sizes()) {
            let axis = Axis::per_second(most);
            check_y(&axis);
            prop_assert!(is_round(axis.ticks[1].value), "{axis:?}");
            prop_assert!((0.0..=1.0 + 1e-8).contains(&axis.place(most)), "{axis:?}");
            prop_assert!(axis.ticks.iter().all(|tick| tick.label.len() <= 6), "{axis:?}");
        }

        #[test]
        fn latencies_lie_between_round_ticks(one in 1_u64..=3_600_000_000_000, part in 0.0..=1.0) {
            let (least, most) = ((one as f64).powf(part).floor(), one as f64);
            let axis = Axis::latency(least, most);
            check_y(&axis);
            prop_assert!(axis.ticks.iter().all(|tick| is_round(tick.value)), "{axis:?}");
            prop_assert!(0.0 <= axis.place(least) && axis.place(most) <= 1.0, "{axis:?}");
        }

        #[test]
        fn percentiles_do_not_meet(rarest in 0.0..19.0) {
            let axis = Axis::percentiles(rarest);
            check_x(&axis);
            prop_assert!(axis.place(rarest) <= 1.0);
        }
    }

    #[test]
    fn ticks_are_what_readers_expect() {
        let labels = |axis: Axis| {
            let labels: Vec<&str> = axis.ticks.iter().map(|tick| tick.label.as_str()).collect();
            labels.join(", ")
        };
        for (axis, expected) in [
            (Axis::time(1.0), "0, 0.2 s, 0.4 s, 0.6 s, 0.8 s, 1.0 s"),
            (Axis::time(15.02), "0, 5 s, 10 s, 15 s"),
            (
                Axis::time(3600.0),
                "0, 10 min, 20 min, 30 min, 40 min, 50 min, 60 min",
            ),
            (Axis::per_second(20_003.0), "0, 5k, 10k, 15k, 20k, 25k"),
            (Axis::per_second(0.0), "0, 0.2, 0.4, 0.6, 0.8, 1.0"),
            (
                Axis::latency(83_000.0, 1.9e6),
                "50 us, 100 us, 200 us, 500 us, 1 ms, 2 ms",
            ),
            (
                Axis::latency(1e3, 3e9),
                "1 us, 10 us, 100 us, 1 ms, 10 ms, 100 ms, 1 s, 10 s",
            ),
            (Axis::latency(7.0, 7.0), "1 ns, 2 ns, 5 ns, 10 ns"),
            (Axis::percentiles(4.2), "p50, p90, p99, p99.9, p99.99"),
        ] {
            assert_eq!(labels(axis), expected);
        }
    }
}
