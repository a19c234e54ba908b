//! Serves connections that wait for acknowledgements of followers; see `waits`.

use fulmar_cluster::Time;

use super::Core;
use crate::host::{Backend, Operation};

impl<B: Backend> Core<'_, B> {
    /// Informs other cores of acknowledgements, and serves the connections that may have waited for them.
    pub(super) fn drive_waits(&mut self) {
        let Some(shared) = &self.process.cluster else {
            return;
        };
        if std::mem::take(&mut self.dispatcher.wakeups.has_acks) {
            shared.bump_ack_generation();
            for (index, core) in (0..).zip(&self.process.cores) {
                if core.awaits_acks() && core.notify() {
                    self.doorbells.push(index);
                }
            }
        }
        let new = std::mem::take(&mut self.dispatcher.wakeups.waiting);
        if new.is_empty() && self.waits.ids.is_empty() {
            return;
        }
        self.waits.is_due |= !new.is_empty();
        for id in new {
            if !self.waits.ids.contains(&id) {
                self.waits.ids.push(id);
            }
        }
        self.handle.set_awaits_acks(true);
        let generation = shared.ack_generation();
        if self.waits.is_due || generation != self.waits.seen_generation {
            self.waits.seen_generation = generation;
            self.serve_waiting();
        }
        self.arm_wait_timeout();
    }

    fn serve_waiting(&mut self) {
        let is_tick = std::mem::take(&mut self.waits.is_due);
        let mut ids = std::mem::take(&mut self.waits.ids);
        ids.retain(|&id| {
            let Some(connection) = self.connections.get_mut(id) else {
                return false;
            };
            let progress = connection.serve(&mut self.dispatcher, &mut self.pool);
            let wakes_at = connection.wakes_at();
            // The client has gone, and the acknowledgement may never come.
            if is_tick && connection.has_remote_closed && wakes_at == Some(Time(u64::MAX)) {
                connection.abort();
            }
            self.follow(id, progress);
            wakes_at.is_some()
        });
        // These connections have registered again, and are in the list already.
        std::mem::take(&mut self.dispatcher.wakeups.waiting);
        self.waits.ids = ids;
        if self.waits.ids.is_empty() {
            self.handle.set_awaits_acks(false);
        }
    }

    /// Sets a timer for the connection whose WAIT expires first.
    fn arm_wait_timeout(&mut self) {
        let connections = &mut self.connections;
        let wakes = self.waits.ids.iter().filter_map(|&id| {
            let connection = connections.get_mut(id)?;
            connection.wakes_at().filter(|at| *at < Time(u64::MAX))
        });
        let Some(at) = wakes.min() else {
            return;
        };
        if self.waits.timer_at.is_none_or(|set| at < set) {
            self.waits.timer_at = Some(at);
            self.network.timer(Operation::WaitTimeout, at.0);
        }
    }
}
