//! How much each member should hold, by its weight and its memory.
//!
//! If too few large members are left, a small one must take more copies than its memory is good for. It is then a *stand-in*:
//! it leads no range, so what it evicts is still at a primary. Once the large ones are back it gives up all its copies, which
//! may lack keys, and is filled anew.

use super::quota::Quotas;
use crate::topology::COPIES_MAX;
use crate::{Copies, Member, NodeId, RANGES_COUNT, Topology};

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

/// A member's part in the layout `spread`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Capacity {
    pub(crate) node: NodeId,
    /// Its share of the copies. It follows the memory, unless the operator has given unequal weights.
    pub(crate) weight: u16,
    /// With more copies, it has under three quarters of the memory for each that the largest member would have.
    copies_max: u32,
    /// The present table gives it more than that, and no primary.
    pub(crate) is_stand_in: bool,
    /// The target does.
    will_stand_in: bool,
}

impl Capacity {
    /// Those of all members, by rank.
    pub(crate) fn all_of(topology: &Topology) -> Vec<Self> {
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
        let of_member = |member: &Member| match member.memory_mib.zip(largest.memory_mib) {
            _ if !should_hold(member, topology) => Self::new(member.id, 0),
            _ if are_weights_set => Self::new(member.id, member.weight),
            Some((own, most)) if member.is_smaller_than(largest) => {
                let weight = u64::from(FULL_WEIGHT) * u64::from(own) / u64::from(most);
                Self::small(
                    member.id,
                    u16::try_from(weight.max(1)).expect("below the full weight"),
                    topology,
                )
            }
            _ => Self::new(member.id, FULL_WEIGHT),
        };
        let (all, wanted) = (
            Vec::from_iter(topology.members().iter().map(of_member)),
            copies_wanted(topology),
        );
        let all = with_stand_ins(all, wanted);
        without_stand_ins(&all, wanted).unwrap_or(all)
    }

    fn new(node: NodeId, weight: u16) -> Self {
        Self {
            node,
            weight,
            copies_max: RANGES_COUNT.into(),
            is_stand_in: false,
            will_stand_in: false,
        }
    }

    fn small(node: NodeId, weight: u16, topology: &Topology) -> Self {
        let copies_max = u32::from(RANGES_COUNT / FULL_WEIGHT * weight) * 4 / 3;
        let held = topology
            .ranges()
            .filter(|(_, copies)| copies.is_held_by(node));
        let is_stand_in = held.count() > copies_max as usize
            && topology.ranges().all(|(_, copies)| copies.primary != node);
        Self {
            copies_max,
            is_stand_in,
            ..Self::new(node, weight)
        }
    }

    /// Its share of the primaries.
    pub(super) fn primary_weight(&self) -> u16 {
        if self.will_stand_in { 0 } else { self.weight }
    }

    /// Takes out of the next `table` what is too early for a stand-in.
    pub(super) fn hold_back(&self, topology: &Topology, table: &mut [Copies]) {
        // More copies would evict the keys of its primaries.
        let gets_none = self.will_stand_in && table.iter().any(|next| next.primary == self.node);
        // If it gave them up one by one, it would look like any other member before the last is gone.
        let keeps_all = self.is_stand_in
            && self.weight == 0
            && table.iter().any(|next| next.is_held_by(self.node));
        for ((_, copies), next) in topology
            .ranges()
            .zip(table)
            .take_while(|_| gets_none || keeps_all)
        {
            if gets_none && !copies.is_held_by(self.node) {
                next.learners.retain(|node| *node != self.node);
            }
            if keeps_all
                && copies.is_complete_at(self.node)
                && !next.is_held_by(self.node)
                && 1 + next.replicas.len() < COPIES_MAX
            {
                next.replicas.push(self.node);
            }
        }
    }
}

/// Marks the members whose shares would be too large for them.
fn with_stand_ins(mut all: Vec<Capacity>, copies_wanted: usize) -> Vec<Capacity> {
    let quotas = Quotas::new(
        &Vec::from_iter(all.iter().map(|one| one.weight)),
        copies_wanted,
    );
    for (rank, one) in all.iter_mut().enumerate() {
        one.will_stand_in =
            quotas.least[rank] + u32::from(quotas.may_have_more[rank]) > one.copies_max;
    }
    all
}

/// Leaves the present stand-ins without a share, if the others can hold everything.
fn without_stand_ins(all: &[Capacity], copies_wanted: usize) -> Option<Vec<Capacity>> {
    let mut others = all.to_vec();
    others
        .iter_mut()
        .filter(|one| one.is_stand_in)
        .for_each(|one| one.weight = 0);
    let are_enough = others.iter().filter(|one| one.weight > 0).count() >= copies_wanted;
    are_enough
        .then(|| with_stand_ins(others, copies_wanted))
        .filter(|others| !all.iter().chain(others).any(|one| one.will_stand_in))
}
