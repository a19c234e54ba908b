//! The end of a connection: when it is idle or over, and what it gives back.

use fulmar_engine::Time;
use fulmar_protocol::node::Goodbye;
use fulmar_shard::Now;

use super::states::Phase;
use super::states::Receive;
use super::{Connection, Progress};
use crate::dispatch::Dispatcher;
use crate::request::Client;
use crate::session::Session;
use crate::shards::contenders::Contender;
use crate::wire::pool::Pool;

impl Connection {
    /// Whether the idle timeout applies to the client, and it has neither sent nor read anything for this long.
    pub(crate) fn is_idle_for(&self, ms: u64, now: Time) -> bool {
        self.session
            .last_active()
            .is_some_and(|time| now.0.saturating_sub(time.0) > ms)
            && !self.output.awaits_replies()
            && !self.session.is_gathering()
            && (!self.is_sending() || self.has_kernel_not_sent_for(ms))
    }

    /// Whether the client has not authenticated itself for this long.
    pub(crate) fn is_unproven_for(&self, ms: u64, now: Time) -> bool {
        self.session.is_unproven_for(ms, now)
    }

    /// Whether the client has not sent a command yet.
    pub(crate) fn is_silent(&self) -> bool {
        self.session.is_silent()
    }

    /// Notes that the client has read something.
    pub(crate) fn mark_active(&self, now: Now) {
        self.session.mark_active(now);
    }

    /// Its waiter with this ticket must be looked at when it is served.
    pub(crate) fn note_woken(&mut self, ticket: u64) {
        self.session.note_woken(ticket);
    }

    /// Accepts no more input, and closes when all received commands are answered.
    pub(crate) fn finish(&mut self, dispatcher: &mut Dispatcher<'_>, pool: &mut Pool) -> Progress {
        let is_draining = match &mut self.session {
            Session::InboundNode(session) => session.begin_drain(),
            _ => false,
        };
        if !is_draining {
            self.session
                .say_goodbye(Goodbye::Stopping, &mut self.output);
            self.has_remote_closed = true;
        }
        self.serve(dispatcher, pool)
    }

    /// Closes it without sending the rest.
    pub(crate) fn abort(&mut self) {
        self.phase = Phase::Aborted;
    }

    /// The same, and bytes that the kernel has not sent yet are dropped.
    pub(crate) fn abort_unsent(&mut self) {
        self.socket.drop_unsent_at_close();
        self.abort();
    }

    /// The other end has closed its sending side, and all its bytes have been received.
    pub(crate) fn note_remote_closed(&mut self) {
        self.has_remote_closed = true;
        if let Some(client) = self.session.client_mut() {
            client.has_closed = true;
        }
    }

    /// Asks the socket whether its client has gone, if no receive would report that.
    pub(crate) fn look_for_close(&mut self) {
        if let Some(client) = self.session.client_mut()
            && self.receive == Receive::Idle
            && self.socket.has_remote_closed()
        {
            (client.has_closed, client.is_input_over) = (true, true);
        }
    }

    /// Whether its client has gone, or the node is stopping.
    pub(crate) fn is_input_over(&self) -> bool {
        self.phase == Phase::Aborted
            || self.has_remote_closed
            || self
                .session
                .client()
                .is_some_and(|client| client.has_closed)
    }

    /// One of its commands is waiting at another node. True if its client has gone meanwhile.
    pub(crate) fn notice_gone(&mut self) -> bool {
        let is_aborted = self.phase == Phase::Aborted;
        let gone = (self.session.client_mut()).filter(|client| is_aborted || client.has_closed);
        gone.map(Client::give_up_pops).is_some()
    }

    /// Whether it must be shut down and removed.
    pub(crate) fn is_over(&self) -> bool {
        match self.phase {
            Phase::Open => false,
            Phase::Finishing => {
                self.output.is_empty() && self.sending.is_none() && !self.has_output()
            }
            Phase::Aborted => true,
        }
    }

    /// Whether the kernel, another core or another node still works for it. A client stays in CLIENT LIST until
    /// then, so that it can tell when its last commands can't be executed any more.
    pub(crate) fn has_work_in_flight(&self) -> bool {
        let has_commands = self.service.is_for_clients() && self.output.pending_count() > 0;
        self.receive != Receive::Idle
            || self.is_sending()
            || has_commands
            || self.session.is_gathering()
    }

    /// Makes its operations in flight complete.
    pub(crate) fn shut_down(&mut self) {
        if !self.is_shut_down {
            self.is_shut_down = true;
            self.socket.shut_down();
        }
    }

    /// Releases all its resources and closes the socket.
    pub(crate) fn close(mut self, dispatcher: &mut Dispatcher<'_>, pool: &mut Pool) {
        self.session.close(self.id, dispatcher);
        dispatcher.contenders.leave(Contender::Connection(self.id));
        if let Some(client) = self.session.client_mut() {
            client.transit.set(0, &dispatcher.process().budget);
        }
        dispatcher.memory.account(self.accounted_bytes, 0);
        self.drop_input(pool);
        dispatcher
            .cleanups
            .release(self.output.discard(pool).into_iter());
    }
}
