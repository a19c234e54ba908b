//! A connection to another node that this one has opened. After the greeting it sends frames and receives
//! replies.

use std::sync::atomic::Ordering::Relaxed;

use fulmar_cluster::{NodeId, Time};
use fulmar_protocol::node::{
    Decoded, Decoder, Encoder, Frame, Goodbye, HelloReply, KEEPS_EARLIER, OutOfStep, Part, Purpose,
    Reply,
};
use fulmar_shard::Transit;

use super::stop::{Served, Stop, stop_for};
use crate::dispatch::Dispatcher;
use crate::dispatch::halt::{Event, Halt};
use crate::forward::forwards::RequestId;
use crate::forward::remote_nodes::RemoteNodes;
use crate::host::{ConnectionId, Host};
use crate::link::greeting::{Greeter, Refusal};
use crate::link::links::{LinkName, Remote};
use crate::request::Context;
use crate::wire::output::Output;

/// The most frames handled in a turn.
const FRAMES_PER_TURN: usize = 1_024;

/// The state of such a connection.
pub(crate) struct OutboundNodeSession {
    name: LinkName,
    /// For the node that it is connected to, and for the one behind that, if it is a relay.
    challenges: [[u8; 32]; 2],
    decoder: Decoder,
    /// Set during the greeting.
    greeter: Option<Greeter>,
    /// The node between has been greeted, and asked to connect to the target.
    is_relayed: bool,
    is_open: bool,
    /// One side has refused the other.
    is_refused: bool,
    transit: Transit,
    /// Length of the incomplete frame in the input; 0 if there is none.
    pub(crate) needed_bytes: usize,
}

impl OutboundNodeSession {
    pub(crate) fn new(name: LinkName, host: &dyn Host) -> Self {
        Self {
            challenges: [host.random_bytes(), host.random_bytes()],
            name,
            decoder: Decoder::new(),
            greeter: None,
            is_relayed: false,
            is_open: false,
            is_refused: false,
            transit: Transit::default(),
            needed_bytes: 0,
        }
    }

    pub(crate) fn is_for_commands(&self) -> bool {
        self.name.purpose == Purpose::Forward
    }

    /// Writes Hello.
    pub(crate) fn greet(&mut self, nodes: &RemoteNodes<'_>, out: &mut Vec<u8>) {
        let challenge = self.challenges[usize::from(self.is_relayed)];
        let purpose = match self.name.relay {
            Some(_) if !self.is_relayed => Purpose::Relay,
            _ => self.name.purpose,
        };
        let features = if nodes.keeps_earlier(self.name) {
            KEEPS_EARLIER
        } else {
            0
        };
        let greeter = Greeter::new(&nodes.own(), purpose, features, challenge, out);
        self.greeter = Some(greeter);
    }

    pub(crate) fn serve(&mut self, input: &[u8], context: &mut Context<'_, '_>) -> Served {
        let (id, now, mut consumed) = (context.id, context.dispatcher.now(), 0);
        self.needed_bytes = 0;
        let flood = context.dispatcher.nodes_mut().and_then(|nodes| {
            nodes.link_heard(id);
            nodes.flood(now)
        });
        for _ in 0..FRAMES_PER_TURN {
            let stop = match self.decoder.decode(&input[consumed..]) {
                Decoded::Need(bytes) => {
                    self.needed_bytes = bytes;
                    Some(Stop::NeedInput)
                }
                Decoded::Skip { consumed: used } => {
                    consumed += used;
                    None
                }
                Decoded::Frame {
                    frame,
                    consumed: used,
                } => {
                    if let Some(denial) = flood
                        && let Frame::Reply(Reply { request, .. })
                        | Frame::Part(Part {
                            stream: request, ..
                        }) = frame
                        && let Some(nodes) = context.dispatcher.nodes_mut()
                        && nodes.pauses_in_flood(RequestId(request), denial)
                    {
                        let stop = stop_for(Event::Memory, context);
                        return Served { consumed, stop };
                    }
                    if let Frame::Part(part) = &frame
                        && let Some(nodes) = context.dispatcher.nodes_mut()
                        && let Some(kind) = nodes.awaiting(part).map(|one| one.kind_of_reply())
                    {
                        let room = match nodes.pauses_before(part, now) {
                            true => Err(Event::Memory.into()),
                            false => context.make_room(kind, part.bytes.len(), &mut self.transit),
                        };
                        match room {
                            Ok(()) => {}
                            Err(Halt::Wait(event)) => {
                                return Served {
                                    consumed,
                                    stop: stop_for(event, context),
                                };
                            }
                            Err(_) => context
                                .dispatcher
                                .nodes_mut()
                                .into_iter()
                                .for_each(|nodes| nodes.drop_reply(part)),
                        }
                    }
                    consumed += used;
                    match context.dispatcher.nodes_mut() {
                        Some(nodes) => self.handle(id, &frame, context.output, nodes),
                        None => Some(Stop::Close),
                    }
                }
                Decoded::Error(error) => {
                    tracing::warn!(link = ?self.name, %error, "another node violated the protocol");
                    say(Goodbye::Protocol, context.output)
                }
            };
            if let Some(stop) = stop {
                return Served { consumed, stop };
            }
        }
        let stop = Stop::Again;
        Served { consumed, stop }
    }

    fn handle(
        &mut self,
        id: ConnectionId,
        frame: &Frame<'_>,
        output: &mut Output,
        nodes: &mut RemoteNodes<'_>,
    ) -> Option<Stop> {
        let followed = match frame {
            Frame::HelloReply(reply) if !self.is_open => {
                return self.handle_hello_reply(id, reply, output, nodes);
            }
            Frame::Goodbye(Goodbye::Drained) if self.is_open => {
                nodes.handle_drained(id);
                return Some(Stop::Close);
            }
            Frame::Goodbye(Goodbye::OldIncarnation) if self.is_open => {
                nodes.shared().is_superseded.store(true, Relaxed);
                return Some(Stop::Close);
            }
            Frame::Goodbye(reason) => {
                if let Some(refusal) = Refusal::of(*reason) {
                    self.refuse(refusal, None, nodes);
                }
                return Some(Stop::Close);
            }
            Frame::Reply(reply) if self.is_open => nodes.handle_reply(reply),
            Frame::Part(part) if self.is_open => nodes.handle_part(part),
            Frame::Status(status) if self.is_open => {
                nodes.handle_status(status);
                Ok(())
            }
            Frame::Pong { nonce } if self.is_open => {
                nodes.note_pong(self.name, Time(*nonce));
                Ok(())
            }
            _ => Err(OutOfStep),
        };
        match followed {
            Ok(()) => None,
            Err(OutOfStep) => {
                tracing::warn!(link = ?self.name, "another node violated the protocol");
                say(Goodbye::Protocol, output)
            }
        }
    }

    fn handle_hello_reply(
        &mut self,
        id: ConnectionId,
        reply: &HelloReply,
        output: &mut Output,
        nodes: &mut RemoteNodes<'_>,
    ) -> Option<Stop> {
        let greeter = self.greeter.take()?;
        let is_to_relay = self.name.relay.is_some() && !self.is_relayed;
        let expected = match self.name.remote {
            _ if is_to_relay => self.name.relay,
            Remote::Node(node) => Some(node),
            Remote::Seed(_) => None,
        };
        // The proof would invalidate what was sent on the direct link.
        if self.is_relayed && !nodes.is_of_use(self.name) {
            return Some(Stop::Close);
        }
        let own = nodes.own();
        match greeter.handle_reply(reply, &own, expected, output.writer()) {
            Ok(_) if is_to_relay => {
                let Remote::Node(node) = self.name.remote else {
                    return Some(Stop::Close);
                };
                Encoder::new(output.writer()).relay(node.0);
                self.is_relayed = true;
                self.greet(nodes, output.writer());
                None
            }
            Ok(proven) => {
                self.note_seed(proven.node, nodes);
                self.decoder.open();
                self.is_open = true;
                nodes.link_opened(self.name, id, proven.incarnation);
                None
            }
            Err(refusal) => {
                self.refuse(refusal, Some(NodeId(reply.identity.node)), nodes);
                match refusal.goodbye() {
                    Some(goodbye) => say(goodbye, output),
                    None => Some(Stop::Close),
                }
            }
        }
    }

    /// Notes which node has answered at an address of `--join`.
    fn note_seed(&self, node: NodeId, nodes: &RemoteNodes<'_>) {
        if let Remote::Seed(place) = self.name.remote {
            nodes.shared().seeds.note(place, node);
        }
    }

    fn refuse(&mut self, refusal: Refusal, node: Option<NodeId>, nodes: &RemoteNodes<'_>) {
        self.is_refused = true;
        if refusal == Refusal::Itself {
            self.note_seed(nodes.shared().own, nodes);
        }
        let address = nodes.address_of(self.name.remote);
        let address = address.map_or_else(String::new, |address| format!(" at {address}"));
        let who = match (node, self.name.remote) {
            (Some(node), _) | (None, Remote::Node(node)) => {
                format!("node {:016x}{address}", node.0)
            }
            (None, Remote::Seed(_)) => format!("a node{address}"),
        };
        nodes.shared().warn_refused(refusal, &who, nodes.now());
    }

    /// Asks whether the other side is alive.
    pub(crate) fn ping(output: &mut Output, now: Time) {
        Encoder::new(output.writer()).ping(now.0);
    }

    /// Announces that the connection will be closed.
    pub(crate) fn say_goodbye(&self, reason: Goodbye, output: &mut Output) {
        if self.is_open {
            say(reason, output);
        }
    }

    pub(crate) fn close(&mut self, id: ConnectionId, dispatcher: &mut Dispatcher<'_>) {
        if let Some(nodes) = dispatcher.nodes_mut() {
            nodes.link_ended(id, self.is_refused);
        }
    }
}

fn say(reason: Goodbye, output: &mut Output) -> Option<Stop> {
    Encoder::new(output.writer()).goodbye(reason);
    Some(Stop::Close)
}
