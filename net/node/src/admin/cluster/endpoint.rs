//! The two endpoints that each member has on the map, with their ids and ports.

use std::fmt;
use std::sync::Arc;

use fulmar_cluster::{ClusterId, NodeId};

/// One of the two endpoints of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Endpoint {
    /// Serves the ranges whose primary it is.
    #[default]
    Primary = 0,
    /// Serves reads of its replicas.
    Replica = 1,
}

/// The id of an endpoint: `Display` writes its 40 digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EndpointId {
    /// The cluster.
    pub cluster: ClusterId,
    /// The node.
    pub node: NodeId,
    /// One of the node's two endpoints.
    pub endpoint: Endpoint,
}

/// The length of an [`EndpointId`] as text.
const ENDPOINT_ID_BYTES: usize = 40;

impl EndpointId {
    pub(super) fn parse(text: &[u8]) -> Option<Self> {
        if text.len() != ENDPOINT_ID_BYTES || !text.iter().all(u8::is_ascii_hexdigit) {
            return None;
        }
        let number = |digits: &[u8]| {
            let digits = std::str::from_utf8(digits).ok()?;
            u64::from_str_radix(digits, 16).ok()
        };
        Some(Self {
            cluster: ClusterId(number(&text[..16])?),
            node: NodeId(number(&text[16..32])?),
            endpoint: match number(&text[32..])? {
                0 => Endpoint::Primary,
                1 => Endpoint::Replica,
                _ => return None,
            },
        })
    }
}

impl fmt::Display for EndpointId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let role = self.endpoint as u32;
        write!(f, "{}{}{role:08x}", self.cluster, self.node)
    }
}

/// The address of a member, and whether it is alive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberView {
    host: Arc<str>,
    ports: MemberPorts,
    is_heard: bool,
    primary_address: Arc<str>,
    replica_address: Arc<str>,
}

/// The ports of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemberPorts {
    /// RESP, for all clients.
    pub resp: u16,
    /// The real RESP port, if `resp` is a port that was configured for cluster clients.
    pub replaced_resp: Option<u16>,
    /// RESP for cluster clients. If present, the map has this port instead of `resp`.
    pub cluster_clients: Option<u16>,
    /// RESP over TLS, if there is such a port.
    pub tls: Option<u16>,
    /// RESP, for reads of replicas.
    pub replica: u16,
    /// HTTP, if there is one.
    pub http: Option<u16>,
    /// The protocol between nodes.
    pub cluster: u16,
}

impl MemberView {
    /// A member that announces this host name or address. If it is empty, clients use the one that they are
    /// connected to.
    ///
    /// # Panics
    /// If the host has control characters or blanks.
    pub fn new(host: Arc<str>, ports: MemberPorts, is_heard: bool) -> Self {
        assert!(host.bytes().all(|byte| byte.is_ascii_graphic()));
        let address = |port| format!("{host}:{port}").into();
        Self {
            primary_address: address(ports.cluster_clients.unwrap_or(ports.resp)),
            replica_address: address(ports.replica),
            host,
            ports,
            is_heard,
        }
    }

    /// The same member with the ports for TLS. Those for cluster clients and replicas accept TLS, too.
    pub(super) fn encrypted(&self) -> Self {
        let ports = MemberPorts {
            resp: self.ports.tls.unwrap_or(self.ports.resp),
            ..self.ports
        };
        Self::new(Arc::clone(&self.host), ports, self.is_heard)
    }

    /// The same member with its real RESP port alone.
    pub(super) fn with_resp_port(&self) -> Self {
        let ports = MemberPorts {
            resp: self.ports.replaced_resp.unwrap_or(self.ports.resp),
            cluster_clients: None,
            ..self.ports
        };
        Self::new(Arc::clone(&self.host), ports, self.is_heard)
    }

    /// Leaves the port for cluster clients out of the map.
    pub(super) fn hide_client_port(&mut self) {
        if self.ports.cluster_clients.take().is_some() {
            *self = Self::new(Arc::clone(&self.host), self.ports, self.is_heard);
        }
    }

    /// The host that it announces.
    pub fn host(&self) -> &str {
        &self.host
    }

    /// Its ports.
    pub fn ports(&self) -> MemberPorts {
        self.ports
    }

    /// Whether heartbeats of it have come recently.
    pub fn is_heard(&self) -> bool {
        self.is_heard
    }

    /// Marks this node itself as alive.
    pub(super) fn mark_heard(&mut self) {
        self.is_heard = true;
    }

    /// `host:port` of an endpoint.
    pub fn address(&self, endpoint: Endpoint) -> &Arc<str> {
        match endpoint {
            Endpoint::Primary => &self.primary_address,
            Endpoint::Replica => &self.replica_address,
        }
    }

    pub(super) fn port(&self, endpoint: Endpoint) -> u16 {
        match endpoint {
            Endpoint::Primary => self.ports.cluster_clients.unwrap_or(self.ports.resp),
            Endpoint::Replica => self.ports.replica,
        }
    }
}
