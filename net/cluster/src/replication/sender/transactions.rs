//! Tells a follower when it has been sent only a part of a transaction, so that it holds that part back.
//!
//! Values are read when they are sent, so any of them may have the writes of the range's last transaction. What was sent is
//! therefore whole only once all of that transaction is sent, with the long values of the earlier ones.

use super::FollowerSender;
use super::batch::{Batch, SendContext};
use super::followed::{Followed, Stage};
use crate::replication::copies::Copies;
use crate::replication::{Coverage, EntryKind, Log};
use crate::{Bug, RangeSet, Seq};

impl FollowerSender {
    /// Ends a batch with the ranges that are held from now on, and those that no longer are. True if there is one of the first kind.
    #[inline]
    pub(super) fn send_holds(
        &mut self,
        context: &SendContext<'_>,
        have_stages_changed: bool,
        batch: &mut Batch<'_>,
    ) -> bool {
        let may_be_split = self.cursor < context.log.transactions_end()
            || self.transfers.has_transactions()
            || self.split.is_some();
        (have_stages_changed || may_be_split && batch.entries > 0)
            && context.has_holds()
            && !context.is_for_cut
            && self.send_changed_holds(context.copies, batch)
    }

    #[cold]
    fn send_changed_holds(&mut self, copies: &Copies, batch: &mut Batch<'_>) -> bool {
        let mut has_new = false;
        self.split = None;
        for position in 0..self.followed.len() {
            let coverage = self.coverage_of(&self.followed[position], copies);
            let (followed, is_held) = (&mut self.followed[position], coverage.is_held());
            if coverage == Coverage::Split {
                self.split.get_or_insert_default().insert(followed.range);
            }
            if followed.told_held.replace(is_held) != Some(is_held) {
                let kind = if is_held {
                    EntryKind::Hold
                } else {
                    EntryKind::Release
                };
                batch.push_marker(followed.range, followed.term, Seq(0), kind);
                has_new |= is_held;
            }
        }
        has_new
    }

    /// The ranges whose writers should wait, since new transactions could keep the follower from ever having whole ones. While the
    /// log is read again, slowing them down is enough.
    pub(super) fn awaited_ranges(&self) -> Option<&RangeSet> {
        self.split.as_deref().filter(|_| self.reread_from.is_none())
    }

    /// That of all its ranges together, for a cut.
    pub(in crate::replication) fn coverage(&mut self, copies: &Copies, log: &Log) -> Coverage {
        let of_ranges = (!self.has_sent_all(log)).then(|| {
            self.followed
                .iter()
                .map(|one| self.coverage_of(one, copies))
                .max()
        });
        match of_ranges.flatten().unwrap_or(Coverage::Whole) {
            Coverage::Split if self.reread_from.is_some() => Coverage::CatchingUp,
            other => other,
        }
    }

    fn coverage_of(&self, followed: &Followed, copies: &Copies) -> Coverage {
        let lacks_part = || {
            let copy = copies.get(followed.range).expect("it is at home here");
            followed.sent < copy.last_transaction
                || self.transfers.has_transaction_in(followed.range)
                    && !Bug::ReleasesBeforeLongValues.is_on()
        };
        match followed.stage {
            Stage::Waiting | Stage::Syncing => Coverage::Filling,
            Stage::Offering { .. } | Stage::Refused => Coverage::CatchingUp,
            Stage::Following if followed.pending.is_some() || lacks_part() => Coverage::Split,
            Stage::Following => Coverage::Whole,
        }
    }
}
