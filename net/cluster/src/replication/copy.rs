//! One range's copy: what it holds, its role in the newest topology, and how far it has followed its primary.
//!
//! ```text
//! Idle --> Rewinding --> Starting --> CatchingUp --> Following <-- Empty <-- Emptying
//!    Offer       keys came      Follow        Reached      SyncBegin   all dropped
//! ```
//! A copy without writes after the fork skips `Rewinding`, and one that has everything its primary started
//! with skips `CatchingUp`. When the session ends or the primary changes, a copy that holds something becomes
//! `Idle` again, or `Emptying` if it can't be continued. [`RangeCopy::check_integrity`] checks which states
//! and fields fit together.

mod assignment;
mod following;
mod late;
#[cfg(test)]
mod tests;

use std::borrow::Cow;

use super::confirmations::RangeConfirmations;
use super::limits::DROP_ITEMS_PER_STEP;
use super::merge::{Gaps, Invalidations, Point};
use super::{Address, CopyPosition, Fork, History, LogOffset, Store};
use crate::message::Position;
use crate::topology::CopyList;
use crate::{Epoch, Range, Seq, Term};

pub(super) use assignment::Assignment;
pub use assignment::Role;
pub(super) use following::Answer;

/// One range's copy.
#[derive(Debug)]
// Each command comes for another range, so the fields that it uses share the first cache lines.
#[repr(C, align(64))]
pub(super) struct RangeCopy {
    pub(super) assignment: Assignment,
    /// The term of the newest topology.
    pub(super) term: Term,
    /// The copy has all writes up to this one, by the numbers of its history.
    pub(super) seq: Seq,
    /// No value in the copy is of a later write than this.
    pub(super) head: Seq,
    /// The log has all its changes after this.
    pub(super) floor: Seq,
    pub(super) state: State,
    pub(super) range: Range,
    pub(super) completeness: Completeness,
    freshness: Freshness,
    /// It is from a snapshot, and has not caught up with a primary since.
    pub(super) is_restored: bool,
    /// The latest write that its present primary has told of.
    pub(super) announced: Seq,
    /// As a primary: the last write that may be a part of a transaction.
    pub(super) last_transaction: Seq,
    /// Until it has reached this write, it lacks keys for which there was no room.
    lacks_room_until: Seq,
    /// Entries of the range before this place in the log are from an earlier life of the copy.
    pub(super) log_start: LogOffset,
    /// Entries before this place may be writes that a rewind has undone. They only say which keys to send.
    pub(super) rewound_at: LogOffset,
    /// Set while a rewind is incomplete: from the first key that it replaces until the copy has everything
    /// its primary started with. The copy is sure to have all writes up to this one. Of later writes it has
    /// some of its own and some of its primary's.
    rewound_to: Option<Seq>,
    /// If that topology is a branch, the epoch that it grew from, which is the term of its new primaries.
    pub(super) branch: Option<Epoch>,
    pub(super) history: History,
    /// As a primary: replicas whose positions it does not know are taken to have this write.
    pub(super) saved_until: Seq,
    /// The range's primary, unless the newest topology is a branch, and its replicas.
    pub(super) decided_primary: Option<Address>,
    pub(super) replicas: CopyList,
    pub(super) gaps: Gaps,
    /// The last term whose primary was asked to merge it.
    merged_in: Term,
    /// Where it was when a merge last asked for a snapshot.
    pub(super) backed_up_at: Point,
    /// What this node has invalidated as the primary in a branch.
    pub(super) unsaved: Option<Box<Invalidations>>,
    /// Earlier invalidations that the range's primary has not confirmed yet, the oldest first.
    pub(super) discarded: Vec<Invalidations>,
    pub(super) confirmations: RangeConfirmations,
}

/// Whether a copy holds something, and what it has agreed on with its primary. `has_answer` means that it
/// still has to tell the primary that it holds nothing, what it asks for, or how far it is.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum State {
    /// It holds nothing.
    Empty { has_answer: bool },
    /// It drops what it holds, step by step.
    Emptying { cursor: u64 },
    /// It holds something, and follows nobody yet.
    Idle,
    /// It may have writes that its primary lacks. It answers this offer only after they are merged.
    Late { offer: Option<Box<(Seq, History)>> },
    /// It needs a full sync. Until its turn comes it keeps what it has, in case its primary dies.
    Outdated,
    /// It asks for the keys that were written here after `from`, where its history and the offered one part.
    /// `is_listed` means that the present pass over the log includes this copy.
    Rewinding {
        offered: Box<History>,
        from: Seq,
        is_listed: bool,
    },
    /// It asks for all writes after `from`.
    Starting {
        offered: Box<History>,
        from: Seq,
        has_answer: bool,
    },
    /// It follows, but does not have everything yet that its primary started with. Once it has, its history
    /// is the offered one.
    CatchingUp { offered: Box<History> },
    /// It follows, or is being filled.
    Following { has_answer: bool },
}

/// How much of its range a copy has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Completeness {
    /// Nothing, or a part of a full sync that can't be continued.
    Incomplete,
    /// A part of the full sync with this number, which goes on.
    Filling(u64),
    Complete,
}

/// Whether a copy's position counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Freshness {
    Current,
    /// The copy is from an earlier membership of its node. It counts once it has reached `goal`: the
    /// primary's position when it first offered the range.
    Stale {
        goal: Option<Seq>,
    },
}

impl RangeCopy {
    pub(super) fn new(range: Range) -> Self {
        Self {
            range,
            assignment: Assignment::None,
            term: Term::default(),
            branch: None,
            state: State::Empty { has_answer: false },
            completeness: Completeness::Incomplete,
            freshness: Freshness::Current,
            is_restored: false,
            history: History::default(),
            seq: Seq(0),
            head: Seq(0),
            announced: Seq(0),
            last_transaction: Seq(0),
            floor: Seq(0),
            saved_until: Seq(0),
            lacks_room_until: Seq(0),
            log_start: LogOffset(0),
            rewound_at: LogOffset(0),
            rewound_to: None,
            decided_primary: None,
            replicas: CopyList::new(),
            gaps: Gaps::default(),
            merged_in: Term::default(),
            backed_up_at: Point::default(),
            unsaved: None,
            discarded: Vec::new(),
            confirmations: RangeConfirmations::default(),
        }
    }

    /// How far it is, without writes of a void branch. `None` if it is stale, or holds no write of a decided
    /// primary.
    pub(super) fn position(&self) -> Option<CopyPosition> {
        (self.freshness == Freshness::Current)
            .then(|| self.position_by(|fork| self.counts(fork)))?
    }

    fn counts(&self, fork: &Fork) -> bool {
        !fork.is_branch || self.branch == Some(fork.primary_term.term)
    }

    #[inline]
    fn position_by(&self, counts: impl Fn(&Fork) -> bool) -> Option<CopyPosition> {
        let (history, seq) = self.certain();
        let last = history.forks().iter().rposition(counts)?;
        Some(CopyPosition {
            range: self.range,
            term: history.forks()[last].primary_term.term,
            seq: history.end(last, seq),
            is_complete: self.is_complete(),
        })
    }

    /// How far it is, for choosing a new primary. A copy that started empty in a branch has term 0.
    pub(super) fn position_as_candidate(
        &self,
        epoch: Epoch,
        are_stale_overdue: bool,
    ) -> Option<Position> {
        // Until the next decision, no other side can have discarded that branch.
        let has_saved_branch = self.saved_branch() == Some(epoch);
        // Without a position, an empty start would pass for a complete snapshot.
        let counts_all = has_saved_branch || self.is_saved_empty_start();
        let position = self.position_by(|fork| counts_all || self.counts(fork))?;
        Some(Position {
            range: self.range,
            term: if self.is_of_decided() {
                position.term
            } else {
                Epoch(0)
            },
            seq: position.seq,
            is_complete: position.is_complete && !(are_stale_overdue && self.is_stale()),
            is_branch_primary: has_saved_branch,
            is_stale: self.is_stale()
                || self.is_of_decided()
                    && self.branch.is_some_and(|epoch| self.gaps.ends_after(epoch)),
        })
    }

    /// Whether it holds writes of a decided primary.
    pub(super) fn is_of_decided(&self) -> bool {
        self.history.forks().iter().any(|fork| !fork.is_branch)
    }

    /// Its history and position. During a rewind, only the part that is certain.
    fn certain(&self) -> (Cow<'_, History>, Seq) {
        match self.rewound_to {
            Some(to) => (Cow::Owned(self.history.until(to)), to),
            None => (Cow::Borrowed(&self.history), self.seq),
        }
    }

    /// Where the current primary's own numbers begin.
    pub(super) fn start(&self) -> Seq {
        self.history.last().map_or(Seq(0), |fork| fork.start)
    }

    pub(super) fn is_complete(&self) -> bool {
        self.completeness == Completeness::Complete
    }

    /// Whether a full sync fills it.
    #[inline]
    pub(super) fn is_filling(&self) -> bool {
        matches!(self.completeness, Completeness::Filling(_))
    }

    /// Whether it holds something that is not being dropped.
    pub(super) fn has_content(&self) -> bool {
        !matches!(self.state, State::Empty { .. } | State::Emptying { .. })
    }

    pub(super) fn is_emptying(&self) -> bool {
        matches!(self.state, State::Emptying { .. })
    }

    /// Whether its history and position describe all that it holds.
    pub(super) fn is_restorable(&self) -> bool {
        self.is_complete() && self.rewound_to.is_none()
    }

    /// Makes an empty copy one from a snapshot. The log has none of its writes.
    pub(super) fn restore(&mut self, history: History, seq: Seq, head: Seq) {
        (self.state, self.completeness) = (State::Idle, Completeness::Complete);
        (self.history, self.is_restored) = (history, true);
        (self.seq, self.head, self.floor) = (seq, head, head);
    }

    /// Gives up what it holds. Its items are dropped in steps.
    pub(super) fn begin_emptying(&mut self) {
        self.forget(State::Emptying { cursor: 0 });
    }

    /// Notes that all it held is gone.
    pub(super) fn set_empty(&mut self) {
        self.forget(State::Empty { has_answer: true });
    }

    fn forget(&mut self, state: State) {
        self.state = state;
        self.completeness = Completeness::Incomplete;
        (self.freshness, self.is_restored) = (Freshness::Current, false);
        (self.history, self.gaps) = (History::default(), Gaps::default());
        (self.seq, self.head, self.floor) = (Seq(0), Seq(0), Seq(0));
        self.lacks_room_until = Seq(0);
        (self.announced, self.rewound_to) = (Seq(0), None);
    }

    /// Drops some more of what it holds; true if there is more.
    pub(super) fn continue_emptying(&mut self, store: &mut dyn Store) -> bool {
        let State::Emptying { cursor } = &mut self.state else {
            return false;
        };
        *cursor = store.drop_range(self.range, None, *cursor, DROP_ITEMS_PER_STEP);
        let is_done = *cursor == 0;
        if is_done {
            self.set_empty();
        }
        !is_done
    }

    /// Checks what the types can't guarantee.
    ///
    /// # Panics
    /// If a state and a field contradict each other.
    pub(super) fn check_integrity(&self) {
        let counts_whole = self.freshness == Freshness::Current && self.rewound_to.is_none();
        let is_possible = match &self.state {
            State::Empty { .. } | State::Emptying { .. } => {
                let is_blank = self.history.forks().is_empty() && self.head == Seq(0);
                self.completeness == Completeness::Incomplete && counts_whole && is_blank
            }
            State::Idle | State::Late { .. } | State::Outdated => true,
            State::Rewinding { .. } => self.is_complete(),
            State::CatchingUp { .. } => self.is_complete() && self.rewound_to.is_some(),
            // A part of a full sync is dropped when the range is offered.
            State::Starting { .. } | State::Following { .. } => {
                self.completeness != Completeness::Incomplete
            }
        };
        assert!(is_possible, "{self:?}");
        let is_assigned = match self.assignment {
            Assignment::Primary { .. } => {
                self.state == State::Idle && self.is_complete() && counts_whole
            }
            Assignment::Replica { .. } | Assignment::Learner { .. } => true,
            Assignment::None | Assignment::LeftOut => {
                !self.has_content() || self.state == State::Idle || self.is_late()
            }
        };
        assert!(is_assigned, "{self:?}");
        // Only an empty copy is filled by a full sync.
        assert!(!self.is_filling() || counts_whole, "{self:?}");
        assert!(self.seq <= self.head && self.floor <= self.head, "{self:?}");
        assert!(self.rewound_to.is_none_or(|to| to <= self.seq), "{self:?}");
    }
}
