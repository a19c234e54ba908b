//! A cluster client's map of the slots, and its connection to each node.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use fulmar_cluster::Slot;
use fulmar_node::Port;

use super::{Client, Connection, Reply, command, port_number};

/// The map as it was when a client connected. A client that is redirected starts again.
pub(super) struct SlotMap {
    /// The last slot of each span, and its primary's machine and port. Empty without a cluster.
    spans: BTreeMap<i64, (usize, u16)>,
    connections: BTreeMap<(usize, u16), Connection>,
}

impl SlotMap {
    pub(super) async fn fetch(client: &mut Client) -> Option<Self> {
        let mut map = Self {
            spans: BTreeMap::new(),
            connections: BTreeMap::new(),
        };
        if client.scene.setup.is_cluster {
            let slots = client
                .connect(Port::ClusterClient)?
                .call(command!["CLUSTER", "SLOTS"])
                .await?;
            for span in slots.items() {
                let [_, Reply::Integer(last), primary, ..] = span.items() else {
                    panic!("CLUSTER SLOTS has {span:?}");
                };
                // The last byte of an address is its machine. A member that was not heard yet has none.
                let host = String::from_utf8_lossy(primary.items()[0].text()).into_owned();
                map.spans.insert(
                    *last,
                    (
                        host.rsplit('.').next()?.parse().ok()?,
                        primary.items()[1].count()?.try_into().ok()?,
                    ),
                );
            }
            map.spans.first_key_value()?;
        }
        Some(map)
    }

    pub(super) fn endpoint_of(&self, key: &str) -> (usize, u16) {
        let slot = i64::from(Slot::of(key.as_bytes()).number());
        self.spans
            .range(slot..)
            .next()
            .map_or_else(|| (0, port_number(Port::Resp)), |(_, &endpoint)| endpoint)
    }

    pub(super) fn connection(&mut self, client: &mut Client, key: &str) -> Option<&mut Connection> {
        let port = if self.spans.is_empty() {
            Port::Resp
        } else {
            Port::ClusterClient
        };
        let (machine, number) = self.endpoint_of(key);
        Some(match self.connections.entry((machine, number)) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(place) => place.insert(Connection::open(
                &client.scene,
                client.index,
                machine,
                (port, number),
            )?),
        })
    }
}

/// Whether a reply makes a cluster client fetch the map again.
pub(super) fn is_redirection(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(text) if text.starts_with("MOVED") || text.starts_with("CLUSTERDOWN"))
}
