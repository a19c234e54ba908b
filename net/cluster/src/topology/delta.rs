//! What changed from one decided topology to the next.

use super::{Copies, Inconsistent, Member, Topology};
use crate::{NodeId, Range};

/// The next topology, for a node that has the one before.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delta {
    /// Members that are gone, or have lost their place in seniority.
    pub(crate) removed: Vec<NodeId>,
    /// Members that follow the remaining ones.
    pub(crate) appended: Vec<Member>,
    /// Ranges with other copies or another term.
    pub(crate) ranges: Vec<(Range, Copies)>,
}

/// With more changed ranges the whole topology is about as short.
const RANGES_MAX: usize = 768;

impl Delta {
    /// `None` if `next` should be sent as a whole.
    pub(crate) fn between(base: &Topology, next: &Topology) -> Option<Self> {
        let mut members = next.members().iter().peekable();
        let old = base.members().iter();
        let removed = old.filter(|member| members.next_if_eq(member).is_none());
        let removed = removed.map(|member| member.id).collect();
        let changed = next
            .ranges()
            .filter(|&(range, copies)| base.copies(range) != copies);
        let delta = Self {
            removed,
            appended: members.cloned().collect(),
            ranges: changed
                .map(|(range, copies)| (range, copies.clone()))
                .collect(),
        };
        let follows = (next.cluster, next.epoch, next.branch, next.replicas_wanted)
            == (
                base.cluster,
                base.epoch.next(),
                base.branch,
                base.replicas_wanted,
            );
        (follows
            && (next.format_level, next.layout) == (base.format_level, base.layout)
            && next.former_holders == base.former_holders
            && delta.ranges.len() <= RANGES_MAX)
            .then_some(delta)
    }

    /// The topology that follows `base`.
    pub(crate) fn apply(&self, base: &Topology) -> Result<Topology, Inconsistent> {
        let mut parts = base.to_parts();
        parts.epoch = parts.epoch.next();
        parts
            .members
            .retain(|member| !self.removed.contains(&member.id));
        parts.members.extend_from_slice(&self.appended);
        for (range, copies) in &self.ranges {
            parts.table[usize::from(range.index())] = copies.clone();
        }
        Topology::new(parts)
    }
}
