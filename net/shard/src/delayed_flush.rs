//! memcached's `flush_all` with a delay. Each `flush_all` replaces the one before, also on a node that was away.

use fulmar_cluster::replication::{Replication, Role};
use fulmar_cluster::{FormatLevel, Range};
use fulmar_engine::{Database, Time};

use crate::hot_keys::Written;
use crate::{Change, Now, Shard};

/// Nodes execute one command, and later its flush, at most this far apart.
const SPREAD_MS: u64 = 1_000;
/// A flush waits for a tick and for leases, and must not delete what is written after its time. So it begins this early.
/// memcached's begins one to two seconds early.
pub(crate) const EARLY_MS: u64 = 400;
/// A node that flushes this late has stalled, so others may have flushed in its place.
const LATE_MS: u64 = 500;
/// A replica waits this long for its sole primary's flush, to do it itself if it is promoted meanwhile.
/// It waits longer while no later write arrives, as in an outage.
const AWAITED_MS: u64 = 10_000;

/// What is known of the last `flush_all`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DelayedFlush {
    /// When it was asked for; 0 if there has been none.
    pub asked_unix_ms: u64,
    /// When it takes effect, unless it has.
    pub at: Option<Time>,
}

impl DelayedFlush {
    /// Replaces it by a client's.
    pub(crate) fn ask(&mut self, at: Option<Time>, now: Now) {
        let asked_unix_ms = self
            .asked_unix_ms
            .saturating_add(1)
            .max(now.unix_ms.max(0).cast_unsigned());
        *self = Self { asked_unix_ms, at };
    }

    /// Replaces it by another node's, if that is newer.
    pub fn merge(&mut self, other: Self, now: Now) {
        let Some(newer_ms @ 1..) = other.asked_unix_ms.checked_sub(self.asked_unix_ms) else {
            return;
        };
        self.asked_unix_ms = other.asked_unix_ms;
        self.at = match (self.at, other.at) {
            // The same flush, which only one of the two has done so far.
            (Some(own), None) if self.is_imminent(now.time) => Some(own),
            (None, Some(_)) if other.is_imminent(now.time) && newer_ms < SPREAD_MS => None,
            (_, at) => at,
        };
    }

    /// Like [`merge`](Self::merge), for a follower that hears from its sole primary.
    pub fn follow(&mut self, primary: Self) {
        if (primary.asked_unix_ms, primary.at.is_none()) > (self.asked_unix_ms, self.at.is_none()) {
            *self = primary;
        }
    }

    pub(crate) fn is_due(self, now: Time) -> bool {
        self.at.is_some_and(|at| at <= now)
    }

    /// Whether another node may do it before long, or has done it.
    pub(crate) fn is_imminent(self, now: Time) -> bool {
        self.is_due(Time(now.0 + SPREAD_MS))
    }

    /// True once, when its time has come.
    pub(crate) fn take_due(&mut self, now: Now) -> bool {
        self.is_due(now.time) && self.at.take().is_some()
    }

    /// For another node, whose clocks differ: when it was asked for, and perhaps the milliseconds that are left.
    pub fn encode(self, now: Now) -> Vec<u8> {
        let left_ms = self.at.map(|at| at.0.saturating_sub(now.time.0));
        let numbers = [self.asked_unix_ms].into_iter().chain(left_ms);
        numbers.flat_map(u64::to_le_bytes).collect()
    }

    /// See [`encode`](Self::encode).
    pub fn decode(bytes: &[u8], now: Now) -> Option<Self> {
        let mut numbers = bytes.as_chunks().0.iter().copied().map(u64::from_le_bytes);
        Some(Self {
            asked_unix_ms: numbers.next()?,
            at: numbers.next().map(|ms| Time(now.time.0.saturating_add(ms))),
        })
    }
}

impl Shard {
    /// Executes the delayed flush, if its time has come and nothing is in its way.
    pub(crate) fn flush_if_due(&mut self, now: Now) {
        let Some(at) = self.delayed_flush.at.filter(|&at| at <= now.time) else {
            return;
        };
        let late_ms = now.time.0 - at.0;
        let whole = self.replication().filter(|one| one.is_whole());
        // The primary's flush can arrive before its news.
        let is_done = (whole.and_then(Replication::followed_flush_at))
            .is_some_and(|done| done.0 + SPREAD_MS >= at.0);
        if is_done || self.has_other_primary() {
            let may_succeed = |one: &Replication| {
                one.format_level() >= FormatLevel::DATED_NEWS
                    && Range::all().any(|range| one.role(range) == Role::Replica)
            };
            let has_later_writes = (whole.and_then(Replication::followed_write_at))
                .is_some_and(|written| written.0 > at.0 + SPREAD_MS);
            if is_done
                || late_ms > AWAITED_MS && has_later_writes
                || !whole.is_some_and(may_succeed)
            {
                self.delayed_flush.at = None;
            }
            return;
        }
        let may_write = self.can_write_all() && self.reservations.is_empty() && !self.has_locks();
        if may_write && self.revoke_leases(Written::All, now.time) {
            self.delayed_flush.at = None;
            self.begin_command(now);
            if late_ms > LATE_MS {
                self.expect_repeated_flush();
            }
            self.flush(Some(Database::FIRST), now);
            self.emit(|| Change::AllShards, now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{DelayedFlush, Now, Time};

    fn now(ms: u64) -> Now {
        let (time, unix_ms) = (Time(ms), 1_000_000 + ms.cast_signed());
        Now { time, unix_ms }
    }

    fn asked(ms: u64, at: Option<u64>) -> DelayedFlush {
        let mut flush = DelayedFlush::default();
        flush.ask(at.map(Time), now(ms));
        flush
    }

    #[test]
    fn the_newer_one_wins_and_each_takes_effect_once() {
        for (own, other, expected) in [
            (DelayedFlush::default(), asked(1, Some(9_000)), Some(9_000)),
            (asked(1, Some(9_000)), asked(2, Some(8_000)), Some(8_000)),
            (asked(1, Some(9_000)), asked(2, None), None),
            (asked(2, None), asked(1, Some(9_000)), None),
            (asked(1, Some(5_050)), asked(2, None), Some(5_050)),
            (asked(1, None), asked(2, Some(5_050)), None),
            (asked(1, None), asked(3_000, Some(5_050)), Some(5_050)),
        ] {
            let (mut merged, now) = (own, now(5_000));
            merged.merge(
                DelayedFlush::decode(&other.encode(now), now).expect("whole"),
                now,
            );
            assert_eq!(merged.at, expected.map(Time), "{own:?} and {other:?}");
        }
    }
}
