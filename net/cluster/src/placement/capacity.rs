//! How much each member should hold, by its weight and its memory.

use crate::{Member, Topology};

/// The weight of the largest members, where memory decides.
const FULL_WEIGHT: u16 = 32;

/// Whether a member should have copies. One that only votes has them until there is another.
pub(super) fn should_hold(member: &Member, topology: &Topology) -> bool {
    !member.is_vote_only() || topology.members().iter().all(Member::is_vote_only)
}

/// Number of copies that each range should have.
pub(super) fn copies_wanted(topology: &Topology) -> usize {
    let holders = topology
        .members()
        .iter()
        .filter(|member| should_hold(member, topology));
    (usize::from(topology.replicas_wanted()) + 1).min(holders.count())
}

/// The members' shares in the layout `spread`, by rank. They follow the memory, unless the operator has given unequal weights.
pub(super) fn weights(topology: &Topology) -> Vec<u16> {
    let holders = || {
        topology
            .members()
            .iter()
            .filter(|member| should_hold(member, topology))
    };
    let largest = holders()
        .max_by_key(|member| member.memory_mib)
        .expect("some member holds");
    let are_weights_set = holders().any(|member| member.weight != largest.weight);
    let weight_of = |member: &Member| match member.memory_mib.zip(largest.memory_mib) {
        _ if !should_hold(member, topology) => 0,
        _ if are_weights_set => member.weight,
        Some((own, most)) if member.is_smaller_than(largest) => {
            u16::try_from(u64::from(FULL_WEIGHT) * u64::from(own) / u64::from(most))
                .expect("below the full weight")
                .max(1)
        }
        _ => FULL_WEIGHT,
    };
    topology.members().iter().map(weight_of).collect()
}
