//! SCAN over the whole cluster. It visits the members one after the other, by seniority, and the cursor
//! contains the current one.
//!
//! A new member is the last, so a running SCAN is not disturbed. When a member leaves, those behind it move
//! up.

use fulmar_cluster::{NodeId, Topology};
use fulmar_shard::ScanPart;

/// The part of SCAN that a node executes; `None` if it is not a member.
pub(crate) fn part_of(topology: &Topology, node: NodeId) -> Option<ScanPart> {
    let members_count = topology.members().len();
    topology
        .rank(node)
        .map(|rank| ScanPart::of_member(rank, members_count))
}

/// The member whose part a cursor is in; `None` behind the last.
pub(crate) fn member_at(topology: &Topology, cursor: u64) -> Option<NodeId> {
    let member = topology.members().get(ScanPart::member_of(cursor));
    member.map(|member| member.id)
}
