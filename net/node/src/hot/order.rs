//! A copy answers at once, while its client's earlier commands may still be on their way. Those on the same range must come first.

use fulmar_engine::Time;
use fulmar_shard::Bug;

use crate::wire::output::Output;

/// A client waits for its earlier commands at most once in this time.
const WAIT_GAP_MS: u64 = 20;

/// One client's commands that may be on their way to ranges with hot keys. Each number counts its replies up to such a command.
#[derive(Default)]
pub(crate) struct HotOrder {
    /// That of the list of hot keys by which its commands were noted.
    version: u64,
    to_any: u64,
    by_range: Vec<(u16, u64)>,
    is_waiting: bool,
    waits_from: Time,
}

impl HotOrder {
    /// To be called before each command that is checked or noted.
    pub(crate) fn catch_up(&mut self, version: u64, output: &Output) {
        if std::mem::replace(&mut self.version, version) != version {
            self.to_any = output.reserved_count();
        }
        self.by_range
            .retain(|&(_, count)| output.awaits_any_of_first(count));
    }

    /// The next command goes the usual way, to this range or to any.
    pub(crate) fn note(&mut self, range: Option<u16>, output: &Output) {
        let count = output.reserved_count() + 1;
        let Some(range) = range else {
            return self.to_any = count;
        };
        self.by_range.retain(|&(other, _)| other != range);
        self.by_range.push((range, count));
    }

    pub(crate) fn is_clear(&self, range: u16, output: &Output) -> bool {
        !output.awaits_any_of_first(self.to_any)
            && self.by_range.iter().all(|&(other, _)| other != range)
            || Bug::CopyOvertakes.is_on()
    }

    /// Whether a read should wait for its way to clear. If none ever did, each read of a busy client would bar the next from the copy.
    pub(crate) fn may_wait(&mut self, now: Time) -> bool {
        self.is_waiting |= now >= self.waits_from;
        if self.is_waiting {
            self.waits_from = Time(now.0 + WAIT_GAP_MS);
        }
        self.is_waiting
    }

    pub(crate) fn end_wait(&mut self) {
        self.is_waiting = false;
    }
}
