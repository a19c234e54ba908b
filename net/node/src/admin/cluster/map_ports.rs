//! Which ports a client is given in the map and in redirections.

use crate::admin::ClientState;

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

/// How far a connection looks like one of that client, which begins with READONLY and READWRITE at the RESP port.
/// Later releases go on with CLIENT INFO.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum FirstRelease {
    #[default]
    No,
    SaidReadOnly,
    Yes,
}

impl ClientState {
    /// The ports that this client is sent to.
    pub fn map_ports(&self) -> MapPorts {
        match self.first_release {
            _ if self.is_encrypted => MapPorts::Encrypted,
            FirstRelease::Yes => MapPorts::Resp,
            FirstRelease::No | FirstRelease::SaidReadOnly => MapPorts::Usual,
        }
    }
}
