//! The next topology: its members, and the nodes that take over orphaned ranges.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::ranking::{Grade, Merit};
use crate::Layout;
use crate::message::Position;
use crate::placement::Capacity;
use crate::topology::{COPIES_MAX, CopyList, MEMBERS_MAX};
use crate::{Copies, Epoch, FormatLevel, Member, NodeId, RANGES_COUNT, Range, RangeSet, Topology};

/// What the next topology should change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Change {
    /// Members that are dropped.
    pub removed: Vec<NodeId>,
    /// One of them has no room for its ranges. Only larger members take them over, whatever copies the others have.
    pub too_small: Option<Member>,
    /// Members that were started again. They become the last in seniority, and their copies are filled again.
    pub restarted: Vec<Member>,
    /// The ranges that restarted members and joiners have from before.
    pub restored: BTreeMap<NodeId, RangeSet>,
    /// Those of them whose snapshots are from the stop of the whole cluster. The others' may be older.
    pub stopped: BTreeSet<NodeId>,
    /// New members, last in seniority. If there would be too many members, the last ones are left out.
    pub joiners: Vec<Member>,
    /// The table to start from instead of the last one, for moves.
    pub table: Option<Vec<Copies>>,
    /// Members whose memory limit is now so many MiB.
    pub memory_mib: BTreeMap<NodeId, u32>,
    /// A higher format level.
    pub format_level: Option<FormatLevel>,
    /// Another layout.
    pub layout: Option<Layout>,
}

/// A topology, and what it costs.
#[derive(Debug)]
pub struct Outcome {
    /// The next topology.
    pub topology: Topology,
    /// Ranges that start with a part of their items or none.
    pub lost_ranges: u32,
}

/// Builds the topology after `base`. `positions` are those of the sealed holders.
///
/// The new primary of an orphaned range is the member with the best copy, by `ranking.rs`. The ranges of a sole primary all go
/// to one member: the one that is best by the sums over all ranges.
pub fn successor<'a>(
    base: &Topology,
    change: &Change,
    positions: impl Iterator<Item = (NodeId, &'a Position)>,
) -> Outcome {
    let epoch = base.epoch().next();
    let members = next_members(base, change);
    let mut candidates = Candidates::new(base, &members, change, positions);
    let mut parts = base.to_parts();
    if let Some(table) = &change.table {
        parts.table.clone_from(table);
    }
    candidates.count_primaries(&parts.table);
    if base.is_whole() && !candidates.has_copies(parts.table[0].primary) {
        candidates.heir = candidates.choose_heir(&parts.table);
    }
    let mut lost_ranges = 0;
    for (range, copies) in Range::all().zip(&mut parts.table) {
        if candidates.is_unchanged(copies) {
            continue;
        }
        let (next, is_lost) = candidates.next_copies(range, copies, epoch);
        *copies = next;
        lost_ranges += u32::from(is_lost);
    }
    parts.former_holders = former_holders(base, change, &parts.table);
    parts.epoch = epoch;
    parts.branch = None;
    parts.format_level = change.format_level.unwrap_or(parts.format_level);
    parts.layout = change.layout.unwrap_or(parts.layout);
    parts.members = members;
    let topology = Topology::new(parts).expect("all copies are on members");
    Outcome {
        topology,
        lost_ranges,
    }
}

/// See [`Topology::former_holders`]. A restarted node may lead their ranges next, so its memory is no place for them.
fn former_holders(base: &Topology, change: &Change, table: &[Copies]) -> CopyList {
    let unreplicated = || {
        let both = base.ranges().zip(table);
        both.filter_map(|((_, before), now)| now.replicas.is_empty().then_some(before))
    };
    let is_needed = base.format_level() >= FormatLevel::MERGES
        && base.replicas_wanted() > 0
        && unreplicated().next().is_some();
    let earlier = base.former_holders();
    let is_new = |&&node: &&NodeId| {
        !earlier.contains(&node) && unreplicated().any(|before| before.is_held_by(node))
    };
    let all = change.removed.iter().filter(is_new).chain(earlier);
    all.copied()
        .take(COPIES_MAX)
        .filter(|_| is_needed)
        .collect()
}

fn next_members(base: &Topology, change: &Change) -> Vec<Member> {
    let is_back = |id| change.restarted.iter().any(|member| member.id == id);
    let stays = |id: NodeId| !change.removed.contains(&id) && !is_back(id);
    let all = base.members().iter();
    let mut members: Vec<Member> = all.filter(|member| stays(member.id)).cloned().collect();
    members.extend(change.restarted.iter().cloned());
    for joiner in &change.joiners {
        let is_there = members.iter().any(|member| member.id == joiner.id);
        if !is_there && members.len() < MEMBERS_MAX {
            members.push(joiner.clone());
        }
    }
    let with_memory = |mut member: Member| {
        member.memory_mib = change
            .memory_mib
            .get(&member.id)
            .copied()
            .or(member.memory_mib);
        member.at_level(base.format_level())
    };
    members.into_iter().map(with_memory).collect()
}

/// The members that can take over each range.
struct Candidates {
    /// For each member, whether it still has its copies, and the number of its primaries.
    members: BTreeMap<NodeId, Candidate>,
    /// The sealed holders' positions, by range.
    positions: Vec<Vec<(NodeId, Position)>>,
    /// What counts of [`Change::restored`].
    restored: BTreeMap<NodeId, RangeSet>,
    stopped: BTreeSet<NodeId>,
    /// The member that takes over from a sole primary.
    heir: Option<NodeId>,
}

struct Candidate {
    is_restarted: bool,
    is_vote_only: bool,
    /// It is a stand-in, or has much less memory than the sole primary.
    is_small: bool,
    /// It is larger than [`Change::too_small`].
    has_room: bool,
    primaries_count: u32,
}

impl Candidates {
    fn new<'a>(
        base: &Topology,
        members: &[Member],
        change: &Change,
        positions: impl Iterator<Item = (NodeId, &'a Position)>,
    ) -> Self {
        let is_new = |id| {
            let new = change.restarted.iter().chain(&change.joiners);
            new.into_iter().any(|member| member.id == id)
        };
        let capacities = Capacity::all_of(base);
        let candidate = |member: &Member| Candidate {
            is_restarted: is_new(member.id),
            is_vote_only: member.is_vote_only(),
            is_small: match base.sole_primary().and_then(|id| base.member(id)) {
                Some(primary) => member.is_smaller_than(primary),
                None => capacities
                    .iter()
                    .any(|one| one.node == member.id && one.is_stand_in),
            },
            has_room: change
                .too_small
                .as_ref()
                .is_none_or(|one| one.is_smaller_than(member)),
            primaries_count: 0,
        };
        let mut candidates = Self {
            members: members.iter().map(|m| (m.id, candidate(m))).collect(),
            positions: vec![Vec::new(); usize::from(RANGES_COUNT)],
            restored: BTreeMap::new(),
            stopped: change.stopped.clone(),
            heir: None,
        };
        // Earlier releases use a snapshot only if no member has lived on.
        let do_all_count = base.format_level() >= FormatLevel::MERGES
            || members
                .iter()
                .all(|member| is_new(member.id) || base.is_standby(member.id));
        candidates.restored.clone_from(&change.restored);
        (candidates.restored).retain(|node, _| do_all_count || change.stopped.contains(node));
        for (node, position) in positions {
            let is_stale = position.is_stale || !candidates.has_copies(node);
            candidates.positions[usize::from(position.range.index())].push((
                node,
                Position {
                    is_stale,
                    ..*position
                },
            ));
        }
        candidates
    }

    fn count_primaries(&mut self, table: &[Copies]) {
        for copies in table {
            if let Some(candidate) = self.members.get_mut(&copies.primary) {
                candidate.primaries_count += 1;
            }
        }
    }

    /// Whether a node is a member, and the same process as before.
    fn has_copies(&self, node: NodeId) -> bool {
        self.members
            .get(&node)
            .is_some_and(|candidate| !candidate.is_restarted)
    }

    fn is_unchanged(&self, copies: &Copies) -> bool {
        copies.nodes().all(|node| self.has_copies(node))
    }

    /// The next copies of a range that has lost some, and whether items are lost.
    fn next_copies(&mut self, range: Range, copies: &Copies, epoch: Epoch) -> (Copies, bool) {
        let (primary, is_lost) = if self.has_copies(copies.primary) {
            (copies.primary, false)
        } else {
            let primary = self
                .heir
                .unwrap_or_else(|| self.next_primary(range, copies));
            if let Some(candidate) = self.members.get_mut(&primary) {
                candidate.primaries_count += 1;
            }
            (primary, !self.merit(primary, range, copies).is_complete())
        };
        let is_kept = self.has_copies(copies.primary);
        let replicas = copies.replicas.iter().copied();
        let others = copies
            .nodes()
            .filter(|node| self.members.contains_key(node));
        let replicas: CopyList = replicas
            .filter(|&node| node != primary && self.has_copies(node))
            .collect();
        let learners = others.filter(|node| *node != primary && !replicas.contains(node));
        let next = Copies {
            primary,
            learners: learners.take(COPIES_MAX).collect(),
            replicas,
            term: if is_kept { copies.term } else { epoch },
        };
        (next, is_lost)
    }

    /// Among equal copies a restarted primary keeps its range, and otherwise the member with the fewest gets it.
    fn next_primary(&self, range: Range, copies: &Copies) -> NodeId {
        let best = self.members.iter().max_by_key(|&(&node, candidate)| {
            let preference = (
                !candidate.is_vote_only,
                !candidate.is_small,
                node == copies.primary,
                copies.is_complete_at(node),
            );
            (
                candidate.has_room,
                self.merit(node, range, copies),
                preference,
                Reverse((candidate.primaries_count, node)),
            )
        });
        *best.expect("there is a member").0
    }

    /// Replicas get the ranges in [cuts](crate::replication::Cut), so the one with the most writes has all that any other has.
    fn choose_heir(&self, table: &[Copies]) -> Option<NodeId> {
        let best = self.members.iter().max_by_key(|&(&node, candidate)| {
            let mut sums = [0; 6];
            for (range, copies) in Range::all().zip(table) {
                let merit = self.merit(node, range, copies);
                let values = [
                    merit.is_complete().into(),
                    merit.grade as u64,
                    merit.is_from_stop.into(),
                    merit.term.0,
                    merit.is_branch_primary.into(),
                    merit.seq.0,
                ];
                sums.iter_mut()
                    .zip(values)
                    .for_each(|(sum, value)| *sum += u128::from(value));
            }
            (
                candidate.has_room,
                sums,
                !candidate.is_vote_only,
                !candidate.is_small,
                table[0].primary == node,
                table[0].is_held_by(node),
            )
        });
        best.map(|(&node, _)| node)
    }

    fn merit(&self, node: NodeId, range: Range, copies: &Copies) -> Merit {
        let mut merit = match self.position_of(node, range) {
            Some(position) => Merit::of_position(position, copies.term),
            None if copies.is_complete_at(node) && self.has_copies(node) => {
                Merit::of_grade(Grade::Unanswered)
            }
            None if self.has_restored(node, range) => Merit::of_grade(Grade::Stale),
            None => Merit::default(),
        };
        // The last primary has waited for its replicas, but not for a learner that had yet to follow it.
        let is_late = |&replica: &NodeId| {
            self.has_copies(replica) && self.position_of(replica, range).is_none()
        };
        if merit.term < copies.term
            && copies.learners.contains(&node)
            && copies.replicas.iter().any(is_late)
        {
            merit.grade = merit.grade.min(Grade::Stale);
        }
        merit.is_from_stop = merit.grade == Grade::Stale
            && copies.is_complete_at(node)
            && self.stopped.contains(&node);
        merit
    }

    fn position_of(&self, node: NodeId, range: Range) -> Option<&Position> {
        let mut all = self.positions[usize::from(range.index())].iter();
        all.find_map(|(holder, position)| (*holder == node).then_some(position))
    }

    fn has_restored(&self, node: NodeId, range: Range) -> bool {
        self.restored
            .get(&node)
            .is_some_and(|all| all.contains(range))
    }
}

#[cfg(test)]
mod tests {
    use super::{Change, Outcome, successor};
    use crate::decision::samples::{copies, member, topology_of};
    use crate::message::Position;
    use crate::{
        Epoch, FormatLevel, Incarnation, Member, NodeId, RANGES_COUNT, Range, Seq, Topology,
    };

    fn position(node: u64, term: u64, seq: u64, is_complete: bool) -> (NodeId, Position) {
        let position = Position {
            range: first(),
            term: Epoch(term),
            seq: Seq(seq),
            is_complete,
            is_branch_primary: false,
            is_stale: false,
        };
        (NodeId(node), position)
    }

    fn first() -> Range {
        Range::from_index(0).expect("the first")
    }

    fn removing(base: &Topology, id: u64, positions: &[(NodeId, Position)]) -> Outcome {
        let change = Change {
            removed: vec![NodeId(id)],
            ..Change::default()
        };
        successor(base, &change, positions.iter().map(|(node, p)| (*node, p)))
    }

    #[test]
    fn a_former_holder_is_listed_until_each_range_has_a_replica() {
        let base = topology_of(5, &[1, 2, 3, 4], copies(1, &[2], &[], 4));
        assert_eq!(removing(&base, 1, &[]).topology.former_holders(), []);
        let mut topology = base.with_format_level(FormatLevel::MERGES);
        for (removed, expected) in [(4, &[][..]), (1, &[1]), (2, &[2, 1])] {
            topology = removing(&topology, removed, &[]).topology;
            let listed = topology.former_holders().iter().map(|node| node.0);
            assert_eq!(Vec::from_iter(listed), expected);
        }
        let joining = Change {
            joiners: vec![member(5)],
            ..Change::default()
        };
        let joined = successor(&topology, &joining, std::iter::empty()).topology;
        assert_eq!(joined.former_holders(), topology.former_holders());
        let filled = Change {
            table: Some(vec![copies(3, &[5], &[], 4); RANGES_COUNT.into()]),
            ..Change::default()
        };
        let replicated = successor(&joined, &filled, std::iter::empty()).topology;
        assert_eq!(replicated.former_holders(), []);
    }

    #[test]
    fn the_most_complete_and_farthest_holder_takes_over() {
        let base = topology_of(5, &[1, 2, 3, 4], copies(1, &[2, 3], &[4], 4));
        let cases = [
            (vec![position(2, 4, 7, true), position(3, 4, 8, true)], 3),
            (vec![position(2, 4, 9, true), position(3, 3, 99, true)], 2),
            (vec![position(2, 4, 7, true), position(4, 4, 9, false)], 2),
            (vec![position(2, 4, 7, true)], 2),
            (vec![position(4, 4, 9, false)], 2),
            (
                vec![
                    position(2, 4, 7, false),
                    position(3, 4, 7, false),
                    position(4, 4, 9, false),
                ],
                4,
            ),
        ];
        for (positions, primary) in cases {
            let outcome = removing(&base, 1, &positions);
            let copies = outcome.topology.copies(first());
            assert_eq!(copies.primary, NodeId(primary), "{positions:?}");
            assert_eq!(copies.term, Epoch(6));
            assert!(!copies.is_held_by(NodeId(1)));
            assert_eq!(
                outcome.lost_ranges,
                u32::from(primary == 4),
                "{positions:?}"
            );
        }
    }

    #[test]
    fn the_newest_complete_snapshot_goes_before_a_half_filled_copy() {
        let base = topology_of(5, &[1, 2, 3], copies(1, &[2], &[3], 4));
        let back = |id| Member {
            incarnation: Incarnation(2),
            ..member(id)
        };
        let change = Change {
            restarted: vec![back(1), back(2)],
            ..Change::default()
        };
        for (of_primary, heir) in [((7, true), 1), ((6, true), 2), ((8, false), 2)] {
            let positions = [
                position(1, 4, of_primary.0, of_primary.1),
                position(2, 4, 7, true),
                position(3, 4, 9, false),
            ];
            for layout in [crate::Layout::Spread, crate::Layout::Whole] {
                let outcome = successor(
                    &base.clone().with_layout(layout),
                    &change,
                    positions.iter().map(|(node, p)| (*node, p)),
                );
                assert_eq!(outcome.topology.copies(first()).primary, NodeId(heir));
            }
        }
    }

    #[test]
    fn the_ranges_of_a_sole_primary_go_to_one_member() {
        let base = topology_of(5, &[1, 2, 3, 4], copies(1, &[2, 3], &[], 4))
            .with_layout(crate::Layout::Whole);
        let at = |node, range: Range, seq| {
            (
                NodeId(node),
                Position {
                    range,
                    ..position(node, 4, seq, true).1
                },
            )
        };
        for ahead in [2, 3] {
            // They are equal in all ranges but one.
            let seq = |node, range| 7 + u64::from(node == ahead && range == first());
            let positions = Vec::from_iter(
                Range::all().flat_map(|range| [2, 3].map(|node| at(node, range, seq(node, range)))),
            );
            let outcome = removing(&base, 1, &positions);
            assert_eq!(
                (outcome.topology.sole_primary(), outcome.lost_ranges),
                (Some(NodeId(ahead)), 0)
            );
        }
        let alone =
            topology_of(5, &[1, 2, 3], copies(1, &[], &[], 4)).with_layout(crate::Layout::Whole);
        let outcome = removing(&alone, 1, &[]);
        assert_eq!(
            (outcome.topology.is_whole(), outcome.lost_ranges),
            (true, 2_048)
        );
    }

    #[test]
    fn a_branch_primary_goes_before_other_holders_of_its_term() {
        let base = topology_of(5, &[1, 2, 3], copies(1, &[2], &[], 4));
        let mut in_branch = position(3, 4, 1, true);
        in_branch.1.is_branch_primary = true;
        let outcome = removing(&base, 1, &[position(2, 4, 70, true), in_branch]);
        assert_eq!(outcome.topology.copies(first()).primary, NodeId(3));
        assert_eq!(outcome.topology.copies(first()).replicas[0], NodeId(2));
        // A copy that started empty in a branch has no priority, even over a late holder that may have everything.
        in_branch.1.term = Epoch(0);
        for positions in [&[position(2, 4, 70, true), in_branch][..], &[in_branch]] {
            let outcome = removing(&base, 1, positions);
            assert_eq!(outcome.topology.copies(first()).primary, NodeId(2));
        }
        let alone = topology_of(5, &[1, 2, 3], copies(1, &[], &[2], 4));
        let outcome = removing(&alone, 1, &[in_branch]);
        assert_eq!(outcome.topology.copies(first()).primary, NodeId(3));
        assert_eq!(outcome.lost_ranges, 2_048);
    }

    #[test]
    fn a_holder_that_did_not_answer_goes_before_an_empty_start() {
        let base = topology_of(5, &[1, 2, 3], copies(1, &[2], &[], 4));
        // A copy that is being filled on an old base does not count.
        let outcome = removing(&base, 1, &[position(3, 2, 70, false)]);
        assert_eq!(outcome.topology.copies(first()).primary, NodeId(2));
        assert_eq!(outcome.lost_ranges, 0);
    }

    #[test]
    fn ranges_without_a_holder_are_spread_and_counted() {
        let base = topology_of(5, &[1, 2, 3], copies(1, &[], &[], 4));
        let outcome = removing(&base, 1, &[]);
        assert_eq!(outcome.lost_ranges, 2_048);
        let of_two = outcome.topology.ranges();
        let count = of_two
            .filter(|(_, copies)| copies.primary == NodeId(2))
            .count();
        assert_eq!(count, 1_024);
    }

    #[test]
    fn a_restarted_member_is_last_and_fills_its_copies_again() {
        let base = topology_of(5, &[1, 2, 3], copies(1, &[2], &[], 4));
        let mut back = member(1);
        back.incarnation = Incarnation(2);
        let change = Change {
            restarted: vec![back.clone()],
            joiners: vec![member(9)],
            ..Change::default()
        };
        let held = [position(2, 4, 7, true)];
        let outcome = successor(&base, &change, held.iter().map(|(node, p)| (*node, p)));
        let ids: Vec<u64> = outcome.topology.members().iter().map(|m| m.id.0).collect();
        assert_eq!(ids, [2, 3, 1, 9]);
        assert_eq!(outcome.topology.member(NodeId(1)), Some(&back));
        assert_eq!(*outcome.topology.copies(first()), copies(2, &[], &[1], 6));
    }

    #[test]
    fn when_all_are_restarted_ranges_stay_where_they_were() {
        let base = topology_of(5, &[1, 2], copies(1, &[2], &[], 4));
        let back = |id| Member {
            incarnation: Incarnation(2),
            ..member(id)
        };
        let change = Change {
            restarted: vec![back(1), back(2)],
            ..Change::default()
        };
        let outcome = successor(&base, &change, std::iter::empty());
        assert_eq!(*outcome.topology.copies(first()), copies(1, &[], &[2], 6));
        assert_eq!(outcome.lost_ranges, 2_048);
    }

    #[test]
    fn copies_of_living_primaries_keep_their_term() {
        let base = topology_of(5, &[1, 2, 3], copies(1, &[2, 3], &[], 4));
        let outcome = removing(&base, 3, &[]);
        assert_eq!(*outcome.topology.copies(first()), copies(1, &[2], &[], 4));
        assert_eq!(outcome.lost_ranges, 0);
    }
}
