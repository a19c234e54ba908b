//! A copy that has missed a change of its primary, and is kept as it is until that primary has been asked to [merge](crate::replication::merge) it.

use super::{Assignment, Completeness, Freshness, RangeCopy, State};
use crate::replication::merge::{Point, names_where};
use crate::replication::{Fork, History, Store};
use crate::{Epoch, Seq};

impl RangeCopy {
    pub(in crate::replication) fn is_late(&self) -> bool {
        matches!(self.state, State::Late { .. })
    }

    /// Whether its node has been away, so that it may lack any number of writes.
    pub(in crate::replication) fn is_stale(&self) -> bool {
        self.is_restored
            || self.freshness != Freshness::Current
            || self.assignment == Assignment::None
    }

    /// Whether a failover to it loses no more than the writes that were on their way.
    pub(in crate::replication) fn has_kept_up(&self) -> bool {
        !self.is_stale() && !self.is_late() && self.seq >= self.lacks_room_until
    }

    /// Its last write of a decided primary.
    pub(in crate::replication) fn point(&self) -> Point {
        let position = self.position_by(|fork| !fork.is_branch);
        position.map_or_else(Point::default, |one| Point {
            term: one.term,
            seq: one.seq,
        })
    }

    /// The epoch of the branch whose writes it has from a snapshot.
    pub(in crate::replication) fn saved_branch(&self) -> Option<Epoch> {
        self.history
            .written_branch(self.seq)
            .filter(|_| self.is_restored && self.is_of_decided())
    }

    /// Whether it was just loaded, and has only the writes of a branch in which it started empty.
    pub(in crate::replication) fn is_saved_empty_start(&self) -> bool {
        self.is_restored
            && self.assignment == Assignment::None
            && self.is_complete()
            && !self.is_of_decided()
    }

    /// Where the gap begins if it is promoted. `None` if the gap of its saved branch goes on.
    pub(in crate::replication) fn gap_start(&self) -> Option<Point> {
        match self.saved_branch() {
            Some(term) => (!self.gaps.ends_after(term)).then_some(Point {
                term,
                seq: self.seq,
            }),
            None => Some(self.point()),
        }
    }

    /// Its place among late copies. A saved branch puts it just ahead of the copies that have the same decided writes.
    pub(in crate::replication) fn late_point(&self) -> Point {
        let point = self.point();
        Point {
            seq: Seq(point.seq.0 + u64::from(self.saved_branch().is_some())),
            ..point
        }
    }

    /// Whether it may have writes that the present primary lacks and wants. A branch merges nothing, so it can't do without
    /// its replicas until then.
    pub(in crate::replication) fn may_be_wanted(&self) -> bool {
        let is_other = match self.branch {
            Some(_) => self.is_stale(),
            None => self.point().term < self.term && self.merged_in != self.term,
        };
        is_other && self.is_of_decided()
    }

    pub(in crate::replication) fn may_become_late(&self) -> bool {
        self.state == State::Idle && self.may_be_wanted()
    }

    /// Makes it late if following this offer would cost it such writes. True if it is late now.
    pub(in crate::replication) fn postpone_offer(&mut self, seq: Seq, forks: &[Fork]) -> bool {
        let is_late = self.is_late()
            || self.may_become_late()
                && !matches!(
                    self.choose_start(seq, self.history_of(forks)),
                    Some(State::Starting { .. })
                );
        if is_late {
            self.state = State::Late {
                offer: Some(Box::new((seq, History::new(forks)))),
            };
        }
        is_late
    }

    /// Drops the keys that are too old to be served, and returns their number.
    pub(in crate::replication) fn drop_evictable(&mut self, store: &mut dyn Store) -> u64 {
        let names = names_where(self.range, store, |name| {
            store.is_evictable(self.range, name)
        });
        for name in &names {
            store.delete(self.range, name);
            self.completeness = Completeness::Incomplete;
        }
        names.len() as u64
    }

    /// The primary has taken what it wants. False if the copy is of no use any more.
    pub(in crate::replication) fn end_late(&mut self) -> bool {
        self.merged_in = self.term;
        match std::mem::replace(&mut self.state, State::Idle) {
            State::Late { offer: Some(offer) } => self.handle_offer(offer.0, offer.1.forks()),
            _ => self.source().is_some(),
        }
    }
}
