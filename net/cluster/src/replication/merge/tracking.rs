//! Records which keys are written while a range has a gap or no quorum, in bounded memory.

use std::cmp::Reverse;

use super::Merges;
use super::changed_keys::{ChangedKeys, Forgotten, KeyChange};
use crate::replication::Replication;
use crate::replication::limits::TRACKING_CHECKED_MS;
use crate::{Range, Time};

/// The memory of a set that still has something to forget.
fn tracked_bytes(set: &ChangedKeys) -> Option<usize> {
    set.is_tracking().then(|| set.heap_bytes())
}

impl Merges {
    /// Adds a change to a set, and counts its memory.
    pub(super) fn insert(&mut self, set: &mut ChangedKeys, change: KeyChange<'_>) {
        let before = set.heap_bytes();
        set.insert(change);
        self.is_tracking |= set.has_single_keys();
        self.tracked_bytes += set.heap_bytes().saturating_sub(before);
    }
}

impl Replication {
    /// Whether [`track`](Self::track) must be called with [`Scope::Key`](super::Scope). It must always be called for the others.
    #[inline]
    pub fn is_tracking(&self) -> bool {
        self.merges.is_tracking
    }

    /// Notes a client's write. If it `invalidates`, other values of its keys are wrong even if it is discarded.
    pub fn track(&mut self, range: Range, change: KeyChange<'_>, invalidates: bool) {
        let Some(copy) = self.copies.get_mut(range).filter(|copy| copy.is_primary()) else {
            return;
        };
        if let Some(unsaved) = copy.unsaved.as_mut().filter(|_| invalidates) {
            self.merges
                .insert(&mut unsaved.keys, change.of_cached_values());
        }
        let has_gap = copy
            .gaps
            .changed_mut()
            .next_back()
            .map(|set| self.merges.insert(set, change))
            .is_some();
        if has_gap || invalidates && copy.unsaved.is_some() {
            self.announce_gaps(range);
        }
        self.limit_tracking();
    }

    /// Takes a part of a range's gaps, from its primary or a snapshot.
    #[cold]
    #[inline(never)]
    pub(in crate::replication) fn apply_gap_part(&mut self, range: Range, part: &[u8]) {
        if let Some(Ok(bytes)) = self.copies.get_mut(range).map(|copy| copy.gaps.apply(part)) {
            self.merges.tracked_bytes += bytes;
            self.merges.is_tracking = true;
            self.limit_tracking();
        }
    }

    pub(in crate::replication) fn announce_gaps(&mut self, range: Range) {
        self.senders
            .iter_mut()
            .for_each(|sender| sender.note_gap_news(range));
    }

    pub(in crate::replication) fn limit_tracking(&mut self) {
        let bytes_max = self.limits.changed_keys_bytes_max;
        self.forget_changed_keys(Forgotten::Deletions, bytes_max);
    }

    /// Forgets changed keys, up to `most`, while they take more than `bytes_max`. Those of gaps go first, which costs only keys
    /// that are missing anyway.
    pub fn forget_changed_keys(&mut self, most: Forgotten, bytes_max: usize) {
        if self.merges.tracked_bytes <= bytes_max {
            return;
        }
        self.count_tracking();
        let (mut of_gaps, mut invalidated) = (Vec::new(), Vec::new());
        for copy in self.copies.iter_mut() {
            of_gaps.extend(copy.gaps.changed_mut());
            let all = copy
                .unsaved
                .as_deref_mut()
                .into_iter()
                .chain(&mut copy.discarded);
            invalidated.extend(all.map(|one| &mut one.keys));
        }
        let mut forget = |sets: &mut [&mut ChangedKeys], what| {
            sets.sort_by_key(|set| Reverse(set.heap_bytes()));
            for set in sets
                .iter_mut()
                .filter(|set| !set.is_empty() && tracked_bytes(set).is_some())
            {
                // With some room to spare, the next writes don't come here again.
                if self.merges.tracked_bytes > bytes_max / 8 * 7 {
                    self.merges.tracked_bytes -= tracked_bytes(set).unwrap_or(0);
                    set.forget(what);
                    self.merges.tracked_bytes += tracked_bytes(set).unwrap_or(0);
                }
            }
        };
        forget(&mut of_gaps, Forgotten::Writes);
        forget(&mut invalidated, Forgotten::Writes);
        forget(&mut of_gaps, most);
        Range::all().for_each(|range| self.announce_gaps(range));
    }

    /// Finds out what is tracked. O(ranges).
    pub(in crate::replication) fn count_tracking(&mut self) {
        let merges = &mut self.merges;
        (merges.is_tracking, merges.tracked_bytes) = (false, 0);
        for copy in self.copies.iter_mut() {
            let invalidated = copy
                .unsaved
                .as_deref()
                .into_iter()
                .chain(&copy.discarded)
                .map(|one| &one.keys);
            let sets = copy.gaps.changed_mut().map(|set| &*set).chain(invalidated);
            for bytes in sets.filter_map(tracked_bytes) {
                merges.is_tracking = true;
                merges.tracked_bytes += bytes;
            }
        }
        merges.checked.take_if(|_| !merges.is_tracking);
    }

    /// Lets the gaps grow older.
    #[cold]
    pub(in crate::replication) fn advance_tracking(&mut self, now: Time) {
        let ms = now.ms_since(*self.merges.checked.get_or_insert(now));
        if ms >= TRACKING_CHECKED_MS {
            self.merges.checked = Some(now);
            self.copies.iter_mut().for_each(|copy| copy.gaps.age(ms));
            self.count_tracking();
            // Followers must hear of it if writes are no longer tracked.
            Range::all().for_each(|range| self.announce_gaps(range));
        }
    }
}
