//! Ends a turn by the time that its commands take.
//!
//! New input, batches of other cores and connections with work left each get one slice in a turn, so none of them starves.
//! Only measured commands count; the others are fast, and their number is limited.

use super::Dispatcher;

/// No further command begins when those of a slice have taken this long.
pub(super) const SLICE_US: u64 = 2_000;
/// After a command of this length, a client's next ones wait if other cores do. All its fast ones take no longer.
const HAND_OVER_US: u64 = 20;

impl Dispatcher<'_> {
    /// Returns the time of the last one.
    #[inline]
    pub(crate) fn begin_slice(&self) -> u64 {
        self.slice_us.take()
    }

    /// Goes on with a slice that another has interrupted.
    pub(crate) fn resume_slice(&self, spent_us: u64) {
        self.slice_us.set(spent_us);
    }

    #[inline]
    pub(crate) fn is_slice_over(&self) -> bool {
        self.slice_us.get() >= SLICE_US
    }

    /// Counts the time of a command.
    pub(crate) fn spend(&self, us: u64) {
        self.slice_us.set(self.slice_us.get() + us);
        if self.is_slice_over() {
            self.clock.read();
            self.report_backlog();
        } else if us >= HAND_OVER_US && self.signal.is_set() && !self.contenders.is_calling() {
            self.slice_us.set(SLICE_US);
        }
    }

    /// Tells the control thread that commands are waiting for this core.
    pub(crate) fn report_backlog(&self) {
        self.counters().backlogs.add(1);
    }
}
