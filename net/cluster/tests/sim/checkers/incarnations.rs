//! Only incarnations that the topology lists execute or replicate writes.

use fulmar_cluster::{Incarnation, NodeId, Topology};

use super::Verdict;

pub(crate) fn acted(topology: &Topology, node: NodeId, incarnation: Incarnation) -> Verdict {
    let named = topology.member(node).map(|member| member.incarnation);
    if named == Some(incarnation) {
        return Ok(());
    }
    Err(format!(
        "epoch {} names {named:?} of {node}, and {incarnation:?} acts",
        topology.epoch().0
    ))
}
