//! The layout `whole`: the same nodes hold all ranges.

use std::cmp::Reverse;

use super::Rank;
use super::assignment::Ranks;
use super::capacity::{copies_wanted, should_hold};
use super::holders::Holders;
use super::zones::Zones;
use crate::Topology;

/// The nodes that should hold all ranges, the primary first. Those that have the most stay, so each step confirms the choice.
/// But a node gives way to one with much more memory.
pub(super) fn holders(topology: &Topology) -> Ranks {
    #[derive(Clone, Copy, Default)]
    struct Counts {
        primaries: usize,
        complete: usize,
        all: usize,
    }
    let mut counts = vec![Counts::default(); topology.members().len()];
    for held in Holders::all_of(topology) {
        counts[usize::from(held.primary)].primaries += 1;
        held.complete()
            .for_each(|node| counts[usize::from(node)].complete += 1);
        held.all()
            .into_iter()
            .for_each(|node| counts[usize::from(node)].all += 1);
    }
    let (zones, mut chosen) = (Zones::new(topology.members()), Ranks::new());
    let (member, wanted) = (
        |node: Rank| &topology.members()[usize::from(node)],
        copies_wanted(topology),
    );
    while chosen.len() < wanted {
        let others = || {
            (0..)
                .zip(&counts)
                .filter(|&(node, _)| !chosen.contains(&node) && should_hold(member(node), topology))
        };
        let merit = |&(node, counts): &(Rank, &Counts)| {
            let has_own_zone = !chosen.iter().any(|&other| zones.are_mates(node, other));
            let primaries = if chosen.is_empty() {
                counts.primaries
            } else {
                0
            };
            (
                primaries,
                has_own_zone,
                counts.all,
                counts.complete,
                member(node).memory_mib,
                Reverse(node),
            )
        };
        let largest = others().filter(|&(node, _)| {
            !others().any(|(other, _)| member(node).is_smaller_than(member(other)))
        });
        chosen.extend(largest.max_by_key(merit).map(|(node, _)| node));
    }
    chosen
}
