//! The memory of all mailboxes together.
//!
//! One command can send any number of messages, as when it evicts thousands of keys that hundreds of clients track. Nothing may
//! be evicted for these meanwhile, since that would send more. So they get the free memory and a part of the fixed base.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use fulmar_shard::Budget;

/// With this much beyond the free memory, summaries replace further messages.
const SUMMARY_BYTES: usize = 2 << 20;
/// With this much for each shard, clients are disconnected.
const BASE_BYTES_PER_SHARD: usize = 6 << 20;
const BASE_BYTES_MAX: usize = 24 << 20;
/// The last part of that is kept for small mailboxes, so that prompt clients don't pay for another one's backlog.
const SPARE_BYTES: usize = 1 << 20;
/// The length of a small mailbox: of messages that a summary can replace, and of others.
const SMALL_SUMMED_BYTES: usize = 8 << 10;
const SMALL_BYTES: usize = 256 << 10;
/// A mailbox with so few bytes takes another message in any case.
pub(super) const FEW_BYTES: usize = 512;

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

    /// Whether the messages that wait take a part of the fixed base that others may need.
    pub(crate) fn is_short(&self) -> bool {
        self.excess_bytes() >= SUMMARY_BYTES
    }

    /// How long a mailbox may be now to take another message.
    pub(super) fn mailbox_bytes_max(&self, has_summary: bool) -> usize {
        let base_bytes = (BASE_BYTES_PER_SHARD * self.budget.shards_count()).min(BASE_BYTES_MAX);
        match self.excess_bytes() {
            ..SUMMARY_BYTES => usize::MAX,
            excess if excess >= base_bytes => FEW_BYTES,
            _ if has_summary => SMALL_SUMMED_BYTES,
            excess if excess >= base_bytes - SPARE_BYTES => SMALL_BYTES,
            _ => usize::MAX,
        }
    }

    /// Whether there is room for a long message, which the budget counts among the buffers already.
    pub(super) fn fits_long(&self) -> bool {
        self.budget.fits_buffers(0) && self.budget.excess_bytes(self.bytes()) == 0
    }

    /// What the messages take beyond the free memory.
    fn excess_bytes(&self) -> usize {
        let free_bytes = self.budget.available().max(0).unsigned_abs();
        (self.bytes()).saturating_sub(free_bytes.min(self.budget.limit() / 2))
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
