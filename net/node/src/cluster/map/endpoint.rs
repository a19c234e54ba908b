//! The endpoints that each member has on the map, with their ids and ports.

use std::fmt;
use std::sync::Arc;

use fulmar_cluster::{ClusterId, NodeId, Range, ShardIndex};

/// One of the endpoints of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Endpoint {
    /// Serves the ranges whose primary it is.
    #[default]
    Primary,
    /// Serves reads of its replicas.
    Replica,
    /// Stands on the map for the primary's ranges in this shard, if the node has a port for each core.
    Core(ShardIndex),
}

impl Endpoint {
    /// The end of its id.
    pub(crate) fn number(self) -> u32 {
        match self {
            Self::Primary => 0,
            Self::Replica => 1,
            Self::Core(shard) => 2 + u32::from(shard.0),
        }
    }

    pub(crate) fn of_number(number: u32) -> Option<Self> {
        Some(match number {
            0 => Self::Primary,
            1 => Self::Replica,
            _ => Self::Core(ShardIndex(u16::try_from(number - 2).ok()?)),
        })
    }

    /// Its role in Redis's words.
    pub(crate) fn role(self) -> &'static str {
        if self == Self::Replica {
            "replica"
        } else {
            "master"
        }
    }
}

/// The id of an endpoint: `Display` writes its 40 digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct EndpointId {
    /// The cluster.
    pub cluster: ClusterId,
    /// The node.
    pub node: NodeId,
    /// One of the node's endpoints.
    pub endpoint: Endpoint,
}

/// The length of an [`EndpointId`] as text.
const ENDPOINT_ID_BYTES: usize = 40;

impl EndpointId {
    pub(crate) fn parse(text: &[u8]) -> Option<Self> {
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
            endpoint: Endpoint::of_number(number(&text[32..])?.try_into().ok()?)?,
        })
    }
}

impl fmt::Display for EndpointId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let role = self.endpoint.number();
        write!(f, "{}{}{role:08x}", self.cluster, self.node)
    }
}

/// The address of a member, and whether it is alive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberView {
    host: Arc<str>,
    ports: MemberPorts,
    is_heard: bool,
    /// Of each endpoint, by its number.
    addresses: Arc<[Arc<str>]>,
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
    /// The number of ports for single cores, which follow the one on the map.
    pub cores_count: u16,
    /// RESP over TLS, if there is such a port.
    pub tls: Option<u16>,
    /// RESP, for reads of replicas.
    pub replica: u16,
    /// HTTP, if there is one.
    pub http: Option<u16>,
    /// The protocol between nodes.
    pub cluster: u16,
}

impl MemberPorts {
    /// The port for clients that don't know the map.
    pub(crate) fn for_plain_clients(self, is_encrypted: bool) -> u16 {
        self.tls
            .filter(|_| is_encrypted)
            .or(self.replaced_resp)
            .unwrap_or(self.resp)
    }

    /// The port of an endpoint.
    pub fn of(self, endpoint: Endpoint) -> u16 {
        let primary = self.cluster_clients.unwrap_or(self.resp);
        match endpoint {
            Endpoint::Primary => primary,
            Endpoint::Replica => self.replica,
            Endpoint::Core(shard) => primary.wrapping_add(1 + shard.0),
        }
    }
}

impl MemberView {
    /// A member that announces this host name or address. If it is empty, clients use the one that they are
    /// connected to.
    ///
    /// # Panics
    /// If the host has control characters or blanks.
    pub fn new(host: Arc<str>, ports: MemberPorts, is_heard: bool) -> Self {
        assert!(host.bytes().all(|byte| byte.is_ascii_graphic()));
        let endpoints = (0..2 + u32::from(ports.cores_count)).filter_map(Endpoint::of_number);
        let address = |endpoint| format!("{host}:{}", ports.of(endpoint)).into();
        Self {
            addresses: endpoints.map(address).collect(),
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
            cores_count: 0,
            ..self.ports
        };
        Self::new(Arc::clone(&self.host), ports, self.is_heard)
    }

    /// Leaves the port for cluster clients out of the map.
    pub(super) fn hide_client_port(&mut self) {
        if self.ports.cluster_clients.take().is_some() {
            self.ports.cores_count = 0;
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
        &self.addresses[endpoint.number() as usize]
    }

    /// The endpoints that the map names as primaries.
    pub(super) fn primaries(&self) -> impl Iterator<Item = Endpoint> + use<> {
        let whole = (self.ports.cores_count == 0).then_some(Endpoint::Primary);
        whole
            .into_iter()
            .chain((0..self.ports.cores_count).map(|index| Endpoint::Core(ShardIndex(index))))
    }

    /// The one of them for a range.
    pub(super) fn primary_of(&self, range: Range) -> Endpoint {
        match self.ports.cores_count {
            0 => Endpoint::Primary,
            count => Endpoint::Core(ShardIndex::home_of(range, count)),
        }
    }

    /// The endpoint that stands for this one on the map: for the whole node it may be its first core.
    pub(crate) fn listed(&self, endpoint: Endpoint) -> Endpoint {
        match (endpoint, self.ports.cores_count) {
            (Endpoint::Primary, 1..) => Endpoint::Core(ShardIndex(0)),
            (Endpoint::Core(_), 0) => Endpoint::Primary,
            _ => endpoint,
        }
    }
}

/// The ports that a client is sent to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MapPorts {
    /// Those for cluster clients.
    Usual,
    /// The same, or else those for TLS.
    Encrypted,
    /// The RESP ports. The `fulmar-client` of the first release sends `DBSIZE`, `KEYS` and `FLUSHALL` to any port of
    /// the map, and expects them to cover the cluster.
    Resp,
}
