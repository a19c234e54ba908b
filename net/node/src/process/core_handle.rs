//! What other threads see of a core: its inbox, its doorbell and its statistics.

use std::sync::atomic::{AtomicBool, AtomicI32, AtomicU32, AtomicU64, Ordering, fence};
use std::sync::{Arc, Mutex};

use crossbeam_channel::{Receiver, Sender, bounded};
use fulmar_shard::ShardStats;
use fulmar_shard::survey::Findings;

use super::command_counters::CommandCounters;
use crate::host::Descriptor;
use crate::locks::lock;
use crate::shards::message::{BATCHES_IN_FLIGHT_MAX, Message};
use crate::shards::split::Split;
use crate::shards::write_gate::WriteGate;
use crate::stats::counters::Counters;

/// A core as the others see it: its inbox, whether it sleeps, and its counters.
pub(crate) struct CoreHandle {
    inbox: Receiver<Message>,
    sender: Line<Sender<Message>>,
    asleep: Line<AtomicBool>,
    in_kernel: Line<AtomicBool>,
    /// There is work for the core outside of its inbox.
    is_notified: AtomicBool,
    /// Connections of the core are waiting for acknowledgements of followers.
    awaits_acks: AtomicBool,
    /// The load of the core at its last tick, in thousandths of the time.
    load: AtomicU32,
    /// Its reads from sockets during its last tick, corrected for connections that have moved since.
    reads: AtomicU64,
    doorbell: AtomicI32,
    /// Those with a part for its shard, and those of its clients that are over. A client has one at a time.
    pub(crate) splits: Mutex<Vec<Arc<Split>>>,
    pub(crate) gate: WriteGate,
    pub(crate) counters: Counters,
    pub(crate) commands: CommandCounters,
    /// The last published statistics of its shard.
    shard_stats: Mutex<ShardStats>,
    pub(crate) findings: Mutex<Findings>,
    pub(crate) confirmations: Mutex<crate::stats::commands::ConfirmationCounts>,
    pub(crate) comparison: Mutex<fulmar_engine::Comparison>,
    /// Its shard is making room for a full sync.
    pub(crate) holds_back_syncs: AtomicBool,
}

/// A value with cache lines of its own, because other cores use it.
#[repr(align(128))]
struct Line<T>(T);

impl CoreHandle {
    pub(super) fn new(cores_count: usize, shard_stats: ShardStats) -> Self {
        // There is room for all batches that can arrive, as requests or as replies.
        let batches_max = 2 * BATCHES_IN_FLIGHT_MAX * cores_count;
        let (sender, inbox) = bounded(batches_max);
        Self {
            inbox,
            sender: Line(sender),
            asleep: Line(AtomicBool::new(false)),
            in_kernel: Line(AtomicBool::new(true)),
            is_notified: AtomicBool::new(false),
            awaits_acks: AtomicBool::new(false),
            load: AtomicU32::new(0),
            reads: AtomicU64::new(0),
            doorbell: AtomicI32::new(-1),
            splits: Mutex::default(),
            gate: WriteGate::default(),
            counters: Counters::default(),
            commands: CommandCounters::default(),
            shard_stats: Mutex::new(shard_stats),
            findings: Mutex::default(),
            confirmations: Mutex::default(),
            comparison: Mutex::default(),
            holds_back_syncs: AtomicBool::new(false),
        }
    }

    /// The core's network is ready, so it can be woken by this descriptor.
    pub(crate) fn open(&self, doorbell: Descriptor) {
        self.doorbell.store(doorbell, Ordering::Release);
    }

    /// The core's network is about to close, and its shard is available to the others.
    pub(crate) fn close(&self) {
        self.set_in_kernel(true);
        self.doorbell.store(-1, Ordering::Release);
    }

    /// Sends a message; true if the core sleeps and this caller must wake it.
    pub(crate) fn send(&self, message: Message) -> bool {
        let sent = self.sender.0.try_send(message);
        assert!(sent.is_ok(), "an inbox has room for every batch in flight");
        self.must_be_rung()
    }

    /// Notifies the core of work outside of its inbox; true if the core sleeps and this caller must wake it.
    pub(crate) fn notify(&self) -> bool {
        self.is_notified.store(true, Ordering::Relaxed);
        self.must_be_rung()
    }

    /// Whether connections of the core are waiting for acknowledgements.
    pub(crate) fn awaits_acks(&self) -> bool {
        self.awaits_acks.load(Ordering::SeqCst)
    }

    /// Sets whether connections are waiting. This must come before the check that finds no acknowledgement.
    pub(crate) fn set_awaits_acks(&self, awaits: bool) {
        self.awaits_acks.store(awaits, Ordering::SeqCst);
    }

    pub(crate) fn load(&self) -> u32 {
        self.load.load(Ordering::Relaxed)
    }

    pub(crate) fn set_load(&self, load: u32) {
        self.load.store(load, Ordering::Relaxed);
    }

    pub(crate) fn reads(&self) -> u64 {
        self.reads.load(Ordering::Relaxed)
    }

    pub(crate) fn set_reads(&self, count: u64) {
        self.reads.store(count, Ordering::Relaxed);
    }

    fn must_be_rung(&self) -> bool {
        // Between adding the message and reading `asleep`; its counterpart is in `fall_asleep`.
        fence(Ordering::SeqCst);
        self.asleep.0.load(Ordering::Relaxed) && self.asleep.0.swap(false, Ordering::Relaxed)
    }

    /// The descriptor by which the core is woken, unless it has ended.
    pub(crate) fn doorbell(&self) -> Option<Descriptor> {
        let fd = self.doorbell.load(Ordering::Acquire);
        (fd >= 0).then_some(fd)
    }

    /// Announces that the core will sleep; false if there is a message or a notification, and it must not.
    pub(crate) fn fall_asleep(&self) -> bool {
        self.asleep.0.store(true, Ordering::Relaxed);
        // Between setting `asleep` and checking for messages.
        fence(Ordering::SeqCst);
        let was_notified = self.is_notified.load(Ordering::Relaxed);
        if self.inbox.is_empty() && !was_notified {
            return true;
        }
        if was_notified {
            self.is_notified.store(false, Ordering::Relaxed);
        }
        self.wake_up();
        false
    }

    #[inline]
    pub(crate) fn wake_up(&self) {
        // Other cores read this cache line, so a busy core does not write it.
        if self.asleep.0.load(Ordering::Relaxed) {
            self.asleep.0.store(false, Ordering::Relaxed);
        }
    }

    /// Publishes the statistics of the core's shard.
    pub(crate) fn publish(&self, stats: ShardStats) {
        *lock(&self.shard_stats) = stats;
    }

    /// The last published statistics of the core's shard, which are up to one tick old.
    pub(crate) fn shard_stats(&self) -> ShardStats {
        lock(&self.shard_stats).clone()
    }

    /// The leased bytes among them.
    pub(crate) fn leased_bytes(&self) -> u64 {
        lock(&self.shard_stats).engine.leased_bytes
    }

    /// Whether the core is in a system call or asleep, so that it does not need its shard.
    pub(crate) fn is_in_kernel(&self) -> bool {
        self.in_kernel.0.load(Ordering::Relaxed)
    }

    pub(crate) fn set_in_kernel(&self, is_in_kernel: bool) {
        self.in_kernel.0.store(is_in_kernel, Ordering::Relaxed);
    }

    /// Whether there is a message.
    #[inline]
    pub(crate) fn has_messages(&self) -> bool {
        !self.inbox.is_empty()
    }

    pub(crate) fn receive(&self) -> Option<Message> {
        // A vain attempt has a fence.
        self.has_messages().then(|| self.inbox.try_recv().ok())?
    }
}
