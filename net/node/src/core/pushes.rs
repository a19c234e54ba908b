//! Serves the connections for which another one has left a notice: a message (see `crate::client::pushes`), or an element.

use super::Core;
use crate::client::pushes::Notice;
use crate::connection::Progress;
use crate::dispatch::waits::Wake;
use crate::host::{Backend, ConnectionId};

impl<B: Backend> Core<'_, B> {
    pub(super) fn deliver_pushes(&mut self) {
        let lists = &self.process.pushes.lists;
        // This comes before this core's own list is read, so that later messages wake it again.
        for core in lists.take_updated().filter(|&core| core != self.index) {
            if self.process.cores[core].notify() {
                self.doorbells
                    .push(u32::try_from(core).expect("at most 1,024 cores"));
            }
        }
        if lists.has_some(self.index) {
            self.handle_notices(Self::wake_later);
        }
    }

    /// Lets a waiter have its element in the turn in which that was pushed.
    #[inline]
    pub(super) fn serve_woken(&mut self) {
        if self.dispatcher.waits.has_alarms() {
            self.handle_notices(Self::wake_now);
        }
    }

    fn handle_notices(&mut self, wake: fn(&mut Self, ConnectionId, u64)) {
        for notice in self.process.pushes.lists.take(self.index) {
            match notice {
                Notice::Mail(id) => {
                    if let Some(connection) = self.connections.get_mut(id) {
                        connection.take_pushes(&mut self.dispatcher, &mut self.pool);
                        self.follow(id, Progress::Idle);
                    }
                }
                Notice::Woken(ConnectionId::NOBODY, _) => self.wake(Wake::Keys),
                Notice::Woken(id, ticket) => wake(self, id, ticket),
            }
        }
    }

    pub(super) fn wake_later(&mut self, id: ConnectionId, ticket: u64) {
        if let Some(connection) = self.connections.get_mut(id) {
            connection.note_woken(ticket);
            self.follow(id, Progress::Again);
        }
    }

    pub(super) fn wake_now(&mut self, id: ConnectionId, ticket: u64) {
        if let Some(connection) = self.connections.get_mut(id) {
            connection.note_woken(ticket);
            self.serve_now(id);
        }
    }
}
