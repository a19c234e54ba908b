//! The cluster's members and the holders of each range: one decided value per epoch.
//!
//! A topology is immutable. The next one is built by `placement` or `decision` from the one before,
//! and decided by its members. Addresses are not in it: they may change without a decision.

mod codec;
mod copies;
mod delta;
mod format_level;
mod layout;
mod member;

use thiserror::Error;

use crate::{ClusterId, Epoch, Incarnation, NodeId, RANGES_COUNT, Range};

pub use codec::{TOPOLOGY_BYTES_MAX, TopologyError};
pub(crate) use codec::{decode_member, encode_member};
pub use copies::{COPIES_MAX, Copies, CopyList, REPLICAS_MAX};
pub use delta::Delta;
pub use format_level::FormatLevel;
pub use layout::Layout;
pub use member::{Member, ZONE_BYTES_MAX, Zone, ZoneTooLong};

/// Most members of a cluster.
pub const MEMBERS_MAX: usize = if cfg!(feature = "many-members") {
    1_000
} else {
    256
};

/// Marks a topology that one side of a partition made for itself, without a quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Branch {
    /// Counts the founder's branches from one decided epoch.
    pub count: u64,
    /// The node that founded the branch: the most senior member on this side.
    pub founder: NodeId,
}

/// Members and the copies of all ranges. About 200 KiB.
///
/// # Invariants
/// 1. Members are distinct, in the order of seniority: who joined first, first. There is at least
///    one.
/// 2. Every copy's node is a member, and holds at most one copy of a range.
/// 3. No range's term is above the epoch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Topology {
    cluster: ClusterId,
    epoch: Epoch,
    branch: Option<Branch>,
    replicas_wanted: u8,
    format_level: FormatLevel,
    layout: Layout,
    sole_primary: Option<NodeId>,
    members: Box<[Member]>,
    /// The members' ranks, sorted by name.
    ranks: Box<[(NodeId, usize)]>,
    table: Box<[Copies]>,
    former_holders: CopyList,
}

/// Why members and copies don't make a topology. If it was built here, that is a bug; if it was received, the
/// sender is broken or hostile.
#[expect(missing_docs, reason = "the texts say what they mean")]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum Inconsistent {
    #[error("the member list is empty, too long, or has duplicates")]
    Members,
    #[error("range {0} is held by a non-member or twice by one node")]
    Copies(u16),
    #[error("range {0} has a term above the epoch")]
    Term(u16),
    #[error("the number of ranges or of replicas wanted is wrong")]
    Shape,
}

/// What a topology is made of.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Parts {
    /// The cluster's name.
    pub cluster: ClusterId,
    /// Its number.
    pub epoch: Epoch,
    /// Whether it is a branch.
    pub branch: Option<Branch>,
    /// Replicas that each range should have, beside its primary; at most [`REPLICAS_MAX`].
    pub replicas_wanted: u8,
    /// The formats that all members understand.
    pub format_level: FormatLevel,
    /// What placement aims for.
    pub layout: Layout,
    /// By seniority.
    pub members: Vec<Member>,
    /// By range.
    pub table: Vec<Copies>,
    /// See [`Topology::former_holders`].
    pub former_holders: CopyList,
}

impl Topology {
    /// Checks the invariants.
    ///
    /// # Errors
    /// The first one that does not hold.
    pub fn new(parts: Parts) -> Result<Self, Inconsistent> {
        let Parts {
            cluster,
            epoch,
            branch,
            replicas_wanted,
            format_level,
            layout,
            members,
            table,
            former_holders,
        } = parts;
        if table.len() != usize::from(RANGES_COUNT) || replicas_wanted > REPLICAS_MAX {
            return Err(Inconsistent::Shape);
        }
        let mut ranks: Box<[_]> = members.iter().map(|member| member.id).zip(0..).collect();
        ranks.sort_unstable();
        let has_twins = ranks.array_windows().any(|[one, next]| one.0 == next.0);
        if ranks.is_empty() || ranks.len() > MEMBERS_MAX || has_twins {
            return Err(Inconsistent::Members);
        }
        for (index, copies) in (0..).zip(&table) {
            let are_members = copies.nodes().all(|node| rank_in(&ranks, node).is_some());
            if !are_members || !copies.are_distinct() {
                return Err(Inconsistent::Copies(index));
            }
            if copies.term > epoch {
                return Err(Inconsistent::Term(index));
            }
        }
        let sole_primary = Some(table[0].primary).filter(|&node| {
            layout == Layout::Whole && table.iter().all(|copies| copies.primary == node)
        });
        Ok(Self {
            cluster,
            epoch,
            branch,
            replicas_wanted,
            format_level,
            layout,
            sole_primary,
            members: members.into_boxed_slice(),
            ranks,
            table: table.into_boxed_slice(),
            former_holders,
        })
    }

    /// The first topology of a new cluster: one member that holds all ranges, empty. More than
    /// [`REPLICAS_MAX`] replicas are not wanted.
    pub fn founded(cluster: ClusterId, founder: Member, replicas_wanted: u8) -> Self {
        let epoch = Epoch(1);
        let copies = Copies::alone(founder.id, epoch);
        let parts = Parts {
            cluster,
            epoch,
            branch: None,
            replicas_wanted: replicas_wanted.min(REPLICAS_MAX),
            format_level: FormatLevel::FIRST,
            layout: Layout::Spread,
            members: vec![founder],
            table: vec![copies; usize::from(RANGES_COUNT)],
            former_holders: CopyList::new(),
        };
        Self::new(parts).expect("one member holds everything")
    }

    /// Its parts, to build the next one from.
    pub fn to_parts(&self) -> Parts {
        Parts {
            cluster: self.cluster,
            epoch: self.epoch,
            branch: self.branch,
            replicas_wanted: self.replicas_wanted,
            format_level: self.format_level,
            layout: self.layout,
            members: self.members.to_vec(),
            table: self.table.to_vec(),
            former_holders: self.former_holders.clone(),
        }
    }

    /// The cluster's name.
    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// Its number. A branch has the number of the decided topology that it grew from.
    pub fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// If it is a branch, which one.
    pub fn branch(&self) -> Option<Branch> {
        self.branch
    }

    /// Replicas that each range should have, if there are enough members.
    pub fn replicas_wanted(&self) -> u8 {
        self.replicas_wanted
    }

    /// The formats that all members understand.
    pub fn format_level(&self) -> FormatLevel {
        self.format_level
    }

    /// The same at another level.
    #[must_use]
    pub fn with_format_level(self, format_level: FormatLevel) -> Self {
        Self {
            format_level,
            ..self
        }
    }

    /// What placement aims for.
    pub fn layout(&self) -> Layout {
        self.layout
    }

    /// The same with another layout.
    #[must_use]
    pub fn with_layout(self, layout: Layout) -> Self {
        Self::new(Parts {
            layout,
            ..self.to_parts()
        })
        .expect("any table fits any layout")
    }

    /// The primary of all ranges, once the layout `whole` is reached. From then on the ranges change hands only together.
    #[inline]
    pub fn sole_primary(&self) -> Option<NodeId> {
        self.sole_primary
    }

    /// Whether it has a [sole primary](Self::sole_primary). On its way there, a cluster works like a spread one.
    #[inline]
    pub fn is_whole(&self) -> bool {
        self.sole_primary.is_some()
    }

    /// Whether a member has no copies because others hold them all. O(ranges).
    pub fn is_standby(&self, node: NodeId) -> bool {
        self.is_whole() && !self.ranges().any(|(_, copies)| copies.is_held_by(node))
    }

    /// The members that are replicas of all ranges. O(ranges).
    pub fn whole_replicas(&self) -> impl Iterator<Item = NodeId> {
        let has_all = |node: &NodeId| {
            self.table
                .iter()
                .all(|copies| copies.replicas.contains(node))
        };
        self.table[0].replicas.iter().copied().filter(has_all)
    }

    /// All members, the most senior first.
    pub fn members(&self) -> &[Member] {
        &self.members
    }

    /// A member by its name. O(log members).
    pub fn member(&self, id: NodeId) -> Option<&Member> {
        self.rank(id).map(|rank| &self.members[rank])
    }

    /// Whether it names this start of a node as a member. O(log members).
    pub fn is_life_of(&self, id: NodeId, incarnation: Incarnation) -> bool {
        let member = self.member(id);
        member.is_some_and(|member| member.incarnation == incarnation)
    }

    /// Whether both name the same start of a node as a member.
    pub fn has_same_start(&self, other: &Self, id: NodeId) -> bool {
        self.member(id)
            .is_some_and(|member| other.is_life_of(id, member.incarnation))
    }

    /// A member's place in the order of seniority, 0 for the most senior. O(log members).
    pub fn rank(&self, id: NodeId) -> Option<usize> {
        rank_in(&self.ranks, id)
    }

    /// The holders of a range. O(1).
    #[inline]
    pub fn copies(&self, range: Range) -> &Copies {
        &self.table[usize::from(range.index())]
    }

    /// The removed nodes that have left some range without a replica, the latest first. Until each range has one again, they may have
    /// the only other copy of its confirmed writes.
    pub fn former_holders(&self) -> &[NodeId] {
        &self.former_holders
    }

    /// All ranges with their holders.
    pub fn ranges(&self) -> impl Iterator<Item = (Range, &Copies)> {
        Range::all().zip(&self.table)
    }

    /// Whether the members among `nodes` are a quorum: more than half of all, or half of them and
    /// the most senior is among them. Any two quorums of one topology share a member.
    pub fn is_quorum(&self, nodes: impl Fn(NodeId) -> bool) -> bool {
        self.is_quorum_beside(0, nodes)
    }

    /// The same if so many nodes joined, and all of them were among `nodes`.
    pub(crate) fn is_quorum_beside(
        &self,
        joiners_count: usize,
        nodes: impl Fn(NodeId) -> bool,
    ) -> bool {
        let count = joiners_count
            + self
                .members
                .iter()
                .filter(|member| nodes(member.id))
                .count();
        let all = joiners_count + self.members.len();
        count * 2 > all || (count * 2 == all && nodes(self.members[0].id))
    }
}

fn rank_in(ranks: &[(NodeId, usize)], id: NodeId) -> Option<usize> {
    let place = ranks.binary_search_by_key(&id, |&(id, _)| id).ok()?;
    Some(ranks[place].1)
}

#[cfg(test)]
mod tests {
    use super::{Copies, Inconsistent, Member, Parts, Topology};
    use crate::{ClusterId, Epoch, Incarnation, NodeId, Range, Zone};

    fn member(id: u64) -> Member {
        Member {
            id: NodeId(id),
            incarnation: Incarnation(1),
            cores: 2,
            weight: 1,
            zone: Zone::default(),
            memory_mib: None,
        }
    }

    fn parts(members: &[u64]) -> Parts {
        let founded = Topology::founded(ClusterId(7), member(members[0]), 1);
        Parts {
            members: members.iter().map(|&id| member(id)).collect(),
            ..founded.to_parts()
        }
    }

    #[test]
    fn any_two_quorums_share_a_member() {
        for count in 1..=7u64 {
            let ids: Vec<u64> = (1..=count).collect();
            let topology = Topology::new(parts(&ids)).expect("consistent");
            let is_quorum = |set: u64| topology.is_quorum(|id| set >> (id.0 - 1) & 1 == 1);
            let sets = 0..1u64 << count;
            let quorums: Vec<u64> = sets.filter(|&set| is_quorum(set)).collect();
            assert!(quorums.contains(&((1 << count) - 1)));
            for one in &quorums {
                assert!(quorums.iter().all(|other| one & other != 0));
            }
            // Exactly one side of any split has a quorum.
            assert_eq!(quorums.len(), 1 << (count - 1));
        }
    }

    #[test]
    fn non_members_and_second_copies_are_refused() {
        let mut with_stranger = parts(&[1, 2]);
        with_stranger.table[5] = Copies::alone(NodeId(9), Epoch(1));
        assert_eq!(Topology::new(with_stranger), Err(Inconsistent::Copies(5)));
        let mut twice = parts(&[1, 2]);
        twice.table[6].replicas.push(NodeId(1));
        assert_eq!(Topology::new(twice), Err(Inconsistent::Copies(6)));
        let mut early = parts(&[1, 2]);
        early.table[7].term = Epoch(2);
        assert_eq!(Topology::new(early), Err(Inconsistent::Term(7)));
        assert_eq!(Topology::new(parts(&[1, 1])), Err(Inconsistent::Members));
        let mut short = parts(&[1]);
        short.table.pop();
        assert_eq!(Topology::new(short), Err(Inconsistent::Shape));
    }

    #[test]
    fn a_founder_holds_every_range() {
        let topology = Topology::founded(ClusterId(7), member(3), 1);
        assert_eq!(topology.ranges().count(), 2_048);
        let range = Range::of(b"foo");
        assert_eq!(topology.copies(range).primary, NodeId(3));
        assert_eq!(topology.rank(NodeId(3)), Some(0));
        assert_eq!(topology.member(NodeId(4)), None);
    }
}
