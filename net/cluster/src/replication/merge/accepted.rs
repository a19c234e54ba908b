//! What a primary remembers of a late copy while its items arrive.

use std::collections::HashSet;

use super::MergeStore;
use super::changed_keys::{Forgotten, KeyChange, Reach, Scope};
use super::dropping::is_cached;
use super::gaps::{Gap, GapHead, Gaps, Point};
use super::item_reader::LANE;
use super::message::LateCopy;
use crate::replication::source::Stages;
use crate::replication::{EncodedRecency, ReplicationError};
use crate::{Range, Term};

/// A late copy that is being merged.
pub(super) struct Accepted {
    pub(super) range: Range,
    pub(super) copy: LateCopy,
    /// The gaps that it has itself.
    pub(super) gaps: Gaps,
    /// Its values are at least as new as any that the range has from before the gap.
    pub(super) is_newest: bool,
    /// The gap as it was before.
    pub(super) head: GapHead,
    /// The ends and newest writes of the range's earlier gaps. A copy with the same gap lacks no more than the range.
    pub(super) shared_gaps: Vec<(Term, Point)>,
    /// The hashes of the names that it has sent, if the range may have keys that its node has deleted.
    pub(super) sent: Option<HashSet<u64>>,
    pub(super) stages: Stages,
    /// That of the next entry.
    pub(super) recency: Option<EncodedRecency>,
    /// The key of the value that is arriving, as it was sent.
    pub(super) staged_key: Option<Box<[u8]>>,
    /// An item had no room, so the merge must begin again after its end.
    pub(super) has_skipped: bool,
}

/// What a late copy knows of a key.
pub(super) enum Knowledge {
    /// It has seen all that the range has from before the gap, or has deleted the key.
    Full,
    /// It went on with less than that itself, and then its clients wrote the key,
    Changed,
    /// or did not,
    Unchanged,
    /// or it has forgotten that,
    Unknown,
    /// but the key may have been removed.
    PerhapsDeleted,
}

impl Accepted {
    /// Whether the merge goes on behind an item without room. That takes a request for each such item, so only a live copy does, until it has once got to its end.
    pub(super) fn may_skip(&self) -> bool {
        self.copy.is_live && !self.copy.is_refused && self.head.newest <= self.copy.point
    }

    pub(super) fn knowledge_of(&self, name: &[u8], store: &dyn MergeStore) -> Knowledge {
        let (database, key) = store.resolve(self.range, name);
        let (key, is_cached) = (
            KeyChange::new(Scope::Key, database, key),
            is_cached(self.range, name, store) == Some(true),
        );
        let lacks_nothing = |own: &&Gap| {
            own.head.after >= self.head.newest
                || self.shared_gaps.contains(&(own.until, own.head.newest))
                || own.until <= self.head.after.term && own.changed.is_overflowed()
        };
        let sets = || {
            self.gaps
                .iter()
                .skip_while(lacks_nothing)
                .map(|own| &own.changed)
        };
        let includes = |wide: KeyChange<'_>| {
            wide.reach == Reach::Everything
                && wide.scope != Scope::Swap
                && wide.includes((key.database, key.text), store)
        };
        let deletion = KeyChange {
            scope: Scope::Deletion,
            ..key
        };
        if sets().next().is_none() || sets().any(|set| set.contains(deletion)) {
            Knowledge::Full
        } else if sets().any(|set| {
            set.contains(key)
                || is_cached && set.contains(key.of_cached_values())
                || set.wide().any(includes)
        }) {
            Knowledge::Changed
        } else if self.copy.is_live && sets().any(|set| set.may_have_deletion(database, key.text)) {
            Knowledge::PerhapsDeleted
        } else if sets().any(|set| set.is_overflowed()) {
            Knowledge::Unknown
        } else {
            Knowledge::Unchanged
        }
    }

    pub(super) fn heap_bytes(&self) -> usize {
        self.gaps.heap_bytes()
            + self
                .sent
                .as_ref()
                .map_or(0, |sent| sent.capacity() * size_of::<u64>())
    }

    pub(super) fn add_gap_part(
        &mut self,
        part: &[u8],
        bytes_max: usize,
    ) -> Result<(), ReplicationError> {
        self.gaps.apply(part)?;
        for what in [Forgotten::Writes, Forgotten::Deletions] {
            if self.gaps.heap_bytes() > bytes_max {
                self.gaps = self.gaps.without(what);
            }
        }
        Ok(())
    }

    pub(super) fn free(&mut self, store: &mut dyn MergeStore) {
        self.stages.abort(LANE, store);
    }
}
