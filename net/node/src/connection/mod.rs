//! One connection: its socket, unparsed input, unsent output, and session.
//!
//! The core calls [`receive`](Connection::receive) with new bytes, and [`serve`](Connection::serve) when the
//! connection may be able to continue for another reason. The result of both says what to do next. Once
//! `is_over` is true, the core shuts the socket down, waits for the last completions, and calls
//! [`close`](Connection::close).

mod closing;
mod encrypted;
mod late_replies;
mod limits;
mod long_values;
mod pushes;
mod refusal;
mod sending;
mod short_steps;
mod states;

use fulmar_engine::Time;
use fulmar_protocol::node::Goodbye;
use fulmar_shard::{ClientCharge, Now};
use long_values::LongValues;

pub(crate) use self::encrypted::Encryption;
pub(crate) use self::refusal::Refusal;
pub(crate) use self::states::Receive;
use self::states::{Listed, Phase, Reader, Sending};
use crate::client::service::Service;
use crate::dispatch::Dispatcher;
use crate::forward::forwards::Redirection;
use crate::forward::reply_need::Pipelining;
use crate::host::{ConnectionId, Delivery, Descriptor, Socket};
use crate::request::Client;
use crate::session::{Served, Session, Stop};
use crate::shards::contenders::Contender;
use crate::wire::output::{OUTPUT_BYTES_MAX, Output};
use crate::wire::pool::Pool;

/// Receiving stops at this much unparsed input, unless a frame of another node is longer.
const INPUT_BYTES_MAX: usize = 64 * 1_024;
/// The time in which the input that waited in the socket arrives.
const CATCH_UP_MS: u64 = 100;

/// What the core has to do for a connection next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Progress {
    /// Nothing: the connection waits for input, another core's reply, or room for replies.
    Idle,
    /// Serve it again in the next turn.
    Again,
}

/// The state of a connection.
pub(crate) struct Connection {
    id: ConnectionId,
    socket: Box<dyn Socket>,
    fd: Descriptor,
    service: Service,
    encryption: Encryption,
    session: Session,
    /// Received bytes. Those from `input_start` on are not parsed yet.
    input: Vec<u8>,
    input_start: usize,
    /// Until then, new input may have been waiting in the socket, because receiving had stopped.
    behind_until: Time,
    long_values: LongValues,
    /// Replies that are not sent yet.
    pub(crate) output: Output,
    sending: Option<Sending>,
    phase: Phase,
    is_shut_down: bool,
    accounted_bytes: usize,
    /// What a client takes apart from its buffers.
    pub(crate) charge: Option<ClientCharge>,
    /// When it was last served, or received or sent something.
    pub(crate) progress_at: Time,
    reader: Reader,
    pub(crate) listed: Listed,
    /// The client's last commands took long.
    is_slow: bool,
    /// No input is taken meanwhile, since it would need more memory.
    waits_for_memory: bool,
    /// The session has seen all unparsed input, and found it incomplete.
    needs_input: bool,
    pub(crate) receive: Receive,
    /// A cancellation of the receive has not completed yet.
    pub(crate) cancelling: bool,
    /// The index of the core to which it is moving.
    pub(crate) moves_to: Option<usize>,
    /// The other end has closed its sending side.
    pub(crate) has_remote_closed: bool,
}

impl Connection {
    pub(crate) fn new(
        id: ConnectionId,
        socket: Box<dyn Socket>,
        service: Service,
        encryption: Encryption,
        dispatcher: &Dispatcher<'_>,
    ) -> Self {
        let mut session = Session::new(service, &*socket, dispatcher);
        if matches!(encryption, Encryption::Tls { .. }) {
            session.set_encrypted();
        }
        session.set_place(id, dispatcher);
        Self {
            id,
            service,
            encryption,
            session,
            fd: socket.descriptor(),
            socket,
            input: Vec::new(),
            input_start: 0,
            behind_until: Time(0),
            long_values: LongValues::default(),
            output: Output::default(),
            sending: None,
            phase: Phase::Open,
            is_shut_down: false,
            accounted_bytes: 0,
            charge: None,
            progress_at: dispatcher.now().time,
            reader: Reader::default(),
            listed: Listed::default(),
            is_slow: false,
            waits_for_memory: false,
            needs_input: true,
            receive: Receive::Idle,
            cancelling: false,
            moves_to: None,
            has_remote_closed: false,
        }
    }

    pub(crate) fn service(&self) -> Service {
        self.service
    }

    pub(crate) fn fd(&self) -> Descriptor {
        self.fd
    }

    // --- input ---

    /// Handles new bytes from the socket.
    #[inline]
    pub(crate) fn receive(
        &mut self,
        received: &[u8],
        dispatcher: &mut Dispatcher<'_>,
        pool: &mut Pool,
    ) -> Progress {
        match self.encryption.is_none() {
            true => self.receive_plaintext(received, dispatcher, pool),
            false => self.receive_encrypted(received, dispatcher, pool),
        }
    }

    /// Parses bytes in place, unless older ones are waiting.
    #[inline]
    fn receive_plaintext(
        &mut self,
        received: &[u8],
        dispatcher: &mut Dispatcher<'_>,
        pool: &mut Pool,
    ) -> Progress {
        let now = dispatcher.now().time;
        self.progress_at = now;
        self.note_bulk(received.len());
        if let Some(nodes) = dispatcher.nodes_mut()
            && self.input.is_empty()
            && !self.session.has_pending()
            && now >= self.behind_until
        {
            nodes.note_fresh_input(self.id);
        }
        let waits = self.is_full() || self.output.is_between_epochs(dispatcher.epoch());
        if !self.input.is_empty() || waits || self.phase != Phase::Open {
            self.keep(received, pool);
            self.needs_input = false;
            if self.reader.writes_first {
                self.limit_buffers(dispatcher);
            }
            return self.serve(dispatcher, pool);
        }
        let served = self.run_session(received, dispatcher, pool);
        self.keep(&received[served.consumed..], pool);
        if self.encryption.is_none() {
            self.note_received(received.len());
        }
        self.account(dispatcher);
        self.follow(served.stop)
    }

    /// Continues with the input that is there.
    pub(crate) fn serve(&mut self, dispatcher: &mut Dispatcher<'_>, pool: &mut Pool) -> Progress {
        if self.phase != Phase::Open {
            self.drop_input(pool);
            let goes_on = self.session.is_gathering()
                && (self.session).continue_gathering(self.id, &mut self.output, dispatcher)
                    == Stop::Again;
            return if goes_on {
                Progress::Again
            } else {
                Progress::Idle
            };
        }
        // A client that has gone behind input that is not being read must not take an element.
        if self.receive == Receive::Idle && (self.session.client()).is_some_and(Client::is_blocked)
        {
            self.look_for_close();
        }
        if self.is_postponed() {
            return self.receive_encrypted(&[], dispatcher, pool);
        }
        if matches!(self.encryption, Encryption::Undecided) {
            self.follow(Stop::NeedInput);
            return Progress::Idle;
        }
        if self.is_full() || self.output.is_between_epochs(dispatcher.epoch()) {
            if self.output.is_delayed()
                && !self.input.is_empty()
                && let Some(client) = self.session.client_mut()
            {
                client.pipelining = Pipelining::Yes;
            }
            return Progress::Idle;
        }
        // The rest is an incomplete frame, but a command before it may be able to continue.
        let is_half = self.unparsed_bytes() < self.session.needed_bytes();
        if is_half && !self.has_remote_closed && !self.session.has_pending() {
            self.account(dispatcher);
            return Progress::Idle;
        }
        if self.unparsed_bytes() >= INPUT_BYTES_MAX {
            self.behind_until = Time(dispatcher.now().time.0 + CATCH_UP_MS);
        }
        self.output.set_more_bytes(self.more_bytes());
        let mut input = std::mem::take(&mut self.input);
        let served = self.run_session(&input[self.input_start..], dispatcher, pool);
        self.output.set_more_bytes(0);
        self.input_start += served.consumed;
        // The rest is moved to the front only if it is the smaller part, so each byte is rarely moved.
        if self.input_start * 2 >= input.len() {
            input.drain(..self.input_start);
            self.input_start = 0;
        }
        if input.is_empty() {
            pool.give(input);
        } else {
            self.input = input;
        }
        self.account(dispatcher);
        self.follow(served.stop)
    }

    #[inline(always)]
    fn run_session(
        &mut self,
        input: &[u8],
        dispatcher: &mut Dispatcher<'_>,
        pool: &mut Pool,
    ) -> Served {
        if let (true, Some(client)) = (self.has_remote_closed, self.session.client_mut()) {
            client.is_input_over = true;
        }
        if self.is_slow && dispatcher.is_resting() {
            dispatcher.wait_for_replicas(self.id);
            dispatcher
                .contenders
                .keep_place(Contender::Connection(self.id));
            return Served {
                consumed: 0,
                stop: Stop::Wait,
            };
        }
        if self.output.has_removed_data {
            self.output.has_removed_data = self.unsent_bytes() > 0
                || self.output.awaits_replies()
                || self.session.has_pending();
        }
        if self.session.mailbox().is_some_and(|one| one.has_some())
            && !self.take_pushes_before(input.len(), dispatcher, pool)
        {
            return Served {
                consumed: 0,
                stop: Stop::Wait,
            };
        }
        dispatcher.memory.prepare_writes();
        self.output.lend(pool);
        let served = self
            .session
            .serve(self.id, input, &mut self.output, dispatcher);
        self.output.give_back_unused(pool);
        self.is_slow =
            dispatcher.detect_slow_client() || self.is_slow && served.stop != Stop::NeedInput;
        self.progress_at = dispatcher.now().time;
        self.reader.has_executed |= served.consumed > 0;
        served
    }

    #[inline]
    fn follow(&mut self, stop: Stop) -> Progress {
        self.needs_input = stop == Stop::NeedInput;
        self.waits_for_memory = stop == Stop::Wait
            && !self.input.is_empty()
            && self
                .session
                .client()
                .is_some_and(|client| client.transit.is_waiting());
        match stop {
            Stop::Again => return Progress::Again,
            Stop::Wait => {}
            Stop::Close => {
                self.phase = Phase::Finishing;
                // Its job may have had its only wake-up.
                if self.session.is_gathering() {
                    return Progress::Again;
                }
            }
            Stop::NeedInput if self.has_remote_closed => self.phase = Phase::Finishing,
            Stop::NeedInput => {}
        }
        Progress::Idle
    }

    #[inline]
    fn keep(&mut self, bytes: &[u8], pool: &mut Pool) {
        if bytes.is_empty() || self.phase != Phase::Open {
            return;
        }
        if self.input.capacity() == 0 {
            self.input = pool.take();
        }
        self.input.extend_from_slice(bytes);
    }

    fn unparsed_bytes(&self) -> usize {
        self.input.len() - self.input_start
    }

    fn drop_input(&mut self, pool: &mut Pool) {
        self.input_start = 0;
        pool.give(std::mem::take(&mut self.input));
    }

    /// Whether a receive should be in flight. While memory is tight, a client's commands wait in its socket beyond `part_bytes`.
    pub(crate) fn wants_input(&self, part_bytes: Option<usize>) -> bool {
        let bytes_max = part_bytes
            .filter(|_| self.service.is_for_clients() && !self.needs_input)
            .map_or(INPUT_BYTES_MAX, |bytes| INPUT_BYTES_MAX.min(bytes / 2))
            .max(self.session.needed_bytes());
        let mut unparsed = self.unparsed_bytes();
        // Behind a waiting command, a TLS record need not be completed.
        if !self.needs_input && self.service.is_for_clients() && self.session.has_pending() {
            unparsed += self.encryption.undecrypted_bytes();
        }
        let has_room = unparsed < bytes_max && !self.waits_for_memory && !self.listed.as_held
            || self.reader.writes_first;
        self.phase == Phase::Open && !self.has_remote_closed && has_room && self.moves_to.is_none()
    }

    /// Whether it receives without a limit, and has no reason to stop.
    #[inline]
    pub(crate) fn is_steady(&self) -> bool {
        let is_open =
            self.phase == Phase::Open && !self.has_remote_closed && self.moves_to.is_none();
        is_open
            && self.receive != Receive::Idle
            && self.input.is_empty()
            && self.receive_bytes_max(None).is_none()
    }

    // --- from core to core ---

    /// Whether it can move to another core once it has no work in progress. Slow readers stay.
    pub(crate) fn may_move(&self) -> bool {
        if matches!(self.service, Service::InboundNode) {
            return self.phase == Phase::Open;
        }
        let is_tied = self
            .session
            .client()
            .is_none_or(|client| client.has_used_links);
        self.phase == Phase::Open
            && !self.has_remote_closed
            && !self.listed.as_slow_reader
            && !is_tied
    }

    /// The core that is to serve another node's link, once that is known to be for commands or replication.
    pub(crate) fn core_for_link(&self, cores: u16) -> Option<usize> {
        match &self.session {
            Session::InboundNode(session) => session.core(cores),
            _ => None,
        }
    }

    /// Notes that something of its client may have gone to another node.
    pub(crate) fn tie_to_core(&mut self) {
        if let Some(client) = self.session.client_mut() {
            client.has_used_links = true;
        }
    }

    /// Whether it has no work in progress, so that another core can continue with it.
    pub(crate) fn is_quiet(&self) -> bool {
        let is_listed = self.listed != Listed::default();
        let is_sent = self.output.is_empty() && !self.is_sending();
        let is_received = self.receive == Receive::Idle && !self.cancelling;
        let is_quiet = self.encryption.is_quiet() && !self.session.has_pending();
        self.may_move() && !is_listed && is_sent && is_received && is_quiet
    }

    /// Removes its memory from the account of the core that it leaves.
    pub(crate) fn leave_core(&mut self, dispatcher: &mut Dispatcher<'_>) {
        dispatcher
            .memory
            .account(std::mem::take(&mut self.accounted_bytes), 0);
        self.moves_to = None;
    }

    /// Continues on another core, with this id.
    pub(crate) fn join_core(&mut self, id: ConnectionId, dispatcher: &mut Dispatcher<'_>) {
        self.id = id;
        self.session.set_place(id, dispatcher);
        self.account(dispatcher);
    }

    /// Sends what a connection to another node begins with.
    pub(crate) fn greet(&mut self, dispatcher: &Dispatcher<'_>) {
        self.session.greet(&mut self.output, dispatcher);
    }

    /// Closes the connection if its client's user was deleted. A transaction that has done so itself still gets its reply.
    pub(crate) fn renew_user(&mut self, dispatcher: &Dispatcher<'_>) {
        if let Session::Http(session) = &mut self.session
            && !session.renew_users(dispatcher)
        {
            return self.abort();
        }
        let is_replying = self.output.awaits_replies();
        if (self.session.client_mut()).is_some_and(|client| {
            !(client.renew(dispatcher) || client.state.is_closing && is_replying)
        }) {
            self.abort();
        }
    }

    /// Whether the node that has connected has been silent for too long.
    pub(crate) fn is_overdue(&self, dispatcher: &Dispatcher<'_>) -> bool {
        self.session.is_overdue(dispatcher)
    }

    /// Whether the other end is authenticated, if it is a node that has connected.
    pub(crate) fn is_authenticated(&self) -> bool {
        self.session.is_authenticated()
    }

    pub(crate) fn delivery(&self) -> Option<Delivery> {
        self.socket.delivery()
    }

    /// How many bytes the other node has received, if this is a link for commands and much is still unsent.
    pub(crate) fn long_send_progress(&self) -> Option<u64> {
        let is_for_commands = match &self.session {
            Session::InboundNode(session) => session.is_for_commands(),
            Session::OutboundNode(session) => session.is_for_commands(),
            _ => false,
        };
        (is_for_commands && self.unsent_bytes() >= OUTPUT_BYTES_MAX).then_some(())?;
        Some(self.delivery()?.acknowledged_bytes)
    }

    pub(crate) fn set_send_timeout(&self, ms: u64) {
        self.socket.set_send_timeout(ms);
    }

    /// Sends a ping to the other node.
    pub(crate) fn ping(&mut self, now: Now) {
        self.session.ping(&mut self.output, now);
    }

    /// Sends a goodbye to the other node, and closes when that is sent.
    pub(crate) fn leave(&mut self, reason: Goodbye) {
        self.session.say_goodbye(reason, &mut self.output);
        self.phase = Phase::Finishing;
    }

    /// Takes frames to send, unless others are being sent. Returns how many bytes are being sent then.
    pub(crate) fn take_frames(&mut self, frames: &mut Vec<u8>, now: Time) -> usize {
        if !self.is_sending() {
            if let Session::Relay(session) = &mut self.session
                && !frames.is_empty()
            {
                session.note_sending(now);
            }
            let out = self.output.writer();
            if out.is_empty() {
                std::mem::swap(out, frames);
            } else if out.len() < frames.len() {
                // There is no room for another copy of a long command.
                frames.splice(..0, out.drain(..));
                std::mem::swap(out, frames);
            } else {
                out.append(frames);
            }
        }
        self.unsent_bytes()
    }

    /// How its client is redirected; `None` if its commands are forwarded.
    pub(crate) fn redirection(&self) -> Option<Redirection> {
        self.session.client()?.redirection()
    }

    pub(crate) fn client_state(&self) -> Option<&crate::client::state::ClientState> {
        Some(&self.session.client()?.state)
    }

    pub(crate) fn client_mut(&mut self) -> Option<&mut Client> {
        self.session.client_mut()
    }

    /// Continues because there is room for replies again.
    #[inline]
    pub(crate) fn resume_after_send(&self) -> Progress {
        self.resume(|| self.unsent_bytes() < OUTPUT_BYTES_MAX / 2 && !self.output.is_delayed())
    }

    /// Continues because another core's reply has come.
    pub(crate) fn resume_after_reply(&self) -> Progress {
        match self.phase != Phase::Open && self.session.is_gathering() {
            true => Progress::Again,
            false => self.resume(|| !self.is_full()),
        }
    }

    #[inline]
    fn resume(&self, has_room: impl FnOnce() -> bool) -> Progress {
        let has_work = !self.input.is_empty()
            || self.session.has_pending()
            || self.has_remote_closed
            || self.output.has_mail_left;
        match has_work && has_room() && self.phase == Phase::Open {
            true => Progress::Again,
            false => Progress::Idle,
        }
    }
}
