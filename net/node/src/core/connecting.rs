//! Sockets on their way to other nodes.

use fulmar_cluster::NodeId;

use crate::host::{ConnectionId, Socket};
use crate::link::links::{LinkName, Remote};

/// What a socket is connected for.
#[derive(Clone, Copy)]
pub(super) enum Dialled {
    Link(LinkName),
    /// The relay of this number, to this node.
    Relay(u32, NodeId),
}

impl Dialled {
    /// Who is at the other end of the socket.
    pub(super) fn remote(self) -> Remote {
        match self {
            Self::Link(name) => name.relay.map_or(name.remote, Remote::Node),
            Self::Relay(_, node) => Remote::Node(node),
        }
    }
}

/// Sockets with a connect in progress, by the id of their completion.
#[derive(Default)]
pub(super) struct Connecting {
    sockets: Vec<(ConnectionId, Dialled, Box<dyn Socket>)>,
    next_number: u32,
}

impl Connecting {
    /// Adds a socket. Returns the id for its completion.
    pub(super) fn begin(&mut self, dialled: Dialled, socket: Box<dyn Socket>) -> ConnectionId {
        self.next_number = self.next_number.wrapping_add(1);
        let id = ConnectionId::new(self.next_number, 0);
        self.sockets.push((id, dialled, socket));
        id
    }

    pub(super) fn take(&mut self, id: ConnectionId) -> Option<(Dialled, Box<dyn Socket>)> {
        let place = self.sockets.iter().position(|(one, ..)| *one == id)?;
        let (_, dialled, socket) = self.sockets.swap_remove(place);
        Some((dialled, socket))
    }

    /// Whether a socket for this link is still being connected.
    pub(super) fn has(&self, name: LinkName) -> bool {
        let mut all = self.sockets.iter();
        all.any(|(_, dialled, _)| matches!(dialled, Dialled::Link(one) if *one == name))
    }
}
