//! What the cores share while they load a snapshot.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use fulmar_cluster::RangeSet;
use fulmar_engine::Time;
use fulmar_shard::snapshot::{Contents, Damage, Pass, Placed};
use fulmar_shard::{Budget, Now, Shard};

/// What the other streams need to catch up with one is at most this share of the free memory, or this of the limit.
const LEAD_FREE_DIVISOR: usize = 4;

const LEAD_LIMIT_DIVISOR: usize = 64;

/// What the cores share of one pass over the file.
pub(crate) struct Load {
    pub(crate) contents: Arc<Contents>,
    pub(crate) began: Time,
    pub(crate) read_bytes: AtomicU64,
    /// For each stream, the share of its items that is loaded, times the file's bytes. Keys are hashed, so items at
    /// equal positions are about equally old.
    positions: Box<[AtomicU64]>,
    /// The clock by which the shards compare the ages of their items.
    pub(crate) used_bytes: AtomicU64,
    pub(crate) reading_count: AtomicUsize,
    /// The rest of this pass would be in vain.
    pub(crate) is_abandoned: AtomicBool,
    /// Records were left out because their range is too old.
    pub(crate) has_outdated: AtomicBool,
    /// Keys that may not be evicted were left out, since the flash file is gone.
    pub(crate) lacks_protected: AtomicBool,
    pub(crate) damage: Mutex<Option<Damage>>,
    /// The ranges of which items were left out that other copies may have.
    pub(crate) incomplete: Mutex<RangeSet>,
}

impl Load {
    pub(crate) fn new(contents: Arc<Contents>, cores_count: usize, began: Time) -> Self {
        let (items, bytes) = (contents.summary.items_count(), contents.bytes_count());
        tracing::info!(items, bytes, "loading the snapshot");
        Self {
            positions: contents.streams().map(|_| AtomicU64::new(0)).collect(),
            contents,
            began,
            read_bytes: AtomicU64::new(0),
            used_bytes: AtomicU64::new(0),
            reading_count: AtomicUsize::new(cores_count),
            is_abandoned: AtomicBool::new(false),
            has_outdated: AtomicBool::new(false),
            lacks_protected: AtomicBool::new(false),
            damage: Mutex::new(None),
            incomplete: Mutex::default(),
        }
    }

    /// The bytes that were read, and those of the file.
    pub(crate) fn progress(&self) -> (u64, u64) {
        (
            self.read_bytes.load(Ordering::Relaxed),
            self.contents.bytes_count(),
        )
    }

    pub(crate) fn position(&self, stream: usize) -> u64 {
        self.positions[stream].load(Ordering::Relaxed)
    }

    pub(crate) fn set_position(&self, stream: usize, items_count: u64) {
        let all = self.contents.summary.streams[stream].items_count().max(1);
        let position = u128::from(items_count.min(all)) * u128::from(self.contents.bytes_count())
            / u128::from(all);
        self.positions[stream].store(position.try_into().unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    pub(crate) fn is_ahead(&self, stream: usize, budget: &Budget) -> bool {
        let slowest = (0..self.positions.len())
            .map(|one| self.position(one))
            .min();
        let free_bytes = budget.available().max(0).unsigned_abs();
        let lead_max = (free_bytes / LEAD_FREE_DIVISOR).max(budget.limit() / LEAD_LIMIT_DIVISOR);
        self.position(stream) > slowest.unwrap_or(0) + lead_max as u64
    }

    pub(crate) fn apply(&self, records: &[Placed<'_>], shard: &mut Shard, now: Now) {
        shard.observe_used_in_all(self.used_bytes.load(Ordering::Relaxed));
        let before = shard.cache().used_bytes_ever();
        shard.load(records, now);
        (self.used_bytes).fetch_add(shard.cache().used_bytes_ever() - before, Ordering::Relaxed);
        if shard.wanted_pass().is_some_and(|pass| pass != Pass::All) {
            self.is_abandoned.store(true, Ordering::Relaxed);
        }
    }
}
