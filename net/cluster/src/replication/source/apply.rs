//! Applying entries to copies.

use std::borrow::Cow;

use super::Source;
use super::stages::NotBegun;
use crate::replication::copies::Copies;
use crate::replication::copy::RangeCopy;
use crate::replication::limits::{DROP_ITEMS_PER_STEP, EFFECT_BYTES_MAX, FLUSH_ITEMS_PER_BATCH};
use crate::replication::merge::swept_names;
use crate::replication::touches::Touches;
use crate::replication::{
    Effect, EncodedRecency, Entry, EntryKind, Log, LogEntry, LogKind, Role, Stamp, Store, Tail,
};
use crate::{Bug, Range, Seq, Time};

/// A protected value with no more elements stays for a failover, even if there is no room to note its key.
const KEPT_ELEMENTS_MAX: usize = 128;

/// The data that entries are applied to.
pub(in crate::replication) struct ApplyContext<'a> {
    pub(in crate::replication) copies: &'a mut Copies,
    pub(in crate::replication) log: &'a mut Log,
    pub(in crate::replication) touches: &'a mut Touches,
    pub(in crate::replication) store: &'a mut dyn Store,
    pub(in crate::replication) now: Time,
    /// Whether primaries understand requests for missing values.
    pub(in crate::replication) may_ask: bool,
    pub(in crate::replication) can_merge: bool,
    pub(in crate::replication) is_cut_held: bool,
    /// Set if the entry is a part of gaps or invalidations, or has made its copy late. The caller deals with these.
    pub(in crate::replication) concerns_merge: bool,
}

impl ApplyContext<'_> {
    /// The log gets the names too, so that a rewind can fetch them.
    #[cold]
    #[inline(never)]
    fn sweep(&mut self, &Entry { range, seq, .. }: &Entry<'_>, record: &[u8]) {
        let Some(names) = self
            .store
            .for_merges()
            .and_then(|store| swept_names(range, record, store))
        else {
            return;
        };
        self.note_change(range, seq, LogKind::Swept(record));
        for name in names {
            self.store.delete(range, &name);
            self.note_change(range, seq, LogKind::Changed(&name));
        }
    }

    fn note_change(&mut self, range: Range, seq: Seq, kind: LogKind<'_>) {
        self.copies.changed_at = Some(self.now);
        let Some(copy) = self.copies.get_mut(range) else {
            return;
        };
        copy.head = copy.head.max(seq);
        self.touches.note_write();
        // Items of a full sync need no entry in the log: the copy's log begins at the end of the sync.
        if copy.is_filling() {
            self.copies.filled_at = Some(self.now);
        } else {
            let entry = LogEntry { range, seq, kind };
            let copies = &mut *self.copies;
            self.log.append(&entry, self.now, |range, seq| {
                copies.note_dropped(range, seq);
            });
        }
    }
}

impl Source {
    /// A batch begins. One that `is_held` is so in all ranges, at least until its end.
    pub(in crate::replication) fn begin(&mut self, is_of_cut: bool, is_held: bool) {
        self.held.begin_batch(is_held);
        self.droppable = if is_of_cut {
            usize::MAX
        } else {
            FLUSH_ITEMS_PER_BATCH
        };
    }

    /// Applies an entry of the batch.
    pub(in crate::replication) fn apply(
        &mut self,
        entry: &Entry<'_>,
        context: &mut ApplyContext<'_>,
    ) {
        let recency = self.recency.take();
        if self.is_broken {
            return;
        }
        match entry.kind {
            EntryKind::Recency(next) => {
                return self.recency = (!Bug::ForgetsAges.is_on()).then_some(next);
            }
            EntryKind::Fetched => return self.is_fetch_answered = true,
            EntryKind::ValueAbort { lane } => return self.stages.abort(lane, context.store),
            EntryKind::EditPart { changes } => {
                match self.join(changes) {
                    Ok(changes) => self.changes = changes.into_owned(),
                    Err(NotBegun) => self.break_session(),
                }
                return;
            }
            _ => {}
        }
        let from = self.from;
        let is_current = |one: &&mut RangeCopy| {
            Bug::IgnoresTerms.is_on() || (one.source() == Some(from) && one.term == entry.term)
        };
        let copy = context.copies.get_mut(entry.range);
        let Some(mut copy) = copy.filter(is_current) else {
            self.refuse(entry.range, entry.term);
            return;
        };
        copy.announced = copy.announced.max(entry.seq);
        if self.held.is_active {
            if self.hold(entry, recency, context) {
                return;
            }
            copy = context.copies.get_mut(entry.range).expect("it was found");
        }
        let is_kept = match entry.kind {
            EntryKind::Offer { history } => {
                let was_late = copy.is_late();
                if context.can_merge && copy.postpone_offer(entry.seq, history) {
                    return context.concerns_merge = !was_late;
                }
                let is_kept = copy.handle_offer(entry.seq, history);
                self.note_offered(copy);
                is_kept
            }
            EntryKind::Gap { .. } => return context.concerns_merge = !copy.is_late(),
            EntryKind::Invalidated { .. } => return context.concerns_merge = true,
            EntryKind::Sweep { .. } if !copy.is_following() => return,
            EntryKind::Sweep { record } => return context.sweep(entry, record),
            EntryKind::Follow => {
                copy.handle_follow();
                true
            }
            EntryKind::Resync => {
                self.abort_stage_of(entry.range, context.store);
                copy.is_late()
            }
            EntryKind::SyncBegin { sync, history } => {
                self.unended_syncs.remove(entry.range);
                self.paused_syncs.remove(entry.range);
                copy.begin_sync(sync, entry.seq, history, context.log.head())
            }
            EntryKind::SyncEnd if self.missing.holds(entry.range, entry.term) => {
                return self.unended_syncs.insert(entry.range);
            }
            EntryKind::SyncEnd => {
                copy.end_sync(entry.seq);
                true
            }
            EntryKind::Hold => return self.held.mark(entry.range, true),
            EntryKind::Release => {
                context.copies.mend(entry.range);
                return self.held.mark(entry.range, false);
            }
            EntryKind::LastWrite => return copy.handle_last_write(entry.seq),
            EntryKind::Reached if self.missing.holds(entry.range, entry.term) => return,
            EntryKind::Reached => {
                copy.handle_reached(entry.seq);
                if self.unended_syncs.contains(entry.range) {
                    self.unended_syncs.remove(entry.range);
                    copy.end_sync(entry.seq);
                }
                true
            }
            EntryKind::Flush { label } => return self.flush(entry, label, context),
            EntryKind::Receipt(receipt) => {
                let receipts = context.store.receipts_mut().into_iter();
                return receipts
                    .for_each(|all| all.file(receipt, (entry.range, entry.seq), context.now));
            }
            EntryKind::ReceiptsDropped { age_ms } => {
                let at = Time(context.now.0.saturating_sub(age_ms));
                return context
                    .store
                    .receipts_mut()
                    .into_iter()
                    .for_each(|all| all.forget_until(at));
            }
            EntryKind::Touch { key } => return context.store.touch(entry.range, key),
            // An item, or a part of a long value.
            _ if copy.begin_change() => return self.apply_change(entry, recency, context),
            _ => return self.abort_stage_of(entry.range, context.store),
        };
        if !is_kept {
            context.copies.give_up(entry.range);
        }
        self.queue_answer(entry.range);
    }

    #[inline(always)]
    pub(super) fn apply_change(
        &mut self,
        entry: &Entry<'_>,
        recency: Option<EncodedRecency>,
        context: &mut ApplyContext<'_>,
    ) {
        let has_claim = self.has_confirmed_shares && self.claim_reserve(entry, context);
        if self.change(entry, recency, context).is_err() {
            self.break_session();
        }
        if has_claim {
            context.store.end_claim();
        }
    }

    /// See [`Store::claim_reserve`]. A new copy gets no claim, since its primary has not heeded this node's room.
    #[inline(never)]
    fn claim_reserve(&self, entry: &Entry<'_>, context: &mut ApplyContext<'_>) -> bool {
        let key = match entry.kind {
            EntryKind::Set { key, .. }
            | EntryKind::SetCollection { key, .. }
            | EntryKind::Edit { key, .. } => Some(key),
            EntryKind::ValuePart { lane, .. }
            | EntryKind::ValueEdit { lane, .. }
            | EntryKind::ValueEnd { lane, .. } => self.stages.key(lane),
            _ => None,
        };
        let is_new = (context.copies.get(entry.range))
            .is_some_and(|copy| copy.is_filling() && copy.role() == Role::Learner);
        key.is_some_and(|key| !is_new && context.store.claim_reserve(entry.range, key))
    }

    #[inline(always)]
    fn change(
        &mut self,
        entry: &Entry<'_>,
        recency: Option<EncodedRecency>,
        context: &mut ApplyContext<'_>,
    ) -> Result<(), NotBegun> {
        let (range, now) = (entry.range, context.now);
        let backdate = |key: &[u8], store: &mut dyn Store| {
            if let Some(recency) = recency {
                store.backdate(range, key, recency);
            }
        };
        match entry.kind {
            EntryKind::Set {
                key,
                value,
                ttl_ms,
                stamp,
                attributes,
            } => {
                let is_stored = context
                    .store
                    .set(range, key, value, ttl_ms, stamp, attributes);
                let is_lost = !is_stored && !context.store.may_evict(range, key, ttl_ms);
                backdate(key, context.store);
                self.note_replaced(entry, key, is_lost, context);
            }
            EntryKind::SetCollection { key, head, piece } => {
                let is_stored = context.store.set_collection(range, key, piece, head);
                let is_lost = !is_stored && !context.store.may_evict(range, key, head.ttl_ms);
                backdate(key, context.store);
                self.note_replaced(entry, key, is_lost, context);
            }
            EntryKind::Delete { key } => {
                context.store.delete(range, key);
                self.note_replaced(entry, key, false, context);
            }
            EntryKind::Edit {
                key,
                effect,
                offset,
                ttl_ms,
            } => {
                let bytes = effect.changes;
                let changes = &*self.join(Tail { offset, bytes })?;
                self.edit(entry, key, Effect { changes, ..effect }, ttl_ms, context);
            }
            EntryKind::ValueBegin { lane, key, head } => {
                self.stages
                    .begin(lane, range, key, head, context.store, now);
                if recency.is_some_and(|recency| context.store.declines(range, key, head, recency))
                {
                    self.stages.decline(lane, context.store);
                }
            }
            EntryKind::ValuePart { lane, bytes } => self.stages.push(lane, bytes, context.store)?,
            EntryKind::ValueEdit { lane, changes } => {
                let changes = self.join(changes)?;
                self.stages.edit(lane, &changes, context.store)?;
            }
            EntryKind::ValueEnd {
                lane,
                head,
                attributes,
            } => {
                let ended = self
                    .stages
                    .end(lane, range, (head, attributes), context.store, now)?;
                backdate(&ended.key, context.store);
                self.note_replaced(entry, &ended.key, ended.is_lost, context);
                if ended.has_made_room {
                    self.missing.hurry(&ended.key);
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// `is_lost`: there was no room for the value, and the eviction policy does not allow to drop it.
    #[inline]
    fn note_replaced(
        &mut self,
        entry: &Entry<'_>,
        key: &[u8],
        is_lost: bool,
        context: &mut ApplyContext<'_>,
    ) {
        // An old value that the store has left is right only for a position that stays before this write.
        let has_position = |copy: &RangeCopy| copy.is_following() && !copy.is_filling();
        if is_lost
            && !(context.may_ask && context.copies.get(entry.range).is_some_and(has_position))
        {
            context.store.delete(entry.range, key);
        }
        if is_lost && context.may_ask {
            let room_bytes = context.store.room_for(entry.range, key);
            self.missing
                .note_lost(entry.range, entry.term, key, room_bytes, context.now);
            if let Some(copy) = context.copies.get_mut(entry.range) {
                copy.note_lack_of_room(entry.seq);
            }
            context.copies.note_awaited_value(entry.range);
        } else {
            self.missing.note_arrived(key, context.now);
        }
        context.note_change(entry.range, entry.seq, LogKind::Changed(key));
    }

    /// The changes of an effect, from their first part up to `tail`.
    fn join<'t>(&mut self, tail: Tail<'t>) -> Result<Cow<'t, [u8]>, NotBegun> {
        let mut changes = std::mem::take(&mut self.changes);
        if tail.offset == 0 {
            return Ok(tail.bytes.into());
        }
        if tail.offset != changes.len() as u64 || changes.len() >= EFFECT_BYTES_MAX {
            return Err(NotBegun);
        }
        changes.extend_from_slice(tail.bytes);
        Ok(changes.into())
    }

    /// Applies an effect if the key's value is the one that it was made for.
    fn edit(
        &mut self,
        entry: &Entry<'_>,
        key: &[u8],
        effect: Effect<'_>,
        ttl_ms: Option<u64>,
        context: &mut ApplyContext<'_>,
    ) {
        let (range, seq) = (entry.range, entry.seq);
        let head = context.store.head(range, key);
        let own = head.and_then(|head| head.stamp);
        // A value is read when it is sent, so it may have later writes already.
        if own.is_some_and(|own| own.seq >= seq) {
            return;
        }
        let stamp = Stamp {
            term: effect.term,
            seq,
        };
        let creates = effect.before == Stamp::NONE;
        if creates {
            context.store.delete(range, key);
        }
        // Only a snapshot without stamps leaves a collection without one.
        let is_unstamped = own.is_none() && head.is_some_and(|head| head.elements_count > 0);
        let is_between = |copy: &RangeCopy| copy.has_old_values_between(effect.before.seq, seq);
        let fits = creates
            || own == Some(effect.before)
            || is_unstamped && context.copies.get(range).is_some_and(is_between);
        if fits
            && context
                .store
                .edit(range, key, effect.changes, ttl_ms, stamp)
        {
            if creates {
                self.missing.note_arrived(key, context.now);
            }
            let deadline = ttl_ms.map(|ms| context.now.plus_ms(ms));
            // A large transaction must not push this node's own writes out of the log.
            let logged_bytes = self
                .held
                .applied_from
                .map_or(0, |from| context.log.head().0 - from.0);
            let kind = match logged_bytes + effect.changes.len() as u64
                <= context.log.effect_bytes_max() as u64
            {
                true => LogKind::Edited(key, effect, deadline),
                false => LogKind::Changed(key),
            };
            return context.note_change(range, seq, kind);
        }
        if fits && !context.store.may_evict(range, key, ttl_ms) {
            return self.note_replaced(entry, key, true, context);
        }
        // While the position waits, what the key has is not outdated. A full sync may go on in another
        // session, which has forgotten the key.
        let is_awaited = match context.store.may_evict(range, key, ttl_ms) {
            // It has room for the value, which has only lost its stamp on flash.
            true if head.is_some() && !fits => {
                self.missing.renew(range, entry.term, key, context.now)
            }
            // It has room, so the key has probably expired here before its new TTL arrived.
            true if context.store.has_spare_memory() && !self.missing.had_lately(key) => {
                self.missing.renew(range, entry.term, key, context.now)
            }
            true => self.missing.want(range, entry.term, key, context.now),
            // The position waits in any case. A large collection whose key is forgotten may hold the memory that the awaited
            // values need.
            false => match head {
                Some(head) => {
                    self.missing.renew(range, entry.term, key, context.now)
                        || head.elements_count <= KEPT_ELEMENTS_MAX
                }
                None => self.missing.insist(range, entry.term, key, context.now),
            },
        };
        if is_awaited && head.is_some() && !fits {
            context.copies.note_awaited_value(range);
        }
        let is_filling = context.copies.get(range).is_some_and(RangeCopy::is_filling);
        if fits || !is_awaited || is_filling {
            context.store.delete(range, key);
            context.note_change(range, seq, LogKind::Changed(key));
        }
    }

    fn abort_stage_of(&mut self, range: Range, store: &mut dyn Store) {
        self.stages.abort_all(|other| other == range, store);
    }

    /// Drops a small range at once. A larger one is dropped in steps and then filled again.
    fn flush(&mut self, entry: &Entry<'_>, label: Option<u8>, context: &mut ApplyContext<'_>) {
        context.copies.was_flushed |= label.is_none();
        let labelled = label.zip(context.store.for_merges());
        if labelled.is_none_or(|(label, store)| store.database_of(label) == 0) {
            context.copies.flushed_at = Some(context.now);
        }
        let range = entry.range;
        if !context
            .copies
            .get(range)
            .is_some_and(RangeCopy::is_following)
        {
            return;
        }
        let mut cursor = 0;
        while self.droppable > 0 {
            cursor = context
                .store
                .drop_range(range, label, cursor, DROP_ITEMS_PER_STEP);
            self.droppable = self.droppable.saturating_sub(DROP_ITEMS_PER_STEP);
            if cursor == 0 {
                context.note_change(range, entry.seq, LogKind::Flushed(label));
                return;
            }
        }
        self.abort_stage_of(range, context.store);
        context.copies.begin_emptying(range);
    }
}
