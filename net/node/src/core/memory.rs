//! Serves the connections that wait for memory, moves memory between shards, and disconnects the clients that hold too much.

use super::Core;
use crate::host::{Backend, Operation};

/// The time until a connection or a transfer that waits for memory is tried again.
const RETRY_MS: u64 = 2;

impl<B: Backend> Core<'_, B> {
    /// To be called at the end of a turn.
    #[inline]
    pub(super) fn tend_memory(&mut self) {
        if !self.dispatcher.memory.needs_care() {
            return;
        }
        self.dispatcher.memory.end_turn();
        if std::mem::take(&mut self.dispatcher.memory.must_shed) {
            self.shed();
        }
        if !self.dispatcher.memory.waiting.is_empty() {
            self.retry_memory_soon();
        }
    }

    pub(super) fn tick_memory(&mut self) {
        self.dispatcher.memory.must_shed = true;
        if self
            .balancer
            .as_mut()
            .is_some_and(fulmar_shard::Balancer::tick)
        {
            self.retry_memory_soon();
        }
    }

    pub(super) fn handle_memory_timer(&mut self) {
        self.is_memory_timer_set = false;
        let mut waiting = std::mem::take(&mut self.dispatcher.memory.waiting);
        // In the order of their arrival, and each only once.
        let mut seen = std::collections::BTreeSet::new();
        waiting.retain(|&id| seen.insert(id));
        for id in waiting {
            self.follow(id, crate::connection::Progress::Again);
        }
        if self
            .balancer
            .as_mut()
            .is_some_and(fulmar_shard::Balancer::resume)
        {
            self.retry_memory_soon();
        }
    }

    fn retry_memory_soon(&mut self) {
        if !std::mem::replace(&mut self.is_memory_timer_set, true) {
            self.network
                .timer(Operation::Memory, self.dispatcher.now().time.0 + RETRY_MS);
        }
    }

    /// If memory is short, disconnects the client of the node that holds the most, if that is this core's.
    fn shed(&mut self) {
        let (memory, now) = (&self.dispatcher.memory, self.dispatcher.now().time);
        let are_large = memory.are_buffers_large();
        let is_needed = are_large || memory.is_blocked(now);
        // Other cores must know the slow readers before memory is short.
        let ids = if is_needed {
            self.connections.ids()
        } else {
            self.slow_readers.clone()
        };
        let held = |id| {
            let connection = self.connections.get_mut(id)?;
            let bytes = connection.sheddable_bytes(are_large || !is_needed, now)?;
            let is_spared = connection.client_state()?.is_no_evict;
            Some((if is_spared { 1 } else { bytes }, bytes, id))
        };
        let largest = ids.into_iter().filter_map(held).max();
        if memory.has_largest(largest.map_or(0, |(rank, ..)| rank))
            && let Some((_, bytes, id)) = largest.filter(|_| is_needed)
        {
            self.connections
                .get_mut(id)
                .into_iter()
                .for_each(|connection| connection.shed(bytes));
            self.settle(id);
        }
    }
}
