//! The history of a copy: the primaries whose writes it holds. It tells where two copies diverge.
//!
//! ```text
//! term 1 .......... term 4 ....... term 7 .....      a copy of today's primary
//!           fork 30 | start 33
//! term 1 ................. 41                        a copy of the primary before, which went on to 41:
//!                                                    both have 1 to 30, so it rewinds to 30
//! ```
//! A follower that holds position 30 may have some values of later writes, up to 33: values are read when
//! they are sent. So it numbers its own writes from 34 on when it becomes the primary, and no write of its
//! term has the numbers 31 to 33.

use arrayvec::ArrayVec;

use super::limits::FORKS_MAX;
use crate::{Incarnation, NodeId, Seq, Term};

/// One primary's time with a range. The term alone does not identify it: two sides of a partition may each
/// have a primary with the same term, and a node may become primary in two branches of one epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PrimaryTerm {
    /// The term in which it began.
    pub term: Term,
    /// The primary.
    pub primary: NodeId,
    /// The primary's start.
    pub incarnation: Incarnation,
    /// Counts how often a copy on the primary's core became primary since then.
    pub number: u64,
}

/// The beginning of a primary term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fork {
    /// Whose writes begin here.
    pub primary_term: PrimaryTerm,
    /// The last write of the previous primary that still counts.
    pub seq: Seq,
    /// The primary's own writes are numbered from the next number on. It is `seq` or somewhat more.
    pub start: Seq,
    /// It began in a branch, and no decided topology knows of it.
    pub is_branch: bool,
}

impl Fork {
    /// The first decided term that can have its writes. A branch has the epoch that it grew from.
    pub(super) fn first_term(&self) -> Term {
        if self.is_branch {
            self.primary_term.term.next()
        } else {
            self.primary_term.term
        }
    }
}

/// The last primary terms of a copy, the oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct History(ArrayVec<Fork, FORKS_MAX>);

impl History {
    /// The last `FORKS_MAX` of `forks`.
    pub fn new(forks: &[Fork]) -> Self {
        let skipped = forks.len().saturating_sub(FORKS_MAX);
        Self(forks[skipped..].iter().copied().collect())
    }

    /// The epoch of the branch that made the write `seq`, if one did and it is the last.
    pub fn written_branch(&self, seq: Seq) -> Option<Term> {
        let branches = self.forks().iter().rev().take_while(|fork| fork.is_branch);
        branches
            .filter(|fork| seq > fork.start)
            .map(|fork| fork.primary_term.term)
            .max()
    }

    /// All that is remembered, the oldest first.
    pub fn forks(&self) -> &[Fork] {
        &self.0
    }

    /// The newest primary term.
    pub fn last(&self) -> Option<&Fork> {
        self.0.last()
    }

    /// The primary term that made the write `seq`, which is the last. Later terms may have made none.
    pub(super) fn author_of(&self, seq: Seq) -> Option<&Fork> {
        let is_empty = |fork: &&Fork| !fork.is_branch && (fork.seq, fork.start) == (seq, seq);
        let mut forks = self.0.iter().rev();
        forks.find(|fork| !is_empty(fork)).or_else(|| self.last())
    }

    /// The part of the history up to `seq`.
    pub fn until(&self, seq: Seq) -> Self {
        let count = self.0.partition_point(|fork| fork.seq <= seq);
        Self::new(&self.0[..count])
    }

    /// Notes that a decided topology names this primary since that term. If it became primary in a branch,
    /// the branch was adopted.
    pub fn note_decided(&mut self, primary: NodeId, term: Term) {
        if let Some(fork) = self.0.last_mut() {
            let is_named = (fork.primary_term.primary, fork.primary_term.term) == (primary, term);
            fork.is_branch &= !is_named;
        }
    }

    /// Adds a primary term. If there is no room, it forgets one of a branch that is followed by another
    /// branch's, or else the oldest one. So even after many branches a copy knows where they began.
    pub fn push(&mut self, fork: Fork) {
        if self.0.is_full() {
            let followed = self
                .0
                .windows(2)
                .position(|two| two[0].is_branch && two[1].is_branch);
            let forgotten = self.0.remove(followed.unwrap_or(0));
            if let Some(followed) = followed {
                self.0[followed].seq = forgotten.seq;
            }
        }
        self.0.push(fork);
    }

    /// The last write that is in both copies, of which one has everything up to `seq` and the other up to
    /// `other_seq`; `None` if they share no primary term.
    pub fn common(&self, seq: Seq, other: &Self, other_seq: Seq) -> Option<Seq> {
        let (position, other_position) = (0..self.0.len()).rev().find_map(|position| {
            let primary_term = self.0[position].primary_term;
            let is_same = |fork: &Fork| fork.primary_term == primary_term;
            Some((position, other.0.iter().rposition(is_same)?))
        })?;
        let end = self.end(position, seq);
        Some(end.min(other.end(other_position, other_seq)))
    }

    /// The last write of a primary term in a copy that has everything up to `seq`; `None` if it has none.
    pub(super) fn end_of(&self, primary_term: PrimaryTerm, seq: Seq) -> Option<Seq> {
        let position = self
            .0
            .iter()
            .rposition(|fork| fork.primary_term == primary_term)?;
        Some(self.end(position, seq))
    }

    /// The last write of the primary term at `position` in a copy that has everything up to `seq`.
    pub(super) fn end(&self, position: usize, seq: Seq) -> Seq {
        let next = self.0.get(position + 1);
        next.map_or(seq, |fork| fork.seq)
    }
}

#[cfg(test)]
mod tests {
    use super::{FORKS_MAX, Fork, History, PrimaryTerm};
    use crate::{Epoch, Incarnation, NodeId, Seq};

    fn fork(term: u64, primary: u64, seq: u64) -> Fork {
        let primary_term = PrimaryTerm {
            term: Epoch(term),
            primary: NodeId(primary),
            incarnation: Incarnation(1),
            number: 1,
        };
        Fork {
            primary_term,
            seq: Seq(seq),
            start: Seq(seq + 3),
            is_branch: false,
        }
    }

    #[test]
    fn copies_diverge_where_their_primary_terms_do() {
        let loser = History::new(&[fork(1, 1, 0)]);
        let winner = History::new(&[fork(1, 1, 0), fork(4, 2, 30), fork(7, 3, 60)]);
        let common = |seq| loser.common(Seq(seq), &winner, Seq(80));
        assert_eq!(common(41), Some(Seq(30)));
        assert_eq!(common(20), Some(Seq(20)));
        let between = History::new(&[fork(1, 1, 0), fork(4, 2, 30)]);
        assert_eq!(between.common(Seq(50), &winner, Seq(80)), Some(Seq(50)));
        assert_eq!(between.common(Seq(70), &winner, Seq(80)), Some(Seq(60)));
        assert_eq!(winner.common(Seq(75), &winner, Seq(80)), Some(Seq(75)));
    }

    #[test]
    fn two_primaries_of_one_term_are_distinguished() {
        let one = History::new(&[fork(1, 1, 0), fork(5, 2, 30)]);
        let other = History::new(&[fork(1, 1, 0), fork(5, 3, 20)]);
        assert_eq!(one.common(Seq(40), &other, Seq(90)), Some(Seq(20)));
        let stranger = History::new(&[fork(5, 4, 0)]);
        assert_eq!(stranger.common(Seq(40), &other, Seq(90)), None);
    }

    #[test]
    fn two_periods_of_one_primary_in_one_term_are_distinguished() {
        let again = |number| {
            let mut again = fork(5, 2, 30);
            again.primary_term.number = number;
            again
        };
        let one = History::new(&[fork(1, 1, 0), again(1)]);
        let other = History::new(&[fork(1, 1, 0), again(2)]);
        assert_eq!(one.common(Seq(40), &other, Seq(90)), Some(Seq(30)));
    }

    #[test]
    fn the_oldest_primary_terms_are_forgotten() {
        let mut history = History::default();
        for term in 0..20 {
            history.push(fork(term, term, term * 10));
        }
        assert_eq!(history.forks().len(), FORKS_MAX);
        assert_eq!(history.last(), Some(&fork(19, 19, 190)));
        let old = History::new(&[fork(11, 11, 110)]);
        assert_eq!(old.common(Seq(119), &history, Seq(200)), None);
    }
}
