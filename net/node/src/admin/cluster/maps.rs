//! CLUSTER NODES, SHARDS and SLOTS: the map of slots and nodes in three forms.

use std::fmt::{self, Write};

use fulmar_cluster::NodeId;
use fulmar_commands::server::ClusterMap;
use fulmar_protocol::ReplySink;
use fulmar_protocol::resp::{Encoder, RespVersion};

use super::view::Slots;
use super::{ClusterView, Endpoint, MemberView};
use crate::admin::reply_text_pair;

impl ClusterView {
    /// One of the maps, encoded as the primary endpoint returns it. It can be kept as long as this view is
    /// the newest.
    pub fn render(&self, map: ClusterMap, version: RespVersion) -> Vec<u8> {
        let mut out = Vec::new();
        let mut reply = Encoder::new(&mut out, version);
        self.reply_map(map, Endpoint::Primary, &mut reply);
        out
    }

    pub(super) fn reply_map(&self, map: ClusterMap, asked: Endpoint, reply: &mut dyn ReplySink) {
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
    pub(super) fn reply_replicas(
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
        let members = self.topology.members().iter();
        let names: Vec<[String; 2]> = members
            .map(|member| {
                let roles = [Endpoint::Primary, Endpoint::Replica];
                roles.map(|role| self.endpoint_id(member.id, role).to_string())
            })
            .collect();
        let reply_endpoint = |rank: u16, endpoint: Endpoint, reply: &mut dyn ReplySink| {
            let member = &self.members[usize::from(rank)];
            reply.array(4);
            reply.bulk(member.host().as_bytes());
            reply.integer(member.port(endpoint).into());
            reply.bulk(names[usize::from(rank)][endpoint as usize].as_bytes());
            reply.map(0);
        };
        let runs = self.runs(|one, other| one == other);
        reply.array(runs.len());
        for (slots, holders) in runs {
            reply.array(3 + holders.replicas().count());
            reply.integer(slots.first.into());
            reply.integer(slots.last.into());
            reply_endpoint(holders.primary, Endpoint::Primary, reply);
            for rank in holders.replicas() {
                reply_endpoint(rank, Endpoint::Replica, reply);
            }
        }
    }

    fn reply_shards(&self, reply: &mut dyn ReplySink) {
        let followed = self.followed();
        reply.array(self.members.len());
        for (rank, runs) in self.slots_by_primary().into_iter().enumerate() {
            reply.map(2);
            reply.bulk(b"slots");
            reply.array(2 * runs.len());
            for slots in runs {
                reply.integer(slots.first.into());
                reply.integer(slots.last.into());
            }
            let follows = |(_, followed): &(usize, &Option<usize>)| **followed == Some(rank);
            let replicas = followed.iter().enumerate().filter(follows);
            reply.bulk(b"nodes");
            reply.array(1 + replicas.clone().count());
            self.reply_node(rank, Endpoint::Primary, reply);
            replicas.for_each(|(replica, _)| self.reply_node(replica, Endpoint::Replica, reply));
        }
    }

    /// Writes a node of CLUSTER SHARDS.
    fn reply_node(&self, rank: usize, endpoint: Endpoint, reply: &mut dyn ReplySink) {
        let (node, member) = (self.topology.members()[rank].id, &self.members[rank]);
        reply.map(7);
        reply_text_pair("id", &self.endpoint_id(node, endpoint).to_string(), reply);
        reply.bulk(b"port");
        reply.integer(member.port(endpoint).into());
        reply_text_pair("ip", member.host(), reply);
        reply_text_pair("endpoint", member.host(), reply);
        let role = match endpoint {
            Endpoint::Primary => "master",
            Endpoint::Replica => "replica",
        };
        reply_text_pair("role", role, reply);
        // Offsets are counted by range, so a node has none.
        reply.bulk(b"replication-offset");
        reply.integer(0);
        let health = if member.is_heard() { "online" } else { "fail" };
        reply_text_pair("health", health, reply);
    }

    fn write_nodes(&self, asked: Endpoint, out: &mut String) -> fmt::Result {
        let named = self.topology.members().iter().zip(&self.members);
        for ((node, member), runs) in named.zip(self.slots_by_primary()) {
            self.write_node((node.id, member), Endpoint::Primary, None, asked, out)?;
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
            self.write_node(own, Endpoint::Primary, None, asked, out)?;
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
        let replica = (id(replica), &self.members[replica]);
        self.write_node(replica, Endpoint::Replica, Some(id(primary)), asked, out)
    }

    /// Writes a line of CLUSTER NODES without its slots, as seen by the endpoint `asked` of this node. Times
    /// of pings are left out, since a map is rendered only once.
    fn write_node(
        &self,
        (node, member): (NodeId, &MemberView),
        endpoint: Endpoint,
        followed: Option<NodeId>,
        asked: Endpoint,
        out: &mut String,
    ) -> fmt::Result {
        let (id, address) = (self.endpoint_id(node, endpoint), member.address(endpoint));
        write!(out, "{id} {address}@{} ", member.ports().cluster)?;
        let is_own = node == self.own;
        if is_own && endpoint == asked {
            out.push_str("myself,");
        }
        out.push_str(match endpoint {
            Endpoint::Primary => "master",
            Endpoint::Replica => "slave",
        });
        let is_heard = is_own || member.is_heard();
        if !is_heard {
            out.push_str(",fail?");
        }
        match followed {
            Some(primary) => write!(out, " {}", self.endpoint_id(primary, Endpoint::Primary))?,
            None => out.push_str(" -"),
        }
        let epoch = self.config_epoch(followed.unwrap_or(node)).0;
        let link = if is_heard {
            "connected"
        } else {
            "disconnected"
        };
        write!(out, " 0 0 {epoch} {link}")
    }
}
