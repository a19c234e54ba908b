//! What the cores share while they write a snapshot.

use std::sync::Mutex;
use std::sync::OnceLock;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};

use fulmar_cluster::RangeSet;
use fulmar_engine::Time;
use fulmar_shard::snapshot::Occasion;
use fulmar_shard::{Budget, Charge};

use super::State;
use super::watchdog::Watchdog;
use crate::flash::SnapshotSync;
use crate::host::NewSnapshot;
use crate::locks::lock;

/// The share of the memory limit that is kept for what waits for the disk, and its bound.
const BACKLOG_DIVISOR: usize = 64;

const BACKLOG_BYTES_MAX: usize = 4 << 20;

/// No failure: it begins again, since its plain strings would not fit the memory that they came from.
pub(crate) const OUTGROWN: &str = "compression has begun";

/// The occasion, the time and the number of items of a whole file; or why it was given up.
pub(crate) type Ending = Result<(Occasion, u64, u64), &'static str>;

/// A snapshot that is being written.
pub(crate) struct Attempt {
    pub(crate) id: u64,
    pub(crate) format: fulmar_shard::snapshot::Format,
    pub(crate) file: Box<dyn NewSnapshot>,
    pub(crate) began: Time,
    /// It is complete, and takes its place once this is over.
    pub(crate) flash_sync: Mutex<Option<SnapshotSync>>,
    pub(crate) bytes_count: Mutex<u64>,
    /// The cores that have not caught up yet for the first time. Until then the others wait: they would only write
    /// the same keys again and again.
    pub(crate) behind_count: AtomicUsize,
    /// What the cores have appended since the backlog was last short.
    pub(crate) overrun_bytes: AtomicUsize,
    pub(crate) are_caught_up: Box<[AtomicBool]>,
    pub(crate) is_closed: AtomicBool,
    pub(crate) ending: Mutex<Option<Ending>>,
    pub(crate) memory: Mutex<Charge>,
    /// The shards' count of changes at its end.
    pub(crate) changes_count: AtomicU64,
    /// The ranges of which it has copies, from its end on.
    pub(crate) ranges: OnceLock<RangeSet>,
    pub(crate) watchdog: Mutex<Watchdog>,
}

pub(crate) fn backlog_bytes_kept(budget: &Budget) -> usize {
    (budget.limit() / BACKLOG_DIVISOR).min(BACKLOG_BYTES_MAX)
}

impl Attempt {
    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed.load(Relaxed)
    }

    pub(crate) fn is_outgrown(&self) -> bool {
        *lock(&self.ending) == Some(Err(OUTGROWN))
    }

    /// Returns their offset in the file.
    pub(crate) fn append(&self, bytes: Vec<u8>) -> u64 {
        let mut bytes_count = lock(&self.bytes_count);
        let offset = *bytes_count;
        *bytes_count += bytes.len() as u64;
        self.file.append(bytes);
        offset
    }

    pub(crate) fn bytes_count(&self) -> u64 {
        *lock(&self.bytes_count)
    }

    pub(crate) fn close(&self, ending: Ending) {
        if !self.is_closed.swap(true, Relaxed) {
            *lock(&self.ending) = Some(ending);
            if lock(&self.flash_sync).is_none() {
                self.file.close(ending.is_ok());
            }
        }
    }

    /// Whether more items may be visited. Half of the backlog is for the blocks that the cores are filling.
    pub(crate) fn has_room(&self, budget: &Budget) -> bool {
        // A file that is longer than the memory is racing with writes, and needs the disk's full speed.
        let bytes_max = match self.bytes_count() > budget.limit() as u64 {
            true => BACKLOG_BYTES_MAX,
            false => backlog_bytes_kept(budget),
        };
        self.file.backlog_bytes() <= bytes_max / 2
    }

    pub(crate) fn is_stalled(&self, budget: &Budget, now: Time) -> bool {
        let appended_bytes = self.bytes_count();
        let backlog_bytes = self.file.backlog_bytes();
        let is_waiting = !self.has_room(budget) || self.is_closed();
        let written_bytes = appended_bytes.saturating_sub(backlog_bytes as u64);
        lock(&self.watchdog).look(written_bytes, is_waiting, now)
    }
}

/// Allows new attempts once the disk has answered. A file that was whole has then taken the old one's place after all.
pub(super) fn release_stalled(state: &mut State) {
    if let Some(attempt) = &state.stalled
        && let Some(outcome) = attempt.file.take_outcome()
    {
        tracing::info!("the disk of --snapshot-dir is responding again");
        if outcome.is_ok() && matches!(*lock(&attempt.ending), Some(Ok(_))) {
            state.replaceable = Some(attempt.id);
        }
        state.stalled = None;
    }
}
