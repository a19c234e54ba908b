//! How many steps of TLS handshakes a core takes in one turn. Each takes up to a millisecond, and delays all its other clients.

use fulmar_engine::Time;

const STEPS_MIN: u64 = 2;
const STEPS_MAX: u64 = 64;
/// While handshakes wait, they get another step for so many milliseconds of the last turn. Otherwise they would time out on a
/// core whose turns are long.
const MS_PER_STEP: u64 = 4;

#[derive(Default)]
pub(super) struct Handshakes {
    steps_left: u64,
    turn_began: Time,
    /// This turn has had no step left for one.
    has_postponed: bool,
}

impl Handshakes {
    #[inline]
    pub(super) fn start_turn(&mut self, now: Time) {
        let turn_ms = now
            .0
            .saturating_sub(std::mem::replace(&mut self.turn_began, now).0);
        let waited_ms = turn_ms * u64::from(std::mem::take(&mut self.has_postponed));
        self.steps_left = (STEPS_MIN + waited_ms / MS_PER_STEP).min(STEPS_MAX);
    }

    /// False if the step has to wait for the next turn.
    pub(super) fn take_step(&mut self) -> bool {
        if self.steps_left == 0 {
            self.has_postponed = true;
            return false;
        }
        self.steps_left -= 1;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::{Handshakes, Time};

    #[test]
    fn handshakes_get_a_share_of_long_turns() {
        let mut handshakes = Handshakes::default();
        let steps = [5_000, 5_001, 5_101, 9_000, 9_001].map(|ms| {
            handshakes.start_turn(Time(ms));
            std::iter::repeat_with(|| handshakes.take_step())
                .take_while(|&is_taken| is_taken)
                .count()
        });
        assert_eq!(steps, [2, 2, 27, 64, 2]);
    }
}
