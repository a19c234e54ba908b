//! Counts and durations of executed commands.

use fulmar_commands::table::{COMMANDS, CommandId};

/// Counts of one command.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CommandCounts {
    /// Executed commands, whatever the outcome.
    pub calls: u64,
    /// Executed commands whose reply was an error.
    pub failed: u64,
    /// Commands refused before execution, such as for a wrong number of arguments.
    pub rejected: u64,
    /// The time of all calls, in microseconds.
    pub us: u64,
}

/// The steps of [`Durations`]: up to 8 s, and one for all longer calls.
pub(crate) const DURATIONS_COUNT: usize = 25;

/// A histogram of the time of calls, in steps of 1, 2, 4 ... microseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Durations(pub [u64; DURATIONS_COUNT]);

impl Durations {
    /// The index of the step for a call that took `us` microseconds.
    pub fn place(us: u64) -> usize {
        let place = us.max(1).next_power_of_two().trailing_zeros() as usize;
        place.min(DURATIONS_COUNT - 1)
    }

    /// The number of all calls.
    pub fn count(&self) -> u64 {
        self.0.iter().sum()
    }

    /// The time that this many of a thousand calls did not exceed.
    pub fn percentile_us(&self, per_mille: u64) -> u64 {
        let mut steps = self.steps();
        steps
            .find(|&(_, calls)| calls * 1_000 >= self.count() * per_mille)
            .map_or(0, |(us, _)| us)
    }

    /// For each step that has calls: its upper bound in microseconds, and the number of calls up to that.
    pub fn steps(&self) -> impl Iterator<Item = (u64, u64)> {
        let mut sum = 0;
        let sums = (0..).zip(self.0).map(move |(place, count)| {
            sum += count;
            (1 << place, sum, count)
        });
        sums.filter(|&(.., count)| count > 0)
            .map(|(us, sum, _)| (us, sum))
    }
}

/// How long a core's replies have waited for confirmation by the replicas, and how many did so in vain.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ConfirmationCounts {
    pub(crate) durations: Durations,
    pub(crate) us: u64,
    pub(crate) failed_count: u64,
}

/// Counts by command: a dense array with 32 bytes a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Counters(Box<[CommandCounts; CommandId::COUNT]>);

impl Counters {
    /// All commands that were called or refused, with their counts.
    pub fn iter(&self) -> impl Iterator<Item = (CommandId, CommandCounts)> + use<'_> {
        let ids = COMMANDS.iter().map(|spec| spec.id);
        ids.zip(self.0.iter().copied())
            .filter(|(_, counts)| *counts != CommandCounts::default())
    }

    /// The number of executed commands.
    pub fn calls(&self) -> u64 {
        self.0.iter().map(|counts| counts.calls).sum()
    }

    /// Adds counts of one command.
    pub fn add_to(&mut self, id: CommandId, more: CommandCounts) {
        let counts = &mut self.0[id.index()];
        counts.calls += more.calls;
        counts.failed += more.failed;
        counts.rejected += more.rejected;
        counts.us += more.us;
    }
}

impl Default for Counters {
    fn default() -> Self {
        Self(Box::new([CommandCounts::default(); CommandId::COUNT]))
    }
}

#[cfg(test)]
mod tests {
    use fulmar_commands::table::CommandId;

    use super::{CommandCounts, Counters, DURATIONS_COUNT, Durations};

    #[test]
    fn counts_add_up_over_shards() {
        let mut sum = Counters::default();
        let counts = |calls, failed, rejected| CommandCounts {
            calls,
            failed,
            rejected,
            us: 0,
        };
        sum.add_to(CommandId::named("get"), counts(1, 0, 0));
        sum.add_to(CommandId::named("get"), counts(1, 1, 0));
        sum.add_to(CommandId::named("set"), counts(0, 0, 1));
        assert_eq!(sum.calls(), 2);
        assert!(sum.iter().eq([
            (CommandId::named("set"), counts(0, 0, 1)),
            (CommandId::named("get"), counts(2, 1, 0)),
        ]));
    }

    #[test]
    fn durations_are_told_by_powers_of_two() {
        let mut durations = Durations::default();
        for us in [0, 1, 2, 3, 4, 5, 1_000, u64::MAX >> 1] {
            durations.0[Durations::place(us)] += 1;
        }
        assert_eq!(
            (
                durations.count(),
                durations.percentile_us(500),
                durations.percentile_us(750)
            ),
            (8, 4, 8)
        );
        let steps: Vec<_> = durations.steps().collect();
        let last = 1 << (DURATIONS_COUNT - 1);
        assert_eq!(
            steps,
            [(1, 2), (2, 3), (4, 5), (8, 6), (1_024, 7), (last, 8)]
        );
    }
}
