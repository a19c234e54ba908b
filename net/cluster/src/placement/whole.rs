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
    let is_eligible = |node| {
        let larger = topology
            .members()
            .iter()
            .filter(|other| member(node).is_smaller_than(other));
        should_hold(member(node), topology) && larger.count() < wanted
    };
    while chosen.len() < wanted {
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
        let others = (0..)
            .zip(&counts)
            .filter(|(node, _)| !chosen.contains(node) && is_eligible(*node));
        chosen.extend(others.max_by_key(merit).map(|(node, _)| node));
    }
    let is_large = |&node: &Rank| {
        !chosen
            .iter()
            .any(|&other| member(node).is_smaller_than(member(other)))
    };
    let primary = chosen
        .iter()
        .position(is_large)
        .expect("one is the largest");
    chosen.swap(0, primary);
    chosen
}
