//! Serves the connections in the wait table when their time or their event has come.

use fulmar_shard::Balancer;

use super::Core;
use crate::connection::Progress;
use crate::dispatch::waits::Wake;
use crate::host::{Backend, Operation};

impl<B: Backend> Core<'_, B> {
    /// To be called at the end of a turn.
    #[inline]
    pub(super) fn arm_timer(&mut self) {
        if let Some(at) = self
            .dispatcher
            .waits
            .timer_wanted(self.dispatcher.now().cluster_time())
        {
            self.network.timer(Operation::Retry, at.0);
        }
    }

    pub(super) fn handle_timer(&mut self) {
        self.dispatcher.waits.timer_fired();
        self.wake_due();
    }

    pub(super) fn tick_waits(&mut self) {
        self.wake(Wake::Tick);
        self.wake(Wake::Acks);
        self.wake_due();
    }

    fn wake_due(&mut self) {
        let (now, cluster) = (
            self.dispatcher.now().cluster_time(),
            self.dispatcher.cluster_state(),
        );
        for wake in Wake::ALL {
            if self.dispatcher.waits.due(wake).is_some_and(|at| at <= now) {
                self.wake(wake);
            }
        }
        for (_, id, ticket) in self.dispatcher.waits.take_alarms(now, cluster) {
            self.wake_later(id, ticket);
        }
    }

    pub(super) fn wake(&mut self, wake: Wake) {
        for id in self.dispatcher.waits.take(wake) {
            if let (Wake::Keys | Wake::Disk, Some(connection)) =
                (wake, self.connections.get_mut(id))
            {
                connection.note_woken(0);
            }
            self.follow(id, Progress::Again);
        }
        match (wake, self.dispatcher.nodes_mut()) {
            (Wake::Links, Some(nodes)) => nodes.timer_fired(),
            (Wake::Keys, _) => self
                .backlog
                .iter_mut()
                .for_each(|batch| batch.waits_for_key = false),
            (Wake::Compression, _) => self.dispatcher.compression.is_due = true,
            (Wake::Memory, _) => self.balance(Balancer::resume),
            _ => {}
        }
    }

    /// Tells the other cores of acknowledgements, and serves the connections that may have waited for them.
    ///
    /// ```text
    /// the core that gets an acknowledgement       the core of a waiting connection
    ///   stores it, under the shard's token          registers as waiting
    ///   increases the generation                    reads the generation
    ///   wakes the registered cores                  checks the shards if that is new; sleeps
    /// ```
    /// In any order of these steps, the check sees the acknowledgement, or the core is woken after it.
    pub(super) fn drive_acks(&mut self) {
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
        let awaits = self.dispatcher.waits.due(Wake::Acks).is_some();
        if awaits != self.handle.awaits_acks() {
            self.handle.set_awaits_acks(awaits);
        }
        if awaits && shared.ack_generation() != self.ack_generation {
            self.ack_generation = shared.ack_generation();
            for id in self.dispatcher.waits.take(Wake::Acks) {
                self.serve_now(id);
            }
        }
    }
}
