//! Moves memory between shards, and disconnects the clients that hold too much.

use fulmar_shard::Balancer;

use super::Core;
use crate::connection::Progress;
use crate::dispatch::waits::Wake;
use crate::host::{Backend, ConnectionId};

impl<B: Backend> Core<'_, B> {
    /// To be called at the end of a turn.
    #[inline]
    pub(super) fn tend_memory(&mut self) {
        if !self.dispatcher.memory.needs_care() {
            return;
        }
        self.dispatcher.memory.end_turn();
        if self.dispatcher.memory.is_waiting {
            self.dispatcher.wait(Wake::Disk, ConnectionId::NOBODY);
        }
        if std::mem::take(&mut self.dispatcher.memory.must_limit_input) {
            for id in self.connections.ids() {
                self.settle(id);
            }
        }
        if std::mem::take(&mut self.dispatcher.memory.must_shed) {
            self.shed();
            self.thin_crowd();
        }
    }

    pub(super) fn tick_memory(&mut self) {
        self.dispatcher.memory.must_shed = true;
        self.balance(Balancer::tick);
        if let Some(balancer) = &self.balancer {
            self.process.learner.tick();
            let bytes = balancer.common_bytes() + self.process.learner.upcoming_bytes();
            self.process.set_common_bytes(bytes);
        }
    }

    /// Lets the first core take a `step` of balancing, which returns whether it must be resumed soon.
    pub(super) fn balance(&mut self, step: fn(&mut Balancer) -> bool) {
        // A long script keeps its shards for many ticks.
        if self.balancer.as_mut().is_some_and(step)
            && self.dispatcher.tokens().scripted_count() == 0
        {
            self.dispatcher.wait(Wake::Memory, ConnectionId::NOBODY);
        }
    }

    /// While memory is tight, output does not wait for the end of the turn. One message may be copied for thousands of clients in it.
    pub(super) fn send_early(&mut self, id: ConnectionId) {
        let Some(connection) = self.connections.get_mut(id).filter(|one| {
            self.dispatcher.memory.is_tight()
                && one.service().is_for_clients()
                && one.has_output()
                && !one.is_sending()
                && !one.is_over()
        }) else {
            return;
        };
        let mut replies = connection.take_output(&mut self.dispatcher, &mut self.pool);
        let sent = connection.send_now(&mut replies, &mut self.pool);
        self.handle.counters.sent_bytes.add(sent as u64);
        match connection.sent_part(sent) {
            Some(offset) => self.network.send_rest(connection.fd(), id, replies, offset),
            None => self.pool.give(replies.bytes),
        }
        connection.account(&mut self.dispatcher);
        if connection.resume_after_send() == Progress::Again
            && !std::mem::replace(&mut connection.listed.as_ready, true)
        {
            self.ready.push_back(id);
        }
    }

    pub(super) fn shed_client(&mut self, id: ConnectionId, bytes: usize) {
        if let Some(connection) = self.connections.get_mut(id) {
            connection.shed(bytes);
        }
        self.settle(id);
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
            self.shed_client(id, bytes);
        }
    }
}
