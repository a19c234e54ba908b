//! The layout `whole`: the same nodes hold all ranges.

use std::cmp::Reverse;

use super::Rank;
use super::assignment::Ranks;
use super::holders::Holders;
use super::plan::copies_wanted;
use super::zones::Zones;
use crate::Topology;

/// The nodes that should hold all ranges, the primary first. Those that have the most stay, so each step confirms the choice.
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
    while chosen.len() < copies_wanted(topology) {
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
                Reverse(node),
            )
        };
        let others = (0..)
            .zip(&counts)
            .filter(|(node, _)| !chosen.contains(node));
        chosen.extend(others.max_by_key(merit).map(|(node, _)| node));
    }
    chosen
}
