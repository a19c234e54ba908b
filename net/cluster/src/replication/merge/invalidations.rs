//! The keys that a primary has deleted or replaced in writes that may be discarded.
//!
//! A healthy primary records nothing. When it loses its quorum or a range, its log tells what the replicas lack.
//! In a branch its followers get them too, in *parts*: `epoch u64 | records`. So they outlast the primary.

use super::MergeStore;
use super::changed_keys::{ChangedKeys, Forgotten, KeyChange, RecordCursor, Scope};
use super::dropping::swept_change;
use crate::message::Field;
use crate::replication::copy::RangeCopy;
use crate::replication::limits::DISCARDED_MAX;
use crate::replication::{LogKind, LogOffset, PrimaryTerm, Replication, Write};
use crate::{Bug, Epoch, Range, RangeSet, Seq, Time, Topology};

#[derive(Debug)]
pub(in crate::replication) struct Invalidations {
    /// They are of the writes after this one.
    pub(in crate::replication) after: Seq,
    /// A primary that has this write needs none of them.
    pub(super) last: Option<(PrimaryTerm, Seq)>,
    pub(super) keys: ChangedKeys,
}

impl Invalidations {
    pub(in crate::replication) fn after(seq: Seq) -> Box<Self> {
        Box::new(Self {
            after: seq,
            last: None,
            keys: ChangedKeys::default(),
        })
    }
}

impl RangeCopy {
    /// The next part for a follower.
    pub(in crate::replication) fn read_unsaved(
        &self,
        cursor: &mut RecordCursor,
    ) -> Option<Vec<u8>> {
        let (epoch, unsaved) = self.branch.zip(self.unsaved.as_ref())?;
        let records @ [_, ..] = unsaved.keys.read(cursor) else {
            return None;
        };
        let mut part = Vec::new();
        epoch.write(&mut part);
        part.extend_from_slice(records);
        Some(part)
    }

    /// A snapshot has no invalidations. But where a branch began empty, its gap names all keys that were written.
    fn recall_unsaved(&mut self) {
        let unsaved = self.unsaved.insert(Invalidations::after(Seq(0)));
        for gap in self.gaps.iter().filter(|_| self.seq > Seq(0)) {
            gap.changed
                .iter()
                .for_each(|change| unsaved.keys.insert(change.of_cached_values()));
        }
    }

    /// Makes the invalidations so far ready to be sent. The copy `is_continued` if it leads next, or the primary that it follows.
    fn close_unsaved(&mut self, is_continued: bool) {
        self.saved_until = self
            .unsaved
            .as_ref()
            .map_or(self.saved_until, |one| one.after);
        let Some(mut closed) = self.unsaved.take().filter(|one| !one.keys.is_empty()) else {
            return;
        };
        // A swap is a write of only one range, so the others' positions don't tell who has it.
        let has_swap = closed.keys.wide().any(|one| one.scope == Scope::Swap);
        // A successor that never heard of this primary's term may still have all its writes.
        let author = match self.is_primary() && !has_swap {
            true => self.history.author_of(self.seq),
            false => self.history.last(),
        };
        closed.last = author
            .filter(|_| is_continued || !has_swap)
            .map(|fork| (fork.primary_term, self.seq));
        match self.discarded.get_mut(DISCARDED_MAX - 1) {
            _ if Bug::ForgetsInvalidations.is_on() => {}
            Some(older) => {
                older.keys.extend(&closed.keys);
                older.last = None;
            }
            None => {
                self.discarded.reserve_exact(1);
                self.discarded.push(*closed);
            }
        }
    }
}

impl Replication {
    /// To be called before [`handle_topology`](Self::handle_topology), and after [`count_unsaved`](Self::count_unsaved).
    pub fn collect_invalidations(&mut self, next: &Topology, store: &dyn MergeStore) {
        let (own, is_branch) = (self.own.core.node, next.branch().is_some());
        let (mut opened, mut cursor) = (RangeSet::EMPTY, self.log.head());
        for range in self.primary_ranges.clone().iter() {
            if is_branch || next.copies(range).primary != own {
                let (seq, offset) = self.last_saved(range, next);
                let copy = self.copies.get_mut(range).expect("it is at home here");
                if copy.unsaved.is_none() && seq < copy.seq {
                    let unsaved = copy.unsaved.insert(Invalidations::after(seq));
                    if copy.floor > seq {
                        unsaved.keys.forget(Forgotten::Writes);
                    }
                    opened.insert(range);
                    let is_inherited = copy.history.last().is_some_and(|fork| seq < fork.start);
                    cursor = cursor.min(match is_inherited {
                        true => copy.log_start,
                        false => offset.max(copy.start_offset()),
                    });
                }
            }
        }
        self.read_invalidations(&opened, cursor.max(self.log.oldest()), store);
        self.add_unsaved_swap(&opened);
        let can_merge = self.can_merge();
        let is_admitted = !is_branch && next.is_life_of(own, self.own.incarnation);
        for copy in self.copies.iter_mut() {
            if is_admitted && next.copies(copy.range).primary != own && copy.is_saved_empty_start()
            {
                copy.recall_unsaved();
            }
            let primary = next.copies(copy.range).primary;
            let is_continued = primary == own
                || copy
                    .source()
                    .is_some_and(|source| source.core.node == primary);
            if !(is_branch && is_continued) {
                copy.unsaved.take_if(|_| !can_merge);
                copy.close_unsaved(is_continued);
            }
        }
    }

    /// Takes a part from the range's primary, unless that branch has ended.
    #[cold]
    #[inline(never)]
    pub(in crate::replication) fn inherit_invalidations(&mut self, range: Range, mut part: &[u8]) {
        if Epoch::read(&mut part).is_ok_and(|epoch| epoch >= self.epoch)
            && let Some(copy) = self.copies.get_mut(range)
        {
            let keys = &mut copy
                .unsaved
                .get_or_insert_with(|| Invalidations::after(copy.seq))
                .keys;
            KeyChange::decode_all(part).for_each(|change| self.merges.insert(keys, change));
            self.limit_tracking();
        }
    }

    /// Logs a swap of databases, as a write of this core's first range.
    pub fn log_swap(&mut self, databases: [u8; 2], now: Time) {
        for (range, database) in Range::all().flat_map(|range| databases.map(|one| (range, one))) {
            self.track(range, KeyChange::new(Scope::Swap, database, &[]), true);
        }
        let first = self.primary_ranges.iter().next();
        if let Some(range) = first {
            let earlier = self.merges.last_swap.map_or(0, |(_, bits)| bits);
            // So WAIT, a hand-over and a failover count the swap.
            self.log_nothing(range, now);
            self.merges.last_swap = self
                .last_write(range)
                .zip(Some(earlier | 1 << databases[0] | 1 << databases[1]));
        }
    }

    /// If a successor may lack the last swap, that concerns all ranges. It may lack writes of those in `opened`.
    fn add_unsaved_swap(&mut self, opened: &RangeSet) {
        let is_unsaved = |(swap, _): &(Write, u32)| {
            let copy = self
                .copies
                .get(swap.range)
                .filter(|copy| opened.contains(swap.range) && copy.term == swap.term);
            copy.and_then(|copy| copy.unsaved.as_ref())
                .is_some_and(|unsaved| unsaved.after < swap.seq)
        };
        let Some((_, bits)) = self.merges.last_swap.filter(is_unsaved) else {
            return;
        };
        for copy in self.copies.iter_mut().filter(|copy| copy.is_primary()) {
            let unsaved = copy
                .unsaved
                .get_or_insert_with(|| Invalidations::after(copy.seq));
            for database in (0..32).filter(|database| bits >> database & 1 == 1) {
                unsaved
                    .keys
                    .insert(KeyChange::new(Scope::Swap, database, &[]).of_cached_values());
            }
        }
    }

    /// The last write that each possible successor has, and a place in the log before all later ones. Any other
    /// successor has a gap, and gets this whole copy.
    fn last_saved(&self, range: Range, next: &Topology) -> (Seq, LogOffset) {
        let place = self.copies.place(range).expect("it is at home here");
        let copy = self.copies.at(place);
        let is_heir_known = next.branch().is_none() && next.epoch() <= self.epoch.next();
        let heirs = self
            .senders
            .iter()
            .filter(|one| !is_heir_known || one.core().node == next.copies(range).primary);
        // A former primary has all writes up to the end of its own term.
        let inherited_from = |node| {
            let mut pairs = copy.history.forks().windows(2);
            let last = pairs.rfind(|pair| pair[0].primary_term.primary == node);
            last.map_or(Seq(0), |pair| pair[1].start)
        };
        heirs
            .filter_map(|one| {
                let node = one.core().node;
                let is_replica = copy.replicas.contains(&node);
                let (seq, offset) = one.of_place(place)?.last_saved(is_replica)?;
                Some((seq.max(inherited_from(node)), offset))
            })
            .fold((copy.seq, self.log.head()), |least, (seq, offset)| {
                (least.0.min(seq.max(copy.saved_until)), least.1.min(offset))
            })
    }

    fn read_invalidations(
        &mut self,
        ranges: &RangeSet,
        mut cursor: LogOffset,
        store: &dyn MergeStore,
    ) {
        while let Some((entry, next)) = self.log.at(cursor) {
            if ranges.contains(entry.range)
                && self.log.invalidates(cursor)
                && let Some(copy) = self
                    .copies
                    .get_mut(entry.range)
                    .filter(|copy| cursor >= copy.log_start)
                && let Some(unsaved) = copy.unsaved.as_mut().filter(|one| entry.seq > one.after)
            {
                let change = match entry.kind {
                    LogKind::Flushed(None) => KeyChange::new(Scope::All, 0, &[]),
                    LogKind::Flushed(Some(label)) => {
                        KeyChange::new(Scope::Database, store.database_of(label), &[])
                    }
                    LogKind::Swept(record) => {
                        swept_change(record, store).expect("it was encoded here")
                    }
                    LogKind::Changed(name) | LogKind::Deleted(name) | LogKind::Edited(name, ..) => {
                        let (database, key) = store.resolve(entry.range, name);
                        KeyChange::new(Scope::Key, database, key)
                    }
                };
                unsaved.keys.insert(change.of_cached_values());
            }
            cursor = next;
        }
    }
}
