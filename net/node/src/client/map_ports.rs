//! Which ports a client is given in the map and in redirections.

use fulmar_commands::server::ClusterMap;

use super::state::ClientState;
use crate::cluster::map::endpoint::MapPorts;
use crate::cluster::map::view::ClusterView;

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
    /// Whether the map is hidden from it, since the cluster has a sole primary. Those who know the map go on using it.
    pub(crate) fn sees_one_server(&self, is_whole: bool) -> bool {
        is_whole && !self.is_cluster_client
    }

    /// The ports that this client is sent to.
    pub(crate) fn map_ports(&self) -> MapPorts {
        match self.first_release {
            _ if self.is_encrypted => MapPorts::Encrypted,
            FirstRelease::Yes => MapPorts::Resp,
            FirstRelease::No | FirstRelease::SaidReadOnly => MapPorts::Usual,
        }
    }
}

impl ClusterView {
    /// Makes a client a cluster client. It takes the node that CLUSTER NODES calls "myself" for the one that it is
    /// connected to, which may be a single core.
    pub(crate) fn note_map_read(&self, map: ClusterMap, client: &mut ClientState) {
        client.is_cluster_client = true;
        if map == ClusterMap::Nodes {
            client.endpoint = self.own_view.listed(client.endpoint);
        }
    }
}
