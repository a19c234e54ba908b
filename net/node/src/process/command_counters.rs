//! The calls and durations of each command on one core.

use fulmar_commands::table::{CommandId, CommandSpec};
use fulmar_shard::Outcome;

use crate::stats::commands::{CommandCounts, DURATIONS_COUNT, Durations};
use crate::stats::counters::Counter;
use crate::stats::latency_monitor::{SAMPLED, is_sampled};

/// The counts of one core, by command.
pub(crate) struct CommandCounters([CommandCounter; CommandId::COUNT]);

#[derive(Default)]
struct CommandCounter {
    calls: Counter,
    failed: Counter,
    rejected: Counter,
    /// The time of the measured calls, and a histogram of the calls for which they stand.
    us: Counter,
    durations: [Counter; DURATIONS_COUNT],
}

impl Default for CommandCounters {
    fn default() -> Self {
        Self(std::array::from_fn(|_| CommandCounter::default()))
    }
}

impl CommandCounters {
    /// Counts an executed command.
    #[inline(always)]
    pub(crate) fn record(&self, id: CommandId, outcome: Outcome) {
        let counter = &self.0[id.index()];
        counter.calls.add(1);
        if outcome == Outcome::Failed {
            counter.failed.add(1);
        }
    }

    pub(crate) fn calls_count(&self, id: CommandId) -> u64 {
        self.0[id.index()].calls.get()
    }

    pub(crate) fn all_calls_count(&self) -> u64 {
        self.0.iter().map(|counter| counter.calls.get()).sum()
    }

    pub(crate) fn failed_count(&self, id: CommandId) -> u64 {
        self.0[id.index()].failed.get()
    }

    /// How many calls the next one stands for in the statistics; 0 if it is no sample.
    #[inline(always)]
    pub(crate) fn sample_weight(&self, spec: &CommandSpec) -> u64 {
        match is_sampled(spec) {
            true => {
                u64::from(self.0[spec.id.index()].calls.get().is_multiple_of(SAMPLED)) * SAMPLED
            }
            false => 1,
        }
    }

    /// Adds the time of a measured call, which stands for `calls`.
    pub(crate) fn record_duration(&self, id: CommandId, us: u64, calls: u64) {
        let counter = &self.0[id.index()];
        counter.us.add(us * calls);
        counter.durations[Durations::place(us)].add(calls);
    }

    /// A histogram of a command's calls, and their total time in microseconds.
    pub(super) fn durations(&self, id: CommandId) -> (Durations, u64) {
        let counter = &self.0[id.index()];
        let counts = std::array::from_fn(|place| counter.durations[place].get());
        (Durations(counts), counter.us.get())
    }

    /// Counts a command that was refused before execution.
    pub(crate) fn record_rejected(&self, id: CommandId) {
        self.0[id.index()].rejected.add(1);
    }

    pub(super) fn reset(&self) {
        for counter in &self.0 {
            counter.calls.set(0);
            counter.failed.set(0);
            counter.rejected.set(0);
            counter.us.set(0);
            counter.durations.iter().for_each(|count| count.set(0));
        }
    }

    pub(crate) fn of(&self, id: CommandId) -> CommandCounts {
        let counter = &self.0[id.index()];
        let calls = counter.calls.get();
        // The measured calls stand for all.
        let (measured, us) = self.durations(id);
        let us = u128::from(us) * u128::from(calls) / u128::from(measured.count().max(1));
        CommandCounts {
            us: u64::try_from(us).unwrap_or(u64::MAX),
            calls,
            failed: counter.failed.get(),
            rejected: counter.rejected.get(),
        }
    }
}
