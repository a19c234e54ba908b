//! The clients with tracking whose commands are being executed. Shards that report a change don't know who made it.
//!
//! Each entry is written only by its core, or by the holder of its shard's token.

use std::sync::atomic::{AtomicU64, Ordering};

use fulmar_cluster::ShardIndex;
use fulmar_shard::ShardMask;

/// A client that uses tracking.
#[derive(Clone, Copy)]
pub(crate) struct TrackingClient {
    /// Never 0.
    pub(super) id: u64,
    /// It must be informed when a key changes that the command reads.
    pub(super) keeps_values: bool,
}

/// Who executes, by core and by shard.
pub(crate) struct Executors(Box<[Entry]>);

/// Both are 0 while no client with tracking executes.
#[derive(Default)]
#[repr(align(128))]
struct Entry {
    /// The id of the core's client, and `keeps_values` in the lowest bit.
    on_core: AtomicU64,
    /// The id of the client for which the shard is held.
    on_shard: AtomicU64,
}

/// Exists while a command is executed.
pub(crate) struct Executing<'n> {
    executors: &'n Executors,
    core: usize,
    shards: ShardMask,
}

impl Executors {
    pub(super) fn new(cores: u16) -> Self {
        Self((0..cores).map(|_| Entry::default()).collect())
    }

    /// Until the result is dropped, all that `core` executes counts as the client's. `shards` must be held so long.
    pub(crate) fn begin(
        &self,
        client: TrackingClient,
        core: usize,
        shards: ShardMask,
    ) -> Executing<'_> {
        self.set(core, client);
        self.set_shards(&shards, client.id);
        Executing {
            executors: self,
            core,
            shards,
        }
    }

    /// The core's client has changed its choice inside a transaction.
    pub(crate) fn set_keeps_values(&self, core: usize, keeps_values: bool) {
        if let Some(TrackingClient { id, .. }) = self.client(core) {
            self.set(core, TrackingClient { id, keeps_values });
        }
    }

    #[inline]
    pub(crate) fn client(&self, core: usize) -> Option<TrackingClient> {
        let bits = self.0[core].on_core.load(Ordering::Relaxed);
        (bits != 0).then_some(TrackingClient {
            id: bits >> 1,
            keeps_values: bits & 1 == 1,
        })
    }

    /// The client for which a shard is held.
    pub(super) fn writer(&self, shard: ShardIndex) -> Option<u64> {
        let id = self.0[shard.index()].on_shard.load(Ordering::Relaxed);
        (id != 0).then_some(id)
    }

    fn set(&self, core: usize, client: TrackingClient) {
        let bits = client.id << 1 | u64::from(client.keeps_values);
        self.0[core].on_core.store(bits, Ordering::Relaxed);
    }

    fn set_shards(&self, shards: &ShardMask, id: u64) {
        for shard in shards.iter() {
            self.0[shard.index()].on_shard.store(id, Ordering::Relaxed);
        }
    }
}

impl Drop for Executing<'_> {
    fn drop(&mut self) {
        (self.executors.0[self.core].on_core).store(0, Ordering::Relaxed);
        self.executors.set_shards(&self.shards, 0);
    }
}
