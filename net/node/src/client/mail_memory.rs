//! The memory of all mailboxes together.
//!
//! One command can send any number of messages, as when it evicts thousands of keys that hundreds of clients track. Nothing may
//! be evicted for these meanwhile, since that would send more. So they get the free memory and a part of the fixed base.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use fulmar_shard::Budget;

/// With this much beyond the limit, summaries replace further messages.
const SUMMARY_BYTES: usize = 2 << 20;
/// With this much for each shard, clients are disconnected.
const BASE_BYTES_PER_SHARD: usize = 6 << 20;
const BASE_BYTES_MAX: usize = 24 << 20;

/// How much room there is for more messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Room {
    Ample,
    Short,
    None,
}

#[derive(Debug)]
pub(crate) struct MailMemory {
    pub(super) budget: Arc<Budget>,
    bytes: AtomicUsize,
}

impl MailMemory {
    pub(super) fn new(budget: &Arc<Budget>) -> Arc<Self> {
        Arc::new(Self {
            budget: Arc::clone(budget),
            bytes: AtomicUsize::new(0),
        })
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes.load(Relaxed)
    }

    pub(super) fn charge(self: &Arc<Self>, bytes: usize) -> MailCharge {
        self.bytes.fetch_add(bytes, Relaxed);
        let all = Arc::clone(self);
        MailCharge { all, bytes }
    }

    /// The room for short messages.
    pub(super) fn room(&self) -> Room {
        let bytes = self.bytes();
        if bytes < SUMMARY_BYTES {
            return Room::Ample;
        }
        let free_bytes =
            (self.budget.available().max(0).unsigned_abs()).min(self.budget.limit() / 2);
        let base_bytes = (BASE_BYTES_PER_SHARD * self.budget.shards_count()).min(BASE_BYTES_MAX);
        match bytes.saturating_sub(free_bytes) {
            ..SUMMARY_BYTES => Room::Ample,
            excess if excess < base_bytes => Room::Short,
            _ => Room::None,
        }
    }

    /// Whether the messages that wait take a part of the fixed base that others may need.
    pub(crate) fn is_short(&self) -> bool {
        self.room() != Room::Ample
    }

    /// The room for a long one, which the budget counts among the buffers already.
    pub(super) fn room_for_long(&self) -> Room {
        match self.budget.fits_buffers(0) && self.budget.excess_bytes(self.bytes()) == 0 {
            true => self.room(),
            false => Room::None,
        }
    }
}

/// A part of that memory, which is counted until this is dropped.
#[derive(Debug)]
pub(super) struct MailCharge {
    all: Arc<MailMemory>,
    bytes: usize,
}

impl Drop for MailCharge {
    fn drop(&mut self) {
        self.all.bytes.fetch_sub(self.bytes, Relaxed);
    }
}
