//! Changes that are held back until the rest of their transactions has arrived.
//!
//! For its copy, a held change is one that is still on its way: the position waits, and the end of the session loses it. Its
//! batch is acknowledged though, so that the primary goes on. Long values are assembled as always, and only their ends are held.

use std::collections::{BTreeMap, VecDeque};
use std::mem;

use super::stages::Staged;
use super::{ApplyContext, Source};
use crate::replication::copies::Copies;
use crate::replication::copy::State;
use crate::replication::limits::HELD_RUN_BYTES;
use crate::replication::{
    EncodedRecency, Entry, EntryEncoder, EntryKind, EntrySink, HeldBytes, LogOffset, Store,
    decode_entry,
};
use crate::{Range, RangeSet, Seq, Term, Time};

/// What is held of one primary's core.
#[derive(Default)]
pub(super) struct HeldRanges {
    /// Those that it has asked to hold.
    marked: RangeSet,
    /// Whether the present batch is held in all ranges, and whether in any.
    is_for_all: bool,
    pub(super) is_active: bool,
    by_range: BTreeMap<Range, Held>,
    /// While a range's changes are applied: where they begin in the log.
    pub(super) applied_from: Option<LogOffset>,
}

#[derive(Default)]
struct Held {
    term: Term,
    /// Encoded entries, with the time at which they were sent.
    runs: Vec<(Time, Vec<u8>)>,
    /// For each `ValueEnd` among them its value, and for each long `Edit` the first parts of its changes.
    values: VecDeque<Staged>,
    changes: VecDeque<Vec<u8>>,
    bytes: HeldBytes,
    /// A `Follow` came behind the values of a rewind. Without these the copy must not take on its primary's history.
    has_follow: bool,
    reached: Option<Seq>,
    sync_end: Option<Seq>,
}

impl HeldRanges {
    pub(super) fn begin_batch(&mut self, is_for_all: bool) {
        self.is_for_all = is_for_all;
        self.is_active |= is_for_all;
    }

    pub(super) fn mark(&mut self, range: Range, is_held: bool) {
        match is_held {
            true => self.marked.insert(range),
            false => self.marked.remove(range),
        }
    }

    pub(super) fn keep_marks(&mut self, is_kept: impl Fn(Range) -> bool) {
        self.marked = self.marked.iter().filter(|&range| is_kept(range)).collect();
    }

    /// Forgets the changes of the ranges and terms that `is_over` selects.
    pub(super) fn discard(&mut self, is_over: impl Fn(Range, Term) -> bool, store: &mut dyn Store) {
        for (range, held) in mem::take(&mut self.by_range) {
            match is_over(range, held.term) {
                true => held.free(store),
                false => _ = self.by_range.insert(range, held),
            }
        }
    }

    fn of(&mut self, entry: &Entry<'_>) -> &mut Held {
        let held = self.by_range.entry(entry.range).or_default();
        held.term = entry.term;
        held
    }

    /// A copy takes no values between its rewind and the `Follow`.
    fn applicable<'s>(&'s self, copies: &'s Copies) -> impl Iterator<Item = (&'s Range, &'s Held)> {
        self.by_range.iter().filter(|&(&range, held)| {
            held.has_follow
                || !copies
                    .get(range)
                    .is_some_and(|copy| matches!(copy.state, State::Starting { .. }))
        })
    }
}

impl Held {
    fn push(&mut self, entry: &Entry<'_>, sent_at: Time) {
        let is_open = |(at, run): &(Time, Vec<u8>)| *at == sent_at && run.len() < HELD_RUN_BYTES;
        if !self.runs.last().is_some_and(is_open) {
            self.runs
                .last_mut()
                .into_iter()
                .for_each(|(_, run)| run.shrink_to_fit());
            self.runs.push((sent_at, Vec::new()));
            self.bytes.buffered += 2 * size_of::<(Time, Vec<u8>)>();
        }
        let (_, run) = self.runs.last_mut().expect("one is open");
        let start = run.len();
        EntryEncoder(run).entry(entry);
        self.bytes.buffered += run.len() - start;
    }

    fn free(self, store: &mut dyn Store) {
        self.values.into_iter().for_each(|value| value.free(store));
    }
}

impl Source {
    /// Takes an entry of a copy that follows this source. False if it is to be applied now.
    #[inline(never)]
    pub(super) fn hold(
        &mut self,
        entry: &Entry<'_>,
        recency: Option<EncodedRecency>,
        context: &mut ApplyContext<'_>,
    ) -> bool {
        let range = entry.range;
        let held = self.held.by_range.get(&range);
        if held.is_none() && !self.held.is_for_all && !self.held.marked.contains(range) {
            return false;
        }
        let has_follow = held.is_some_and(|held| held.has_follow);
        let has_changes = held.is_some_and(|held| !held.runs.is_empty());
        let is_torn = context.copies.is_torn(range);
        let has_outdated = context.is_cut_held && context.copies.has_outdated();
        let copy = context
            .copies
            .get_mut(range)
            .expect("it follows this source");
        let is_rewinding = matches!(copy.state, State::Rewinding { .. });
        let is_starting = matches!(copy.state, State::Starting { .. }) && !has_follow;
        let is_following = copy.is_following() || has_follow;
        // A copy that has parts of transactions anyway needs no buffer. It only must not count as caught up.
        let buffers = has_changes || !is_torn && !copy.is_filling();
        match entry.kind {
            // It is repeated, since the rewind takes long.
            EntryKind::Offer { .. } if is_rewinding || is_starting => return false,
            EntryKind::Offer { .. } | EntryKind::Resync | EntryKind::SyncBegin { .. } => {
                if has_follow {
                    copy.end_session();
                }
                self.held
                    .by_range
                    .remove(&range)
                    .into_iter()
                    .for_each(|held| held.free(context.store));
                return false;
            }
            EntryKind::Follow if is_starting && has_changes => {
                self.held.of(entry).has_follow = true;
            }
            EntryKind::Reached if is_following => self.held.of(entry).reached = Some(entry.seq),
            // Outdated copies answer their offers only after this, and cuts are held until they have.
            EntryKind::SyncEnd if has_outdated => {
                context.copies.tear(range);
                return false;
            }
            EntryKind::SyncEnd if is_following => self.held.of(entry).sync_end = Some(entry.seq),
            _ if !buffers || !is_following && !is_rewinding => return false,
            EntryKind::ValueBegin { .. }
            | EntryKind::ValuePart { .. }
            | EntryKind::ValueEdit { .. } => {
                self.apply_change(entry, recency, context);
            }
            EntryKind::Set { .. }
            | EntryKind::SetCollection { .. }
            | EntryKind::Delete { .. }
            | EntryKind::Edit { .. }
            | EntryKind::ValueEnd { .. }
            | EntryKind::Flush { .. }
            | EntryKind::Sweep { .. } => self.buffer(entry, recency, context),
            _ => return false,
        }
        true
    }

    fn buffer(
        &mut self,
        entry: &Entry<'_>,
        recency: Option<EncodedRecency>,
        context: &ApplyContext<'_>,
    ) {
        let held = self.held.of(entry);
        match entry.kind {
            EntryKind::ValueEnd { lane, .. } => {
                let Some(value) = self.stages.replace(lane, None) else {
                    return self.break_session();
                };
                held.bytes.staged += value.pushed_bytes;
                held.values.push_back(value);
            }
            EntryKind::Edit { offset: 1.., .. } => {
                held.bytes.buffered += self.changes.len();
                held.changes.push_back(mem::take(&mut self.changes));
            }
            _ => {}
        }
        let sent_at = Time(context.now.0.saturating_sub(context.store.late_ms()));
        if let Some(kind) = recency.map(EntryKind::Recency) {
            held.push(&Entry { kind, ..*entry }, sent_at);
        }
        held.push(entry, sent_at);
    }

    /// Whether [`release`](Self::release) may have something to do.
    #[inline]
    pub(in crate::replication) fn is_holding(&self) -> bool {
        self.held.is_active
    }

    /// Applies what is held of the ranges that are not marked.
    pub(in crate::replication) fn release(&mut self, context: &mut ApplyContext<'_>) {
        let all = self
            .held
            .applicable(context.copies)
            .map(|(&range, _)| range);
        let free: RangeSet = all
            .filter(|&range| !self.held.marked.contains(range))
            .collect();
        self.held.is_active = false;
        for range in free.iter() {
            let Held {
                term,
                reached,
                sync_end,
                ..
            } = self.apply_held(range, context);
            for (seq, kind) in [
                (reached, EntryKind::Reached),
                (sync_end, EntryKind::SyncEnd),
            ] {
                if let Some(seq) = seq {
                    self.apply(
                        &Entry {
                            range,
                            term,
                            seq,
                            kind,
                        },
                        context,
                    );
                }
            }
        }
        self.held.is_active = !self.held.marked.is_empty() || !self.held.by_range.is_empty();
    }

    /// Applies a range's changes early, for lack of memory. Its position still waits.
    pub(in crate::replication) fn tear(&mut self, range: Range, context: &mut ApplyContext<'_>) {
        context.copies.tear(range);
        self.held.is_active = false;
        let positions = self.apply_held(range, context);
        self.held.by_range.insert(range, positions);
        self.held.is_active = true;
    }

    /// Returns what is left: the positions.
    fn apply_held(&mut self, range: Range, context: &mut ApplyContext<'_>) -> Held {
        let mut held = self.held.by_range.remove(&range).unwrap_or_default();
        if mem::take(&mut held.has_follow) {
            let (term, seq, kind) = (held.term, Seq(0), EntryKind::Follow);
            self.apply(
                &Entry {
                    range,
                    term,
                    seq,
                    kind,
                },
                context,
            );
        }
        // These belong to later entries.
        let (changes, late_ms) = (mem::take(&mut self.changes), context.store.late_ms());
        self.held.applied_from = Some(context.log.head());
        for (sent_at, run) in mem::take(&mut held.runs) {
            context.store.set_late_ms(context.now.ms_since(sent_at));
            // Room was made for these bytes as they came. Making it again at once would outrun the disk.
            context.store.free_held_bytes(run.len());
            let mut rest = &run[..];
            while !rest.is_empty() {
                let apply = &mut |entry: &Entry<'_>| self.apply_buffered(entry, &mut held, context);
                decode_entry(&mut rest, apply).expect("it was decoded before");
            }
        }
        self.held.applied_from = None;
        context.store.set_late_ms(late_ms);
        (self.changes, held.bytes) = (changes, HeldBytes::default());
        held
    }

    fn apply_buffered(
        &mut self,
        entry: &Entry<'_>,
        held: &mut Held,
        context: &mut ApplyContext<'_>,
    ) {
        match entry.kind {
            EntryKind::ValueEnd { lane, .. } => {
                let arriving = self.stages.replace(lane, held.values.pop_front());
                self.apply(entry, context);
                self.stages.abort(lane, context.store);
                self.stages.replace(lane, arriving);
            }
            EntryKind::Edit { offset: 1.., .. } => {
                self.changes = held.changes.pop_front().unwrap_or_default();
                self.apply(entry, context);
            }
            _ => self.apply(entry, context),
        }
    }

    pub(in crate::replication) fn held_bytes(&self) -> impl Iterator<Item = HeldBytes> {
        self.held.by_range.values().map(|held| held.bytes)
    }

    /// The most memory that [`tear`](Self::tear) can free, and in which range.
    pub(in crate::replication) fn largest_held(&self, copies: &Copies) -> Option<(usize, Range)> {
        let sizes = self
            .held
            .applicable(copies)
            .map(|(&range, held)| (held.bytes.total(), range));
        sizes.filter(|&(bytes, _)| bytes > 0).max()
    }
}
