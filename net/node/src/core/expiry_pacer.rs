//! Limits how many expired items a core reclaims per turn and per millisecond.
//!
//! So a request waits for the reclaiming of one turn at most, and the core's CPU is mostly free for other
//! work, however many items expire at once. Reclaiming only frees memory: an expired item is never returned,
//! whether it has been reclaimed or not.

/// The most items reclaimed per turn, which takes some tens of microseconds.
const BUDGET_PER_TURN: usize = 128;
/// The most items reclaimed per millisecond. This uses about a quarter of a core, as in Redis.
const ITEMS_PER_MS: usize = 1_024;
/// A turn that has taken some milliseconds is followed by this many items for each, for at most [`LATE_MS_MAX`]. Reads of a hash
/// are slow while it has many expired fields, and would otherwise keep it so.
const ITEMS_PER_LATE_MS: usize = 512;
const LATE_MS_MAX: usize = 8;
/// No timer is set for a later time than this, since a tick comes before.
const TIMER_MS_MAX: u64 = 100;

/// The state of this limit. Times are in ms of the boot-time clock.
#[derive(Default)]
pub(crate) struct ExpiryPacer {
    /// When there will be items to reclaim, as far as is known.
    due_ms: Option<u64>,
    /// The last millisecond in which items were reclaimed, and how many more can be in it.
    current_ms: u64,
    items_left: usize,
    is_timer_set: bool,
}

impl ExpiryPacer {
    /// Checks for expired items in the next turn, even if none are known.
    pub(crate) fn check(&mut self, now_ms: u64) {
        self.due_ms = Some(now_ms);
    }

    /// The timer has fired.
    pub(crate) fn timer_fired(&mut self) {
        self.is_timer_set = false;
    }

    /// The number of items that can be reclaimed in this turn.
    #[inline]
    pub(crate) fn budget(&mut self, now_ms: u64) -> usize {
        let Some(late_ms) = self.due_ms.and_then(|due_ms| now_ms.checked_sub(due_ms)) else {
            return 0;
        };
        if late_ms > 1 && self.due_ms <= Some(self.current_ms + 1) {
            self.current_ms = now_ms;
            self.items_left = usize::try_from(late_ms)
                .map_or(LATE_MS_MAX, |ms| ms.min(LATE_MS_MAX))
                * ITEMS_PER_LATE_MS;
            return self.items_left;
        }
        if self.current_ms != now_ms {
            self.current_ms = now_ms;
            self.items_left = ITEMS_PER_MS;
        }
        self.items_left.min(BUDGET_PER_TURN)
    }

    /// Up to `budget` items were reclaimed, and more will be due at `next_ms`.
    pub(crate) fn reclaimed(&mut self, budget: usize, next_ms: Option<u64>) {
        self.items_left -= budget;
        let earliest_ms = self.current_ms + u64::from(self.items_left == 0);
        self.due_ms = next_ms.map(|next_ms| next_ms.max(earliest_ms));
    }

    /// The time for which a timer must be set, if one is needed.
    pub(crate) fn timer_wanted(&mut self, now_ms: u64) -> Option<u64> {
        let soon = now_ms + 1..now_ms + TIMER_MS_MAX;
        let due_ms = self.due_ms.filter(|due_ms| soon.contains(due_ms))?;
        (!std::mem::replace(&mut self.is_timer_set, true)).then_some(due_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::{BUDGET_PER_TURN, ExpiryPacer, ITEMS_PER_MS};

    #[test]
    fn a_backlog_is_reclaimed_so_much_a_millisecond() {
        let mut expiry_pacer = ExpiryPacer::default();
        assert_eq!(expiry_pacer.budget(7), 0, "nothing is known to be due");
        expiry_pacer.check(7);
        for now_ms in 7..10 {
            let mut reclaimed = 0;
            while expiry_pacer.budget(now_ms) > 0 {
                assert_eq!(expiry_pacer.budget(now_ms), BUDGET_PER_TURN);
                reclaimed += BUDGET_PER_TURN;
                assert_eq!(expiry_pacer.timer_wanted(now_ms), None, "the core is awake");
                expiry_pacer.reclaimed(BUDGET_PER_TURN, Some(5));
            }
            assert_eq!(reclaimed, ITEMS_PER_MS);
            assert_eq!(expiry_pacer.timer_wanted(now_ms), Some(now_ms + 1));
            assert_eq!(expiry_pacer.timer_wanted(now_ms), None, "it is set");
            expiry_pacer.timer_fired();
        }
    }

    #[test]
    fn long_turns_are_followed_by_more_items() {
        let mut expiry_pacer = ExpiryPacer::default();
        expiry_pacer.check(7);
        for (now_ms, budget) in [
            (7, BUDGET_PER_TURN),
            (10, 1_536),
            (90, 4_096),
            (91, BUDGET_PER_TURN),
        ] {
            assert_eq!(expiry_pacer.budget(now_ms), budget);
            expiry_pacer.reclaimed(budget, Some(5));
        }
    }

    #[test]
    fn a_timer_is_set_for_what_comes_before_the_next_tick() {
        let mut expiry_pacer = ExpiryPacer::default();
        expiry_pacer.check(1_000);
        assert_eq!(expiry_pacer.budget(1_000), BUDGET_PER_TURN);
        expiry_pacer.reclaimed(BUDGET_PER_TURN, Some(1_032));
        assert_eq!(expiry_pacer.budget(1_031), 0);
        assert_eq!(expiry_pacer.timer_wanted(1_000), Some(1_032));
        assert_eq!(expiry_pacer.budget(1_032), BUDGET_PER_TURN);
        expiry_pacer.timer_fired();
        expiry_pacer.reclaimed(BUDGET_PER_TURN, Some(9_000));
        assert_eq!(expiry_pacer.timer_wanted(1_032), None);
        expiry_pacer.check(1_100);
        assert_eq!(expiry_pacer.budget(1_100), BUDGET_PER_TURN);
        expiry_pacer.reclaimed(BUDGET_PER_TURN, None);
        assert_eq!(expiry_pacer.timer_wanted(1_100), None);
    }
}
