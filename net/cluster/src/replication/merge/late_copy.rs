//! What a primary takes from a late copy: the items that clients have not changed since the gap.

use std::collections::HashSet;
use std::hash::BuildHasher;

use super::MergeStore;
use super::accepted::{Accepted, Knowledge};
use super::changed_keys::{KeyChange, Reach, Scope};
use super::dropping::is_cached;
use super::gaps::{Gap, GapHead, Gaps, Point};
use super::item_reader::{LANE, ends_item};
use super::message::{LateCopy, Reply, Step};
use crate::replication::source::Stages;
use crate::replication::{
    Entry, EntryKind, ItemHead, Replication, ReplicationError, Stamp, decode_entry,
};
use crate::{Bug, Range, Time};

/// Why an item is not stored.
enum Refusal {
    /// Clients have deleted or replaced it.
    Outdated,
    /// It may have something that the range lacks, such as the other jobs of a queue.
    Unmerged,
    NoRoom,
}

/// No wait would make room for a string above the limit.
fn require_fit(value_bytes: usize, store: &dyn MergeStore) -> Result<(), Refusal> {
    (value_bytes <= store.value_bytes_max())
        .then_some(())
        .ok_or(Refusal::Unmerged)
}

/// Whether a value that was begun anew may take its place. A queue or a protected hash would lose its older elements.
fn is_replaceable(range: Range, name: &[u8], store: &dyn MergeStore) -> bool {
    is_cached(range, name, store) == Some(true)
        || store
            .head(range, name)
            .is_some_and(|head| head.elements_count == 0)
}

/// Whether the primary's value may have elements that a late copy never had.
fn loses_elements(accepted: &Accepted, name: &[u8], store: &dyn MergeStore) -> bool {
    store.head(accepted.range, name).is_some()
        && !is_replaceable(accepted.range, name, store)
        && !matches!(accepted.knowledge_of(name, store), Knowledge::Full)
}

impl Replication {
    fn gaps_since(&self, range: Range, point: Point) -> &[Gap] {
        self.copies
            .get(range)
            .map_or(&[], |copy| copy.gaps.since(point))
    }

    fn set_gap_head(&mut self, range: Range, until: crate::Term, head: GapHead) {
        self.copies
            .get_mut(range)
            .expect("it is at home here")
            .gaps
            .set_head(until, head);
        self.announce_gaps(range);
    }

    /// `None` if the copy has no write that the range may lack.
    pub(super) fn accept(&mut self, range: Range, copy: LateCopy) -> Option<Accepted> {
        let gaps = self.gaps_since(range, copy.point);
        let &Gap { until, head, .. } = gaps.first().filter(|_| !Bug::IgnoresLateCopies.is_on())?;
        // Behind a later gap with a complete copy, all newer values are among the changed keys.
        let is_newest = head.newest <= copy.point
            && gaps[1..]
                .iter()
                .all(|gap| gap.head.newest <= gap.head.after.max(copy.point));
        let earlier = self
            .copies
            .get(range)?
            .gaps
            .iter()
            .filter(|gap| gap.until < until);
        let shared_gaps = earlier.map(|gap| (gap.until, gap.head.newest)).collect();
        let needs_sweep = is_newest && copy.is_complete && head.newest > Point::default();
        self.set_gap_head(
            range,
            until,
            GapHead {
                newest: head.newest.max(copy.point),
                ..head
            },
        );
        Some(Accepted {
            range,
            copy,
            gaps: Gaps::default(),
            shared_gaps,
            is_newest,
            head,
            sent: needs_sweep.then(HashSet::new),
            stages: Stages::default(),
            staged_key: None,
            recency: None,
            has_skipped: false,
        })
    }

    /// Deletes the keys from before the gap that the copy has not sent. The cursor begins and ends as 0.
    pub(super) fn sweep(
        &mut self,
        accepted: &Accepted,
        cursor: u64,
        store: &mut dyn MergeStore,
        now: Time,
    ) -> u64 {
        let (range, gaps) = (
            accepted.range,
            self.gaps_since(accepted.range, accepted.copy.point),
        );
        // The gaps can't tell whether clients have written a key of such a database.
        let is_inexact = |database| {
            gaps.iter().flat_map(|gap| gap.changed.wide()).any(|one| {
                one.scope == Scope::Unknown || (one.scope, one.database) == (Scope::Swap, database)
            })
        };
        let Some(sent) = accepted.sent.as_ref().filter(|_| !gaps.is_empty()) else {
            return 0;
        };
        let (mut names, next) = store.names_from(range, cursor);
        let mut unmerged_count = 0;
        names.retain(|name| {
            let (database, key) = store.resolve(range, name);
            if is_inexact(database) {
                // A living node may have confirmed its invalidation.
                return !accepted.copy.is_restored && is_cached(range, name, store) == Some(true);
            }
            let change = KeyChange::new(Scope::Key, database, key);
            !sent.contains(&sent.hasher().hash_one((database, key)))
                && !gaps.iter().any(|gap| gap.changed.contains(change))
                && match accepted.knowledge_of(name, store) {
                    Knowledge::Full => true,
                    Knowledge::Changed if is_replaceable(range, name, store) => true,
                    Knowledge::Changed | Knowledge::PerhapsDeleted => {
                        unmerged_count += u64::from(accepted.copy.is_live);
                        accepted.copy.is_live
                    }
                    Knowledge::Unknown | Knowledge::Unchanged => false,
                }
        });
        self.counts.unmerged_keys += unmerged_count;
        for name in names {
            self.pin_if_sending(&name, store);
            store.delete(range, &name);
            self.begin_command();
            self.log_deletion(range, &name, now);
        }
        next
    }

    pub(super) fn store_items(
        &mut self,
        accepted: &mut Accepted,
        mut entries: &[u8],
        store: &mut dyn MergeStore,
        now: Time,
    ) -> Result<Reply, ReplicationError> {
        let mut reply = Reply::from(Step::Next);
        while !entries.is_empty() && reply.step == Step::Next {
            decode_entry(&mut entries, &mut |entry: &Entry<'_>| {
                match self.store_entry(accepted, entry.kind, store, now) {
                    Ok(()) | Err(Refusal::Outdated) => {}
                    Err(Refusal::Unmerged) => reply.unmerged_count += 1,
                    Err(Refusal::NoRoom) if accepted.may_skip() => {
                        (reply.step, accepted.has_skipped) = (Step::Skip, true);
                    }
                    Err(Refusal::NoRoom) => reply.step = Step::NoRoom,
                }
                reply.settled_count += u32::from(reply.step == Step::Next && ends_item(entry.kind));
            })?;
        }
        Ok(reply)
    }

    fn store_entry(
        &mut self,
        accepted: &mut Accepted,
        entry: EntryKind<'_>,
        store: &mut dyn MergeStore,
        now: Time,
    ) -> Result<(), Refusal> {
        let (range, recency) = (accepted.range, accepted.recency.take());
        let stamp = self.last_write(range).map(|last| Stamp {
            term: last.term,
            seq: last.seq.next(),
        });
        if let EntryKind::Set {
            key: [database, _, key @ ..],
            ..
        }
        | EntryKind::ValueBegin {
            key: [database, _, key @ ..],
            ..
        }
        | EntryKind::Touch {
            key: [database, _, key @ ..],
        } = entry
            && let Some(sent) = &mut accepted.sent
        {
            sent.insert(sent.hasher().hash_one((*database, key)));
        }
        let (name, is_lost) = match entry {
            EntryKind::Set {
                key,
                value,
                ttl_ms,
                attributes,
                ..
            } => {
                let name = self.admit(accepted, key, ttl_ms, store)?;
                require_fit(value.iter().map(|part| part.len()).sum(), store)?;
                self.prepare_to_replace(accepted, &name, store);
                let is_lost = !store.set(range, &name, value, ttl_ms, stamp, attributes)
                    && !store.may_evict(range, &name, ttl_ms);
                (name, is_lost)
            }
            EntryKind::ValueBegin { key, head, .. } => {
                accepted.free(store);
                accepted.staged_key = None;
                let name = self.admit(accepted, key, head.ttl_ms, store)?;
                require_fit(head.value_bytes, store)?;
                accepted.stages.begin(LANE, range, &name, head, store, now);
                accepted.staged_key = Some(key.into());
                return Ok(());
            }
            EntryKind::ValuePart { bytes, .. } => {
                return accepted
                    .stages
                    .push(LANE, bytes, store)
                    .or(Err(Refusal::Outdated));
            }
            EntryKind::ValueEnd {
                head: Some(head),
                attributes,
                ..
            } => {
                // A client may have written the key while the parts came.
                let key = accepted.staged_key.take().ok_or(Refusal::Outdated)?;
                self.prepare_to_replace(
                    accepted,
                    &self.admit(accepted, &key, head.ttl_ms, store)?,
                    store,
                );
                let head = Some(ItemHead { stamp, ..head });
                let ended = accepted
                    .stages
                    .end(LANE, range, (head, attributes), store, now)
                    .or(Err(Refusal::Outdated))?;
                (ended.key, ended.is_lost)
            }
            EntryKind::Recency(next) => {
                accepted.recency = Some(next);
                return Ok(());
            }
            _ => return Ok(()),
        };
        if is_lost {
            store.delete(range, &name);
        }
        if let Some(recency) = recency {
            store.backdate_own(range, &name, recency);
        }
        self.begin_command();
        self.spare_other_copies();
        self.log_change(range, &name, now);
        self.counts.merged_keys += u64::from(!is_lost);
        if is_lost {
            self.counts.refused_merges += 1;
            Err(Refusal::NoRoom)
        } else {
            Ok(())
        }
    }

    /// If that loses something, this node keeps its own snapshot's file.
    fn prepare_to_replace(&mut self, accepted: &Accepted, name: &[u8], store: &mut dyn MergeStore) {
        self.counts.unmerged_keys += u64::from(loses_elements(accepted, name, store));
        self.pin_if_sending(name, store);
    }

    /// The name under which an item may be stored.
    fn admit(
        &self,
        accepted: &Accepted,
        sent_key: &[u8],
        ttl_ms: Option<u64>,
        store: &dyn MergeStore,
    ) -> Result<Box<[u8]>, Refusal> {
        let (range, gaps) = (
            accepted.range,
            self.gaps_since(accepted.range, accepted.copy.point),
        );
        let (&[database, is_value], key) = sent_key.split_first_chunk().ok_or(Refusal::Outdated)?;
        let name = store
            .name_of(database, key)
            .filter(|_| Range::of(key) == range && (self.is_whole || database == 0))
            .ok_or(Refusal::Unmerged)?;
        let may_evict = store.may_evict(range, &name, ttl_ms);
        let (is_cached, change) = (
            may_evict && is_value == 1,
            KeyChange::new(Scope::Key, database, key),
        );
        let sets = || gaps.iter().map(|gap| &gap.changed);
        let wide = || {
            sets().flat_map(|set| set.wide()).filter(|wide| {
                (is_cached || wide.reach == Reach::Everything)
                    && wide.includes((database, key), store)
            })
        };
        let is_flushed = wide().any(|one| one.scope != Scope::Swap);
        let is_written = wide().next().is_some() || sets().any(|set| set.contains(change));

        // Whoever deletes a queue may have meant only the jobs that were there.
        let is_deleted = is_value == 1
            && sets().any(|set| set.contains(KeyChange::new(Scope::Deletion, database, key)));
        if is_flushed
            || is_deleted
            || is_cached
                && (is_written || sets().any(|set| set.contains(change.of_cached_values())))
        {
            return Err(Refusal::Outdated);
        }
        let (exists, is_unknown) = (
            store.head(range, &name).is_some(),
            sets().any(|set| set.is_overflowed()),
        );
        let is_overdue = gaps
            .first()
            .is_none_or(|gap| accepted.copy.overdue_ms > gap.head.age_ms);
        let may_be_deleted = sets().any(|set| set.may_have_deletion(database, key));
        if is_written
            || may_be_deleted
            || is_unknown && exists
            || may_evict && (is_unknown || is_overdue)
        {
            Err(Refusal::Unmerged)
        } else if !exists {
            Ok(name.into())
        } else if !accepted.is_newest {
            Err(Refusal::Outdated)
        } else {
            match accepted.knowledge_of(&name, store) {
                Knowledge::Unchanged => Err(Refusal::Outdated),
                _ if !accepted.copy.is_live && loses_elements(accepted, &name, store) => {
                    Err(Refusal::Unmerged)
                }
                _ => Ok(name.into()),
            }
        }
    }

    /// All items of a copy have come, so older copies are of no use, unless they fill its own gaps.
    pub(super) fn narrow_gap(
        &mut self,
        Accepted {
            range, copy, gaps, ..
        }: &Accepted,
    ) {
        let first = self.gaps_since(*range, copy.point).first();
        let Some(&Gap { until, head, .. }) = first.filter(|_| copy.is_complete) else {
            return;
        };
        let own = &mut self
            .copies
            .get_mut(*range)
            .expect("it is at home here")
            .gaps;
        own.inherit(gaps, head.after, until);
        self.merges.tracked_bytes += gaps.heap_bytes();
        self.merges.is_tracking |= !gaps.is_empty();
        self.set_gap_head(
            *range,
            until,
            GapHead {
                after: copy.point,
                ..head
            },
        );
    }
}
