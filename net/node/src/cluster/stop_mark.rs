//! A file in the node directory that names the last start which stopped together with the whole cluster.
//!
//! A snapshot says so, too, but may be lost. The node must then still wait for the members that have theirs.

use std::path::PathBuf;

use fulmar_cluster::{Incarnation, NodeId};

use crate::config::cluster::ClusterConfig;
use crate::host::Host;

fn path(config: &ClusterConfig) -> PathBuf {
    config.directory.join("stopped")
}

pub(crate) fn write(node: NodeId, start: Incarnation, config: &ClusterConfig, host: &dyn Host) {
    let path = path(config);
    if let Err(error) = host.replace(&path, format!("{:016x} {}\n", node.0, start.0).as_bytes()) {
        tracing::error!("cannot write {}: {error}", path.display());
    }
}

/// The file of an earlier node of this directory does not count.
pub(crate) fn read(node: NodeId, config: &ClusterConfig, host: &dyn Host) -> Option<Incarnation> {
    let text = String::from_utf8(host.read(&path(config)).ok()?).ok()?;
    let start = text.strip_prefix(&format!("{:016x} ", node.0))?;
    start.trim().parse().ok().map(Incarnation)
}
