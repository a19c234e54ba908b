//! Prepares a node for its cluster: what it tells the others about itself, and its coordinator.

use std::net::SocketAddr;
use std::sync::Arc;

use fulmar_cluster::coordinator::{
    Config as CoordinatorConfig, Coordinator, Minority as CoordinatorMinority, Start,
};
use fulmar_cluster::membership::{Config as Gossip, Host as HostName, Identity, Membership};
use fulmar_cluster::{ClusterId, Member, Range, Time};
use fulmar_shard::Bug;

use super::{BootError, Ports};
use crate::cluster::map::endpoint::{MemberPorts, MemberView};
use crate::cluster::shared::Shared;
use crate::cluster::stop_mark;
use crate::config::Config;
use crate::config::cluster::{ClusterConfig, Minority};
use crate::control::Parts as ControlParts;
use crate::control::discovery::Discovery;
use crate::control::remembered::Remembered;
use crate::control::state::State;
use crate::host::{DatagramSocket, Disk, Host};

/// What the host has prepared for a node of a cluster.
pub struct MemberParts {
    /// The state of this start, which is on the disk already.
    pub state: State,
    /// The text that the disk was last asked to remember.
    pub remembered: String,
    /// The port for other nodes, of TCP and UDP.
    pub cluster_port: u16,
    /// The port for reads of replicas.
    pub replica_port: u16,
    /// The port for cluster clients, if there is one.
    pub client_port: Option<u16>,
    /// The socket for heartbeats and gossip.
    pub udp: Box<dyn DatagramSocket>,
    /// The node's directory.
    pub disk: Box<dyn Disk>,
}

impl MemberParts {
    pub(super) fn assemble(
        self,
        (config, cluster): (&Config, &ClusterConfig),
        ports: Ports,
        expects_snapshots: bool,
        host: &Arc<dyn Host>,
    ) -> Result<(Shared, ControlParts), BootError> {
        let announced = self.announced_ports(config, cluster, ports);
        let identity = self.identity(config, cluster, announced)?;
        let state = self.state;
        let member_view = MemberView::new(cluster.announce_host.as_str().into(), announced, true);
        let shared = Shared::new(cluster.clone(), state.node, state.incarnation, member_view);
        let known = state.saved.topology.as_ref();
        // Clients may select a database while the snapshot is loaded.
        if let Some(topology) = known {
            shared.set_whole(topology.is_whole());
        }
        let gossip = Gossip::new(
            shared.secret.clone(),
            known.map(|topology| topology.cluster()),
        );
        let control = ControlParts {
            coordinator: coordinator(state, config, cluster, expects_snapshots, &**host),
            discovery: Discovery::new(
                Membership::new(identity, gossip, host.random()),
                SocketAddr::new(config.bind.first().ip(), self.cluster_port),
                Remembered::decode(&self.remembered),
                Arc::clone(host),
            ),
            udp: self.udp,
            disk: self.disk,
        };
        Ok((shared, control))
    }

    /// The node's ranges in the last topology that it has saved.
    pub(super) fn last_primaries(&self) -> impl Iterator<Item = Range> {
        let ranges = (self.state.saved.topology.iter()).flat_map(|topology| topology.ranges());
        ranges.filter_map(|(range, copies)| (copies.primary == self.state.node).then_some(range))
    }

    /// The ports as clients reach them.
    fn announced_ports(
        &self,
        config: &Config,
        cluster: &ClusterConfig,
        ports: Ports,
    ) -> MemberPorts {
        let resp_port = ports.resp;
        let offset = |port| cluster.announced(port, resp_port);
        // A port that was configured also replaces the RESP port that older nodes give to their clients.
        let asked_port = cluster.client_port.and(self.client_port);
        let told_port = asked_port.unwrap_or(resp_port);
        MemberPorts {
            resp: offset(told_port),
            replaced_resp: (told_port != resp_port && config.port != 0).then(|| offset(resp_port)),
            cluster_clients: self
                .client_port
                .filter(|&port| port != told_port)
                .map(offset),
            cores_count: if cluster.has_core_ports {
                config.shards
            } else {
                0
            },
            // The port for cluster clients accepts TLS, too.
            tls: ports.tls.map(|port| offset(asked_port.unwrap_or(port))),
            replica: offset(self.replica_port),
            http: ports.http,
            cluster: self.cluster_port,
        }
    }

    fn identity(
        &self,
        config: &Config,
        cluster: &ClusterConfig,
        ports: MemberPorts,
    ) -> Result<Identity, BootError> {
        let announced = cluster.announce_host.as_str();
        let ip = announced
            .parse()
            .unwrap_or_else(|_| config.bind.first().ip());
        let has_node_tls = config
            .tls
            .as_ref()
            .is_some_and(|tls| tls.authority.is_some());
        Ok(Identity {
            node: self.state.node,
            incarnation: self.state.incarnation,
            revision: ports.cluster_clients.map_or(0, |_| Identity::CLIENT_PORT)
                | ports.replaced_resp.map_or(0, |_| Identity::RESP_REPLACED)
                | if has_node_tls { Identity::NODE_TLS } else { 0 }
                | if cluster.has_core_ports {
                    Identity::CORE_PORTS
                } else {
                    0
                }
                | ports.tls.map_or(0, u32::from),
            cluster_address: SocketAddr::new(ip, self.cluster_port),
            announce_host: HostName::new(announced).map_err(|_| BootError::HostName)?,
            resp_port: ports.resp,
            replica_read_port: ports.replica,
            http_port: ports.http,
            cores: config.shards,
            weight: cluster.weight,
            zone: cluster.zone.clone(),
        })
    }
}

fn coordinator(
    state: State,
    config: &Config,
    cluster: &ClusterConfig,
    expects_snapshots: bool,
    host: &dyn Host,
) -> Coordinator {
    let member = Member {
        id: state.node,
        incarnation: state.incarnation,
        cores: config.shards,
        weight: cluster.weight,
        zone: cluster.zone.clone(),
        memory_mib: cluster.memory_mib(config.memory_bytes_max, config.eviction, config),
    };
    let name = ClusterId::founded(host.random());
    // With --bootstrap-expect, `Founding` decides later who founds it. The targets are known once
    // their names are resolved.
    let start = match cluster.join.is_empty() {
        true => Start::Found(name),
        false => Start::Join { targets: 0 },
    };
    let has_others = (state.saved.topology.as_ref()).is_some_and(|one| one.members().len() > 1);
    let mut coordinator = CoordinatorConfig::new(member, state.saved, start);
    coordinator.expects_snapshots = expects_snapshots
        && !Bug::ReportsFalseLoss.is_on()
        && !(Bug::ForgetsClusterStop.is_on() && has_others);
    coordinator.replicas_wanted = cluster.replicas;
    coordinator.layout = cluster.layout;
    coordinator.rebuild_delay_ms =
        u64::try_from(cluster.rebuild_delay.as_millis()).unwrap_or(u64::MAX);
    coordinator.leave_ms = u64::try_from(cluster.drain_timeout.as_millis()).unwrap_or(u64::MAX);
    coordinator.format_level = cluster.format_level;
    coordinator.minority = match cluster.minority {
        Minority::Serve => CoordinatorMinority::Serve,
        Minority::Refuse => CoordinatorMinority::Refuse,
    };
    let mut coordinator = Coordinator::new(coordinator, Time(host.boot_ms()));
    if let Some(start) = stop_mark::read(state.node, cluster, host)
        && !Bug::ForgetsClusterStop.is_on()
    {
        coordinator.note_stop_of(start);
    }
    coordinator
}
