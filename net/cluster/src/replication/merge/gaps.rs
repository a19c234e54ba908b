//! The writes that a range may lack, because it went on from a copy that was empty, half filled or out of date.
//!
//! ```text
//! ... the writes that it has | after ..... the gap ..... | until: a new term, whose changed keys are tracked ...
//! ```
//! Gaps reach followers and snapshots in *parts*: `until u64 | 0, records` or `until u64 | 1, head, missed nodes`.

use super::changed_keys::{ChangedKeys, Forgotten, KeyChange, RecordCursor, Scope};
use crate::message::{Field, MessageError, structs};
use crate::replication::limits::{GAPS_MAX, TRACKED_DELETIONS_MS, TRACKED_EMPTY_MS, TRACKED_MS};
use crate::topology::CopyList;
use crate::{NodeId, Seq, Term};

/// A place in the order of a range's writes. The default is before all.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::replication) struct Point {
    pub(in crate::replication) term: Term,
    pub(in crate::replication) seq: Seq,
}

/// What a range has from before a gap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct GapHead {
    /// It has all writes up to here,
    pub(super) after: Point,
    /// and some up to here.
    pub(super) newest: Point,
    pub(super) age_ms: u64,
}

structs! {
    Point { term, seq }
    GapHead { after, newest, age_ms }
}

#[derive(Debug)]
pub(super) struct Gap {
    /// The first term behind it.
    pub(super) until: Term,
    pub(super) head: GapHead,
    /// The keys that were written from then on, until the next gap.
    pub(super) changed: ChangedKeys,
    /// The holders that were away when it opened, until they are back.
    missed: CopyList,
}

/// The gaps of one copy, the oldest first.
#[derive(Debug, Default)]
pub(in crate::replication) struct Gaps {
    all: Vec<Gap>,
    /// Counts the changes after which followers need all parts again.
    revision: u32,
    /// Set while the copy is about to take on another history: the last term that both have, and the new primary's gaps so far.
    offered: Option<Box<(Term, Self)>>,
}

/// Which parts were read.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::replication) struct GapCursor {
    revision: u32,
    heads_count: usize,
    records: RecordCursor,
}

impl Gaps {
    pub(in crate::replication) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Whether the newest gap ends behind `term`.
    pub(in crate::replication) fn ends_after(&self, term: Term) -> bool {
        self.all.last().is_some_and(|gap| gap.until > term)
    }

    /// The range goes on from a copy that had come to `point`, if it `is_complete`.
    pub(in crate::replication) fn open(&mut self, point: Point, is_complete: bool, until: Term) {
        let after = if is_complete { point } else { Point::default() };
        self.set_head(
            until,
            GapHead {
                after,
                newest: point,
                age_ms: 0,
            },
        );
    }

    /// Notes who has the writes of the gap that was just opened.
    pub(in crate::replication) fn set_missed(&mut self, until: Term, nodes: CopyList) {
        self.entry(until).missed = nodes;
    }

    /// Those nodes, of the gaps that end behind `term`.
    pub(in crate::replication) fn missed_after(&self, term: Term) -> impl Iterator<Item = &NodeId> {
        self.iter()
            .filter(move |gap| gap.until > term)
            .flat_map(|gap| &gap.missed)
    }

    /// Whether the range went on empty or half filled within the last day, and such a node could still bring its keys back.
    pub(in crate::replication) fn expect_late_node(&self) -> bool {
        self.iter().any(|gap| {
            !gap.missed.is_empty()
                && gap.head.after == Point::default()
                && !gap.changed.wide().any(|change| change.scope == Scope::All)
                && gap.head.age_ms <= TRACKED_EMPTY_MS
                && gap.changed.is_tracking()
        })
    }

    /// These are back. True if one was missed.
    pub(in crate::replication) fn end_missed(&mut self, nodes: &[NodeId]) -> bool {
        let was_missed = self
            .missed_after(Term::default())
            .any(|node| nodes.contains(node));
        self.all
            .iter_mut()
            .for_each(|gap| gap.missed.retain(|node| !nodes.contains(node)));
        self.revision += u32::from(was_missed);
        was_missed
    }

    /// Forgets those of terms that are discarded.
    pub(in crate::replication) fn truncate(&mut self, last: Term) {
        self.all.retain(|gap| gap.until <= last);
        self.revision += 1;
    }

    /// Those behind `last_shared` go once the copy has a new primary's history. If it never gets that far, it still has these gaps.
    pub(in crate::replication) fn expect_history(&mut self, last_shared: Option<Term>) {
        self.offered = last_shared
            .filter(|&last| self.ends_after(last))
            .map(|last| Box::new((last, Self::default())));
    }

    pub(in crate::replication) fn adopt_history(&mut self) {
        if let Some((last_shared, offered)) = self.offered.take().map(|offered| *offered) {
            self.truncate(last_shared);
            for gap in offered.all {
                let own = self.entry(gap.until);
                own.changed.extend(&gap.changed);
                // Unless its head is still to come.
                if gap.head.after.term != gap.until {
                    (own.head, own.missed) = (gap.head, gap.missed);
                }
            }
        }
    }

    pub(super) fn set_head(&mut self, until: Term, head: GapHead) {
        self.entry(until).head = head;
        self.revision += 1;
    }

    /// Adds the gaps of a late copy that has filled the one from `after` to `until`, as far as there is room.
    pub(super) fn inherit(&mut self, late: &Self, after: Point, until: Term) {
        for gap in late.all.iter().rev().filter(|gap| gap.until < until) {
            let is_inside = after.term < gap.until;
            if self.all.iter().any(|own| own.until == gap.until)
                || is_inside && self.all.len() < GAPS_MAX
            {
                let own = self.entry(gap.until);
                own.changed.extend(&gap.changed);
                if is_inside {
                    own.missed.clone_from(&gap.missed);
                    own.head = GapHead {
                        after: gap.head.after.max(after),
                        ..gap.head
                    };
                } else {
                    own.head.newest = own.head.newest.max(gap.head.newest);
                }
            }
        }
        self.revision += 1;
    }

    /// A gap that is new contains nothing until it gets its head.
    fn entry(&mut self, until: Term) -> &mut Gap {
        if !self.all.iter().any(|gap| gap.until == until) {
            if self.all.len() == GAPS_MAX {
                self.all.remove(0);
            }
            let end = Point {
                term: until,
                seq: Seq(0),
            };
            let head = GapHead {
                after: end,
                newest: end,
                age_ms: 0,
            };
            self.all.reserve_exact(1);
            self.all.push(Gap {
                until,
                head,
                changed: ChangedKeys::default(),
                missed: CopyList::new(),
            });
            self.all.sort_by_key(|gap| gap.until);
        }
        self.all
            .iter_mut()
            .find(|gap| gap.until == until)
            .expect("it was added")
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Gap> {
        self.all.iter()
    }

    /// The gap that contains `point`, and all later ones.
    pub(super) fn since(&self, point: Point) -> &[Gap] {
        let contains = |gap: &Gap| gap.head.after < point && point.term < gap.until;
        &self.all[self.all.iter().position(contains).unwrap_or(self.all.len())..]
    }

    /// All sets that take memory. That of the newest gap is the last.
    pub(super) fn changed_mut(&mut self) -> impl DoubleEndedIterator<Item = &mut ChangedKeys> {
        let offered = self.offered.iter_mut().flat_map(|one| &mut one.1.all);
        offered.chain(&mut self.all).map(|gap| &mut gap.changed)
    }

    /// Lets time pass. Once a better copy has become unlikely, the changed keys are no longer worth their memory.
    pub(super) fn age(&mut self, ms: u64) {
        for gap in &mut self.all {
            gap.head.age_ms = gap.head.age_ms.saturating_add(ms);
            let has_base = gap.head.after > Point::default();
            let tracked_ms = if has_base {
                TRACKED_MS
            } else {
                TRACKED_EMPTY_MS
            };
            if gap.head.age_ms > tracked_ms {
                gap.changed.forget(Forgotten::Writes);
            }
            if gap.head.age_ms > TRACKED_DELETIONS_MS && gap.changed.has_single_keys() {
                gap.changed.forget(Forgotten::Deletions);
            }
        }
    }

    /// The next part. A head follows its records, so a follower never takes a changed key for unchanged.
    pub(in crate::replication) fn read(&self, cursor: &mut GapCursor) -> Option<Vec<u8>> {
        if cursor.revision != self.revision {
            *cursor = GapCursor {
                revision: self.revision,
                ..GapCursor::default()
            };
        }
        // Only the newest gap gets more records.
        let gap = self
            .all
            .get(cursor.heads_count)
            .or_else(|| self.all.last())?;
        let records = gap.changed.read(&mut cursor.records);
        if records.is_empty() {
            if cursor.heads_count == self.all.len() {
                return None;
            }
            cursor.heads_count += 1;
            if cursor.heads_count < self.all.len() {
                cursor.records = RecordCursor::default();
            }
        }
        let mut part = Vec::new();
        (gap.until, records.is_empty().then_some(gap.head)).write(&mut part);
        part.extend_from_slice(records);
        if records.is_empty() {
            gap.missed.write(&mut part);
        }
        Some(part)
    }

    /// Takes a part. Returns by how much its memory has grown.
    pub(super) fn apply(&mut self, mut part: &[u8]) -> Result<usize, MessageError> {
        if let Some(offered) = &mut self.offered {
            return offered.1.apply(part);
        }
        let (until, head): (Term, Option<GapHead>) = Field::read(&mut part)?;
        let gap = self.entry(until);
        let before = gap.changed.heap_bytes();
        if let Some(head) = head {
            (gap.head, gap.missed) = (head, Field::read(&mut part).unwrap_or_default());
        }
        KeyChange::decode_all(part).for_each(|change| gap.changed.insert(change));
        Ok(gap.changed.heap_bytes().saturating_sub(before))
    }

    /// The same gaps with fewer keys.
    pub(in crate::replication) fn without(&self, what: Forgotten) -> Self {
        let rest = |gap: &Gap| {
            let loses_keys = |level| gap.changed.key_bytes(level) > gap.changed.key_bytes(what);
            let least = match (
                loses_keys(Forgotten::Writes),
                loses_keys(Forgotten::Nothing),
            ) {
                (true, _) => Forgotten::Deletions,
                (false, true) => Forgotten::Writes,
                (false, false) => Forgotten::Nothing,
            };
            Gap {
                changed: gap.changed.without(least),
                missed: gap.missed.clone(),
                ..*gap
            }
        };
        Self {
            all: self.iter().map(rest).collect(),
            ..Self::default()
        }
    }

    /// The length of the records of single keys that would be left.
    pub(in crate::replication) fn key_bytes(&self, without: Forgotten) -> usize {
        self.iter().map(|gap| gap.changed.key_bytes(without)).sum()
    }

    pub(in crate::replication) fn heap_bytes(&self) -> usize {
        self.all.iter().map(|gap| gap.changed.heap_bytes()).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::{GapCursor, Gaps, KeyChange, Point};
    use crate::replication::Scope;
    use crate::{Epoch, Seq};

    fn at(term: u64, seq: u64) -> Point {
        Point {
            term: Epoch(term),
            seq: Seq(seq),
        }
    }

    #[test]
    fn offered_gaps_count_as_memory_before_they_are_adopted() {
        let (mut primary, mut follower) = (Gaps::default(), Gaps::default());
        let change = KeyChange::new(Scope::Key, 0, b"a");
        primary.open(at(1, 50), true, Epoch(6));
        primary.changed_mut().for_each(|set| set.insert(change));
        follower.open(at(1, 20), true, Epoch(4));
        follower.expect_history(Some(Epoch(1)));
        let mut cursor = GapCursor::default();
        while let Some(part) = primary.read(&mut cursor) {
            follower.apply(&part).expect("it is valid");
        }
        assert!(follower.changed_mut().any(|set| set.contains(change)));
        assert_eq!(follower.since(at(1, 21)).len(), 1);
        follower.adopt_history();
        assert!(follower.since(at(1, 21)).is_empty());
        assert!(follower.since(at(1, 51))[0].changed.contains(change));
    }

    #[test]
    fn a_follower_knows_a_gap_only_together_with_its_changed_keys() {
        let (mut gaps, mut follower, mut cursor) =
            (Gaps::default(), Gaps::default(), GapCursor::default());
        for (point, until, key) in [(at(1, 50), 4, b"a"), (at(4, 70), 9, b"b")] {
            gaps.open(point, true, Epoch(until));
            let change = KeyChange::new(Scope::Key, 0, key);
            gaps.changed_mut()
                .next_back()
                .expect("it is open")
                .insert(change);
            while let Some(part) = gaps.read(&mut cursor) {
                follower.apply(&part).expect("it is valid");
                assert!(
                    follower
                        .since(at(until - 1, 0))
                        .iter()
                        .all(|gap| gap.changed.contains(change))
                );
            }
        }
        let points = [
            at(1, 50),
            at(1, 51),
            at(3, 99),
            at(4, 70),
            at(4, 71),
            at(9, 0),
        ];
        assert_eq!(
            points.map(|point| follower.since(point).len()),
            [0, 2, 2, 0, 1, 0]
        );
    }
}
