//! Measures how busy a thread is.

use std::time::Duration;

use crate::host::Clocks;

/// The microsecond of the last measurement, and how long the thread had been busy by then.
pub(crate) struct LoadMeter(u64, Duration);

impl LoadMeter {
    pub(crate) fn new(clocks: &dyn Clocks) -> Self {
        Self(clocks.clock_us(), clocks.busy_time())
    }

    /// The load of this thread since the last call, in thousandths of the time.
    pub(crate) fn take_load(&mut self, clocks: &dyn Clocks) -> u32 {
        let then = std::mem::replace(self, Self::new(clocks));
        let passed = u128::from(self.0 - then.0).max(1);
        let used = self.1.saturating_sub(then.1).as_micros().min(passed);
        u32::try_from(used * 1_000 / passed).expect("at most 1,000")
    }
}
