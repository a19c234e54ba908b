//! The role of a copy in the newest topology, and what happens to the copy when that changes.

use super::{Completeness, Freshness, RangeCopy, State};
use crate::NodeId;
use crate::replication::{Address, Fork, History, LogOffset, PrimaryTerm};

/// The role of this node for a range.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Role {
    /// It holds no copy, or one that no topology names.
    #[default]
    None,
    /// It executes the writes.
    Primary,
    /// It follows the primary, and may take over.
    Replica,
    /// It follows the primary; a replica once it is complete.
    Learner,
}

/// The role that the newest topology gives a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::replication) enum Assignment {
    /// None. A node that was removed keeps its copies in case it returns.
    None,
    /// To execute the writes. The log ended at `start_offset` when it became the primary.
    Primary { start_offset: LogOffset },
    /// To follow the primary, and to take over.
    Replica { source: Address },
    /// To follow the primary until it is complete.
    Learner { source: Address },
    /// None in a branch, which has another primary and was founded without this copy. It is kept as it is.
    LeftOut,
}

impl RangeCopy {
    /// The role of this node for the range. A copy that is left out counts as one that has to be filled.
    pub(in crate::replication) fn role(&self) -> Role {
        match self.assignment {
            Assignment::None => Role::None,
            Assignment::Primary { .. } => Role::Primary,
            Assignment::Replica { .. } => Role::Replica,
            Assignment::Learner { .. } | Assignment::LeftOut => Role::Learner,
        }
    }

    #[inline]
    pub(in crate::replication) fn is_primary(&self) -> bool {
        matches!(self.assignment, Assignment::Primary { .. })
    }

    /// Where the log ended when this node became the primary. Must be called for primaries only.
    #[inline]
    pub(in crate::replication) fn start_offset(&self) -> LogOffset {
        match self.assignment {
            Assignment::Primary { start_offset } => start_offset,
            _ => unreachable!("only a primary is followed"),
        }
    }

    /// The primary that it follows.
    #[inline]
    pub(in crate::replication) fn source(&self) -> Option<Address> {
        match self.assignment {
            Assignment::Replica { source } | Assignment::Learner { source } => Some(source),
            _ => None,
        }
    }

    /// Notes that a decided topology names this primary in the copy's term.
    pub(in crate::replication) fn note_decided(&mut self, primary: NodeId) {
        self.history.note_decided(primary, self.term);
        if let State::Rewinding { offered, .. }
        | State::Starting { offered, .. }
        | State::CatchingUp { offered } = &mut self.state
        {
            offered.note_decided(primary, self.term);
        }
    }

    /// Becomes the primary: from now on the range is what this copy holds. If that is only a part of the
    /// range, no number tells what is missing, so the history is forgotten: nobody may find a fork in it.
    pub(in crate::replication) fn become_primary(
        &mut self,
        primary_term: PrimaryTerm,
        log_head: LogOffset,
    ) {
        self.gaps.expect_history(None);
        let start = self.seq.max(self.head);
        let (history, seq) = self.certain();
        if self.is_complete() {
            self.history = history.into_owned();
        } else {
            self.history = History::default();
            self.floor = start;
            self.log_start = log_head;
        }
        self.history.push(Fork {
            primary_term,
            seq,
            start,
            is_branch: self.branch.is_some(),
        });
        // Another replica may lack some of the writes that a follower inherits.
        self.saved_until = match self.is_primary() {
            true => start,
            false => self.floor.min(start),
        };
        self.assignment = Assignment::Primary {
            start_offset: log_head,
        };
        self.state = State::Idle;
        self.completeness = Completeness::Complete;
        (self.freshness, self.is_restored) = (Freshness::Current, false);
        (self.seq, self.head, self.rewound_to) = (start, start, None);
        // A follower's log does not tell where transactions end.
        self.last_transaction = start;
    }

    /// Makes a primary begin anew with the next topology, like an incomplete copy that is promoted.
    pub(in crate::replication) fn forget_history(&mut self) {
        (self.history, self.completeness) = (History::default(), Completeness::Incomplete);
    }

    /// Follows the primary of `assignment` from now on. False if nothing that it holds can be used for that.
    pub(in crate::replication) fn follow(
        &mut self,
        assignment: Assignment,
        is_same_term: bool,
    ) -> bool {
        let followed = self.source();
        if self.assignment == Assignment::None && self.has_content() {
            self.freshness = Freshness::Stale { goal: None };
        }
        self.assignment = assignment;
        if is_same_term && followed == self.source() {
            return true;
        }
        // A part of a sync is of no use: the rest would have come from another primary.
        let is_part = self.is_filling();
        self.stop_following();
        !is_part
    }

    /// The topology gives this copy no role. False if its content should be dropped.
    pub(in crate::replication) fn unassign(&mut self, is_member: bool) -> bool {
        self.stop_following();
        if !is_member && self.is_late() {
            self.state = State::Idle;
        }
        let was_assigned = self.assignment != Assignment::None;
        let is_whole = self.is_complete() && self.is_of_decided();
        let is_left_out = is_member && self.branch.is_some() && was_assigned && is_whole;
        self.assignment = if is_left_out {
            Assignment::LeftOut
        } else {
            Assignment::None
        };
        is_left_out || !is_member || !self.has_content() || self.is_late()
    }

    /// Forgets what it has agreed on with its primary, but keeps its content.
    pub(in crate::replication) fn stop_following(&mut self) {
        self.end_session();
        if self.is_filling() {
            self.completeness = Completeness::Incomplete;
        }
        if let Freshness::Stale { goal } = &mut self.freshness {
            *goal = None;
        }
    }
}
