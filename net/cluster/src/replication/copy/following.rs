//! How a copy follows its primary, and what it answers.

use std::mem;

use super::{Completeness, Freshness, RangeCopy, State};
use crate::Seq;
use crate::replication::merge::Gaps;
use crate::replication::{Fork, History, LogOffset, StartFrom};

/// Primaries number their full syncs from 1.
const NO_SYNC: u64 = 0;

/// What a copy has to say to its primary.
pub(in crate::replication) enum Answer {
    Start(StartFrom),
    /// Its position.
    Ack,
}

impl RangeCopy {
    /// The primary offers the range: it is at `seq`, with the history `forks`. False if the copy can't
    /// continue from what it holds, and has to be emptied.
    pub(in crate::replication) fn handle_offer(&mut self, seq: Seq, forks: &[Fork]) -> bool {
        if let Freshness::Stale { goal } = &mut self.freshness {
            goal.get_or_insert(seq);
        }
        let history = self.history_of(forks);
        match &mut self.state {
            State::Emptying { .. } | State::Outdated => {}
            State::Empty { has_answer } => *has_answer = true,
            // An offer is repeated when the answer takes long.
            State::Rewinding { offered, .. } if **offered == history => {}
            // The answer is on its way, or the primary's reaction to it.
            State::Starting {
                offered,
                has_answer,
                ..
            } if **offered == history => *has_answer = true,
            _ => match self.choose_start(seq, history) {
                Some(state) => {
                    self.state = state;
                    let is_shared =
                        |fork: &&Fork| self.history.end_of(fork.primary_term, self.seq).is_some();
                    self.gaps.expect_history(Some(
                        forks
                            .iter()
                            .rfind(is_shared)
                            .map_or(self.term, Fork::first_term),
                    ));
                }
                None => return false,
            },
        }
        true
    }

    /// The primary's history. It may not know yet that its branch was adopted.
    pub(super) fn history_of(&self, forks: &[Fork]) -> History {
        let mut history = History::new(forks);
        if let Some(source) = self.source().filter(|_| self.branch.is_none()) {
            history.note_decided(source.core.node, self.term);
        }
        history
    }

    /// From where a copy that holds something continues; `None` if it has to start empty.
    pub(super) fn choose_start(&self, seq: Seq, offered: History) -> Option<State> {
        let (certain, certain_seq) = self.certain();
        let primary_term_of = |history: &History| history.last().map(|fork| fork.primary_term);
        let is_same_primary_term = primary_term_of(&certain) == primary_term_of(&offered);
        let from = if self.is_filling() && is_same_primary_term {
            self.seq
        } else if self.is_complete() {
            certain.common(certain_seq, &offered, seq)?
        } else {
            return None;
        };
        // After an incomplete rewind the copy must rewind again: replaced keys may have lower numbers at the
        // primary, so it would not send them again. Otherwise, in the same primary term, values that are
        // newer than the position come from this primary and do no harm.
        let goes_on = is_same_primary_term && self.rewound_to.is_none();
        let offered = Box::new(offered);
        if goes_on || self.head <= from {
            Some(State::Starting {
                offered,
                from,
                has_answer: true,
            })
        } else {
            (self.floor <= from).then_some(State::Rewinding {
                offered,
                from,
                is_listed: false,
            })
        }
    }

    /// Whether it rewinds, but the present pass over the log does not include it.
    pub(in crate::replication) fn waits_for_pass(&self) -> bool {
        matches!(
            self.state,
            State::Rewinding {
                is_listed: false,
                ..
            }
        )
    }

    /// All keys that it wrote after the fork were asked for and have arrived. False if the log no longer had
    /// all of them, so that the copy has to be emptied.
    pub(in crate::replication) fn end_rewind(&mut self) -> bool {
        match mem::replace(&mut self.state, State::Idle) {
            State::Rewinding { offered, from, .. } if self.floor <= from => {
                self.state = State::Starting {
                    offered,
                    from,
                    has_answer: true,
                };
                true
            }
            _ => false,
        }
    }

    /// Notes that writes after the fork are about to be replaced by the primary's values.
    pub(super) fn note_rewound(&mut self, to: Seq) {
        self.rewound_to = Some(self.rewound_to.map_or(to, |before| before.min(to)));
    }

    /// An item of its primary has arrived. False if this copy must not take it.
    #[inline]
    pub(in crate::replication) fn begin_change(&mut self) -> bool {
        if let State::Rewinding { from, .. } = self.state {
            self.note_rewound(from);
            return true;
        }
        self.is_following()
    }

    /// The primary sends the writes that were asked for.
    pub(in crate::replication) fn handle_follow(&mut self) {
        match mem::replace(&mut self.state, State::Idle) {
            State::Starting { offered, from, .. } => {
                self.seq = from;
                if self.is_filling() || has_start(&offered, from) {
                    self.adopt(*offered);
                } else {
                    self.note_rewound(from);
                    self.state = State::CatchingUp { offered };
                }
            }
            other => self.state = other,
        }
    }

    /// A learner that is about to follow counts as complete only once it has this write.
    pub(in crate::replication) fn handle_last_write(&mut self, seq: Seq) {
        if matches!(self.state, State::Starting { .. })
            && self.role() == super::Role::Learner
            && self.is_complete()
        {
            self.freshness = Freshness::Stale { goal: Some(seq) };
        }
    }

    /// All writes up to `seq` have arrived.
    #[inline]
    pub(in crate::replication) fn handle_reached(&mut self, seq: Seq) {
        match &mut self.state {
            State::Following { has_answer } => {
                *has_answer = true;
                self.seq = self.seq.max(seq);
                self.note_progress();
            }
            State::CatchingUp { offered } if has_start(offered, seq) => {
                let offered = mem::take(&mut **offered);
                self.seq = seq;
                self.adopt(offered);
            }
            _ => return,
        }
        self.head = self.head.max(seq);
    }

    /// Everything that its primary started with has arrived.
    fn adopt(&mut self, offered: History) {
        (self.history, self.rewound_to) = (offered, None);
        self.gaps.adopt_history();
        self.state = State::Following { has_answer: true };
        self.note_progress();
    }

    fn note_progress(&mut self) {
        if let Freshness::Stale { goal: Some(goal) } = self.freshness
            && self.seq >= goal
        {
            (self.freshness, self.is_restored) = (Freshness::Current, false);
        }
    }

    /// A full sync begins, which fills an empty copy with what its primary had at `seq`. False if this copy
    /// has to be emptied first: some of its items may have been deleted at the primary.
    pub(in crate::replication) fn begin_sync(
        &mut self,
        sync: u64,
        seq: Seq,
        forks: &[Fork],
        log_head: LogOffset,
    ) -> bool {
        if self.has_content() || self.is_emptying() {
            return self.is_emptying();
        }
        self.history = self.history_of(forks);
        self.state = State::Following { has_answer: true };
        self.completeness = Completeness::Filling(sync);
        (self.seq, self.head, self.log_start) = (seq, seq, log_head);
        true
    }

    /// An item of the write `seq` had no room. If a full sync is interrupted now it must begin again, since the next session does not
    /// know which items are missing.
    pub(in crate::replication) fn note_lack_of_room(&mut self, seq: Seq) {
        self.lacks_room_until = seq;
        if let Completeness::Filling(sync) = &mut self.completeness {
            *sync = NO_SYNC;
        }
    }

    /// The full sync sent everything, and all writes up to `seq`.
    pub(in crate::replication) fn end_sync(&mut self, seq: Seq) {
        if let State::Following { has_answer } = &mut self.state
            && matches!(self.completeness, Completeness::Filling(_))
        {
            *has_answer = true;
            self.completeness = Completeness::Complete;
            self.seq = self.seq.max(seq);
            self.head = self.head.max(seq);
            self.floor = self.head;
        }
    }

    /// The session is over: forgets what was agreed on in it.
    pub(in crate::replication) fn end_session(&mut self) {
        self.gaps.expect_history(None);
        match &mut self.state {
            State::Emptying { .. } => {}
            State::Empty { has_answer } => (*has_answer, self.gaps) = (false, Gaps::default()),
            State::Late { offer } => *offer = None,
            state => *state = State::Idle,
        }
    }

    /// Makes a copy that follows tell its position again.
    pub(in crate::replication) fn repeat_ack(&mut self) {
        if let State::Following { has_answer } = &mut self.state {
            *has_answer = true;
        }
    }

    /// Whether it takes all changes of its primary.
    #[inline]
    pub(in crate::replication) fn is_following(&self) -> bool {
        matches!(
            self.state,
            State::Following { .. } | State::CatchingUp { .. }
        )
    }

    /// Whether the values that it began with, and that have not changed here since, have the write `first` and lack the write `next`.
    /// If a key had no write in between, that tells as much as a stamp.
    pub(in crate::replication) fn has_old_values_between(&self, first: Seq, next: Seq) -> bool {
        self.is_following()
            && self.is_complete()
            && first <= self.seq
            && self.seq.max(self.floor) < next
    }

    pub(in crate::replication) fn has_answer(&self) -> bool {
        matches!(
            self.state,
            State::Empty { has_answer: true }
                | State::Starting {
                    has_answer: true,
                    ..
                }
                | State::Following { has_answer: true }
        )
    }

    /// Takes what it has to tell its primary, if anything.
    pub(in crate::replication) fn take_answer(&mut self) -> Option<Answer> {
        let (State::Empty { has_answer }
        | State::Starting { has_answer, .. }
        | State::Following { has_answer }) = &mut self.state
        else {
            return None;
        };
        if !mem::take(has_answer) {
            return None;
        }
        Some(match (&self.state, self.completeness) {
            (State::Following { .. }, _) => Answer::Ack,
            (&State::Starting { from: seq, .. }, Completeness::Filling(sync)) => {
                Answer::Start(StartFrom::Sync { sync, seq })
            }
            (&State::Starting { from, .. }, _) => Answer::Start(StartFrom::Seq(from)),
            _ => Answer::Start(StartFrom::Nothing),
        })
    }
}

/// Whether all that the primary started with is among the writes up to `seq`.
fn has_start(offered: &History, seq: Seq) -> bool {
    offered.last().is_some_and(|fork| seq >= fork.start)
}
