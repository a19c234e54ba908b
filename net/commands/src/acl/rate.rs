//! How much a user may do in a second, with all its connections to one node: a token bucket in the form of a single time (GCRA).

use std::num::NonZeroU64;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use fulmar_engine::Time;

const NS_PER_MS: u64 = 1_000_000;
/// A user that was idle may do so much at once.
const BURST_NS: u64 = 100 * NS_PER_MS;
/// Nothing waits longer.
const DELAY_NS_MAX: u64 = 60_000 * NS_PER_MS;

/// A clone shares its bucket.
#[derive(Clone, Debug)]
pub(super) struct Rate {
    pub(super) per_second: NonZeroU64,
    /// What was charged so far takes until then, in nanoseconds.
    busy_until: Arc<AtomicU64>,
}

impl Rate {
    /// `None` for 0.
    pub(super) fn new(per_second: u64) -> Option<Self> {
        Some(Self {
            per_second: NonZeroU64::new(per_second)?,
            busy_until: Arc::default(),
        })
    }

    /// Returns when it is the turn of this amount.
    pub(super) fn charge(&self, amount: usize, now: Time) -> Time {
        let (now, cost) = (
            now.0 * NS_PER_MS,
            (amount as u64).saturating_mul(1_000 * NS_PER_MS) / self.per_second,
        );
        let later = |until: u64| until.max(now).saturating_add(cost).min(now + DELAY_NS_MAX);
        let before = self.busy_until.update(Relaxed, Relaxed, later);
        Time(before.saturating_sub(BURST_NS).div_ceil(NS_PER_MS))
    }
}

impl PartialEq for Rate {
    fn eq(&self, other: &Self) -> bool {
        self.per_second == other.per_second
    }
}

impl Eq for Rate {}

#[cfg(test)]
mod tests {
    use super::{Rate, Time};

    #[test]
    fn a_burst_goes_at_once_and_the_rest_at_the_rate() {
        let (rate, start) = (Rate::new(1_000).expect("not 0"), Time(5_000));
        let turns: Vec<_> = (0..=2_100).map(|_| rate.clone().charge(1, start)).collect();
        assert_eq!(turns.iter().filter(|&&turn| turn <= start).count(), 101);
        assert_eq!(turns.last(), Some(&Time(7_000)));
    }

    #[test]
    fn no_debt_delays_for_more_than_a_minute() {
        let rate = Rate::new(1).expect("not 0");
        rate.charge(usize::MAX, Time(0));
        assert_eq!(rate.charge(1, Time(0)), Time(59_900));
    }
}
