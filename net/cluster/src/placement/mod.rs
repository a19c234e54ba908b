//! Where the copies of the ranges should be, and the steps that lead there.
//!
//! Pure: a topology in, a table out. Each table is made from the one before, so a change of members moves
//! only as much as the balance needs. When a node dies, `decision` chooses who takes over its ranges.
//! Placement starts from the result: members without ranges, and ranges with too few or too many copies.
//!
//! ```text
//! topology --target--> where everything should be
//!          --next_table--> one step: learners added, complete ones made replicas, primaries handed
//!                          over, surplus copies dropped
//! ```
//! Once the target is reached, further steps exchange primaryships, so that each node's are even over its cores.
//!
//! # What the target of the layout `spread` promises
//! 1. A range has `replicas_wanted + 1` copies, or one on each member if they are fewer.
//! 2. The primaries of two nodes, each divided by its weight, differ by at most 1; so do all copies,
//!    unless a node holds a copy of every range.
//! 3. Within that, as few copies are new as can be.
//! 4. Copies of a range are in different zones where 2 and 3 leave the choice. [`Shortage`] counts
//!    where they are not.

mod assignment;
mod capacity;
mod cores;
mod exchange;
mod holders;
mod plan;
mod quota;
mod ring;
mod shortage;
mod step;
#[cfg(test)]
mod tests;
mod transfers;
mod whole;
mod zones;

use crate::topology::CopyList;
use crate::{Copies, Topology};
use crate::{Layout, RANGES_COUNT};

pub(crate) use capacity::Capacity;
pub use shortage::Shortage;
pub use step::{HANDOVERS_PER_STEP_MAX, LEARNERS_PER_NODE_MAX, Limits, Step, next_table};

/// A member's place in the order of seniority.
type Rank = u16;

/// Where every range should be, by range: what the steps of [`next_table`] lead to. It has primaries
/// and replicas, and no learners. The same topology gives the same target on every node.
pub fn target(topology: &Topology) -> Vec<Copies> {
    let id = |rank: Rank| topology.members()[usize::from(rank)].id;
    let wanted = match topology.layout() {
        Layout::Spread => plan::plan(topology),
        Layout::Whole => vec![whole::holders(topology); RANGES_COUNT.into()],
    };
    let ranges = topology.ranges().zip(wanted);
    ranges
        .map(|((_, copies), wanted)| {
            let primary = id(wanted[0]);
            let is_changed = primary != copies.primary;
            Copies {
                primary,
                replicas: wanted[1..].iter().map(|&rank| id(rank)).collect(),
                learners: CopyList::new(),
                term: if is_changed {
                    topology.epoch().next()
                } else {
                    copies.term
                },
            }
        })
        .collect()
}
