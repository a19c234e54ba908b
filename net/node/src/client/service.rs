//! The kinds of connections.

use crate::link::links::LinkName;

/// What a listening socket is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Port {
    /// RESP for any client.
    Resp,
    /// The same with or without TLS, for clients of Sentinel.
    Sentinel,
    /// RESP for clients that know the cluster's map.
    ClusterClient,
    /// The same for the keys of one core, which alone listens there.
    Core,
    /// RESP for reads of replicas.
    Replica,
    /// HTTP.
    Http,
    /// memcached's protocols.
    Memcached,
    /// Other nodes.
    Node,
}

impl From<Port> for Service {
    fn from(port: Port) -> Self {
        match port {
            Port::Resp => Self::Resp,
            Port::Sentinel => Self::Sentinel,
            Port::ClusterClient => Self::ClusterClient,
            Port::Core => Self::Core,
            Port::Replica => Self::Replica,
            Port::Http => Self::Http,
            Port::Memcached => Self::Memcached,
            Port::Node => Self::InboundNode,
        }
    }
}

/// The protocol of a connection, and who uses it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Service {
    /// RESP for any client.
    Resp,
    /// The same with or without TLS, for clients of Sentinel.
    Sentinel,
    /// RESP for clients that know the cluster's map.
    ClusterClient,
    /// The same for the keys of the core that has accepted it.
    Core,
    /// RESP for an operator of a full server, with only commands about the server.
    Operator,
    /// RESP at the endpoint for reads of replicas.
    Replica,
    /// HTTP.
    Http,
    /// HTTP beyond the limit of clients, with only the node's own pages.
    Pages,
    /// memcached's protocols.
    Memcached,
    /// Another node has connected to this one.
    InboundNode,
    /// This node has connected to another one.
    OutboundNode(LinkName),
    /// This node has connected to another one on behalf of a third.
    Relay,
}

impl Service {
    /// Whether such a port also accepts TLS, if there is a certificate.
    pub(crate) fn understands_tls(self) -> bool {
        matches!(
            self,
            Self::Sentinel | Self::ClusterClient | Self::Core | Self::Replica | Self::InboundNode
        )
    }

    /// Whether it is for clients, which are counted and may be refused.
    pub(crate) fn is_for_clients(self) -> bool {
        match self {
            Self::Resp
            | Self::Sentinel
            | Self::ClusterClient
            | Self::Core
            | Self::Operator
            | Self::Replica
            | Self::Http
            | Self::Memcached
            | Self::Pages => true,
            Self::InboundNode | Self::OutboundNode(_) | Self::Relay => false,
        }
    }
}
