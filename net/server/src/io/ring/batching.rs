//! Lets a busy core sleep until several requests have come. Pure.
//!
//! A core that is faster than its clients is woken for every second request, which is a fifth of its work. So under load
//! it waits a little for more. Only a small part of its active clients are ever kept waiting, since the others would
//! have nothing to do; and none at all while the load is low.

use std::time::Duration;

use fulmar_node::host::ConnectionId;

/// After this time, one completion is enough.
pub(super) const WAIT_US_MAX: u32 = 80;
/// The decision is made again after this many reads.
const READS_PER_DECISION: u32 = 512;
/// It waits for this fraction of the active connections, which adds half of that to their round trips.
const CONNECTIONS_DIVISOR: u32 = 6;
/// The percentages of the CPU at which it begins and ends. They differ since it saves CPU.
const BEGIN_PERCENT: u128 = 60;
const END_PERCENT: u128 = 45;
/// It also ends after this many waits in a row that have brought a single read.
const VAIN_WAITS_MAX: u32 = 3;

/// The time since some fixed moment, and how much of it the thread has run.
#[derive(Clone, Copy, Default)]
pub(super) struct Times {
    pub(super) passed: Duration,
    pub(super) running: Duration,
}

#[derive(Default)]
pub(super) struct Batching {
    /// How many completions to wait for; 0 or 1: any.
    wanted: u32,
    vain_waits: u32,
    decided_at: Times,
    /// The reads since then, and a bit for each of their connections.
    reads_count: u32,
    connections: u128,
    /// The number of reads when the last wait began.
    reads_at_wait: u32,
}

impl Batching {
    #[inline]
    pub(super) fn note_read(&mut self, id: ConnectionId) {
        self.reads_count = self.reads_count.saturating_add(1);
        self.connections |= 1 << (id.index() % 128);
    }

    /// The number of completions that the next sleep waits for, for at most [`WAIT_US_MAX`].
    pub(super) fn wanted(&mut self, now: impl FnOnce() -> Times) -> u32 {
        let was_vain = self.reads_count - self.reads_at_wait <= 1;
        self.vain_waits = if was_vain {
            self.vain_waits.saturating_add(1)
        } else {
            0
        };
        if self.reads_count >= READS_PER_DECISION {
            self.decide(now());
        } else if self.vain_waits >= VAIN_WAITS_MAX {
            self.wanted = 0;
        }
        self.reads_at_wait = self.reads_count;
        self.wanted.max(1)
    }

    fn decide(&mut self, now: Times) {
        let passed = now.passed.saturating_sub(self.decided_at.passed).as_nanos();
        let running = now
            .running
            .saturating_sub(self.decided_at.running)
            .as_nanos();
        let percent_min = if self.wanted > 1 {
            END_PERCENT
        } else {
            BEGIN_PERCENT
        };
        let is_busy = running * 100 >= passed * percent_min;
        *self = Self {
            wanted: u32::from(is_busy) * self.connections.count_ones() / CONNECTIONS_DIVISOR,
            decided_at: now,
            ..Self::default()
        };
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use fulmar_node::host::ConnectionId;

    use super::{Batching, READS_PER_DECISION, Times};

    /// What is wanted after a period in which that many connections kept the core busy for this percentage.
    fn after(batching: &mut Batching, connections_count: u32, percent: u64) -> u32 {
        for read in 0..READS_PER_DECISION {
            batching.note_read(ConnectionId::new(read % connections_count, 0));
        }
        let Times { passed, running } = batching.decided_at;
        batching.wanted(|| Times {
            passed: passed + Duration::from_millis(100),
            running: running + Duration::from_millis(percent),
        })
    }

    #[test]
    fn only_a_busy_core_with_many_clients_waits() {
        let batching = &mut Batching::default();
        assert_eq!(after(batching, 50, 55), 1);
        assert_eq!(after(batching, 11, 100), 1);
        assert_eq!(after(batching, 50, 70), 8);
        assert_eq!(after(batching, 50, 55), 8, "it has saved that much");
        assert_eq!(after(batching, 500, 100), 21);
        assert_eq!(after(batching, 50, 40), 1);
    }

    #[test]
    fn it_ends_at_once_when_the_load_does() {
        let batching = &mut Batching::default();
        assert_eq!(after(batching, 50, 70), 8);
        let wanted = [0; 4].map(|index| {
            batching.note_read(ConnectionId::new(index, 0));
            batching.wanted(|| unreachable!("nothing is decided"))
        });
        assert_eq!(wanted, [8, 8, 1, 1]);
    }
}
