//! Counts a core's commands, and measures how long some of them take.

use fulmar_commands::table::{CommandId, CommandSpec};
use fulmar_shard::Outcome as Executed;

use super::Dispatcher;
use crate::process::CommandCounters;

#[derive(Default)]
pub(super) struct Stopwatch {
    /// The command that is being executed, if it is measured.
    measured: Option<Measured>,
    /// When the previous command ended, if that was measured and nothing came between.
    ended_us: Option<u64>,
}

/// A command that is being measured.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Measured {
    pub(crate) id: CommandId,
    pub(crate) since_us: u64,
}

impl Dispatcher<'_> {
    #[inline]
    fn commands(&self) -> &CommandCounters {
        &self.process.cores[self.own.index()].commands
    }

    /// Counts a command, and reads the clock if it is time to.
    #[inline]
    pub(crate) fn count(&mut self, id: CommandId, outcome: Executed) {
        self.commands().record(id, outcome);
        self.clock.count();
    }

    /// Starts to measure a command that is about to be executed, if this call is among those that are
    /// measured.
    #[inline]
    pub(crate) fn measure(&mut self, spec: &CommandSpec) {
        let ended_us = self.stopwatch.ended_us.take();
        if self.commands().is_measured(spec) {
            self.stopwatch.measured = Some(Measured {
                id: spec.id,
                since_us: ended_us.unwrap_or_else(|| self.host().clock_us()),
            });
        }
    }

    /// Notes when a command ended, for the next of the same pipeline.
    #[inline]
    pub(crate) fn set_previous_end(&mut self, us: Option<u64>) {
        self.stopwatch.ended_us = us;
    }

    /// The command that is being measured, which is finished or will continue elsewhere.
    #[inline]
    pub(crate) fn take_measured(&mut self) -> Option<Measured> {
        self.stopwatch.measured.take()
    }

    pub(crate) fn record_duration(&self, id: CommandId, us: u64) {
        self.commands().record_duration(id, us);
    }

    pub(crate) fn count_rejected(&self, id: CommandId) {
        self.commands().record_rejected(id);
    }
}
