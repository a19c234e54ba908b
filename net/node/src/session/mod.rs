//! The protocol of a connection: turns its bytes into commands and passes them to `request`.

pub(crate) mod affinity;
mod http;
mod inbound_node;
mod incoming_body;
mod memcached;
mod outbound_node;
mod pages;
mod pipeline;
mod relay;
mod resp;
mod stop;

use fulmar_engine::{Rooms, Time};
use fulmar_protocol::node::Goodbye;
use fulmar_shard::Now;
use http::HttpSession;
use inbound_node::InboundNodeSession;
use memcached::MemcachedSession;
use outbound_node::OutboundNodeSession;
use relay::RelaySession;
use resp::RespSession;

pub(crate) use self::pipeline::prefetch_single_commands;
pub(crate) use self::stop::{Served, Stop};
use crate::client::pushes::Mailbox;
use crate::client::registry::Registration;
use crate::client::service::Service;
use crate::dispatch::Dispatcher;
use crate::host::{ConnectionId, Socket};
use crate::request::{Client, Context};
use crate::wire::output::Output;

/// The protocol state of a connection.
#[repr(u8)]
pub(crate) enum Session {
    Resp(RespSession),
    Http(Box<HttpSession>),
    Memcached(MemcachedSession),
    /// A connection that another node has opened.
    InboundNode(Box<InboundNodeSession>),
    /// A connection to another node that this one has opened.
    OutboundNode(Box<OutboundNodeSession>),
    /// A connection between two other nodes.
    Relay(RelaySession),
}

impl Session {
    pub(crate) fn new(service: Service, socket: &dyn Socket, dispatcher: &Dispatcher<'_>) -> Self {
        match service {
            Service::Resp
            | Service::Sentinel
            | Service::ClusterClient
            | Service::Core
            | Service::Operator
            | Service::Replica => Self::Resp(RespSession::new(Client::connected(
                socket, service, dispatcher,
            ))),
            Service::Memcached => Self::Memcached(MemcachedSession::new(Client::connected(
                socket, service, dispatcher,
            ))),
            Service::InboundNode => {
                // It is only logged.
                let address = socket.remote_address();
                let now = dispatcher.now().cluster_time();
                Self::InboundNode(Box::new(InboundNodeSession::new(address, now, dispatcher)))
            }
            Service::OutboundNode(name) => {
                Self::OutboundNode(Box::new(OutboundNodeSession::new(name, dispatcher.host())))
            }
            Service::Relay => Self::Relay(RelaySession::new(dispatcher.now().time)),
            Service::Http => Self::Http(Box::new(HttpSession::new(
                socket.address(),
                dispatcher,
                false,
            ))),
            Service::Pages => Self::Http(Box::new(HttpSession::new(
                socket.address(),
                dispatcher,
                true,
            ))),
        }
    }

    /// Executes commands until it must stop.
    #[inline]
    pub(crate) fn serve(
        &mut self,
        id: ConnectionId,
        input: &[u8],
        output: &mut Output,
        dispatcher: &mut Dispatcher<'_>,
    ) -> Served {
        let mut tokens = dispatcher.tokens();
        let context = &mut Context::new(id, &mut tokens, output, dispatcher);
        match self {
            Self::Resp(session) => session.serve(input, context),
            Self::Memcached(session) => session.serve(input, context),
            Self::Http(session) => session.serve(input, context),
            Self::InboundNode(session) => {
                let served = session.serve(input, context);
                if session.is_relay {
                    *self = Self::Relay(RelaySession::new(context.dispatcher.now().time));
                }
                served
            }
            Self::OutboundNode(session) => session.serve(input, context),
            Self::Relay(session) => session.serve(id, input, context.dispatcher),
        }
    }

    /// Whether its client's command is being executed by several nodes or cores.
    pub(crate) fn is_gathering(&self) -> bool {
        self.client().is_some_and(Client::is_gathering)
    }

    /// Continues such a command although its connection has ended, since it must not stay half done.
    #[cold]
    pub(crate) fn continue_gathering(
        &mut self,
        id: ConnectionId,
        output: &mut Output,
        dispatcher: &mut Dispatcher<'_>,
    ) -> Stop {
        let mut tokens = dispatcher.tokens();
        let context = &mut Context::new(id, &mut tokens, output, dispatcher);
        match self.client_mut().map(|client| client.resume(context)) {
            Some(Err(event)) => stop::stop_for(event, context),
            _ => Stop::Close,
        }
    }

    /// The missing bytes of a long value that can be received directly into the engine's memory.
    #[inline]
    pub(crate) fn value_bytes_left(&self) -> usize {
        match self {
            Self::Resp(session) => session.value_bytes_left(),
            Self::Memcached(session) => session.value_bytes_left(),
            _ => 0,
        }
    }

    /// Calls `fill` to write the next part of that value, if that is possible now.
    pub(crate) fn fill_value(
        &mut self,
        id: ConnectionId,
        output: &mut Output,
        dispatcher: &mut Dispatcher<'_>,
        fill: impl FnOnce(Rooms<'_>) -> usize,
    ) {
        let mut tokens = dispatcher.tokens();
        let context = &mut Context::new(id, &mut tokens, output, dispatcher);
        match self {
            Self::Resp(session) => session.fill_value(context, fill),
            Self::Memcached(session) => session.fill_value(context, fill),
            _ => {}
        }
    }

    /// Its client, unless another node is at the other end.
    pub(crate) fn client(&self) -> Option<&Client> {
        match self {
            Self::Resp(session) => Some(&session.client),
            Self::Memcached(session) => Some(&session.client),
            Self::Http(session) => Some(&session.client),
            _ => None,
        }
    }

    pub(crate) fn client_mut(&mut self) -> Option<&mut Client> {
        match self {
            Self::Resp(session) => Some(&mut session.client),
            Self::Memcached(session) => Some(&mut session.client),
            Self::Http(session) => Some(&mut session.client),
            _ => None,
        }
    }

    /// Its client, if CLIENT LIST has that.
    #[inline]
    fn listed(&self) -> Option<&Client> {
        match self {
            Self::Resp(session) => Some(&session.client),
            Self::Memcached(session) => Some(&session.client),
            _ => None,
        }
    }

    #[inline]
    fn registration(&self) -> Option<&Registration> {
        Some(&self.listed()?.registration)
    }

    /// From now on this core serves the client, as this connection.
    pub(crate) fn set_place(&self, id: ConnectionId, dispatcher: &Dispatcher<'_>) {
        if let Some(mailbox) = self.mailbox() {
            dispatcher
                .process()
                .pushes
                .place(mailbox, dispatcher.core(), id);
        }
    }

    /// The messages for its client that are not in the output yet.
    pub(crate) fn mailbox(&self) -> Option<&Mailbox> {
        Some(&self.registration()?.mailbox)
    }

    /// The connection uses TLS.
    pub(crate) fn set_encrypted(&mut self) {
        if let Some(client) = self.client_mut() {
            client.state.is_encrypted = true;
        }
    }

    /// Its client's certificate names a user; false if there is none for it.
    pub(crate) fn take_certified(&mut self, name: String, dispatcher: &Dispatcher<'_>) -> bool {
        match self {
            Self::Resp(session) => session.client.take_certified(&name, dispatcher),
            Self::Memcached(session) => session.client.take_certified(&name, dispatcher),
            Self::Http(session) => session.take_certified(name, dispatcher),
            Self::InboundNode(_) | Self::OutboundNode(_) | Self::Relay(_) => true,
        }
    }

    /// The client has read something.
    pub(crate) fn mark_active(&self, now: Now) {
        self.client()
            .inspect(|client| client.registration.mark_active(now, None));
    }

    /// When a client last sent or read something. `None` for a subscriber, a monitor, a backup or a blocked client, which
    /// wait for others.
    pub(crate) fn last_active(&self) -> Option<Time> {
        let Client {
            state,
            registration,
            ..
        } = self.client()?;
        let waits = state.is_subscriber()
            || state.is_monitor
            || registration.is_blocked()
            || state.last_command == Some(crate::request::jobs::backup::ID);
        (!waits).then(|| registration.last_active())
    }

    /// Whether a client has not authenticated itself for this long.
    pub(crate) fn is_unproven_for(&self, ms: u64, now: Time) -> bool {
        match self {
            Self::Http(session) => session.is_unproven_for(ms, now),
            _ => (self.listed()).is_some_and(|Client { state, .. }| {
                !state.is_authenticated()
                    && !state.is_at_open_sentinel
                    && now.0 > state.created.0 + ms
            }),
        }
    }

    /// Whether a RESP client has not sent a command yet.
    pub(crate) fn is_silent(&self) -> bool {
        matches!(self, Self::Resp(session) if session.client.state.last_command.is_none())
    }

    /// Whether a command is waiting whose input has been consumed.
    #[inline]
    pub(crate) fn has_pending(&self) -> bool {
        match self {
            Self::Resp(session) => session.has_pending(),
            Self::Http(session) => session.has_pending(),
            Self::Memcached(session) => session.client.has_pending(),
            Self::InboundNode(session) => session.has_pending(),
            Self::OutboundNode(_) | Self::Relay(_) => false,
        }
    }

    /// Whether it certainly has no memory to account for.
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        match self {
            Self::Resp(session) => session.is_empty(),
            Self::Memcached(session) => session.is_empty(),
            _ => false,
        }
    }

    /// What a client has sent of commands that are not executed yet, in buffers and in shards.
    #[inline]
    pub(crate) fn arriving_bytes(&self) -> usize {
        match self {
            Self::Resp(session) => session.arriving_bytes(),
            Self::Memcached(session) => session.arriving_bytes(),
            Self::Http(session) => session.arriving_bytes(),
            _ => 0,
        }
    }

    /// Its memory outside of the shards.
    #[inline]
    pub(crate) fn buffered_bytes(&self) -> usize {
        match self {
            Self::Resp(session) => session.buffered_bytes(),
            Self::Memcached(session) => session.buffered_bytes(),
            Self::Http(session) => session.buffered_bytes(),
            Self::InboundNode(session) => session.buffered_bytes(),
            Self::OutboundNode(_) | Self::Relay(_) => 0,
        }
    }

    /// Updates the size of its client's buffers.
    #[inline]
    pub(crate) fn set_buffered_bytes(&self, input_bytes: usize, output_bytes: usize) {
        (self.registration()).inspect(|entry| entry.set_buffered_bytes(input_bytes, output_bytes));
    }

    /// Releases what it has in shards.
    pub(crate) fn close(&mut self, id: ConnectionId, dispatcher: &mut Dispatcher<'_>) {
        match self {
            Self::Resp(session) => session.close(dispatcher),
            Self::Memcached(session) => session.close(dispatcher),
            Self::OutboundNode(session) => session.close(id, dispatcher),
            Self::InboundNode(session) => session.close(id, dispatcher),
            Self::Relay(_) => {
                if let Some(nodes) = dispatcher.nodes_mut() {
                    nodes.relays.ended(id);
                }
            }
            Self::Http(session) => session.close(dispatcher),
        }
    }

    /// Writes what a connection to another node begins with; false if that is not possible.
    pub(crate) fn greet(&mut self, output: &mut Output, dispatcher: &Dispatcher<'_>) {
        if let (Self::OutboundNode(session), Some(nodes)) = (self, dispatcher.nodes()) {
            session.greet(nodes, output.writer());
        }
    }

    // --- where another node is at the other end ---

    /// One of its clients' waiters must be looked at.
    pub(crate) fn note_woken(&mut self, ticket: u64) {
        if let Self::InboundNode(session) = self {
            session.note_woken(ticket);
        }
    }

    /// Length of the incomplete frame in the input; 0 if it is not known.
    #[inline]
    pub(crate) fn needed_bytes(&self) -> usize {
        match self {
            Self::InboundNode(session) => session.needed_bytes,
            Self::OutboundNode(session) => session.needed_bytes,
            Self::Resp(_) | Self::Http(_) | Self::Memcached(_) | Self::Relay(_) => 0,
        }
    }

    /// Whether the node that has connected has been silent for too long.
    pub(crate) fn is_overdue(&self, dispatcher: &Dispatcher<'_>) -> bool {
        match (self, dispatcher.nodes()) {
            (Self::InboundNode(session), Some(nodes)) => session.is_overdue(nodes),
            (Self::Relay(session), _) => session.is_overdue(dispatcher.now().time),
            _ => false,
        }
    }

    /// Whether the other end is authenticated, if it is a node that has connected.
    pub(crate) fn is_authenticated(&self) -> bool {
        match self {
            Self::InboundNode(session) => session.is_authenticated(),
            _ => true,
        }
    }

    /// Sends a ping to the other node.
    pub(crate) fn ping(&self, output: &mut Output, now: Now) {
        if let Self::OutboundNode(_) = self {
            OutboundNodeSession::ping(output, now.cluster_time());
        }
    }

    /// Announces to another node that the connection will be closed.
    pub(crate) fn say_goodbye(&self, reason: Goodbye, output: &mut Output) {
        match self {
            Self::InboundNode(session) => session.say_goodbye(reason, output),
            Self::OutboundNode(session) => session.say_goodbye(reason, output),
            Self::Resp(_) | Self::Http(_) | Self::Memcached(_) | Self::Relay(_) => {}
        }
    }
}
