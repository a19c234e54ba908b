//! What a node tells the others about itself.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use thiserror::Error;

use crate::{Incarnation, NodeId, Zone};

/// Longest name of a host, that of the DNS.
pub const HOST_BYTES_MAX: usize = 253;

/// The distance from a node's RESP port to its port for cluster clients. That is next to its cluster port. No
/// other node of the machine can have it, since the port next to the RESP port is taken, too.
pub const CLIENT_PORT_OFFSET: u16 = 10_001;

/// A node, where it can be reached, and what it has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// Its name, not 0.
    pub node: NodeId,
    /// Distinguishes the node's starts.
    pub incarnation: Incarnation,
    /// Holds what later releases have added: [`CLIENT_PORT`](Self::CLIENT_PORT), [`NODE_TLS`](Self::NODE_TLS),
    /// [`RESP_REPLACED`](Self::RESP_REPLACED), [`CORE_PORTS`](Self::CORE_PORTS), and in the lower half the port for TLS.
    /// To the first release it is just a number. Between them it is counted up.
    pub revision: u32,
    /// Where it listens for nodes, TCP and UDP.
    pub cluster_address: SocketAddr,
    /// The host that clients are sent to.
    pub announce_host: Host,
    /// The port for clients.
    pub resp_port: u16,
    /// The port for reads from replicas.
    pub replica_read_port: u16,
    /// The port for HTTP, if it serves that.
    pub http_port: Option<u16>,
    /// Number of its shards, at least 1.
    pub cores: u16,
    /// Its share of the ranges, at least 1.
    pub weight: u16,
    /// Its failure domain.
    pub zone: Zone,
}

impl Identity {
    /// This bit of the revision tells that the node has a port for cluster clients, [`CLIENT_PORT_OFFSET`]
    /// above its RESP port.
    pub const CLIENT_PORT: u32 = 1 << 31;

    /// This one tells that other nodes may speak TLS to it.
    pub const NODE_TLS: u32 = 1 << 30;

    /// This one tells that `resp_port` is a configured port for cluster clients, and that the real RESP port is the
    /// one below `replica_read_port`.
    pub const RESP_REPLACED: u32 = 1 << 29;

    /// This one tells that each core has a port for cluster clients. They follow the one for the whole node.
    pub const CORE_PORTS: u32 = 1 << 28;

    /// The bits of the revision below these four.
    const COUNTED: u32 = Self::CORE_PORTS - 1;

    /// The number of cores that have a port of their own: all or none.
    pub fn core_ports_count(&self) -> u16 {
        if self.revision & Self::CORE_PORTS == 0 {
            0
        } else {
            self.cores
        }
    }

    /// The real RESP port, if `resp_port` is another.
    pub fn replaced_resp_port(&self) -> Option<u16> {
        let is_replaced = self.revision & Self::RESP_REPLACED != 0;
        is_replaced.then(|| self.replica_read_port.checked_sub(1))?
    }

    /// Whether other nodes may speak TLS to it.
    #[must_use]
    pub fn understands_tls(&self) -> bool {
        self.revision & Self::NODE_TLS != 0
    }

    /// The next revision, which tells the same. Its count wraps.
    pub(super) fn next_revision(&self) -> u32 {
        let next = self.revision.wrapping_add(1 << u16::BITS);
        self.revision & !Self::COUNTED | next & Self::COUNTED
    }

    /// The port for cluster clients, if it has one.
    pub fn client_port(&self) -> Option<u16> {
        let has_one = self.revision & Self::CLIENT_PORT != 0;
        has_one.then(|| self.resp_port.checked_add(CLIENT_PORT_OFFSET))?
    }

    /// The port for clients that speak TLS, if it has one.
    pub fn tls_port(&self) -> Option<u16> {
        let [low, high, ..] = self.revision.to_le_bytes();
        let port = u16::from_le_bytes([low, high]);
        (port != 0).then_some(port)
    }

    /// Compares two identities of one node.
    fn is_newer_than(&self, other: &Self) -> bool {
        let ahead = self.revision.wrapping_sub(other.revision) & Self::COUNTED;
        self.incarnation > other.incarnation
            || self.incarnation == other.incarnation && (1..Self::COUNTED / 2).contains(&ahead)
    }

    /// A node of which nothing else is known.
    pub(super) fn named(key: Key) -> Self {
        Self {
            node: key.node,
            incarnation: key.incarnation,
            revision: key.revision,
            cluster_address: SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)),
            announce_host: Host::default(),
            resp_port: 0,
            replica_read_port: 0,
            http_port: None,
            cores: 1,
            weight: 1,
            zone: Zone::default(),
        }
    }

    pub(super) fn key(&self) -> Key {
        Key {
            node: self.node,
            incarnation: self.incarnation,
            revision: self.revision,
        }
    }
}

/// The name or address of a host.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Host(Box<str>);

/// A host's name is longer than [`HOST_BYTES_MAX`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("a host's name has at most {HOST_BYTES_MAX} bytes")]
pub struct HostTooLong;

impl Host {
    /// The host of this name or address.
    ///
    /// # Errors
    /// [`HostTooLong`].
    pub fn new(name: &str) -> Result<Self, HostTooLong> {
        if name.len() > HOST_BYTES_MAX {
            return Err(HostTooLong);
        }
        Ok(Self(name.into()))
    }

    /// Its name.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// What distinguishes identities.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Key {
    pub(super) node: NodeId,
    pub(super) incarnation: Incarnation,
    pub(super) revision: u32,
}

impl Key {
    /// Stands for any receiver.
    pub(super) const ANYBODY: Self = Self {
        node: NodeId(0),
        incarnation: Incarnation(0),
        revision: 0,
    };
}

/// An identity as `foca` handles it: cheap to clone, and equal to another by its key.
#[derive(Clone, Debug)]
pub(super) struct Known(pub(super) Arc<Identity>);

impl Known {
    pub(super) fn new(identity: Identity) -> Self {
        Self(Arc::new(identity))
    }
}

impl PartialEq for Known {
    fn eq(&self, other: &Self) -> bool {
        self.0.key() == other.0.key()
    }
}

impl Eq for Known {}

impl foca::Identity for Known {
    type Addr = NodeId;

    /// A node that others think dead proves with a new revision that it is not.
    fn renew(&self) -> Option<Self> {
        let mut identity = Identity::clone(&self.0);
        identity.revision = identity.next_revision();
        Some(Self::new(identity))
    }

    fn addr(&self) -> NodeId {
        self.0.node
    }

    fn win_addr_conflict(&self, adversary: &Self) -> bool {
        self.0.is_newer_than(&adversary.0)
    }
}

#[cfg(test)]
mod tests {
    use foca::Identity as _;

    use super::{Identity, Key, Known};

    #[test]
    fn a_node_can_renew_itself_any_number_of_times() {
        let mut known = Known::new(Identity {
            revision: Identity::NODE_TLS | 6380,
            ..Identity::named(Key::ANYBODY)
        });
        for _ in 0..10_000 {
            let renewed = known.renew().unwrap();
            assert!(renewed.win_addr_conflict(&known) && !known.win_addr_conflict(&renewed));
            assert_eq!(renewed.0.revision & 0xF000_FFFF, Identity::NODE_TLS | 6380);
            known = renewed;
        }
    }
}
