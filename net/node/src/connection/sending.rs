//! Sends a connection's output, and notices a client that reads slowly.

use fulmar_engine::Time;

use super::Connection;
use super::states::{Phase, Sending};
use crate::dispatch::Dispatcher;
use crate::session::Session;
use crate::wire::output::OUTPUT_BYTES_MAX;
use crate::wire::pool::Pool;
use crate::wire::replies::Replies;

impl Connection {
    #[inline]
    pub(crate) fn unsent_bytes(&self) -> usize {
        let sending = self
            .sending
            .map_or(0, |sending| sending.length - sending.sent);
        self.output.bytes() + sending
    }

    pub(super) fn is_full(&self) -> bool {
        let is_long = (self.unsent_bytes().checked_sub(OUTPUT_BYTES_MAX))
            .is_some_and(|beyond| beyond >= self.more_bytes());
        (is_long && self.answers_input() || self.output.is_delayed()) && !self.output.is_held
    }

    /// Whether its input makes its output grow. If not, it has to read on: the other end may read only once it has sent.
    fn answers_input(&self) -> bool {
        !matches!(self.session, Session::OutboundNode(_) | Session::Relay(_))
    }

    /// For a client that sends first, commands are kept unexecuted while they are shorter than their replies
    /// would be, and executed otherwise. So the memory for it is at most twice the minimum.
    pub(super) fn more_bytes(&self) -> usize {
        usize::from(self.reader.writes_first) * self.unparsed_bytes() + self.passed_bytes()
    }

    /// The unsent messages that hold up no command.
    #[inline]
    fn passed_bytes(&self) -> usize {
        match self.reader.may_pass_bytes {
            0 => 0,
            bytes => bytes.min(self.output.pushed_bytes()),
        }
    }

    /// Whether a client has so many unread replies that its commands have to wait.
    pub(crate) fn is_slow_reader(&self) -> bool {
        self.service.is_for_clients() && self.unsent_bytes() >= OUTPUT_BYTES_MAX
    }

    /// Whether it must be served at the next tick.
    #[inline]
    pub(crate) fn wants_tick(&self) -> bool {
        self.reader.too_much_since.is_some() || self.output.has_mail_left || self.is_slow_reader()
    }

    /// Checks whether a slow reader has read something since the last tick. If not, it may be sending a long
    /// pipeline before it reads anything. If the server waited for it, neither side would ever continue.
    pub(crate) fn check_slow_reader(&mut self, dispatcher: &mut Dispatcher<'_>, pool: &mut Pool) {
        let has_taken = std::mem::take(&mut self.reader.has_taken);
        if has_taken {
            self.reader.taken_at = dispatcher.now().time;
        }
        self.check_backlog(dispatcher, pool);
        // A subscriber that stays behind would never get its PONG. But a pipeline that causes messages must wait for its client.
        let is_starved = !std::mem::take(&mut self.reader.has_executed);
        self.reader.may_pass_bytes = usize::from(is_starved) * self.output.pushed_bytes();
        self.reader.writes_first =
            !has_taken && (self.is_slow_reader() || self.output.has_mail_left && self.is_sending());
    }

    /// Whether a slow reader has stopped for this long.
    pub(super) fn has_not_read_for(&self, ms: u64, now: Time) -> bool {
        now.0 >= self.reader.taken_at.0 + ms && self.has_kernel_not_sent_for(ms)
    }

    /// A send makes no progress while a slow reader empties the socket's buffer, but the kernel does.
    pub(super) fn has_kernel_not_sent_for(&self, ms: u64) -> bool {
        self.socket
            .ms_since_sent()
            .is_none_or(|idle_ms| idle_ms > ms)
    }

    pub(crate) fn is_sending(&self) -> bool {
        self.sending.is_some()
    }

    #[inline]
    pub(crate) fn start_sending(&mut self, replies: &Replies) {
        debug_assert!(self.sending.is_none());
        self.sending = Some(Sending {
            length: replies.len(),
            sent: 0,
            buffer_bytes: replies.heap_bytes(),
        });
    }

    /// Begins a send without the back end, and returns how much the socket has taken.
    pub(crate) fn send_now(&mut self, replies: &mut Replies, pool: &mut Pool) -> usize {
        let has_values = replies.has_leases();
        if has_values {
            pool.fit(&mut replies.bytes);
        }
        self.start_sending(replies);
        if has_values {
            0
        } else {
            self.socket.send_now(&replies.bytes)
        }
    }

    /// Whether it may have more to do once its send is complete: to close, to move, or to go on behind a long reply.
    #[inline]
    pub(crate) fn awaits_completion(&self) -> bool {
        self.phase == Phase::Finishing
            || self.moves_to.is_some()
            || !self.needs_input
            || self.output.has_mail_left
            || self.has_output()
    }

    /// Notes that `count` more bytes were sent; returns where to continue if there are more.
    #[inline]
    pub(crate) fn sent_part(&mut self, count: usize) -> Option<usize> {
        if self.output.is_metered
            && let Some(client) = self.session.client()
        {
            client.charge_reply(count, self.progress_at);
        }
        self.reader.has_taken |= count > 0;
        let sending = self.sending.as_mut()?;
        sending.sent += count;
        if sending.sent < sending.length {
            return Some(sending.sent);
        }
        self.sending = None;
        None
    }

    /// Notes that no send is in flight any more, whether it succeeded or not.
    pub(crate) fn sent_all(&mut self) {
        self.sending = None;
    }
}
