//! The memory of all mailboxes together.
//!
//! One command can send any number of messages, as when it evicts thousands of keys that hundreds of clients track. Nothing may
//! be evicted for these meanwhile, since that would send more. So they get the free memory and a part of the fixed base.
//! Only those that their core does not deliver soon are charged to the budget.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};

use fulmar_engine::Time;
use fulmar_shard::{Account, Budget, Charge};

use crate::locks::lock;

/// With this much beyond the limit, summaries replace further messages.
const SUMMARY_BYTES: usize = 2 << 20;
/// With this much for each shard, clients are disconnected.
const BASE_BYTES_PER_SHARD: usize = 6 << 20;
const BASE_BYTES_MAX: usize = 24 << 20;
/// Messages that stay for so long are charged.
const LASTING_MS: u64 = 50;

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
    charged_bytes: AtomicUsize,
    lasting: Mutex<Lasting>,
}

#[derive(Debug)]
struct Lasting {
    charge: Charge,
    seen_at: Time,
    seen_bytes: usize,
}

impl MailMemory {
    pub(super) fn new(budget: &Arc<Budget>) -> Arc<Self> {
        Arc::new(Self {
            budget: Arc::clone(budget),
            bytes: AtomicUsize::new(0),
            charged_bytes: AtomicUsize::new(0),
            lasting: Mutex::new(Lasting {
                charge: Charge::new(Account::Connections, budget),
                seen_at: Time(0),
                seen_bytes: 0,
            }),
        })
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes.load(Relaxed)
    }

    /// Charges what was there a while ago too. Any core may call it, since the one that owes the delivery may be stalled.
    pub(crate) fn tick(&self, now: Time) {
        let mut lasting = lock(&self.lasting);
        if now.0 >= lasting.seen_at.0 + LASTING_MS {
            let bytes = self.bytes().saturating_sub(SUMMARY_BYTES);
            let charged = bytes.min(lasting.seen_bytes);
            lasting.charge.set(charged);
            self.charged_bytes.store(charged, Relaxed);
            (lasting.seen_at, lasting.seen_bytes) = (now, bytes);
        }
    }

    pub(super) fn charge(self: &Arc<Self>, bytes: usize) -> MailCharge {
        self.bytes.fetch_add(bytes, Relaxed);
        let all = Arc::clone(self);
        MailCharge { all, bytes }
    }

    pub(super) fn room(&self) -> Room {
        let bytes = self.bytes();
        if bytes < SUMMARY_BYTES {
            return Room::Ample;
        }
        let covered = (self.charged_bytes.load(Relaxed))
            .saturating_add_signed(self.budget.available())
            .min(self.budget.limit() / 2);
        let base_bytes = (BASE_BYTES_PER_SHARD * self.budget.shards_count()).min(BASE_BYTES_MAX);
        match bytes.saturating_sub(covered) {
            ..SUMMARY_BYTES => Room::Ample,
            excess if excess < base_bytes => Room::Short,
            _ => Room::None,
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
