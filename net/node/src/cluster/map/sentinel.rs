//! The members as clients of Sentinel see them.

use std::collections::BTreeMap;

use fulmar_cluster::{Incarnation, Member, NodeId, Topology};
use fulmar_protocol::ReplySink;

use super::endpoint::MemberView;
use super::view::ClusterView;

/// How long SENTINEL FAILOVER goes on trying. A hand-over waits for the master's scripts, which may take 30 s by default.
pub(crate) const FAILOVER_MS_MAX: u64 = 60_000;

/// What a Sentinel knows beyond the cluster's view.
#[derive(Clone, Debug, Default)]
pub(crate) struct Sentinels {
    /// The `--sentinel-port` of other members.
    pub(crate) ports: BTreeMap<(NodeId, Incarnation), u16>,
    /// The members that fell silent and were not heard since. The view gives them more time whenever this node runs late.
    pub(crate) down: Vec<NodeId>,
    /// The master, while the link to it is broken.
    pub(crate) disconnected: Option<NodeId>,
    /// The master by the last decided topology, if only a quorum may name another.
    pub(crate) decided_master: Option<NodeId>,
    /// The nodes that were alive once and are not now, the oldest first. Clients rely on a Sentinel to go on counting them.
    pub(crate) absent: Vec<Instance>,
}

impl Sentinels {
    /// The live nodes have changed. A new one takes the place of an absent one, so these are never more than the cluster has had.
    ///
    /// As in Redis, a replica stays one when it is gone, and so does the master of the layout `whole`.
    pub(crate) fn note_live(&mut self, before: &[Instance], live: &[Instance], is_whole: bool) {
        for new in live.iter().filter(|one| !one.is_among(before)) {
            let place = self.absent.iter().position(|one| one.node() == new.node());
            if !self.absent.is_empty() {
                self.absent.remove(place.unwrap_or(0));
            }
        }
        let gone = before
            .iter()
            .filter(|one| !one.is_among(live) && !one.is_own);
        self.absent.extend(gone.map(|one| Instance {
            is_replica: one.is_replica || is_whole && before.first() == Some(one),
            is_down: true,
            ..one.clone()
        }));
    }

    /// The live nodes, and behind them the absent ones.
    pub(crate) fn with_absent(&self, mut live: Vec<Instance>) -> Vec<Instance> {
        let absent = self
            .absent
            .iter()
            .filter(|one| !live.is_empty() && !one.is_among(&live));
        live.extend(Vec::from_iter(absent.cloned()));
        live
    }

    /// Clients such as Jedis follow any one Sentinel, so a minority must not announce a master. Two members have no majority.
    pub(crate) fn note_topology(&mut self, topology: &Topology) {
        if topology.branch().is_none() {
            let master = topology
                .sole_primary()
                .unwrap_or_else(|| topology.members()[0].id);
            self.decided_master = (topology.members().len() > 2).then_some(master);
        }
    }
}

pub(crate) fn quorum_of(live: &[Instance]) -> usize {
    live.len() / 2 + 1
}

/// A node as a client reaches it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Instance {
    pub(crate) host: String,
    pub(crate) port: u16,
    pub(crate) replica_port: u16,
    /// `None` for a single server.
    pub(crate) member: Option<(NodeId, Incarnation)>,
    pub(crate) id: String,
    pub(crate) is_own: bool,
    /// Its replica port has all keys, or had them before it went down.
    pub(crate) is_replica: bool,
    /// It does not answer.
    pub(crate) is_down: bool,
}

impl Instance {
    /// The live members, the master first: the sole primary, or else the most senior.
    pub(crate) fn all_in(
        view: &ClusterView,
        sentinels: &Sentinels,
        is_encrypted: bool,
    ) -> Vec<Self> {
        let topology = view.topology();
        let primary = sentinels.decided_master.or_else(|| topology.sole_primary());
        let replicas = Vec::from_iter(topology.whole_replicas().filter(|_| topology.is_whole()));
        let is_down = |member: &Member, one: &MemberView| {
            !one.is_heard() || sentinels.down.contains(&member.id)
        };
        let mut members = Vec::from_iter(topology.members().iter().zip(view.members()));
        members.retain(|(member, one)| {
            !one.host().is_empty() && (primary == Some(member.id) || !is_down(member, one))
        });
        members.sort_by_key(|(member, _)| primary != Some(member.id));
        members
            .into_iter()
            .map(|(member, one)| {
                let ports = one.ports();
                Self {
                    host: one.host().to_owned(),
                    port: ports.for_plain_clients(is_encrypted),
                    replica_port: ports.replica,
                    member: Some((member.id, member.incarnation)),
                    id: format!("{}{}{:08}", view.topology().cluster(), member.id, 0),
                    is_own: member.id == view.own(),
                    is_replica: replicas.contains(&member.id),
                    is_down: is_down(member, one),
                }
            })
            .collect()
    }

    /// Unlike its `id`, this stays when an adopted cluster gets a new name.
    fn node(&self) -> Option<NodeId> {
        self.member.map(|(node, _)| node)
    }

    fn is_among(&self, all: &[Self]) -> bool {
        all.iter().any(|one| one.node() == self.node())
    }

    pub(crate) fn describe(
        &self,
        (flags, port): (&str, u16),
        more: &[(&str, &str)],
        reply: &mut dyn ReplySink,
    ) {
        let (address, port) = (format!("{}:{port}", self.host), port.to_string());
        let name = more.iter().find(|(field, _)| *field == "name");
        let first = [
            *name.unwrap_or(&("name", &address)),
            ("ip", &self.host),
            ("port", &port),
            ("runid", &self.id),
            ("flags", flags),
        ];
        let rest = more.iter().filter(|(field, _)| *field != "name");
        reply.map(first.len() + rest.clone().count());
        for (field, value) in first.iter().chain(rest) {
            reply.bulk(field.as_bytes());
            reply.bulk(value.as_bytes());
        }
    }
}
