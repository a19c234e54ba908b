//! The cluster's part in the start of a server: its ports and its directory.

use fulmar_cluster::NodeId;
use fulmar_node::{ClusterConfig, Config, Listener, MemberParts, Port};

use super::error::StartError;
use super::listeners::Listeners;
use super::prepare::{ClusterStartError, Prepared};
use crate::disk::writer::DiskWriter;
use crate::io::sockets::KernelSocket;

/// `fresh` becomes the node's id if it has none yet.
pub(super) fn prepare(
    (config, cluster): (&Config, &ClusterConfig),
    resp_port: u16,
    listeners: &mut Listeners,
    fresh: NodeId,
    unix_ms: u64,
) -> Result<MemberParts, StartError> {
    let wanted = match config.port {
        0 => 0,
        _ => resp_port
            .checked_add(1)
            .ok_or(ClusterStartError::NoReplicaPort)?,
    };
    let replica_port = listeners.add(wanted, Port::Replica)?;
    let bind = config.bind.first().ip();
    let prepared = Prepared::new(cluster, bind, fresh, unix_ms)?;
    listeners.for_control = vec![Listener::new(
        Box::new(KernelSocket(prepared.listener)),
        Port::Node,
    )];
    // With mapped ports, this additional port may not be mapped.
    let is_mapped = cluster.announce_port.is_some();
    let wanted = cluster.client_port.or_else(|| is_mapped.then_some(0));
    let client_port = listeners.add_for_cluster_clients(wanted, resp_port)?;
    if cluster.has_core_ports {
        let has_room = |port: &u16| port.checked_add(config.shards).is_some();
        listeners.add_for_cores(
            client_port
                .filter(has_room)
                .ok_or(ClusterStartError::NoCorePorts)?
                + 1,
        )?;
    }
    Ok(MemberParts {
        state: prepared.state,
        remembered: prepared.directory.remembered(),
        cluster_port: prepared.port,
        replica_port,
        client_port,
        udp: Box::new(KernelSocket(prepared.udp)),
        disk: Box::new(DiskWriter::start(prepared.directory).map_err(ClusterStartError::Thread)?),
    })
}
