//! What a core keeps between two decisions about the load.

use std::time::Duration;

use super::serving::Serving;
use crate::host::Clocks;

/// A core's state for moving connections.
pub(in crate::core) struct Spread {
    /// The microsecond of the last measurement, and how long the thread had been busy by then.
    measured: (u64, Duration),
    /// Only used on the first core.
    pub(super) serving: Serving,
    /// Where the next search for movable connections begins.
    pub(super) next: usize,
    pub(super) ticks_to_rest: u32,
}

impl Spread {
    pub(in crate::core) fn new(clocks: &dyn Clocks) -> Self {
        Self {
            measured: (clocks.clock_us(), clocks.busy_time()),
            serving: Serving::default(),
            next: 0,
            ticks_to_rest: 0,
        }
    }

    /// The load of this thread since the last call, in thousandths of the time.
    pub(super) fn take_load(&mut self, clocks: &dyn Clocks) -> u32 {
        let now = (clocks.clock_us(), clocks.busy_time());
        let then = std::mem::replace(&mut self.measured, now);
        let passed = u128::from(now.0 - then.0).max(1);
        let used = now.1.saturating_sub(then.1).as_micros().min(passed);
        u32::try_from(used * 1_000 / passed).expect("at most 1,000")
    }
}
