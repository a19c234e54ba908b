//! Gives compression its time: what the core has to spare, and a small share when it has none.

use std::sync::atomic::Ordering::Relaxed;

use fulmar_engine::Effort;
use fulmar_shard::{Demand, Lesson};

use super::Dispatcher;
use super::time_slice::SLICE_US;
use super::waits::Wake;
use crate::host::{ConnectionId, Host};

/// An idle core looks for requests after this time, or after one string.
const IDLE_SLICE_US: u64 = 20;
/// A busy core compresses for this fraction of the time that it serves.
const BUSY_DIVISOR: u64 = 12;
const SYNC_DIVISOR: u64 = 2;
/// When it is urgent, it compresses this many times as long as it serves.
const URGENT_FACTOR: u64 = 8;
/// A thorough step delays a request by tens of microseconds. So these get this fraction of the time, unless none has come for so long.
const THOROUGH_DIVISOR: u64 = 8;
const QUIET_US: u64 = 500;
/// The longest sleep after which thorough steps catch up.
const SLEEP_US: u64 = 3_000;

/// Times are in microseconds.
#[derive(Default)]
pub(crate) struct CompressionPacer {
    /// The core must not sleep before it has called [`Dispatcher::compress`].
    pub(crate) is_due: bool,
    /// A count that each request changes, and when it last had.
    activity: (u64, u64),
    /// Since when work has been waiting.
    waiting_since: Option<u64>,
    /// By how much the last slice of a busy core was too long.
    overrun: u64,
    thorough_from: u64,
}

#[derive(Debug, PartialEq, Eq)]
enum Decision {
    /// With at most this effort, for so long.
    Work(Effort, u64),
    Serve,
    Sleep,
}

impl CompressionPacer {
    /// It is due at once, since writes check nothing before its first look.
    pub(super) fn new() -> Self {
        Self {
            is_due: true,
            ..Self::default()
        }
    }

    fn decide(&mut self, demand: Demand, activity: u64, now: u64) -> Decision {
        let is_idle = activity == self.activity.0;
        if !is_idle {
            self.activity = (activity, now);
        }
        let may_be_thorough = now >= self.thorough_from.min(self.activity.1 + QUIET_US);
        let waited = now.saturating_sub(*self.waiting_since.get_or_insert(now));
        let (effort, share) = match demand {
            Demand::Urgent => (Effort::Fast, waited * URGENT_FACTOR),
            Demand::Sync => (Effort::Thorough, waited / SYNC_DIVISOR),
            Demand::Polish | Demand::Normal if is_idle && may_be_thorough => (Effort::Thorough, 0),
            Demand::Normal => (Effort::Fast, waited / BUSY_DIVISOR),
            Demand::Polish if may_be_thorough && waited < QUIET_US => return Decision::Serve,
            Demand::Polish | Demand::Watch | Demand::None => {
                self.waiting_since = None;
                return Decision::Sleep;
            }
        };
        let share = share.saturating_sub(self.overrun);
        match is_idle || share >= IDLE_SLICE_US {
            true => Decision::Work(effort, share.clamp(IDLE_SLICE_US, SLICE_US)),
            false => Decision::Serve,
        }
    }

    /// A slice has ended at `end`, which may be later than planned.
    fn note_work(&mut self, effort: Effort, start: u64, planned: u64, end: u64) {
        let is_idle = start > self.activity.1;
        self.overrun = if is_idle {
            0
        } else {
            (end - start).saturating_sub(planned).min(SLICE_US)
        };
        self.waiting_since = Some(end);
        if effort == Effort::Thorough {
            self.thorough_from = self
                .thorough_from
                .clamp(start.saturating_sub(SLEEP_US), start)
                + (end - start) * THOROUGH_DIVISOR;
        }
    }
}

impl Dispatcher<'_> {
    /// Works on the core's own shard, if it is time for that.
    #[cold]
    pub(crate) fn compress(&mut self) {
        let (process, now) = (self.process, self.now());
        let mut tokens = self.tokens();
        self.compression.is_due = false;
        // Until then, writes that came before a stop may be waiting for it.
        if process.is_drained() {
            return;
        } else if !self.take_for_chore(self.own, &mut tokens) {
            (self.compression.waiting_since, self.compression.is_due) = (None, true);
            return;
        }
        let shard = tokens.shard(self.own);
        let (demand, stats, start) = (
            shard.compression_demand(now),
            shard.cache().stats(),
            process.host.clock_us(),
        );
        // Loading gives up time only for what would not fit otherwise.
        let demand = match process.snapshots.is_loading() && demand < Demand::Urgent {
            true => Demand::Watch,
            false => demand,
        };
        self.handle
            .holds_back_syncs
            .store(shard.holds_back_syncs(now), Relaxed);

        self.memory.set_holds_writers(shard.checks_writes());
        let activity =
            stats.hits + stats.misses + stats.sets + self.counters().received_bytes.get();
        let has_spare = process.budget.repay_deferred(shard);
        let decision = self.compression.decide(demand, activity, start);
        self.compression.is_due = has_spare || decision != Decision::Sleep;
        match decision {
            Decision::Work(effort, us) => {
                let effort = if demand == Demand::Sync {
                    effort
                } else {
                    effort.min(shard.affordable_effort())
                };
                let lesson =
                    shard.compress(effort, now, &mut || process.host.clock_us() < start + us);
                drop(tokens);
                lesson
                    .into_iter()
                    .for_each(|lesson| learn(lesson, &*process.host));
                self.compression
                    .note_work(effort, start, us, process.host.clock_us());
            }
            Decision::Sleep if demand > Demand::None => {
                self.wait(Wake::Compression, ConnectionId::NOBODY);
            }
            Decision::Sleep | Decision::Serve => {}
        }
    }
}

/// Trains dictionaries on another thread.
pub(super) fn learn(lesson: Lesson, host: &dyn Host) {
    if let Err(error) = host.in_background("learn", Box::new(|| lesson.learn())) {
        tracing::warn!("cannot start a thread to train compression dictionaries: {error}");
    }
}

#[cfg(test)]
mod tests {
    use super::{CompressionPacer, Decision, Demand};

    /// The percentages of a second that go to fast and thorough steps of 10 and 50 us, if a request of 10 us comes after each `gap`.
    fn shares(demand: Demand, gap: u64) -> [u64; 2] {
        let (mut pacer, mut spent, mut now, mut served_at) =
            (CompressionPacer::default(), [0; 2], 0, 0);
        while now < 1_000_000 {
            now += 1;
            if now >= served_at + gap {
                (now, served_at) = (now + 10, now + 10);
            }
            if let Decision::Work(effort, us) = pacer.decide(demand, served_at, now) {
                let taken = us.next_multiple_of([10, 50][effort as usize]);
                pacer.note_work(effort, now, us, now + taken);
                (now, spent[effort as usize]) = (now + taken, spent[effort as usize] + taken);
            }
        }
        spent.map(|us| us / 10_000)
    }

    #[test]
    fn a_busy_core_gives_little_unless_writes_would_fail() {
        assert!(matches!(shares(Demand::Normal, 0), [6..=8, 0]));
        assert_eq!(shares(Demand::Polish, 0), [0, 0]);
        assert!(matches!(shares(Demand::Sync, 0), [0, 25..=35]));
        assert!(matches!(shares(Demand::Urgent, 0), [80..=100, 0]));
    }

    #[test]
    fn thorough_steps_are_rare_between_requests() {
        assert!(matches!(shares(Demand::Normal, 200), [70..=90, 10..=13]));
        assert!(matches!(shares(Demand::Polish, 200), [0, 10..=13]));
        assert!(matches!(shares(Demand::Polish, 100_000), [0, 95..=100]));
    }
}
