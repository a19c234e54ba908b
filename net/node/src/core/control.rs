//! The control thread: an event loop without a shard or clients, so that no command delays heartbeats and decisions.
//!
//! It accepts and greets all connections of other nodes. Those for commands and replication then move to the cores.

use super::Core;
use crate::host::{Backend, Completion, Operation};

impl<B: Backend> Core<'_, B> {
    /// Opens the sockets of the coordinator and the membership.
    pub(super) fn open_control(&mut self) {
        if let Some(control) = &self.control {
            self.network.receive_datagrams(control.udp_fd());
            self.network.watch(control.disk_fd());
        }
    }

    /// The rest of a turn, after its completions.
    #[inline(never)]
    pub(super) fn finish_control_turn(&mut self) {
        self.serve_ready();
        self.rearm_starved();
        self.pool.shrink();
        if self.takes_part() {
            self.drive_control();
        }
        self.drive_nodes();
        self.drive_links();
        self.ring_doorbells();
        self.arm_timer();
        self.send_all();
    }

    pub(super) fn tick_control(&mut self) {
        let now = self.dispatcher.now().cluster_time();
        if let Some(control) = &mut self.control {
            control.watch_cores(now);
            control.announce_absence(now);
            control.announce_saved_ranges(now);
            control.tick_revocations(now);
            if let Some(nodes) = self.dispatcher.nodes_mut() {
                control.watch_isolation(now, nodes);
                control.stop_if_superseded(now, nodes);
            }
        }
        self.dispatcher.memory.tick();
        self.tick_nodes();
        if self.process.is_stopping() {
            self.drain();
        } else {
            self.arm_listeners();
        }
    }

    pub(super) fn handle_datagram(&mut self, completion: Completion) {
        let bytes_count = usize::try_from(completion.result).unwrap_or(0);
        let now = self.dispatcher.now().cluster_time();
        let buffer = completion.buffer.filter(|_| self.takes_part());
        if let (Some(buffer), Some(control)) = (buffer, &mut self.control) {
            control.handle_datagram(self.network.received(buffer, bytes_count), now);
        }
        if let Some(buffer) = completion.buffer {
            self.network.recycle(buffer);
        }
        if let Some(control) = &self.control
            && !completion.more
        {
            self.network.receive_datagrams(control.udp_fd());
        }
    }

    pub(super) fn handle_disk(&mut self, more: bool) {
        let now = self.dispatcher.now().cluster_time();
        if let Some(control) = &mut self.control {
            control.handle_disk(now);
            if !more {
                self.network.watch(control.disk_fd());
            }
        }
    }

    pub(super) fn handle_control_timer(&mut self) {
        let now = self.dispatcher.now().cluster_time();
        if let Some(control) = &mut self.control {
            control.timer_fired(now);
        }
    }

    /// Whether more messages have come than one turn handles.
    pub(super) fn has_control_work(&self) -> bool {
        let shared = self.process.cluster.as_ref();
        shared.is_some_and(|shared| shared.has_messages()) && self.takes_part()
    }

    /// For the others, a node is down while it loads a snapshot or writes its last one, and while it keeps silent.
    fn takes_part(&self) -> bool {
        let now = self.dispatcher.now().cluster_time();
        let is_silent = (self.control.as_ref()).is_some_and(|one| one.is_silent(now));
        !self.process.snapshots.is_loading() && !self.has_drained() && !is_silent
    }

    fn drive_control(&mut self) {
        let now = self.dispatcher.now().cluster_time();
        if let Some(control) = &mut self.control {
            let wanted = control.turn(now, &mut self.dispatcher);
            if let Some(at) = wanted.timer {
                self.network.timer(Operation::Control, at.0);
            }
            if wanted.wake_all {
                self.wake_all();
            }
        }
    }
}
