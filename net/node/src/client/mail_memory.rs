//! The memory of all mailboxes together.
//!
//! One command can send any number of messages, as when it evicts thousands of keys that hundreds of clients track. Nothing may
//! be evicted for these meanwhile, since that would send more. So they get the free memory and a part of the fixed base.
//! Only those that outlast a turn are charged to the budget.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};

use fulmar_shard::{Account, Budget, Charge};

use crate::locks::lock;

/// A mailbox is not counted up to this size, so that a few messages touch no shared counter.
const UNCOUNTED_BYTES: usize = 512;
/// With this much beyond the limit, summaries replace further messages.
const SUMMARY_BYTES: usize = 2 << 20;
/// With this much, and more for each shard, clients are disconnected.
const BASE_BYTES: usize = 6 << 20;
const BASE_BYTES_PER_SHARD: usize = 3 << 20;

/// How much room there is for more messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Room {
    Ample,
    Short,
    None,
}

#[derive(Debug)]
pub(crate) struct MailMemory {
    budget: Arc<Budget>,
    bytes: AtomicUsize,
    charged_bytes: AtomicUsize,
    charge: Mutex<Charge>,
}

impl MailMemory {
    pub(super) fn new(budget: &Arc<Budget>) -> Arc<Self> {
        Arc::new(Self {
            budget: Arc::clone(budget),
            bytes: AtomicUsize::new(0),
            charged_bytes: AtomicUsize::new(0),
            charge: Mutex::new(Charge::new(Account::Connections, budget)),
        })
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes.load(Relaxed)
    }

    /// To be called at the end of a turn; true if the items may have to make room.
    #[inline]
    pub(crate) fn settle(&self) -> bool {
        let bytes = self.bytes.load(Relaxed).saturating_sub(SUMMARY_BYTES);
        let charged = self.charged_bytes.load(Relaxed);
        if bytes != charged {
            let mut charge = lock(&self.charge);
            charge.set(bytes);
            self.charged_bytes.store(bytes, Relaxed);
        }
        bytes > charged
    }

    /// What the mailboxes leave of their part of the fixed base.
    pub(crate) fn unused_base_bytes(&self) -> usize {
        self.base_bytes().saturating_sub(self.bytes())
    }

    fn base_bytes(&self) -> usize {
        BASE_BYTES + BASE_BYTES_PER_SHARD * self.budget.shards_count()
    }

    fn room(&self) -> Room {
        let bytes = self.bytes.load(Relaxed);
        let covered = (self.charged_bytes.load(Relaxed))
            .saturating_add_signed(self.budget.available())
            .min(self.budget.limit() / 2);
        match bytes.saturating_sub(covered) {
            ..SUMMARY_BYTES => Room::Ample,
            excess if excess < self.base_bytes() => Room::Short,
            _ => Room::None,
        }
    }
}

/// One mailbox's part of that memory. It is counted in steps.
#[derive(Debug, Default)]
pub(super) struct MailCharge {
    bytes: usize,
    counted: Option<(Arc<MailMemory>, usize)>,
}

impl MailCharge {
    /// Adds a message. The room is looked at only at each step.
    pub(super) fn add(&mut self, bytes: usize, all: &Arc<MailMemory>) -> Room {
        self.bytes += bytes;
        if self.bytes <= UNCOUNTED_BYTES + self.counted.as_ref().map_or(0, |one| one.1) {
            return Room::Ample;
        }
        let (_, counted) = self.counted.get_or_insert_with(|| (Arc::clone(all), 0));
        let ahead = self.bytes + (self.bytes / 8).max(UNCOUNTED_BYTES);
        all.bytes
            .fetch_add(ahead - std::mem::replace(counted, ahead), Relaxed);
        all.room()
    }
}

impl Drop for MailCharge {
    fn drop(&mut self) {
        if let Some((all, counted)) = &self.counted {
            all.bytes.fetch_sub(*counted, Relaxed);
        }
    }
}
