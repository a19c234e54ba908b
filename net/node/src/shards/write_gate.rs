//! Holds a shard's writers back while its replicas lag, so that a failover loses only the last moments.
//!
//! The shard's own core sets the gate in each turn. Any core reads it without the token.

use std::sync::Mutex;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU64};

use fulmar_cluster::replication::{Backlog, LogOffset};
use fulmar_cluster::{Range, RangeSet, Time};

use crate::locks::lock;

/// A core that has not set its gate for two ticks has not replicated either.
const STALE_MS: u64 = 200;

#[derive(Default)]
#[repr(align(128))]
pub(crate) struct WriteGate {
    set_at: AtomicU64,
    is_lagging: AtomicBool,
    lagging: Mutex<Option<RangeSet>>,
    saved: AtomicU64,
}

impl WriteGate {
    /// Returns true if that has opened it.
    #[inline]
    pub(crate) fn set(&self, backlog: &Backlog, last_large_write: LogOffset, now: Time) -> bool {
        // Other cores read this cache line for each write, so it is written only when it has to be.
        if self.set_at.load(Relaxed) != now.0 {
            self.set_at.store(now.0, Relaxed);
        }
        if !self.is_saved(last_large_write) {
            self.saved.fetch_max(backlog.first_unsaved.0, Relaxed);
        }
        let was_lagging = self.is_lagging();
        if was_lagging || backlog.lagging.is_some() {
            lock(&self.lagging).clone_from(&backlog.lagging);
            self.is_lagging.store(backlog.lagging.is_some(), Release);
        }
        was_lagging && backlog.lagging.is_none()
    }

    /// Holds writers back until the shard's own core has set the gate again.
    pub(crate) fn mark_stale(&self) {
        self.set_at.store(0, Relaxed);
    }

    #[inline]
    pub(crate) fn is_stale(&self, now: Time) -> bool {
        now.0 > self.set_at.load(Relaxed) + STALE_MS
    }

    #[inline]
    pub(crate) fn is_lagging(&self) -> bool {
        self.is_lagging.load(Acquire)
    }

    /// Whether a write to this range, or without one to any range, waits for a replica.
    #[inline]
    pub(crate) fn holds_back(&self, range: Option<Range>) -> bool {
        self.is_lagging() && range.is_none_or(|range| self.lags_in(range))
    }

    #[cold]
    fn lags_in(&self, range: Range) -> bool {
        lock(&self.lagging)
            .as_ref()
            .is_some_and(|all| all.contains(range))
    }

    /// Whether the replicas have the large write that ends at this place in the log, or are no longer waited for.
    pub(crate) fn is_saved(&self, write: LogOffset) -> bool {
        self.saved.load(Relaxed) >= write.0
    }
}
