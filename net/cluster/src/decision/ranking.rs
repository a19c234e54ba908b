//! The one ranking of a range's copies, by which its next primary is chosen.

use crate::message::Position;
use crate::{Epoch, Seq, Term};

/// What a member has of a range, the worst first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Grade {
    #[default]
    Nothing,
    /// What clients have written since it started empty in a branch.
    EmptyStart,
    /// A half-filled copy, or a snapshot that was not loaded whole.
    Partial,
    /// A complete copy of a node that has been away.
    Stale,
    /// A replica whose node lives, but has not answered in time.
    Unanswered,
    /// A complete copy that has followed its primary to the end.
    Current,
}

/// The greatest takes over.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Merit {
    pub(super) grade: Grade,
    /// It is from the stop of the whole cluster, which no other snapshot is ahead of.
    pub(super) is_from_stop: bool,
    pub(super) term: Term,
    pub(super) is_branch_primary: bool,
    pub(super) seq: Seq,
}

impl Merit {
    /// Of a copy whose position is not known.
    pub(super) fn of_grade(grade: Grade) -> Self {
        Self {
            grade,
            ..Self::default()
        }
    }

    /// Of a copy of a range whose last primary had `term`.
    pub(super) fn of_position(position: &Position, term: Term) -> Self {
        let grade = match position {
            Position { term: Epoch(0), .. } => Grade::EmptyStart,
            Position {
                is_complete: true,
                is_stale: true,
                ..
            } => Grade::Stale,
            Position {
                is_complete: true, ..
            } => Grade::Current,
            // The half of an older term would bring deleted items back.
            _ if position.is_stale || position.is_branch_primary || position.term == term => {
                Grade::Partial
            }
            _ => return Self::default(),
        };
        Self {
            grade,
            is_from_stop: false,
            term: position.term,
            is_branch_primary: position.is_branch_primary,
            seq: position.seq,
        }
    }

    pub(super) fn is_complete(self) -> bool {
        self.grade >= Grade::Stale
    }
}
