//! The cluster's part in a turn: opens links, passes replies from other nodes to their connections, and sends
//! the messages of the turn.

use fulmar_cluster::NodeId;
use fulmar_protocol::node::Goodbye;

use super::Core;
use super::connecting::Dialled;
use crate::client::service::Service;
use crate::connection::{Connection, Encryption, Progress};
use crate::dispatch::waits::Wake;
use crate::forward::forwards::Target;
use crate::host::{Backend, ConnectionId, Socket};
use crate::link::links::LinkAction;
use crate::locks::lock;
use crate::request::jobs::news::offer_news;
use crate::tls::Purpose;

/// The most connections of nodes that are not authenticated, for each core of this node; others are refused.
const UNAUTHENTICATED_MAX: usize = 64;

impl<B: Backend> Core<'_, B> {
    /// Does the cluster's work of a turn, after the connections were served.
    pub(super) fn drive_cluster(&mut self) {
        let Some(nodes) = self.dispatcher.nodes_mut() else {
            return;
        };
        nodes.detect_stalls(|id| self.connections.get_mut(id)?.delivery());
        nodes.withdraw_kept(|id| {
            self.connections
                .get_mut(id)
                .is_none_or(Connection::notice_gone)
        });
        let has_revoked = nodes.take_has_revoked();
        self.drive_nodes();
        self.drive_acks();
        if (self.dispatcher.replicate() || has_revoked) && self.process.control.notify() {
            self.doorbells.push(self.process.config.shards.into());
        }
        if !self.dispatcher.held_replies.is_empty() {
            for held in self.dispatcher.take_saved_replies() {
                self.fill_late(held.destination, held.reply);
            }
        }
        if !self.dispatcher.confirmations.replies.is_empty() {
            self.fill_confirmed();
        }
        for shard in std::mem::take(&mut self.dispatcher.wakeups.written) {
            if self.process.cores[shard.index()].notify() {
                self.doorbells.push(u32::from(shard.0));
            }
        }
        let published = self.process.pubsub.take_outgoing(self.index);
        if !published.is_empty()
            && let Some(nodes) = self.dispatcher.nodes_mut()
        {
            nodes.publish(&published, |_| true);
        }
        if self.process.key_events.has_outgoing() {
            self.send_key_events();
        }
        if let (0, Some(shared)) = (self.index, &self.process.cluster) {
            let due = std::mem::take(&mut *lock(&shared.news_due));
            offer_news(&Vec::from_iter(due), &mut self.dispatcher);
        }
        if !self.process.hot_board.revocations.is_empty() {
            self.dispatcher.send_revocations();
        }
        self.drive_links();
    }

    /// Serves the connections for which something has changed at another node or on a link.
    pub(super) fn drive_nodes(&mut self) {
        let Some(nodes) = self.dispatcher.nodes_mut() else {
            return;
        };
        let has_changed =
            nodes.turn(|id| (self.connections.get_mut(id)).is_none_or(|one| one.is_input_over()));
        let broken = nodes.take_broken();
        let (delayed, filled) = (nodes.take_delayed(), nodes.take_filled());
        for destination in delayed {
            if let Target::Reply(reply_id) = destination.target
                && let Some(connection) = self.connections.get_mut(destination.connection)
            {
                connection.output.mark_delayed(reply_id);
            }
        }
        self.fill_short_replies();
        self.fill_replies(filled);
        if has_changed {
            self.wake(Wake::Cluster);
        }
        for id in broken {
            if let Some(connection) = self.connections.get_mut(id) {
                connection.abort_unsent();
            }
            self.follow(id, Progress::Idle);
        }
    }

    /// Connects links, and gives them the frames of this turn.
    pub(super) fn drive_links(&mut self) {
        self.dispatcher
            .nodes_mut()
            .into_iter()
            .for_each(|nodes| nodes.send_groups());
        self.connect_links();
        self.flush_links();
        self.end_relays();
        self.dispatcher.account_nodes();
        let nodes = self.dispatcher.nodes_mut();
        if let Some(at) = nodes.and_then(|nodes| nodes.timer_wanted()) {
            self.dispatcher.waits.wake_by(Wake::Links, at);
        }
    }

    fn send_key_events(&mut self) {
        if let (0, Some(nodes)) = (self.index, self.dispatcher.nodes_mut()) {
            let (frames, listeners) = self.process.key_events.take_outgoing();
            nodes.publish(&frames, |node| listeners.contains(&node));
        } else if self.process.cores[0].notify() {
            self.doorbells.push(0);
        }
    }

    // --- inbound connections ---

    /// Whether another node may connect that is not authenticated yet.
    pub(super) fn has_room_for_unauthenticated(&mut self) -> bool {
        let mut count = 0;
        for &id in &self.inbound {
            let connection = self.connections.get_mut(id);
            count += usize::from(connection.is_some_and(|one| !one.is_authenticated()));
        }
        count < UNAUTHENTICATED_MAX * self.process.cores.len()
    }

    /// To be called once a tick: checks the links, and closes connections that were silent for too long.
    pub(super) fn tick_nodes(&mut self) {
        let now = self.dispatcher.now();
        let has_confirmations = self.dispatcher.confirmations.shares.is_some();
        let Some(nodes) = self.dispatcher.nodes_mut() else {
            return;
        };
        if has_confirmations {
            nodes.watch_replica_links();
        }
        let connections = &mut self.connections;
        nodes.note_delivery(|id| connections.get_mut(id)?.delivery());
        for (id, action) in nodes.tick() {
            if let Some(connection) = self.connections.get_mut(id) {
                match action {
                    LinkAction::SetTimeout { ms } => connection.set_send_timeout(ms),
                    LinkAction::Ping => connection.ping(now),
                    LinkAction::Leave => connection.leave(Goodbye::Idle),
                    LinkAction::Break => connection.abort_unsent(),
                }
            }
            self.follow(id, Progress::Idle);
        }
        let mut inbound = std::mem::take(&mut self.inbound);
        inbound.retain(|&id| match self.connections.get_mut(id) {
            Some(connection) => {
                if connection.is_overdue(&self.dispatcher) {
                    connection.abort();
                    self.settle(id);
                }
                true
            }
            None => false,
        });
        self.inbound = inbound;
        self.watch_long_sends();
    }

    /// The node is busy while commands or replies queue up on a link that keeps delivering them. Otherwise a
    /// command would time out in the middle of its transfer, and a pop would lose its elements.
    fn watch_long_sends(&mut self) {
        let Some(nodes) = self.dispatcher.nodes() else {
            return;
        };
        let links = nodes.connections().chain(self.inbound.iter().copied());
        let sends = links
            .filter_map(|id| Some((id, self.connections.get_mut(id)?.long_send_progress()?)))
            .collect();
        let before = std::mem::replace(&mut self.long_sends, sends);
        let has_advanced = |&(id, bytes): &(ConnectionId, u64)| {
            (before.iter()).any(|&(other, earlier)| other == id && earlier < bytes)
        };
        if self.long_sends.iter().any(has_advanced) {
            self.dispatcher.report_held_back();
        }
    }

    // --- links ---

    fn connect_links(&mut self) {
        let Some(nodes) = self.dispatcher.nodes_mut() else {
            return;
        };
        let links = nodes.take_wanted_links().into_iter().map(Dialled::Link);
        let relays = nodes.relays.take_wanted().into_iter();
        let relays = relays.map(|(number, node)| Dialled::Relay(number, node));
        for dialled in links.chain(relays) {
            let address = nodes.address_of(dialled.remote());
            let socket =
                address.and_then(|address| Some((address, self.process.host.socket_for(address)?)));
            let Some((address, socket)) = socket else {
                match dialled {
                    Dialled::Link(name) => nodes.link_failed(name),
                    Dialled::Relay(number, _) => nodes.relays.failed(number),
                }
                continue;
            };
            let descriptor = socket.descriptor();
            let id = self.connecting.begin(dialled, socket);
            self.network.connect(descriptor, id, address);
        }
    }

    /// A connect has completed.
    pub(super) fn handle_connected(&mut self, id: ConnectionId, result: i32) {
        let (name, socket) = match self.connecting.take(id) {
            None => return,
            Some((Dialled::Link(name), socket)) => (name, socket),
            Some((Dialled::Relay(number, node), socket)) => {
                return self.handle_relayed((number, node), socket, result);
            }
        };
        let Some(nodes) = self.dispatcher.nodes_mut() else {
            return;
        };
        if !nodes.is_connecting(name) {
            return;
        }
        if result < 0 {
            if !self.connecting.has(name) {
                nodes.link_failed(name);
            }
            return;
        }
        let id = self.insert_outbound(socket, Dialled::Link(name));
        if let Some(nodes) = self.dispatcher.nodes_mut() {
            nodes.link_connected(name, id);
        }
        if let Some(connection) = self.connections.get_mut(id) {
            connection.greet(&self.dispatcher);
            self.follow(id, Progress::Idle);
        }
    }

    /// Adds a connection that this node has opened.
    fn insert_outbound(&mut self, socket: Box<dyn Socket>, dialled: Dialled) -> ConnectionId {
        let service = match dialled {
            Dialled::Link(name) => Service::OutboundNode(name),
            Dialled::Relay(..) => Service::Relay,
        };
        let now = self.dispatcher.now().time;
        let address = socket.remote_address();
        let known = self.process.cluster.as_ref().zip(address);
        let understands_tls =
            known.is_none_or(|(shared, address)| shared.understands_tls(dialled.remote(), address));
        let tls = self.process.tls.as_ref();
        let tls = tls.filter(|tls| tls.is_used_with_node(understands_tls));
        let stream = tls.and_then(|tls| tls.stream(Purpose::OutboundNode));
        let encryption = stream.map_or(Encryption::None, |stream| Encryption::tls(stream, now));
        self.connections.insert(|id| {
            let dispatcher = &self.dispatcher;
            Box::new(Connection::new(id, socket, service, encryption, dispatcher))
        })
    }

    /// Handles the result of connecting to a node that another node wants to reach through this one.
    fn handle_relayed(
        &mut self,
        (number, node): (u32, NodeId),
        socket: Box<dyn Socket>,
        result: i32,
    ) {
        let Some(nodes) = self.dispatcher.nodes_mut() else {
            return;
        };
        if result < 0 {
            nodes.relays.failed(number);
            return;
        }
        let id = self.insert_outbound(socket, Dialled::Relay(number, node));
        let nodes = self.dispatcher.nodes_mut();
        if !nodes.is_some_and(|nodes| nodes.relays.connected(number, id))
            && let Some(connection) = self.connections.get_mut(id)
        {
            connection.abort();
        }
        self.settle(id);
    }

    /// Closes relayed connections whose other end has closed.
    fn end_relays(&mut self) {
        let nodes = self.dispatcher.nodes_mut();
        for id in nodes.map_or_else(Vec::new, |nodes| nodes.relays.take_closed()) {
            if let Some(connection) = self.connections.get_mut(id) {
                connection.leave(Goodbye::Stopping);
            }
            self.follow(id, Progress::Idle);
        }
    }

    fn flush_links(&mut self) {
        let now = self.dispatcher.now().time;
        let Some(nodes) = self.dispatcher.nodes_mut() else {
            return;
        };
        let mut flushed = Vec::new();
        nodes.flush_links(|id, frames| {
            let Some(connection) = self.connections.get_mut(id) else {
                return 0;
            };
            if !frames.is_empty() && !connection.is_sending() {
                flushed.push(id);
            }
            connection.take_frames(frames, now)
        });
        for id in flushed {
            self.follow(id, Progress::Idle);
            if let Some(connection) = self.connections.get_mut(id) {
                connection.account(&mut self.dispatcher);
            }
        }
    }
}
