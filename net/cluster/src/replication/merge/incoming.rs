//! The primary's side of a merge: it executes each request once, and confirms the last when its replicas, and perhaps its disk, have everything.

use super::accepted::Accepted;
use super::backup::Backup;
use super::message::{Body, Message, Reply, Request, Step};
use super::{MergeStore, SendMerge, Subject};
use crate::message::Field;
use crate::replication::limits::{MERGE_CONFIRM_MS_MAX, MERGES_AT_ONCE, STALL_MS};
use crate::replication::{Address, Header, Replication, ReplicationError, Write};
use crate::{NodeId, Range, Term, Time};

pub(super) struct Incoming {
    from: Address,
    term: Term,
    session: u64,
    /// The last request that was executed, its reply, and when it last came.
    number: u64,
    reply: Reply,
    heard: Time,
    is_reply_due: bool,
    /// Where the present request goes on in the range.
    cursor: u64,
    copy: Option<Box<Accepted>>,
    /// The reply waits until the replicas have this write, or until this time.
    awaited: Option<(Write, Time)>,
    /// It also waits for a snapshot.
    awaits_backup: bool,
}

impl Incoming {
    pub(super) fn heap_bytes(&self) -> usize {
        self.copy.as_ref().map_or(0, |copy| copy.heap_bytes())
    }
}

impl Replication {
    pub(super) fn handle_request(
        &mut self,
        header: &Header,
        (range, subject): (Range, Subject),
        request: (Request, &[u8]),
        store: &mut dyn MergeStore,
        now: Time,
    ) -> Result<(), ReplicationError> {
        let (name, term) = (
            (range, subject, header.from.core.node),
            self.copies.get(range).expect("it is at home here").term,
        );
        let mut rivals = self
            .merges
            .incoming
            .range((range, subject, NodeId(0))..=(range, subject, NodeId(u64::MAX)));
        // An older copy that came beside a newer one would add the keys that were deleted in between.
        if rivals.any(|(_, one)| match one.from == header.from {
            true => one.session > header.session,
            false => one.copy.is_some(),
        }) {
            return Ok(());
        }
        let mut one = match self.merges.incoming.remove(&name) {
            Some(one)
                if (one.from, one.session, one.term) == (header.from, header.session, term) =>
            {
                one
            }
            older => {
                older
                    .and_then(|one| one.copy)
                    .iter_mut()
                    .for_each(|copy| copy.free(store));
                Incoming {
                    from: header.from,
                    term,
                    session: header.session,
                    number: 0,
                    reply: Step::Restart.into(),
                    heard: now,
                    is_reply_due: true,
                    cursor: 0,
                    copy: None,
                    awaited: None,
                    awaits_backup: false,
                }
            }
        };
        let reply = match header.number.saturating_sub(one.number) {
            0 => Ok(one.reply),
            1 => self.execute(&mut one, range, request, store, now),
            _ => Ok(Step::Restart.into()),
        };
        (one.number, one.reply) = (
            one.number.max(header.number),
            reply.unwrap_or_else(|_| Step::Restart.into()),
        );
        (one.heard, one.is_reply_due) = (now, true);
        self.merges.incoming.insert(name, one);
        reply.map(drop)
    }

    fn execute(
        &mut self,
        one: &mut Incoming,
        range: Range,
        (request, rest): (Request, &[u8]),
        store: &mut dyn MergeStore,
        now: Time,
    ) -> Result<Reply, ReplicationError> {
        let own = self.copies.get(range).expect("it is at home here");
        one.cursor = match (request, &mut one.copy) {
            // It has those writes, and no late copy from another side can undo them.
            (Request::Invalidate(Some((term, seq))), _)
                if own.history.end_of(term, own.seq) >= Some(seq)
                    && own.gaps.iter().all(|gap| gap.until <= term.term) =>
            {
                0
            }
            (Request::Invalidate(_), _) => self.invalidate((range, one.cursor), rest, store, now),
            (Request::Offer(copy), accepted @ None) => {
                *accepted = self.accept(range, copy).map(Box::new);
                return Ok(if accepted.is_some() {
                    Step::Next
                } else {
                    Step::Finish
                }
                .into());
            }
            (Request::Items, Some(copy)) => return self.store_items(copy, rest, store, now),
            (Request::Gap, Some(copy)) => {
                copy.add_gap_part(rest, self.room_for_gaps()).map(|()| 0)?
            }
            (Request::Items | Request::Gap, None) | (Request::Offer(_), Some(_)) => {
                return Err(ReplicationError::OutOfRange);
            }
            (Request::End, copy) => {
                one.cursor = copy
                    .as_ref()
                    .map_or(0, |copy| self.sweep(copy, one.cursor, store, now));
                if one.cursor != 0 {
                    return Ok(Step::Repeat.into());
                }
                if copy.as_ref().is_some_and(|copy| copy.has_skipped) {
                    return Ok(Step::NoRoom.into());
                }
                if let Some(accepted) = copy.as_mut().filter(|accepted| accepted.copy.is_restored) {
                    (one.awaits_backup, self.merges.backup) = (true, Backup::Wanted);
                    accepted.sent = None;
                }
                one.awaited = self
                    .last_write(range)
                    .zip(Some(now.plus_ms(MERGE_CONFIRM_MS_MAX)));
                return Ok(Step::Finish.into());
            }
        };
        Ok(if one.cursor == 0 {
            Step::Next
        } else {
            Step::Repeat
        }
        .into())
    }

    /// The memory for the gaps of the late copy whose request is being executed. One range may have all of its core's names,
    /// and without its deletions, every key that the copy lacks counts as deleted. So it gets all that the other copies leave.
    fn room_for_gaps(&self) -> usize {
        let bytes_max = self.limits.changed_keys_bytes_max;
        let others = self.merges.incoming.values();
        let used_bytes = others
            .filter_map(|one| one.copy.as_ref())
            .map(|copy| copy.gaps.heap_bytes())
            .sum();
        bytes_max
            .saturating_sub(used_bytes)
            .max(bytes_max / MERGES_AT_ONCE)
    }

    pub(super) fn send_replies(
        &mut self,
        store: &mut dyn MergeStore,
        now: Time,
        send: &mut SendMerge<'_>,
    ) {
        let mut all = std::mem::take(&mut self.merges.incoming);
        all.retain(|&(range, subject, _), one| {
            let is_primary = self.copies.get(range).is_some_and(|copy| {
                (copy.decided_primary, copy.term) == (Some(self.own), one.term)
            });
            let goes_on = is_primary
                && now.ms_since(one.heard) < STALL_MS
                && self.send_reply((range, subject), one, now, send);
            if let Some(copy) = one.copy.as_mut().filter(|_| !goes_on) {
                copy.free(store);
            }
            goes_on
        });
        self.merges.incoming = all;
    }

    /// False once the last reply is sent.
    fn send_reply(
        &mut self,
        (range, subject): (Range, Subject),
        one: &mut Incoming,
        now: Time,
        send: &mut SendMerge<'_>,
    ) -> bool {
        let is_confirmed = one
            .awaited
            .is_some_and(|(write, _)| self.is_at_all_replicas(write));
        one.awaited
            .take_if(|&mut (_, until)| is_confirmed || now >= until);
        // A replica that lacks the items must still want them if it takes over.
        if let Some(copy) = one.copy.as_ref().filter(|_| is_confirmed) {
            self.narrow_gap(copy);
        }
        one.awaits_backup &= self.merges.backup.is_under_way();
        if one.is_reply_due && one.awaited.is_none() && !one.awaits_backup {
            let header = Header {
                epoch: self.epoch,
                from: self.own,
                to: one.from,
                session: one.session,
                number: one.number,
                group: 0,
            };
            one.reply.is_unsaved = self.merges.backup == Backup::Failed;
            let mut bytes = Vec::new();
            Message {
                range,
                subject,
                term: one.term,
                body: Body::Reply(one.reply),
            }
            .write(&mut bytes);
            one.is_reply_due = !send(&header, &bytes);
        }
        one.is_reply_due || matches!(one.reply.step, Step::Next | Step::Repeat | Step::Skip)
    }

    /// Learners that are complete count too, since a failover may promote them.
    fn is_at_all_replicas(&self, write: Write) -> bool {
        let place = self.copies.place(write.range).expect("it is at home here");
        self.senders.iter().all(|sender| {
            let is_replica = self.copies.at(place).replicas.contains(&sender.core().node);
            sender
                .of_place(place)
                .is_none_or(|one| !is_replica && !one.is_complete || one.has(write.seq, self.epoch))
        })
    }
}
