//! The side of the node that has something to merge: it sends requests, and repeats each until it is answered.

use super::backup::Backup;
use super::changed_keys::RecordCursor;
use super::item_reader::{ItemReader, Settled};
use super::message::{Body, LateCopy, Message, Reply, Request, Step};
use super::{GapCursor, MergeStore, SendMerge, Subject};
use crate::message::Field;
use crate::replication::copy::RangeCopy;
use crate::replication::limits::{MERGE_RESEND_MS, MERGE_RESEND_MS_MAX, MERGES_AT_ONCE};
use crate::replication::{Address, Header, Replication, Role};
use crate::{Range, Term, Time};

pub(super) struct Outgoing {
    to: Address,
    term: Term,
    session: u64,
    number: u64,
    stage: Stage,
    /// Empty until the next one is made.
    request: Vec<u8>,
    reply: Option<Reply>,
    sends_at: Time,
    wait_ms: u64,
    settled: Settled,
    unmerged_count: u64,
    /// It has asked that the snapshot with these keys is kept.
    keeps_snapshot: bool,
    /// The primary had no room for an item, and takes the others first.
    has_skipped: bool,
    /// An attempt has ended for lack of room.
    is_refused: bool,
}

/// How far a late copy had come when its merge had to begin again.
pub(super) struct Interrupted {
    to: Address,
    term: Term,
    pub(super) settled: Settled,
    unmerged_count: u64,
    pub(super) is_refused: bool,
}

/// Which request comes next.
enum Stage {
    Invalidate(RecordCursor),
    Offer,
    Gaps(GapCursor),
    Items(Box<ItemReader>),
    End,
    /// None: after a pause it begins again, behind the merges that wait.
    Paused,
}

impl RangeCopy {
    fn has_to_merge(&self, subject: Subject) -> bool {
        self.decided_primary.is_some()
            && match subject {
                Subject::Invalidations => !self.discarded.is_empty(),
                Subject::LateCopy => self.is_late(),
            }
    }

    fn as_late_copy(&self, overdue_ms: u64, is_refused: bool) -> LateCopy {
        LateCopy {
            point: self.late_point(),
            is_complete: self.is_complete(),
            is_restored: self.is_restored,
            is_live: !self.is_restored && self.history.written_branch(self.seq).is_none(),
            overdue_ms: if self.is_stale() { overdue_ms } else { 0 },
            is_refused,
        }
    }
}

impl Outgoing {
    pub(super) fn heap_bytes(&self) -> usize {
        self.request.capacity() + self.settled.heap_bytes()
    }

    /// Whether the primary has answered its last request.
    pub(super) fn is_confirmed(&self) -> bool {
        matches!(self.stage, Stage::End)
            && self.reply.is_some_and(|reply| reply.step == Step::Finish)
    }

    fn skip(&mut self, settled_count: u32) {
        (self.request, self.has_skipped) = (Vec::new(), true);
        if let Stage::Items(reader) = &mut self.stage {
            reader.skip(settled_count);
        }
    }

    fn interrupt(&mut self) -> Interrupted {
        Interrupted {
            to: self.to,
            term: self.term,
            settled: std::mem::take(&mut self.settled),
            unmerged_count: self.unmerged_count,
            is_refused: self.is_refused,
        }
    }

    fn make_request(
        &mut self,
        (copy, subject): (&RangeCopy, Subject),
        (overdue_ms, now): (u64, Time),
        store: &dyn MergeStore,
    ) {
        let (request, rest) = match &mut self.stage {
            Stage::Invalidate(cursor) => match copy.discarded[0].keys.read(cursor) {
                [] => (Request::End, Vec::new()),
                records => (
                    Request::Invalidate(copy.discarded[0].last),
                    records.to_vec(),
                ),
            },
            Stage::Offer => {
                self.stage = Stage::Gaps(GapCursor::default());
                let late = copy.as_late_copy(overdue_ms, self.is_refused);
                (Request::Offer(late), Vec::new())
            }
            Stage::Gaps(cursor) => {
                let Some(part) = copy.gaps.read(cursor) else {
                    self.stage = Stage::Items(Box::default());
                    return self.make_request((copy, subject), (overdue_ms, now), store);
                };
                (Request::Gap, part)
            }
            Stage::Items(reader) => match reader.read(copy.range, &mut self.settled, store) {
                entries if !entries.is_empty() => (Request::Items, entries),
                _ if reader.is_done() => (Request::End, Vec::new()),
                // The ages of a large shard take longer than a primary waits in silence.
                _ if store.lacks_ages() && now.ms_since(self.sends_at) >= MERGE_RESEND_MS_MAX => {
                    (Request::Items, Vec::new())
                }
                _ => return,
            },
            Stage::End => (Request::End, Vec::new()),
            Stage::Paused => return,
        };
        if request == Request::End {
            self.stage = Stage::End;
            if !self.has_skipped {
                self.settled = Settled::default();
            }
        }
        Message {
            range: copy.range,
            subject,
            term: self.term,
            body: Body::Request(request),
        }
        .write(&mut self.request);
        self.request.extend_from_slice(&rest);
    }
}

impl Replication {
    /// Lists what there is to merge by a new topology, invalidations first.
    pub(in crate::replication) fn plan_merges(&mut self) {
        let (merges, copies) = (&mut self.merges, &self.copies);
        merges.outgoing.retain(|&(range, _), one| {
            copies
                .get(range)
                .is_some_and(|copy| (copy.decided_primary, copy.term) == (Some(one.to), one.term))
        });
        merges.interrupted.retain(|&range, one| {
            copies.get(range).is_some_and(|copy| {
                copy.is_late() && (copy.decided_primary, copy.term) == (Some(one.to), one.term)
            })
        });
        for copy in copies.iter() {
            let is_set_aside = copy.role() == Role::None && copy.may_be_wanted();
            if !copy.is_late() && !is_set_aside {
                merges.unfinished.remove(copy.range);
            }
        }
        merges.waiting.clear();
        merges.has_restarted = false;
        for subject in [Subject::Invalidations, Subject::LateCopy] {
            let all = copies
                .iter()
                .filter(|copy| copy.has_to_merge(subject))
                .map(|copy| (copy.range, subject));
            merges
                .waiting
                .extend(all.filter(|name| !merges.outgoing.contains_key(name)));
        }
    }

    /// Whether it is sending the items of a late copy.
    #[inline]
    pub(in crate::replication) fn is_merging_items(&self) -> bool {
        !self.merges.outgoing.is_empty()
            && self
                .merges
                .outgoing
                .values()
                .any(|one| matches!(one.stage, Stage::Items(_)))
    }

    /// The copy of a range has become late between two topologies.
    #[cold]
    #[inline(never)]
    pub(in crate::replication) fn plan_late_copy(&mut self, range: Range) {
        self.merges.waiting.push_back((range, Subject::LateCopy));
    }

    pub(super) fn handle_reply(&mut self, header: &Header, name: (Range, Subject), reply: Reply) {
        if let Some(one) = self.merges.outgoing.get_mut(&name)
            && (one.to, one.session, one.number) == (header.from, header.session, header.number)
            && !one.is_confirmed()
        {
            one.reply = Some(reply);
        }
    }

    pub(super) fn send_requests(
        &mut self,
        store: &dyn MergeStore,
        now: Time,
        send: &mut SendMerge<'_>,
    ) {
        let mut all = std::mem::take(&mut self.merges.outgoing);
        all.retain(|&name, one| self.advance_merge(name, one, store, now, send));
        // Those that only wait for replicas or a snapshot take no memory.
        let mut busy_count = all
            .values()
            .filter(|one| !matches!(one.stage, Stage::End))
            .count();
        while busy_count < MERGES_AT_ONCE
            && let Some(name) = self.merges.waiting.pop_front()
        {
            if let Some(mut one) = self.begin_merge(name, now)
                && self.advance_merge(name, &mut one, store, now, send)
            {
                all.insert(name, one);
                busy_count += 1;
            }
        }
        self.merges.outgoing = all;
    }

    fn begin_merge(&mut self, (range, subject): (Range, Subject), at: Time) -> Option<Outgoing> {
        let copy = self.copies.get(range)?;
        self.last_session += 1;
        let earlier = match subject {
            Subject::Invalidations => None,
            Subject::LateCopy => self.merges.interrupted.remove(&range),
        };
        let (settled, unmerged_count, is_refused) = earlier.map_or_else(Default::default, |one| {
            (one.settled, one.unmerged_count, one.is_refused)
        });
        Some(Outgoing {
            to: copy.decided_primary?,
            term: copy.term,
            session: self.last_session,
            number: 1,
            stage: match subject {
                Subject::Invalidations => Stage::Invalidate(RecordCursor::default()),
                Subject::LateCopy => Stage::Offer,
            },
            request: Vec::new(),
            reply: None,
            sends_at: at,
            wait_ms: MERGE_RESEND_MS,
            settled,
            unmerged_count,
            keeps_snapshot: false,
            has_skipped: false,
            is_refused,
        })
    }

    /// False when it is over.
    fn advance_merge(
        &mut self,
        (range, subject): (Range, Subject),
        one: &mut Outgoing,
        store: &dyn MergeStore,
        now: Time,
        send: &mut SendMerge<'_>,
    ) -> bool {
        let Some(copy) = self
            .copies
            .get(range)
            .filter(|copy| copy.has_to_merge(subject))
        else {
            return false;
        };
        if subject == Subject::LateCopy && one.reply.is_some_and(|reply| reply.step == Step::Finish)
        {
            self.merges.unfinished.remove(range);
        }
        let has_only_file = copy.is_restored
            && one
                .reply
                .is_some_and(|reply| reply.step == Step::Finish && reply.is_unsaved);
        if has_only_file && !self.keep_snapshot(one) {
            return true;
        }
        if subject == Subject::LateCopy && one.is_confirmed() && self.merges.backup.is_under_way() {
            return true;
        }
        if let Some(reply) = one.reply.take() {
            if matches!((&one.stage, reply.step), (Stage::Gaps(_), Step::Next)) {
                self.merges.unfinished.insert(range);
                self.back_up(range);
            }
            one.settled.handle_reply(reply.settled_count);
            one.unmerged_count += u64::from(reply.unmerged_count);
            (one.number, one.sends_at, one.wait_ms) = (one.number + 1, now, MERGE_RESEND_MS);
            self.merges.has_restarted |=
                matches!(reply.step, Step::Restart | Step::NoRoom) && !one.has_skipped;
            self.merges.steps_count += u64::from(!self.merges.has_restarted || one.has_skipped);
            match reply.step {
                Step::Next => one.request = Vec::new(),
                Step::Repeat => {}
                Step::Skip => one.skip(reply.settled_count),
                Step::Restart | Step::NoRoom => {
                    one.is_refused |= reply.step == Step::NoRoom;
                    if subject == Subject::LateCopy
                        && (one.has_skipped || !matches!(one.stage, Stage::End))
                    {
                        self.merges.interrupted.insert(range, one.interrupt());
                    }
                    (one.stage, one.request) = (Stage::Paused, Vec::new());
                    // Otherwise the deletions at its end may just have made room.
                    if !one.has_skipped {
                        one.sends_at = now.plus_ms(MERGE_RESEND_MS_MAX);
                    }
                }
                Step::Finish => {
                    self.counts.unmerged_keys += one.unmerged_count;
                    self.finish_merge(range, subject);
                    return false;
                }
            }
        }
        if matches!(one.stage, Stage::Paused) && now >= one.sends_at {
            self.merges.waiting.push_back((range, subject));
            return false;
        }
        if one.request.is_empty() {
            let copy = self.copies.get(range).expect("it is at home here");
            one.make_request((copy, subject), (self.merges.overdue_ms, now), store);
        }
        // After the end the primary takes this copy no more, so a restart would not find these keys unmerged again.
        if matches!(one.stage, Stage::End)
            && one.unmerged_count > 0
            && now >= one.sends_at
            && (self.merges.backup != Backup::None || !self.keep_snapshot(one))
        {
            return true;
        }
        let header = Header {
            epoch: self.epoch,
            from: self.own,
            to: one.to,
            session: one.session,
            number: one.number,
            group: 0,
        };
        if now >= one.sends_at && !one.request.is_empty() && send(&header, &one.request) {
            (one.sends_at, one.wait_ms) = (
                now.plus_ms(one.wait_ms),
                MERGE_RESEND_MS_MAX.min(2 * one.wait_ms),
            );
        }
        true
    }

    /// Asks once that this node's snapshot is kept. True when it is.
    fn keep_snapshot(&mut self, one: &mut Outgoing) -> bool {
        self.merges.awaits_kept_snapshot |= !std::mem::replace(&mut one.keeps_snapshot, true);
        !self.merges.awaits_kept_snapshot
    }

    fn finish_merge(&mut self, range: Range, subject: Subject) {
        let copy = self.copies.get_mut(range).expect("it is at home here");
        if subject == Subject::Invalidations {
            copy.discarded = copy.discarded.split_off(1);
            return self.merges.waiting.push_front((range, subject));
        }
        let (is_kept, from) = (copy.end_late(), copy.source());
        if let Some(source) = self.sources.iter_mut().find(|one| Some(one.from) == from) {
            source.note_offered(copy);
        }
        if !is_kept {
            self.copies.give_up(range);
        }
    }
}
