//! Estimates how long a message of another node was delayed, by the sender's time in it. Pure.
//!
//! The difference between two nodes' clocks changes slowly. The smallest difference seen recently belongs to
//! a message that was hardly delayed. The delay of another message is the excess of its difference.

use fulmar_cluster::Time;

/// The smallest difference of this period and of the one before counts. Clocks drift apart by some
/// milliseconds meanwhile.
const WINDOW_MS: u64 = 30_000;
/// Two clocks drift apart by at most one part in this many, since NTP slews each by up to 500 ppm.
const DRIFT_DIVISOR: u64 = 1_000;

/// What is known of the clock of another node.
#[derive(Default)]
pub(crate) struct Lateness {
    began: Time,
    least: Option<i64>,
    least_before: Option<i64>,
}

impl Lateness {
    /// This node delays the messages itself, so none may come in time to renew the smallest difference.
    pub(crate) fn note_held(&mut self, now: Time) {
        self.began = now;
    }

    /// The delay in milliseconds of a message that was sent at `sent_ms` by the sender's clock. 0 for the
    /// first message.
    pub(crate) fn of(&mut self, sent_ms: u64, now: Time) -> u64 {
        let passed_ms = now.ms_since(self.began);
        if passed_ms >= WINDOW_MS {
            let is_recent = passed_ms < 2 * WINDOW_MS;
            let drift_ms = if is_recent {
                0
            } else {
                passed_ms / DRIFT_DIVISOR
            };
            self.least_before = self
                .least
                .take()
                .map(|least| least.saturating_add_unsigned(drift_ms));
            self.began = now;
        }
        let difference = now.0.wrapping_sub(sent_ms).cast_signed();
        let least = self.least.map_or(difference, |least| least.min(difference));
        self.least = Some(least);
        let least = self.least_before.map_or(least, |before| before.min(least));
        difference.abs_diff(least)
    }
}

#[cfg(test)]
mod tests {
    use fulmar_cluster::Time;

    use super::{Lateness, WINDOW_MS};

    #[test]
    fn what_takes_longer_than_the_fastest_is_late() {
        for (sender, own) in [(0, 1_000_000), (1_000_000, 0), (u64::MAX, 5)] {
            let mut lateness = Lateness::default();
            let mut late = |sent: u64, after: u64| {
                lateness.of(sender.wrapping_add(sent), Time(own + sent + after))
            };
            assert_eq!(late(10, 3), 0, "nothing is known yet");
            assert_eq!(late(20, 2), 0);
            assert_eq!(late(30, 702), 700);
            assert_eq!(late(400, 332), 330);
            assert_eq!(late(1_000, 2), 0);
        }
    }

    #[test]
    fn the_first_message_after_a_quiet_time_can_be_late() {
        let mut lateness = Lateness::default();
        assert_eq!(lateness.of(0, Time(0)), 0);
        assert_eq!(lateness.of(98_000, Time(100_000)), 2_000 - 100);
    }

    #[test]
    fn drift_is_forgotten() {
        let mut lateness = Lateness::default();
        // The local clock runs 0.1 % faster than the other node's.
        for minute in 1..1_000 {
            let now = minute * 60_000;
            assert!(lateness.of(now - now / 1_000, Time(now)) <= 2 * WINDOW_MS / 1_000);
        }
        for second in 1..1_000 {
            let now = 60_000_000 + second * 1_000;
            assert!(lateness.of(now - now / 1_000, Time(now)) <= 2 * WINDOW_MS / 1_000);
        }
    }
}
