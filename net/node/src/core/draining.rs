//! The shutdown of a core: clients get the replies to their commands, then it stops.

use super::Core;
use crate::client::service::Service;
use crate::host::Backend;

/// The ticks for which a shutdown waits until clients have read their replies.
const DRAIN_TICKS: u32 = 50;

impl<B: Backend> Core<'_, B> {
    pub(super) fn drain(&mut self) {
        let ticks = self.draining_ticks.map_or(0, |ticks| ticks + 1);
        self.draining_ticks = Some(ticks);
        if ticks == 0 {
            for (index, _) in (0..).zip(self.listeners.drain(..)) {
                self.network.cancel_accept(index);
            }
        }
        // Commands that were held back in their sockets came before the stop.
        let may_finish = !self.crowd.take_activity() || ticks > DRAIN_TICKS * 3 / 4;
        if may_finish && !std::mem::replace(&mut self.has_finished_clients, true) {
            self.finish_those(Service::is_for_clients);
        }
        // Clients may be waiting for replies from other nodes, and need new topologies to reach them.
        let has_clients = self.process.clients.count() > 0;
        if ticks > DRAIN_TICKS / 2 || !has_clients {
            self.finish_those(|service| !service.is_for_clients());
        }
    }

    /// Closes connections once all their received commands are answered.
    fn finish_those(&mut self, is_meant: fn(Service) -> bool) {
        for id in self.connections.ids() {
            if let Some(connection) = self.connections.get_mut(id)
                && is_meant(connection.service())
            {
                let progress = connection.finish(&mut self.dispatcher, &mut self.pool);
                self.follow(id, progress);
            }
        }
    }

    /// Reports that the last client is gone. Until all cores have done so, others may need this core's shard.
    pub(super) fn report_drained(&mut self) {
        let is_empty = self.connections.count() == 0 && self.draining_ticks.is_some();
        if is_empty
            && !std::mem::replace(&mut self.is_drained, true)
            && self.process.report_drained()
        {
            let cores = 0..=u32::from(self.process.config.shards);
            self.doorbells.extend(cores);
        }
    }

    /// Whether the node has stopped, and this core has nothing more to answer.
    pub(super) fn has_drained(&self) -> bool {
        self.draining_ticks
            .is_some_and(|ticks| self.process.is_drained() || ticks > DRAIN_TICKS)
    }

    /// Whether its last snapshot is written as well.
    pub fn is_over(&self) -> bool {
        self.has_drained()
            && match &self.control {
                Some(control) => !control.is_absent(self.dispatcher.now().cluster_time()),
                None => self.process.snapshots.save_last(),
            }
    }
}
