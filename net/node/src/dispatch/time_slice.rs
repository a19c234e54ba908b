//! Ends a turn by the time that its commands take.
//!
//! New input, batches of other cores and connections with work left each get one slice in a turn, so none of them starves.
//! Only measured commands count; the others are fast, and their number is limited.

use super::Dispatcher;

/// No further command begins when those of a slice have taken this long.
pub(super) const SLICE_US: u64 = 2_000;

impl Dispatcher<'_> {
    #[inline]
    pub(crate) fn begin_slice(&self) {
        self.slice_us.set(0);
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
        }
    }

    /// Tells the control thread that commands are waiting for this core.
    pub(crate) fn report_backlog(&self) {
        self.counters().backlog_at.set(self.now().time.0);
    }
}
