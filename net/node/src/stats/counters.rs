//! The counts of one thread, which all others may read.

use std::sync::atomic::{AtomicU64, Ordering};

/// The counters of a core. Only this core increases them, so a load and a store are enough.
#[derive(Default)]
#[repr(align(128))]
pub(crate) struct Counters {
    pub(crate) connections_accepted: Counter,
    pub(crate) connections_refused: Counter,
    pub(crate) received_bytes: Counter,
    pub(crate) sent_bytes: Counter,
    pub(crate) borrows: Counter,
    pub(crate) borrows_failed: Counter,
    pub(crate) split_commands: Counter,
    pub(crate) own_copy_reads: Counter,
    /// Increments that were combined in batches, and on their way to other nodes.
    pub(crate) combined_in_batches: Counter,
    pub(crate) forwards_combined: Counter,
    pub(crate) messages: Counter,
    pub(crate) commands_by_message: Counter,
    pub(crate) doorbells: Counter,
    pub(crate) turns: Counter,
    /// When its last turn began.
    pub(crate) turn_at: Counter,
    /// How often commands have had to wait for it.
    pub(crate) backlogs: Counter,
    /// Its long commands and scripts that have not ended.
    pub(crate) long_commands: Counter,
    /// How often commands have had to wait for replicas or for the network.
    pub(crate) hold_backs: Counter,
    /// A gauge of the control thread: 1 while it runs late, or members answer late.
    pub(crate) has_late_heartbeats: Counter,
    /// A gauge: 1 while its replicas lack values for which there is no memory.
    pub(crate) lacks_room: Counter,
    /// The merges that its shard has yet to send, and the keys that their primaries have not taken.
    pub(crate) merges: Counter,
    pub(crate) unmerged_keys: Counter,
    /// A gauge: how many of those merges wait for room at their primaries.
    pub(crate) merges_without_room: Counter,
    /// How often its shard had no room for a late key that may not be evicted.
    pub(crate) refused_merges: Counter,
    /// The progress of what its shard sends to others.
    pub(crate) full_syncs: Counter,
    pub(crate) sync_progress: Counter,
    pub(crate) merge_steps: Counter,
    pub(crate) buffers_exhausted: Counter,
    pub(crate) accepts_failed: Counter,
    pub(crate) delayed_commands: Counter,
    pub(crate) forwards_sent: Counter,
    pub(crate) forwards_retried: Counter,
    pub(crate) forwards_failed: Counter,
    /// A gauge: the number of copies of other nodes' hot keys.
    pub(crate) hot_copies: Counter,
    pub(crate) hot_copy_reads: Counter,
    /// A gauge: the memory of connections outside of the shards.
    pub(crate) connection_bytes: Counter,
}

impl Counters {
    /// Resets the counters to which CONFIG RESETSTAT applies. If the core is increasing one at the same time,
    /// its last increment may survive.
    pub(crate) fn reset(&self) {
        let counts = [
            &self.connections_accepted,
            &self.connections_refused,
            &self.received_bytes,
            &self.sent_bytes,
        ];
        counts.into_iter().for_each(|count| count.set(0));
    }
}

/// A number that one thread writes and all may read.
#[derive(Default)]
pub(crate) struct Counter(AtomicU64);

impl Counter {
    #[inline]
    pub(crate) fn add(&self, count: u64) {
        self.set(self.get().wrapping_add(count));
    }

    #[inline]
    pub(crate) fn set(&self, value: u64) {
        self.0.store(value, Ordering::Relaxed);
    }

    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}
