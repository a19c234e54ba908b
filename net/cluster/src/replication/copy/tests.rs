//! Tests of the position that a copy reports, and of where it continues.

use super::{Assignment, Completeness, RangeCopy, State};
use crate::replication::{
    Address, CopyPosition, Fork, History, LogOffset, PrimaryTerm, RemoteCore,
};
use crate::{Epoch, Incarnation, NodeId, Range, Seq, ShardIndex, Term};

fn primary_term(term: u64, primary: u64) -> PrimaryTerm {
    PrimaryTerm {
        term: Epoch(term),
        primary: NodeId(primary),
        incarnation: Incarnation(1),
        number: 1,
    }
}

fn replica_of(node: u64) -> Assignment {
    let core = RemoteCore {
        node: NodeId(node),
        core: ShardIndex(0),
    };
    let incarnation = Incarnation(1);
    Assignment::Replica {
        source: Address { core, incarnation },
    }
}

fn position(copy: &RangeCopy) -> Option<(Term, Seq)> {
    copy.position().map(|one| (one.term, one.seq))
}

/// The primary term that begins after `seq`.
fn fork(term: u64, primary: u64, seq: u64) -> Fork {
    Fork {
        primary_term: primary_term(term, primary),
        seq: Seq(seq),
        start: Seq(seq),
        is_branch: false,
    }
}

/// A copy with all writes up to 10 of node 1, primary since epoch `term`.
fn replica(term: u64) -> RangeCopy {
    let mut copy = RangeCopy::new(Range::of(b"a"));
    (copy.term, copy.assignment) = (Epoch(term), replica_of(1));
    (copy.state, copy.completeness) = (State::Idle, Completeness::Complete);
    copy.history = History::new(&[fork(term, 1, 0)]);
    (copy.seq, copy.head) = (Seq(10), Seq(10));
    copy.check_integrity();
    copy
}

/// Makes the copy a primary in branches of these epochs, in which it writes something and which then end.
fn after_branches(mut copy: RangeCopy, epochs: &[u64]) -> Option<CopyPosition> {
    let (term, assignment) = (copy.term, copy.assignment);
    for &epoch in epochs {
        (copy.term, copy.branch) = (Epoch(epoch), Some(Epoch(epoch)));
        copy.become_primary(primary_term(epoch, 2), LogOffset(0));
        assert_eq!(copy.position().map(|one| one.term), Some(Epoch(epoch)));
        (copy.seq, copy.head) = (Seq(99), Seq(99));
    }
    (copy.term, copy.branch, copy.assignment) = (term, None, assignment);
    copy.position()
}

#[test]
fn what_a_void_branch_wrote_is_no_part_of_a_position() {
    // Also if the decided primary's term began in the branch's epoch.
    for (term, branches) in [(3, &[5][..]), (5, &[5]), (3, &[5, 6, 8])] {
        let expected = CopyPosition {
            range: Range::of(b"a"),
            term: Epoch(term),
            seq: Seq(10),
            is_complete: true,
        };
        assert_eq!(after_branches(replica(term), branches), Some(expected));
    }
    let many = after_branches(replica(3), &[5, 6, 7, 8, 9, 10, 11, 12]);
    assert_eq!(
        many.map(|one| (one.term, one.seq)),
        Some((Epoch(3), Seq(10)))
    );
    let mut part = replica(3);
    part.completeness = Completeness::Incomplete;
    assert_eq!(after_branches(part, &[5]), None);
}

#[test]
fn what_started_anew_in_a_branch_is_the_last_heir_there() {
    let mut copy = RangeCopy::new(Range::of(b"a"));
    (copy.term, copy.branch) = (Epoch(5), Some(Epoch(5)));
    copy.become_primary(primary_term(5, 2), LogOffset(0));
    (copy.seq, copy.head) = (Seq(99), Seq(99));
    let position = |copy: &RangeCopy| {
        copy.position_as_candidate(Epoch(0), false)
            .map(|one| (one.term, one.seq))
    };
    assert_eq!(position(&copy), Some((Epoch(0), Seq(99))));
    assert_eq!(copy.position().map(|one| one.term), Some(Epoch(5)));
    let mut whole = replica(3);
    (whole.term, whole.branch) = (Epoch(5), Some(Epoch(5)));
    whole.become_primary(primary_term(5, 2), LogOffset(0));
    assert_eq!(position(&whole), Some((Epoch(5), Seq(10))));
    copy.branch = None;
    assert_eq!(position(&copy), None);
    copy.note_decided(NodeId(2));
    assert_eq!(position(&copy), Some((Epoch(5), Seq(99))));
}

#[test]
fn a_branch_before_counts_for_nothing_in_another_and_one_that_was_adopted_does() {
    let mut copy = replica(3);
    (copy.term, copy.branch) = (Epoch(5), Some(Epoch(5)));
    copy.become_primary(primary_term(5, 2), LogOffset(0));
    let term = |copy: &RangeCopy| copy.position().map(|one| one.term);
    copy.branch = Some(Epoch(6));
    assert_eq!(term(&copy), Some(Epoch(3)));
    copy.branch = None;
    copy.note_decided(NodeId(1));
    assert_eq!(term(&copy), Some(Epoch(3)));
    copy.note_decided(NodeId(2));
    assert_eq!(term(&copy), Some(Epoch(5)));
    copy.term = Epoch(9);
    assert_eq!(term(&copy), Some(Epoch(5)));
}

#[test]
fn a_copy_in_a_rewind_becomes_primary_where_the_rewind_ends() {
    for (rewound_to, seq, forks) in [(None, 10, 3), (Some(Seq(7)), 7, 2)] {
        let mut copy = replica(3);
        copy.history.push(fork(4, 2, 8));
        copy.rewound_to = rewound_to;
        // The connection broke meanwhile.
        copy.stop_following();
        copy.become_primary(primary_term(5, 2), LogOffset(0));
        let last = copy.history.last().map(|fork| (fork.seq, fork.start));
        assert_eq!(last, Some((Seq(seq), Seq(10))));
        assert_eq!(copy.history.forks().len(), forks);
        assert_eq!(copy.rewound_to, None);
    }
}

#[test]
fn a_copy_that_is_being_rewound_is_as_far_as_it_is_rewound() {
    let mut copy = replica(3);
    copy.history.push(fork(4, 2, 8));
    (copy.term, copy.assignment) = (Epoch(4), replica_of(2));
    assert_eq!(position(&copy), Some((Epoch(4), Seq(10))));
    for (to, expected) in [(9, (4, 9)), (7, (3, 7)), (9, (3, 7))] {
        copy.note_rewound(Seq(to));
        // The connection broke meanwhile.
        copy.stop_following();
        assert_eq!(position(&copy), Some((Epoch(expected.0), Seq(expected.1))));
    }
}

/// The position from which the copy continues, and whether it rewinds first.
fn start(copy: &RangeCopy) -> (Seq, bool) {
    match copy.state {
        State::Starting { from, .. } => (from, false),
        State::Rewinding { from, .. } => (from, true),
        _ => panic!("{copy:?}"),
    }
}

/// It begins to rewind to 7 for node 2, and node 1 offers again.
#[test]
fn a_rewind_that_has_not_ended_is_undone_by_the_primary_before() {
    let mut copy = replica(3);
    assert!(copy.handle_offer(Seq(8), &[fork(3, 1, 0), fork(5, 2, 7)]));
    assert_eq!(start(&copy), (Seq(7), true));
    copy.stop_following();
    assert!(copy.handle_offer(Seq(12), &[fork(3, 1, 0)]));
    assert_eq!(start(&copy), (Seq(10), false));
    copy.note_rewound(Seq(7));
    copy.stop_following();
    assert!(copy.handle_offer(Seq(12), &[fork(3, 1, 0)]));
    assert_eq!(start(&copy), (Seq(7), true));
}

/// Node 2 started with some values of writes 8 and 9, which have no number in its primary term.
fn before_a_start() -> RangeCopy {
    let mut copy = replica(3);
    (copy.seq, copy.head) = (Seq(7), Seq(7));
    let primary_term = Fork {
        start: Seq(9),
        ..fork(5, 2, 7)
    };
    assert!(copy.handle_offer(Seq(12), &[fork(3, 1, 0), primary_term]));
    assert_eq!(start(&copy), (Seq(7), false));
    copy.handle_follow();
    // A value arrives.
    copy.head = Seq(12);
    copy.check_integrity();
    assert_eq!(position(&copy), Some((Epoch(3), Seq(7))));
    copy
}

#[test]
fn what_came_before_a_start_is_undone_by_the_primary_before() {
    let mut copy = before_a_start();
    copy.stop_following();
    assert!(copy.handle_offer(Seq(12), &[fork(3, 1, 0)]));
    assert_eq!(start(&copy), (Seq(7), true));
}

#[test]
fn a_copy_that_has_reached_a_start_is_in_that_primary_term() {
    let mut copy = before_a_start();
    copy.handle_reached(Seq(9));
    assert_eq!(position(&copy), Some((Epoch(5), Seq(9))));
}

#[test]
fn a_gap_lasts_until_the_copy_has_another_history() {
    for is_followed in [false, true] {
        let mut copy = replica(3);
        copy.gaps.open(copy.point(), true, Epoch(5));
        copy.become_primary(primary_term(5, 2), LogOffset(0));
        (copy.term, copy.assignment) = (Epoch(7), replica_of(1));
        assert!(copy.handle_offer(Seq(20), &[fork(3, 1, 0), fork(7, 1, 20)]));
        if is_followed {
            copy.handle_follow();
            copy.handle_reached(Seq(20));
        }
        copy.stop_following();
        assert_eq!(copy.gaps.is_empty(), is_followed);
    }
}
