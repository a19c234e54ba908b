//! The cluster's part in the start of a server.

use std::net::SocketAddr;

use fulmar_cluster::coordinator::{
    Config as CoordinatorConfig, Coordinator, Minority as CoordinatorMinority, Start,
};
use fulmar_cluster::membership::{Config as Gossip, Host, Identity, Membership};
use fulmar_cluster::{ClusterId, Member, NodeId, Time};
use fulmar_shard::session::{MemberPorts, MemberView};

use super::error::StartError;
use super::listeners::{ClientPorts, Listeners};
use super::random::random;
use crate::clock;
use crate::cluster::{
    ClusterStartError, ControlParts, Discovery, Disk, Minority, Prepared, Remembered, Shared,
};
use crate::config::Config;
use crate::service::Service;

/// The parts for a node of a cluster; all are empty without one.
#[derive(Default)]
pub(super) struct ClusterParts {
    pub(super) shared: Option<Shared>,
    pub(super) control: Option<ControlParts>,
    pub(super) port: Option<u16>,
}

impl ClusterParts {
    pub(super) fn prepare(
        config: &Config,
        client_ports: ClientPorts,
        listeners: &mut Listeners,
    ) -> Result<Self, StartError> {
        let Some(cluster) = &config.cluster else {
            return Ok(Self::default());
        };
        let (resp_port, http_port) = (client_ports.resp, client_ports.http);
        let bind = config.bind.first().ip();
        let cores_count = usize::from(config.shards);
        let wanted = match config.port {
            0 => 0,
            _ => resp_port
                .checked_add(1)
                .ok_or(ClusterStartError::NoReplicaPort)?,
        };
        let replica_port = listeners.add(wanted, Service::Replica)?;
        let fresh = NodeId(random()?);
        let prepared = Prepared::new(cluster, bind, cores_count, fresh)?;
        listeners.give(prepared.listeners, Service::InboundNode, false);
        // With mapped ports, this additional port may not be mapped.
        let is_mapped = cluster.announce_port.is_some();
        let wanted = cluster.client_port.or_else(|| is_mapped.then_some(0));
        let client_port = listeners.add_for_cluster_clients(wanted, resp_port)?;
        let offset = |port: u16| match cluster.announce_port {
            Some(announced) => announced.wrapping_add(port.wrapping_sub(resp_port)),
            None => port,
        };
        // A port that was configured also replaces the RESP port that older nodes give to their clients.
        let asked_port = cluster.client_port.and(client_port);
        let told_port = asked_port.unwrap_or(resp_port);
        let ports = MemberPorts {
            resp: offset(told_port),
            replaced_resp: (told_port != resp_port && config.port != 0).then(|| offset(resp_port)),
            cluster_clients: client_port.filter(|&port| port != told_port).map(offset),
            // The port for cluster clients accepts TLS, too.
            tls: client_ports
                .tls
                .map(|port| offset(asked_port.unwrap_or(port))),
            replica: offset(replica_port),
            http: http_port,
            cluster: prepared.port,
        };
        let host = cluster.announce_host.as_str();
        let member_view = MemberView::new(host.into(), ports, true);
        let ip = host.parse().unwrap_or(bind);
        let identity = Identity {
            node: prepared.node,
            incarnation: prepared.incarnation,
            revision: match ports.cluster_clients {
                Some(_) => Identity::CLIENT_PORT,
                None => 0,
            } | match &config.tls {
                Some(tls) if tls.authority.is_some() => Identity::NODE_TLS,
                _ => 0,
            } | ports.replaced_resp.map_or(0, |_| Identity::RESP_REPLACED)
                | ports.tls.map_or(0, u32::from),
            cluster_address: SocketAddr::new(ip, prepared.port),
            announce_host: Host::new(host).map_err(|_| ClusterStartError::Host)?,
            resp_port: ports.resp,
            replica_read_port: ports.replica,
            http_port,
            cores: config.shards,
            weight: cluster.weight,
            zone: cluster.zone.clone(),
        };
        let member = Member {
            id: prepared.node,
            incarnation: prepared.incarnation,
            cores: config.shards,
            weight: cluster.weight,
            zone: cluster.zone.clone(),
        };
        let name = ClusterId::founded(random()?);
        // With --bootstrap-expect, `cluster/founding.rs` decides later who founds it. The targets are known once
        // their names are resolved.
        let start = match cluster.join.is_empty() {
            true => Start::Found(name),
            false => Start::Join { targets: 0 },
        };
        let known = prepared.saved.topology.as_ref();
        let name_known = known.map(|topology| topology.cluster());
        let mut coordinator = CoordinatorConfig::new(member, prepared.saved, start);
        coordinator.replicas_wanted = cluster.replicas;
        coordinator.rebuild_delay_ms =
            u64::try_from(cluster.rebuild_delay.as_millis()).unwrap_or(u64::MAX);
        coordinator.leave_ms = u64::try_from(cluster.drain_timeout.as_millis()).unwrap_or(u64::MAX);
        coordinator.format_level = cluster.format_level;
        coordinator.minority = match cluster.minority {
            Minority::Serve => CoordinatorMinority::Serve,
            Minority::Refuse => CoordinatorMinority::Refuse,
        };
        let shared = Shared::new(
            cluster.clone(),
            prepared.node,
            prepared.incarnation,
            member_view,
        );
        let gossip = Gossip::new(shared.secret.clone(), name_known);
        let control = ControlParts {
            coordinator: Coordinator::new(coordinator, Time(clock::boot_ms())),
            discovery: Discovery::new(
                Membership::new(identity, gossip, random()?),
                SocketAddr::new(bind, prepared.port),
                Remembered::load(&cluster.directory),
            ),
            udp: prepared.udp,
            disk: Disk::start(prepared.directory).map_err(ClusterStartError::Thread)?,
        };
        Ok(Self {
            shared: Some(shared),
            control: Some(control),
            port: Some(prepared.port),
        })
    }
}
