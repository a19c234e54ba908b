//! The memory that a core's connections use outside of the shards. It counts towards the memory limit.

use fulmar_cluster::ShardIndex;

use crate::process::Process;
use crate::shards::token::Tokens;

/// The shards are informed at once when the memory has changed by this much.
const RESERVED_STEP_BYTES: usize = 256 * 1_024;

/// The memory of one core's connections.
pub(crate) struct Memory<'n> {
    process: &'n Process,
    own: ShardIndex,
    connection_bytes: usize,
    /// The part of it that is used for other nodes.
    nodes_bytes: usize,
    reserved_bytes: usize,
}

impl<'n> Memory<'n> {
    pub(super) fn new(process: &'n Process, own: ShardIndex) -> Self {
        Self {
            process,
            own,
            connection_bytes: 0,
            nodes_bytes: 0,
            reserved_bytes: 0,
        }
    }

    /// Updates the memory of one connection.
    pub(crate) fn account(&mut self, before: usize, after: usize) {
        self.connection_bytes = self.connection_bytes + after - before;
        if self.connection_bytes.abs_diff(self.reserved_bytes) >= RESERVED_STEP_BYTES {
            self.reserve((0..self.process.config.shards).map(ShardIndex));
        }
    }

    /// Updates the memory that is used for other nodes.
    pub(super) fn account_nodes(&mut self, bytes: usize) {
        if bytes != self.nodes_bytes {
            self.account(self.nodes_bytes, bytes);
            self.nodes_bytes = bytes;
        }
    }

    /// Whether this core's connections use so much that little is left of its shard's memory.
    pub(crate) fn are_connections_large(&self) -> bool {
        let Process { config, tuning, .. } = self.process;
        let share = tuning.memory_limit.bytes() / u64::from(config.shards);
        self.connection_bytes as u64 > share / 2
    }

    /// To be called once a tick.
    pub(super) fn tick(&mut self) {
        self.reserve(std::iter::once(self.own));
    }

    /// Subtracts the connections' memory from the limits of these shards, an even part from each that is
    /// free. Otherwise the clients of one core would displace the items of its own shard. A core that is busy
    /// updates its shard at its next tick.
    fn reserve(&mut self, shards: impl Iterator<Item = ShardIndex>) {
        self.reserved_bytes = self.connection_bytes;
        let cores = &self.process.cores;
        let reserved = &cores[self.own.index()].counters.connection_bytes;
        reserved.set(self.reserved_bytes as u64);
        let held = cores
            .iter()
            .map(|core| core.counters.connection_bytes.get());
        let others = self.process.scripts.reserved_bytes() + self.process.tracking.bytes();
        let part = (held.sum::<u64>() + others).div_ceil(u64::from(self.process.config.shards));
        for shard in shards {
            let mut tokens = Tokens::new(&self.process.shards);
            let is_free = shard == self.own || cores[shard.index()].is_in_kernel();
            if is_free && tokens.try_take(shard) {
                let bytes = usize::try_from(part).unwrap_or(usize::MAX);
                tokens.shard(shard).set_connection_bytes(bytes);
            }
        }
    }
}
