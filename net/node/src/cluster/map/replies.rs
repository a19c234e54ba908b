//! CLUSTER NODES, SHARDS and SLOTS: the map of slots and nodes in three forms.

use std::collections::BTreeMap;
use std::fmt::{self, Write};

use fulmar_cluster::NodeId;
use fulmar_commands::server::ClusterMap;
use fulmar_protocol::ReplySink;
use fulmar_protocol::resp::{Encoder, RespVersion};

use super::endpoint::{Endpoint, EndpointId, MemberView};
use super::view::{ClusterView, Slots};
use crate::wire::form::reply_text_pair;

const ZONE: &str = "availability-zone";

impl ClusterView {
    /// One of the maps, encoded as the primary endpoint returns it. It can be kept as long as this view is
    /// the newest.
    pub fn render(&self, map: ClusterMap, version: RespVersion) -> Vec<u8> {
        let mut out = Vec::new();
        let mut reply = Encoder::new(&mut out, version);
        self.reply_map(map, Endpoint::Primary, &mut reply);
        out
    }

    pub(crate) fn reply_map(&self, map: ClusterMap, asked: Endpoint, reply: &mut dyn ReplySink) {
        match map {
            ClusterMap::Nodes => {
                let mut lines = String::new();
                self.write_nodes(asked, &mut lines)
                    .expect("a String takes any text");
                reply.verbatim(&lines);
            }
            ClusterMap::Shards => self.reply_shards(reply),
            ClusterMap::Slots => self.reply_slots(reply),
        }
    }

    /// CLUSTER REPLICAS of the member with this index: the lines of CLUSTER NODES for its replicas.
    pub(crate) fn reply_replicas(
        &self,
        rank: Option<usize>,
        asked: Endpoint,
        reply: &mut dyn ReplySink,
    ) {
        let mut lines = Vec::new();
        for (replica, followed) in self.followed().into_iter().enumerate() {
            if let Some(primary) = followed.filter(|_| followed == rank) {
                let mut line = String::new();
                self.write_replica(replica, primary, asked, &mut line)
                    .expect("a String takes any text");
                lines.push(line);
            }
        }
        reply.array(lines.len());
        lines.iter().for_each(|line| reply.bulk(line.as_bytes()));
    }

    fn reply_slots(&self, reply: &mut dyn ReplySink) {
        // An endpoint's id is formatted once, not for each run of slots.
        let mut names = BTreeMap::new();
        let mut reply_endpoint = |rank: u16, endpoint: Endpoint, reply: &mut dyn ReplySink| {
            let member = &self.members[usize::from(rank)];
            reply.array(4);
            reply.bulk(member.host().as_bytes());
            reply.integer(member.ports().of(endpoint).into());
            let id = || {
                self.endpoint_id(self.topology.members()[usize::from(rank)].id, endpoint)
                    .to_string()
            };
            reply.bulk(names.entry((rank, endpoint)).or_insert_with(id).as_bytes());
            let zone = self.zone_of(rank.into());
            reply.map(zone.is_some().into());
            zone.inspect(|zone| reply_text_pair(ZONE, zone, reply));
        };
        let runs = self.runs(|one, other| one == other);
        reply.array(runs.len());
        for (slots, holders) in runs {
            reply.array(3 + holders.replicas().count());
            reply.integer(slots.first.into());
            reply.integer(slots.last.into());
            reply_endpoint(holders.primary, holders.endpoint, reply);
            for rank in holders.replicas() {
                reply_endpoint(rank, Endpoint::Replica, reply);
            }
        }
    }

    fn reply_shards(&self, reply: &mut dyn ReplySink) {
        let (followed, by_primary) = (self.followed(), self.slots_by_primary());
        reply.array(by_primary.len());
        for ((rank, endpoint), runs) in by_primary {
            reply.map(2);
            reply.bulk(b"slots");
            reply.array(2 * runs.len());
            for slots in runs {
                reply.integer(slots.first.into());
                reply.integer(slots.last.into());
            }
            let is_first = endpoint == self.members[rank].listed(Endpoint::Primary);
            let follows =
                |(_, followed): &(usize, &Option<usize>)| is_first && **followed == Some(rank);
            let replicas = followed.iter().enumerate().filter(follows);
            reply.bulk(b"nodes");
            reply.array(1 + replicas.clone().count());
            self.reply_node(rank, endpoint, reply);
            replicas.for_each(|(replica, _)| self.reply_node(replica, Endpoint::Replica, reply));
        }
    }

    /// Writes a node of CLUSTER SHARDS.
    fn reply_node(&self, rank: usize, endpoint: Endpoint, reply: &mut dyn ReplySink) {
        let (node, member) = (self.topology.members()[rank].id, &self.members[rank]);
        let zone = self.zone_of(rank);
        reply.map(7 + usize::from(zone.is_some()));
        reply_text_pair("id", &self.endpoint_id(node, endpoint).to_string(), reply);
        reply.bulk(b"port");
        reply.integer(member.ports().of(endpoint).into());
        reply_text_pair("ip", member.host(), reply);
        reply_text_pair("endpoint", member.host(), reply);
        reply_text_pair("role", endpoint.role(), reply);
        // A map is rendered only once.
        reply.bulk(b"replication-offset");
        reply.integer(0);
        let health = if member.is_heard() { "online" } else { "fail" };
        reply_text_pair("health", health, reply);
        zone.inspect(|zone| reply_text_pair(ZONE, zone, reply));
    }

    fn zone_of(&self, rank: usize) -> Option<&str> {
        Some(self.topology.members()[rank].zone.as_str()).filter(|zone| !zone.is_empty())
    }

    fn write_nodes(&self, asked: Endpoint, out: &mut String) -> fmt::Result {
        for ((rank, endpoint), runs) in self.slots_by_primary() {
            let node = (self.topology.members()[rank].id, &self.members[rank]);
            self.write_node(node, endpoint, None, asked, out)?;
            for Slots { first, last } in runs {
                write!(out, " {first}-{last}")?;
            }
            out.push('\n');
        }
        for (replica, followed) in self.followed().into_iter().enumerate() {
            if let Some(primary) = followed {
                self.write_replica(replica, primary, asked, out)?;
                out.push('\n');
            }
        }
        if self.topology.member(self.own).is_none() {
            let own = (self.own, &self.own_view);
            self.write_node(
                own,
                self.own_view.listed(Endpoint::Primary),
                None,
                asked,
                out,
            )?;
            out.push('\n');
        }
        Ok(())
    }

    fn write_replica(
        &self,
        replica: usize,
        primary: usize,
        asked: Endpoint,
        out: &mut String,
    ) -> fmt::Result {
        let id = |rank: usize| self.topology.members()[rank].id;
        let followed =
            self.endpoint_id(id(primary), self.members[primary].listed(Endpoint::Primary));
        self.write_node(
            (id(replica), &self.members[replica]),
            Endpoint::Replica,
            Some(followed),
            asked,
            out,
        )
    }

    /// Writes a line of CLUSTER NODES without its slots, as seen by the endpoint `asked` of this node. Times
    /// of pings are left out, since a map is rendered only once.
    fn write_node(
        &self,
        (node, member): (NodeId, &MemberView),
        endpoint: Endpoint,
        followed: Option<EndpointId>,
        asked: Endpoint,
        out: &mut String,
    ) -> fmt::Result {
        let (id, address) = (self.endpoint_id(node, endpoint), member.address(endpoint));
        write!(out, "{id} {address}@{} ", member.ports().cluster)?;
        let is_own = node == self.own;
        if is_own && endpoint == member.listed(asked) {
            out.push_str("myself,");
        }
        out.push_str(match endpoint {
            Endpoint::Primary | Endpoint::Core(_) => "master",
            Endpoint::Replica => "slave",
        });
        let is_heard = is_own || member.is_heard();
        if !is_heard {
            out.push_str(",fail?");
        }
        match followed {
            Some(primary) => write!(out, " {primary}")?,
            None => out.push_str(" -"),
        }
        let epoch = self
            .config_epoch(followed.map_or(node, |primary| primary.node))
            .0;
        let link = if is_heard {
            "connected"
        } else {
            "disconnected"
        };
        write!(out, " 0 0 {epoch} {link}")
    }
}
