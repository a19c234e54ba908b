//! A connection that another node has opened, for forwarded commands, replication, or messages between
//! coordinators. The node must prove first that it knows the secret. After that, only frames for the
//! connection's purpose are accepted.

mod commands;
mod deferred;
mod replication;
mod tickets;

use std::net::SocketAddr;

use arrayvec::ArrayVec;
use fulmar_cluster::{NodeId, Time};
use fulmar_protocol::command::Publication;
use fulmar_protocol::node::{Decoded, Decoder, Encoder, Frame, Goodbye, Hello, Proof, Purpose};
use fulmar_protocol::resp::FRAME_BYTES_MAX;
use fulmar_shard::Transit;

use self::commands::ForwardedCommand;
use self::deferred::{Deferred, State};
use self::tickets::Tickets;
use super::pipeline::prefetch_forwarded;
use super::stop::{Served, Stop, stop_for, with_copy};
use crate::cluster::shared::ControlMessage;
use crate::cuts::ArrivingCut;
use crate::dispatch::Dispatcher;
use crate::dispatch::halt::Halt;
use crate::forward::frames::Assembly;
use crate::forward::lateness::Lateness;
use crate::forward::remote_nodes::RemoteNodes;
use crate::host::ConnectionId;
use crate::link::connection_generations::ConnectionGeneration;
use crate::link::greeting::{AuthenticatedNode, Refusal, Welcome};
use crate::process::Process;
use crate::request::{Context, RunningJob};
use crate::wire::output::Output;
use crate::wire::reply_room::{ReplyRoom, RevokedAt};

/// The most frames handled in a turn.
const FRAMES_PER_TURN: usize = 256;

/// The connection is closed if the greeting takes longer than this.
const GREETING_MS_MAX: u64 = 5_000;
/// The connection is closed if the other node is silent for this long. It pings a quiet link well before that.
const SILENT_MS_MAX: u64 = 5_000;

/// The longest message for a channel, which was a single command.
const PUBLICATION_BYTES_MAX: usize = FRAME_BYTES_MAX + 64;

enum Phase {
    /// It has sent nothing.
    Silent,
    /// It has sent Hello, but no proof yet.
    Greeting(Welcome),
    Open(AuthenticatedNode),
}

/// How far a connection for commands is with its end, when this node stops.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Drain {
    /// It begins no more commands, and waits for the replies to those that have begun.
    Begun,
    /// It has said so, and ignores its input. Closing with unread input could destroy that goodbye.
    Announced,
}

/// The state of such a connection.
pub(crate) struct InboundNodeSession {
    address: Option<SocketAddr>,
    began: Time,
    heard_at: Time,
    decoder: Decoder,
    phase: Phase,
    drain: Option<Drain>,
    /// Set if it is for commands.
    generation: Option<ConnectionGeneration>,
    /// When the next batch was sent, by the other node's clock.
    sent_ms: Option<u64>,
    lateness: Lateness,
    cut: Option<ArrivingCut>,
    /// The session of this connection's first cut.
    first_session: Option<u64>,
    /// Since when the other node has had a newer topology than this one.
    ahead_since: Option<Time>,
    /// Stands in for each of its clients in turn.
    client: crate::request::Client,
    /// Jobs that only wait, so that no other command has to stay behind them.
    blocked: Vec<RunningJob>,
    tickets: Tickets,
    /// Commands that come in several frames.
    assemblies: Vec<Assembly>,
    /// What the sender has announced for its next command.
    reply_room: ReplyRoom,
    /// The first part of a message for channels.
    published: Vec<u8>,
    /// There was no memory for that message.
    is_message_dropped: bool,
    transit: Transit,
    /// A complete command that has not been executed yet.
    complete: Option<Assembly>,
    deferred: Deferred<ForwardedCommand>,
    /// When they were last tried, and how many shards were running long scripts then.
    tried: (Time, usize),
    /// Length of the incomplete frame in the input; 0 if there is none.
    pub(crate) needed_bytes: usize,
    /// All further bytes are passed on to another node.
    pub(crate) is_relay: bool,
}

impl InboundNodeSession {
    pub(crate) fn new(address: Option<SocketAddr>, now: Time, dispatcher: &Dispatcher<'_>) -> Self {
        Self {
            client: crate::request::Client::unlisted(crate::request::Origin::Returned, dispatcher),
            address,
            began: now,
            heard_at: now,
            decoder: Decoder::new(),
            phase: Phase::Silent,
            drain: None,
            generation: None,
            sent_ms: None,
            lateness: Lateness::default(),
            cut: None,
            first_session: None,
            ahead_since: None,
            blocked: Vec::new(),
            tickets: Tickets::default(),
            assemblies: Vec::new(),
            reply_room: ReplyRoom::UNLIMITED,
            published: Vec::new(),
            is_message_dropped: false,
            transit: Transit::default(),
            complete: None,
            deferred: Deferred::new(),
            tried: (now, 0),
            needed_bytes: 0,
            is_relay: false,
        }
    }

    /// Whether the other node is authenticated.
    pub(crate) fn is_authenticated(&self) -> bool {
        matches!(self.phase, Phase::Open(_))
    }

    pub(crate) fn is_for_commands(&self) -> bool {
        self.generation.is_some()
    }

    /// When the other node has last revoked its room for replies, by its clock.
    pub(crate) fn revoked_at(&self, process: &Process) -> Option<RevokedAt> {
        let Phase::Open(sender) = &self.phase else {
            return None;
        };
        (process.cluster.as_ref()?.revocations).of((sender.node, sender.incarnation))
    }

    /// Whether the other node has been silent for too long.
    pub(crate) fn is_overdue(&self, nodes: &RemoteNodes<'_>) -> bool {
        match &self.phase {
            Phase::Open(_) => {
                nodes.now().ms_since(self.heard_at) >= SILENT_MS_MAX + nodes.grace_ms()
            }
            _ => nodes.now().ms_since(self.began) >= GREETING_MS_MAX,
        }
    }

    /// Which of this node's `cores` serves it; `None` if it stays with the control thread.
    pub(crate) fn core(&self, cores: u16) -> Option<usize> {
        let Phase::Open(proven) = &self.phase else {
            return None;
        };
        let offset = match proven.purpose {
            Purpose::Control | Purpose::Relay => return None,
            // Its ranges have the same home on both nodes.
            Purpose::Replicate if proven.cores == cores => 0,
            Purpose::Replicate | Purpose::Forward => proven.node.0 % u64::from(cores),
        };
        usize::try_from((offset + u64::from(proven.core)) % u64::from(cores)).ok()
    }

    pub(crate) fn has_pending(&self) -> bool {
        self.complete.is_some()
            || self.cut.as_ref().is_some_and(ArrivingCut::is_complete)
            || self.drain == Some(Drain::Begun)
            || !self.deferred.is_empty()
            || self.tickets.have_work()
            || !self.blocked.is_empty()
    }

    /// Ticket 0 also stands for the deferred commands.
    pub(crate) fn note_woken(&mut self, ticket: u64) {
        if ticket == 0 {
            self.tried.0 = Time(0);
        }
        self.tickets.note_woken(ticket);
    }

    pub(crate) fn close(&mut self, id: ConnectionId, dispatcher: &mut Dispatcher<'_>) {
        self.tickets.close(id, dispatcher);
        self.blocked.iter_mut().for_each(|job| job.end(dispatcher));
        for command in self.deferred.take() {
            if let State::Running(mut job, _) = command.state {
                job.end(dispatcher);
            }
        }
    }

    /// Its memory outside of the shards.
    pub(crate) fn buffered_bytes(&self) -> usize {
        let all = self.assemblies.iter().chain(&self.complete);
        all.map(Assembly::heap_bytes).sum::<usize>()
            + with_copy(self.published.len())
            + self.deferred.heap_bytes()
            + self.tickets.heap_bytes()
    }

    /// Announces that the connection will be closed.
    pub(crate) fn say_goodbye(&self, reason: Goodbye, output: &mut Output) {
        if self.is_authenticated() {
            Encoder::new(output.writer()).goodbye(reason);
        }
    }

    /// This node stops. False if the connection can be closed now.
    pub(crate) fn begin_drain(&mut self) -> bool {
        self.generation.is_some() && *self.drain.get_or_insert(Drain::Begun) == Drain::Begun
    }

    pub(crate) fn serve(&mut self, input: &[u8], context: &mut Context<'_, '_>) -> Served {
        if let Some(drain) = &mut self.drain {
            if *drain == Drain::Begun
                && !context.output.awaits_replies()
                && !context.output.has_delayed()
            {
                Encoder::new(context.output.writer()).goodbye(Goodbye::Drained);
                *drain = Drain::Announced;
            }
            return Served {
                consumed: input.len(),
                stop: Stop::NeedInput,
            };
        }
        self.heard_at = context.dispatcher.now().cluster_time();
        self.needed_bytes = 0;
        self.tickets.run(context);

        let mut served = match self.run_deferred(context) {
            Some(stop) => Served { consumed: 0, stop },
            None => self.decode(input, context),
        };
        self.blocked
            .retain_mut(|job| job.step(&mut self.client, context).is_err());
        if matches!(served.stop, Stop::NeedInput | Stop::Wait) {
            if self.deferred.needs_turn && !context.output.is_full() {
                served.stop = Stop::Again;
            } else if !self.deferred.is_empty() {
                context.dispatcher.park(context.id);
                served.stop = Stop::Wait;
            }
        }
        served
    }

    fn decode(&mut self, input: &[u8], context: &mut Context<'_, '_>) -> Served {
        let mut consumed = 0;
        let mut ahead = ArrayVec::new();
        let is_on_control = context.dispatcher.is_control();
        for _ in 0..FRAMES_PER_TURN {
            if context.output.is_full() || is_on_control && self.core(1).is_some() {
                let stop = Stop::Wait;
                return Served { consumed, stop };
            }
            if self.generation.is_some() && context.dispatcher.is_slice_over() {
                break;
            }
            if let Some(stop) = self
                .run_complete(context)
                .or_else(|| self.admit_cut(context))
            {
                return Served { consumed, stop };
            }
            if ahead.is_empty() && self.generation.is_some() {
                ahead = prefetch_forwarded(&input[consumed..], context);
            }
            context.dispatcher.prefetched = ahead.pop();
            let decoder = self.decoder;
            let (stop, used) = match decoder.decode(&input[consumed..]) {
                Decoded::Need(bytes) => {
                    self.needed_bytes = bytes;
                    (Some(Stop::NeedInput), 0)
                }
                Decoded::Skip { consumed } => (None, consumed),
                Decoded::Frame { frame, consumed } => (self.handle(frame, context), consumed),
                Decoded::Error(error) => {
                    if self.is_authenticated() {
                        tracing::warn!(
                            address = ?self.address, %error,
                            "another node violated the protocol"
                        );
                    }
                    (self.leave(Goodbye::Protocol, context), 0)
                }
            };
            context.dispatcher.prefetched = None;
            if let Some(stop) = stop {
                return Served { consumed, stop };
            }
            consumed += used;
            if self.is_relay {
                break;
            }
        }
        let stop = Stop::Again;
        Served { consumed, stop }
    }

    /// Handles a frame. If this must stop before the frame, returns why.
    fn handle(&mut self, frame: Frame<'_>, context: &mut Context<'_, '_>) -> Option<Stop> {
        let proven = match (&self.phase, &frame) {
            (Phase::Open(proven), _) => *proven,
            (Phase::Silent, Frame::Hello(hello)) => return self.handle_hello(*hello, context),
            (Phase::Greeting(_), Frame::Proof(proof)) => return self.handle_proof(*proof, context),
            // The other side may have refused this node's answer.
            (_, Frame::Goodbye(reason)) => {
                if let (Phase::Greeting(_), Some(refusal)) = (&self.phase, Refusal::of(*reason)) {
                    self.warn_refused(refusal, context);
                }
                return Some(Stop::Close);
            }
            _ => return self.leave(Goodbye::Protocol, context),
        };
        match (frame, proven.purpose) {
            (Frame::Goodbye(_), _) => Some(Stop::Close),
            (Frame::Ping { .. }, _) if is_old(&proven, context) => {
                self.leave(Goodbye::OldIncarnation, context)
            }
            // Its sender may not know that a late greeting has replaced it, and would find out with its next command.
            (Frame::Ping { .. }, _)
                if self
                    .generation
                    .as_ref()
                    .is_some_and(|own| !own.is_current()) =>
            {
                Some(Stop::Close)
            }
            (Frame::Ping { nonce }, _) => {
                Encoder::new(context.output.writer()).pong(nonce);
                None
            }
            (Frame::Relay { node }, Purpose::Relay) => {
                let nodes = context.dispatcher.nodes_mut()?;
                if !nodes.relays.begin(context.id, NodeId(node)) {
                    return self.leave(Goodbye::Overloaded, context);
                }
                self.is_relay = true;
                None
            }
            (Frame::Published { bytes, is_last }, Purpose::Forward) => {
                self.handle_published(bytes, is_last, context)
            }
            (Frame::ReplyRoom { bytes }, Purpose::Forward) => {
                self.reply_room = ReplyRoom::of(bytes);
                None
            }
            (Frame::ReplyOffer { bytes, ms }, Purpose::Forward) => {
                self.reply_room = ReplyRoom::offered(bytes, Time(ms));
                None
            }
            (
                Frame::RevocableRoom {
                    bytes,
                    least_bytes,
                    ms,
                },
                Purpose::Forward,
            ) => {
                self.reply_room = ReplyRoom::revocable(bytes, least_bytes, Time(ms));
                None
            }
            (Frame::Withdraw { request }, Purpose::Forward) => {
                self.handle_withdraw(request, context.dispatcher);
                None
            }
            (Frame::Forward(forward), Purpose::Forward) => self.handle_forward(&forward, context),
            (Frame::Arguments(more), Purpose::Forward) => self.handle_arguments(&more, context),
            (Frame::Part(part), Purpose::Forward) => self.handle_part(&part, context),
            (Frame::Clock { ms }, Purpose::Replicate) => {
                self.sent_ms = Some(ms);
                None
            }
            (Frame::Cut(frame), Purpose::Replicate) => self.handle_cut(frame, &proven, context),
            (Frame::Batch(batch), Purpose::Replicate) => self.handle_batch(batch, &proven, context),
            (Frame::FollowerMessages(payload), Purpose::Replicate) => {
                self.handle_follower_messages(payload, &proven, context)
            }
            (Frame::Merge(message), Purpose::Replicate) => {
                self.handle_merge(message, &proven, context)
            }
            (Frame::Users(text), Purpose::Control) => {
                context.dispatcher.process().access.merge(text);
                None
            }
            (Frame::Control(message), Purpose::Control) => {
                // The level may have risen since the greeting.
                let nodes = context.dispatcher.nodes()?;
                if proven.format_level < nodes.format_level() {
                    return self.leave(Goodbye::Version, context);
                }
                let (from, bytes) = (proven.node, message.to_vec());
                nodes.shared().enqueue(ControlMessage { from, bytes });
                None
            }
            _ => self.leave(Goodbye::Protocol, context),
        }
    }

    /// Handles a message for channels, or its next part.
    fn handle_published(
        &mut self,
        bytes: &[u8],
        is_last: bool,
        context: &mut Context<'_, '_>,
    ) -> Option<Stop> {
        if self.published.len() + bytes.len() > PUBLICATION_BYTES_MAX {
            return self.leave(Goodbye::Protocol, context);
        }
        if !self.published.is_empty() {
            match self.make_room(context) {
                Ok(()) => {}
                Err(Halt::Wait(event)) => return Some(stop_for(event, context)),
                Err(_) => {
                    tracing::warn!(
                        "a large message from another node was dropped, since memory is short"
                    );
                    (self.published, self.is_message_dropped) = (Vec::new(), true);
                }
            }
        }
        if self.is_message_dropped {
            self.is_message_dropped = !is_last;
            return None;
        }
        if !is_last || !self.published.is_empty() {
            self.published.extend_from_slice(bytes);
        }
        if !is_last {
            return None;
        }
        let before = std::mem::take(&mut self.published);
        let whole = if before.is_empty() { bytes } else { &before };
        let Some(message) = Publication::decode(whole) else {
            return self.leave(Goodbye::Protocol, context);
        };
        let process = context.dispatcher.process();
        if (self.generation.as_ref()).is_some_and(ConnectionGeneration::accept_published) {
            let (is_event, is_whole) =
                (Publication::is_event(whole), context.dispatcher.is_whole());
            (process.pubsub).publish_here(&process.pushes, &message, |client| {
                !is_event || client.gets_all_events(is_whole)
            });
        }
        None
    }

    /// Closes the connection, for a reason.
    fn leave(&self, reason: Goodbye, context: &mut Context<'_, '_>) -> Option<Stop> {
        Encoder::new(context.output.writer()).goodbye(reason);
        Some(Stop::Close)
    }

    // --- the greeting ---

    fn handle_hello(&mut self, hello: Hello, context: &mut Context<'_, '_>) -> Option<Stop> {
        let nodes = context.dispatcher.nodes()?;
        let challenge = context.dispatcher.host().random_bytes();
        match Welcome::new(hello, &nodes.own(), challenge, context.output.writer()) {
            Ok(welcome) => {
                self.phase = Phase::Greeting(welcome);
                None
            }
            Err(refusal) => self.refuse(refusal, context),
        }
    }

    fn handle_proof(&mut self, proof: Proof, context: &mut Context<'_, '_>) -> Option<Stop> {
        let nodes = context.dispatcher.nodes()?;
        let Phase::Greeting(welcome) = &self.phase else {
            return Some(Stop::Close);
        };
        match welcome.handle_proof(&proof, &nodes.own()) {
            Ok(proven) if is_old(&proven, context) => self.leave(Goodbye::OldIncarnation, context),
            Ok(proven) => {
                self.generation = (proven.purpose == Purpose::Forward).then(|| {
                    let generations = &nodes.shared().generations;
                    generations.connected(proven.node, proven.core, proven.keeps_earlier)
                });
                self.phase = Phase::Open(proven);
                self.decoder.open();
                context.output.set_unordered();
                None
            }
            Err(refusal) => self.refuse(refusal, context),
        }
    }

    fn refuse(&self, refusal: Refusal, context: &mut Context<'_, '_>) -> Option<Stop> {
        self.warn_refused(refusal, context);
        match refusal.goodbye() {
            Some(goodbye) => self.leave(goodbye, context),
            None => Some(Stop::Close),
        }
    }

    fn warn_refused(&self, refusal: Refusal, context: &Context<'_, '_>) {
        if let Some(nodes) = context.dispatcher.nodes() {
            let who = match self.address {
                Some(address) => format!("a node at {address}"),
                None => "a node".to_owned(),
            };
            nodes.shared().warn_refused(refusal, &who, nodes.now());
        }
    }
}

/// Whether a later start of that node is known.
fn is_old(proven: &AuthenticatedNode, context: &Context<'_, '_>) -> bool {
    let view = context.dispatcher.view();
    let member = view.and_then(|view| view.topology().member(proven.node));
    member.is_some_and(|member| member.incarnation > proven.incarnation)
}
