//! Decides which full sync of a core runs, and how fast.

use crate::replication::RemoteCore;
use crate::replication::limits::SYNC_BURST_MS;
use crate::{Range, Time};

/// The right to send a full sync. Each core runs one at a time. A token bucket limits its speed; one entry may
/// overdraw it.
#[derive(Debug, Default)]
pub(in crate::replication) struct SyncPermit {
    pub(in crate::replication) holder: Option<(RemoteCore, Range)>,
    /// Number of the last sync begun.
    pub(in crate::replication) last: u64,
    /// The bytes that all syncs have sent, plus the steps that found their ages.
    pub(in crate::replication) progress: u64,
    per_second: u64,
    bytes: i64,
    filled_at: Time,
    /// The sync waits until some of it is acknowledged.
    waits_for_window: bool,
}

impl SyncPermit {
    /// When a running sync can go on; `None` if it can now, or if none runs.
    pub(in crate::replication) fn resumes_at(&self) -> Option<Time> {
        let missing = 1_u64.saturating_add_signed(self.bytes.saturating_neg());
        let is_paused = self.holder.is_some() && !self.may_send() && !self.waits_for_window;
        is_paused.then(|| {
            let ms = missing.saturating_mul(1_000) / self.per_second.max(1);
            self.filled_at.plus_ms(ms + 1)
        })
    }

    /// Notes whether the follower at `core` has room for more of a sync.
    pub(super) fn note_window(&mut self, core: RemoteCore, has_room: bool) {
        if self.holder.is_some_and(|(holder, _)| holder == core) {
            self.waits_for_window = !has_room;
        }
    }

    /// Fills the bucket.
    pub(super) fn fill(&mut self, per_second: u64, now: Time) {
        let ms = now.ms_since(self.filled_at).min(SYNC_BURST_MS);
        let bytes_in = |ms: u64| {
            let bytes = u128::from(per_second) * u128::from(ms) / 1_000;
            i64::try_from(bytes).unwrap_or(i64::MAX)
        };
        (self.filled_at, self.per_second) = (now, per_second);
        let most = bytes_in(SYNC_BURST_MS).max(1);
        self.bytes = self.bytes.saturating_add(bytes_in(ms)).min(most);
        if per_second == u64::MAX {
            self.bytes = i64::MAX;
        }
    }

    pub(super) fn may_send(&self) -> bool {
        self.bytes > 0
    }

    /// How much a sync may send now.
    pub(super) fn bytes_left(&self) -> usize {
        usize::try_from(self.bytes).unwrap_or(0)
    }

    /// Notes that `bytes` bytes of a sync were sent.
    pub(super) fn note_progress(&mut self, bytes: usize) {
        self.progress += bytes as u64;
    }

    /// The same for bytes that count towards the pace.
    pub(super) fn spend(&mut self, bytes: usize) {
        self.note_progress(bytes);
        self.bytes = self.bytes.saturating_sub_unsigned(bytes as u64);
    }
}
