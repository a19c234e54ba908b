//! Makes the file durable: before a snapshot that points into it, and before a region of such a snapshot is written again.

use std::sync::Arc;
use std::sync::atomic::Ordering::{AcqRel, Acquire, Release};

use fulmar_engine::Time;
use fulmar_engine::flash::Unwritten;

use super::{FlashFile, PAUSE_MS, Trouble};
use crate::host::Host;
use crate::locks::lock;

/// How long a snapshot waits for the segments, and in all. A failing flash disk must not cost the keys in memory.
const WRITES_MS_MAX: u64 = 10_000;
const WAIT_MS_MAX: u64 = 20_000;

/// What a complete snapshot waits for.
pub(crate) struct SnapshotSync {
    since: Time,
    segments: Vec<Unwritten>,
    revision: Option<u64>,
}

impl FlashFile {
    /// A snapshot has all stubs, and these are the records that the disk lacks.
    pub(crate) fn begin_sync(&self, segments: Vec<Unwritten>, now: Time) -> SnapshotSync {
        self.tier.log.note_snapshot();
        SnapshotSync {
            since: now,
            segments,
            revision: None,
        }
    }

    /// True once the snapshot may take its place.
    pub(crate) fn continue_sync(&self, sync: &mut SnapshotSync, now: Time) -> bool {
        let (log, ms) = (&self.tier.log, now.0 - sync.since.0);
        let is_written = sync.segments.iter().all(Unwritten::is_over);
        if ms < WRITES_MS_MAX && !is_written {
            return false;
        }
        let is_synced = log.is_synced(*sync.revision.get_or_insert_with(|| log.request_sync()));
        let is_over = is_synced
            || ms >= WAIT_MS_MAX
            || ms >= 2 * PAUSE_MS && now < lock(&self.state).paused_until;
        if is_over && !(is_synced && is_written) {
            self.warn(
                Trouble::NoSync,
                "it could not be synced, so the snapshot may lack its values",
                now,
            );
        }
        is_over
    }

    /// Gets the snapshots that a file with a new length needs. To be called once a tick.
    /// `request` asks for one, and is false if there are none.
    pub(crate) fn finish_resizing(&self, request: impl Fn() -> bool, now: Time) {
        let log = &self.tier.log;
        // After another change of size, the header would tell less exactly which records of the last snapshot were overwritten.
        if self.is_resized.swap(false, AcqRel) {
            request();
        }
        // It is cut only when no snapshot points behind its end.
        if log.awaits_snapshot()
            && self.cuts_until_ms.swap(now.0 + WAIT_MS_MAX, AcqRel) == 0
            && !request()
        {
            log.note_snapshot();
            log.note_snapshot_saved();
        }
    }

    /// Whether reads may be waiting for the file to be cut, which is no fault of the disk.
    pub(super) fn is_being_cut(&self, now: Time) -> bool {
        now.0 < self.cuts_until_ms.load(Acquire) && self.is_syncing.load(Acquire)
    }

    /// Starts a sync if one is needed. It blocks, so it gets a thread.
    #[inline]
    pub(crate) fn sync_if_due(self: &Arc<Self>, host: &Arc<dyn Host>, now: Time) {
        if !self.tier.log.needs_sync()
            || now < lock(&self.state).paused_until
            || self.is_syncing.swap(true, AcqRel)
        {
            return;
        }
        let (file, own_host) = (Arc::clone(self), Arc::clone(host));
        let job = move || {
            file.end_sync(
                file.tier.log.sync(|header| own_host.sync_flash(header)),
                Time(own_host.boot_ms()),
            );
        };
        if let Err(error) = host.in_background("flash-sync", Box::new(job)) {
            self.end_sync(Err(error), now);
        }
    }

    fn end_sync(&self, result: std::io::Result<()>, now: Time) {
        if let Err(error) = result {
            lock(&self.state).counts.failed_writes += 1;
            self.pause_writes(&error, now);
        }
        self.is_syncing.store(false, Release);
    }
}
