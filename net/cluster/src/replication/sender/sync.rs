//! Full sync: a range's items, walked in bounded steps into the same stream as its changes.
//!
//! ```text
//! SyncBegin(seq) | items .. changes .. items .. changes | Reached(seq) SyncEnd
//! ```
//! Changes after `SyncBegin` are streamed from the log as always. An item that the walk finds is read when it
//! is sent, and later changes follow it in the stream. So the last value to arrive is always the newest. The
//! walk's cursors stay valid, so a new session goes on where the old one was acknowledged.

use super::FollowerSender;
use super::batch::{Batch, SendContext};
use super::followed::Stage;
use super::full_sync::{FullSync, Walk};
use super::sync_permit::SyncPermit;
use super::transfers::Origin;
use crate::replication::limits::READ_AHEAD_KEYS;
use crate::replication::{EntryKind, Wanted};
use crate::{FormatLevel, Range};

impl FollowerSender {
    /// Sends more of the full sync, if this follower is being filled. Returns where that sync would go on.
    pub(super) fn continue_sync(
        &mut self,
        context: &SendContext<'_>,
        permit: &mut SyncPermit,
        batch: &mut Batch<'_>,
    ) -> Option<(Range, u64, Walk)> {
        self.take_permit(context, permit, batch);
        let (core, range) = permit.holder?;
        if core != self.core()
            || context.format_level >= FormatLevel::RECENCY && context.store.lacks_ages()
        {
            return None;
        }
        let place = context.copies.place(range).expect("it is at home here");
        let position = usize::from(self.positions[place]);
        let term = self.followed[position].term;
        let mut sync = self.followed[position].sync.take()?;
        permit.fill(
            context.limits.sync_bytes_per_second.min(self.sync_rate_max),
            context.now,
        );
        while !batch.is_full() && permit.may_send() {
            let bytes_before = batch.bytes;
            let Some(key) = sync.next_key() else {
                if self.transfers.has_of_sync() {
                    break;
                }
                if sync.find(context, range) {
                    continue;
                }
                let head = context.copies.at(place).seq;
                sync.end.get_or_insert(head);
                self.followed[position].may_take_over = true;
                self.has_reached = true;
                break;
            };
            if context.awaits_short(range, key, Wanted::Now) {
                sync.next_keys()
                    .take(READ_AHEAD_KEYS)
                    .for_each(|key| _ = context.awaits_short(range, key, Wanted::Soon));
                break;
            }
            if !batch.keys.contains(context.log, range, key) {
                self.send_value(context, (range, term), key, Origin::Sync, batch);
            }
            sync.skip_key();
            permit.spend(batch.bytes - bytes_before);
        }
        let resume_point = (
            range,
            sync.id,
            sync.resume_point(self.transfers.has_of_sync()),
        );
        self.followed[position].sync = Some(sync);
        Some(resume_point)
    }

    /// Begins the next sync if none runs, or goes on with an interrupted one.
    fn take_permit(
        &mut self,
        context: &SendContext<'_>,
        permit: &mut SyncPermit,
        batch: &mut Batch<'_>,
    ) {
        if permit.holder.is_some() || !self.wants_sync {
            return;
        }
        let core = self.core();
        let interrupted = |stage| stage == Stage::Syncing;
        let waiting = |stage| stage == Stage::Waiting;
        let number = self.number + 1;
        let next = self.followed.iter().position(|one| interrupted(one.stage));
        let is_urgent = |range| {
            context
                .copies
                .get(range)
                .is_some_and(|copy| copy.confirmations.is_used)
        };
        let next = next.or_else(|| {
            self.followed
                .iter()
                .position(|one| waiting(one.stage) && is_urgent(one.range))
        });
        let next = next.or_else(|| self.followed.iter().position(|one| waiting(one.stage)));
        let Some(position) = next else {
            self.wants_sync = false;
            return;
        };
        let followed = &mut self.followed[position];
        permit.holder = Some((core, followed.range));
        if followed.stage == Stage::Syncing {
            return;
        }
        permit.last += 1;
        followed.sync = Some(Box::new(FullSync::new(permit.last)));
        let copy = context.copies.get(followed.range);
        let copy = copy.expect("it is at home here");
        let (seq, history) = (copy.seq, copy.history.forks());
        followed.stage = Stage::Syncing;
        followed.began = number;
        followed.begin_at(seq, context.log.head());
        let (range, term) = (followed.range, followed.term);
        let sync = permit.last;
        batch.push_marker(range, term, seq, EntryKind::SyncBegin { sync, history });
    }

    /// Ends the sync if everything is sent and `Reached` has just said so.
    pub(super) fn end_sync(
        &mut self,
        context: &SendContext<'_>,
        permit: &mut SyncPermit,
        batch: &mut Batch<'_>,
    ) {
        let Some((core, range)) = permit.holder else {
            return;
        };
        if core != self.core() {
            return;
        }
        let Some(followed) = self.of_range(context.copies, range) else {
            return;
        };
        let end = followed.sync.as_ref().and_then(|sync| sync.end);
        if end.is_none_or(|end| followed.reached < end) {
            return;
        }
        followed.stage = Stage::Following;
        followed.sync = None;
        permit.holder = None;
        let (term, seq) = (followed.term, followed.reached);
        batch.push_marker(range, term, seq, EntryKind::SyncEnd);
        // The next one begins with the next batch.
    }

    /// Notes which part of a sync has arrived.
    pub(super) fn note_sync_acked(&mut self, range: Range, id: u64, walk: Walk) {
        let followed = self.followed.iter_mut().find(|one| one.range == range);
        if let Some(sync) = followed.and_then(|one| one.sync.as_mut())
            && sync.id == id
        {
            sync.acked = walk;
        }
    }
}
