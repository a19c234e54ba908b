//! The copies in a snapshot.
//!
//! ```text
//! copy:  range u16 | seq u64 | head u64 | history
//! gaps:  FF FF "gaps" | for each part: range u16 | length u32 | part
//! ```
//! Earlier releases stop reading at what is no range. A restored copy is stale, like that of a node that was removed: it follows a
//! primary from where it was, and leads only if no better copy is there.

use super::codec::{decode_history, decode_value, encode_history, encode_value};
use super::copy::{Completeness, RangeCopy, State};
use super::limits::{PART_BYTES_MAX, SAVED_CHANGED_KEYS_BYTES_MAX};
use super::merge::{Forgotten, GapCursor};
use super::{History, Replication};
use crate::message::Field;
use crate::{Range, RangeSet, Seq, Topology};

const GAPS_MARK: &[u8] = b"gaps";

/// How far a copy was when it was saved.
pub struct SavedCopy {
    /// Its range.
    pub range: Range,
    /// Its primaries so far.
    pub history: History,
    /// It has all writes up to this one.
    pub seq: Seq,
    head: Seq,
}

impl SavedCopy {
    /// Reads what [`Replication::encode_copies`] has written.
    pub fn decode_all(mut input: &[u8]) -> impl Iterator<Item = Self> {
        std::iter::from_fn(move || Self::decode(&mut input))
    }

    fn decode(input: &mut &[u8]) -> Option<Self> {
        let range = Range::read(input).ok()?;
        let (seq, head): (Seq, Seq) = Field::read(input).ok()?;
        let history = History::new(&decode_history(input).ok()?);
        Some(Self {
            range,
            history,
            seq,
            head: head.max(seq),
        })
    }
}

impl Replication {
    /// Appends how far its whole copies are.
    pub fn encode_copies(&self, out: &mut Vec<u8>) {
        // A replica that is behind for lack of memory must not stand in for a primary that returns a little later.
        let lacks_room = self.lacks_room();
        let is_behind = |copy: &RangeCopy| {
            !self.is_primary(copy.range) && copy.seq < copy.announced.max(copy.head)
        };
        for copy in self
            .copies
            .iter()
            .filter(|copy| copy.is_restorable() && !(lacks_room && is_behind(copy)))
        {
            copy.range.write(out);
            copy.seq.write(out);
            copy.head.write(out);
            encode_history(copy.history.forks(), out);
        }
        self.encode_gaps(out);
    }

    fn encode_gaps(&self, out: &mut Vec<u8>) {
        let (mut parts, all) = (
            Vec::new(),
            self.copies.iter().filter(|copy| !copy.gaps.is_empty()),
        );
        // The deletions of all ranges go before the writes of any.
        let mut deletions_room = SAVED_CHANGED_KEYS_BYTES_MAX;
        let deletions = self
            .copies
            .iter()
            .map(|copy| copy.gaps.key_bytes(Forgotten::Writes));
        let mut writes_room = deletions_room.saturating_sub(deletions.sum());
        let take =
            |room: &mut usize, bytes| room.checked_sub(bytes).map(|left| *room = left).is_some();
        for copy in all {
            let [all_bytes, deletions_bytes] =
                [Forgotten::Nothing, Forgotten::Writes].map(|without| copy.gaps.key_bytes(without));
            let gaps = if !take(&mut deletions_room, deletions_bytes) {
                &copy.gaps.without(Forgotten::Deletions)
            } else if !take(&mut writes_room, all_bytes - deletions_bytes) {
                &copy.gaps.without(Forgotten::Writes)
            } else {
                &copy.gaps
            };
            let mut cursor = GapCursor::default();
            while let Some(part) = gaps.read(&mut cursor) {
                copy.range.write(&mut parts);
                encode_value(&part, &mut parts);
            }
        }
        if !parts.is_empty() {
            u16::MAX.write(out);
            out.extend(GAPS_MARK.iter().chain(&parts));
        }
    }

    /// Takes those of the encoded copies that are at home here. There must have been no topology yet. `is_final`: this node
    /// has stopped with them.
    pub fn restore_copies(&mut self, mut input: &[u8], is_final: bool) {
        self.is_snapshot_final = is_final;
        while let Some(saved) = SavedCopy::decode(&mut input) {
            if let Some(copy) = self.copies.get_mut(saved.range) {
                copy.restore(saved.history, saved.seq, saved.head);
            }
        }
        let mut parts = input.strip_prefix(GAPS_MARK).unwrap_or_default();
        while let (Ok(range), Ok(part)) = (
            Range::read(&mut parts),
            decode_value(&mut parts, PART_BYTES_MAX),
        ) {
            if self.is_restored(range) {
                self.apply_gap_part(range, part);
            }
        }
    }

    /// Whether the copy of a range is from a snapshot, and may be out of date.
    pub fn is_restored(&self, range: Range) -> bool {
        self.copies.get(range).is_some_and(|copy| copy.is_restored)
    }

    /// Whether a topology makes a copy from the snapshot a primary.
    pub fn promotes_restored(&self, topology: &Topology) -> bool {
        let own = self.own.core.node;
        topology.is_life_of(own, self.own.incarnation)
            && self
                .copies
                .iter()
                .any(|copy| copy.is_restored && topology.copies(copy.range).primary == own)
    }

    /// Notes that the items of some restored copies are gone.
    pub fn forget_restored(&mut self, is_gone: impl Fn(Range) -> bool) {
        let gone = self.copies.iter_mut().filter(|copy| is_gone(copy.range));
        gone.for_each(|copy| copy.set_empty());
    }

    /// Notes that some items of these restored copies were left out, so that any complete copy is better.
    pub fn mark_incomplete(&mut self, ranges: &RangeSet) {
        for copy in self
            .copies
            .iter_mut()
            .filter(|copy| ranges.contains(copy.range))
        {
            copy.completeness = Completeness::Incomplete;
        }
    }

    /// Whether its copy of a range is merged, and only waits for its turn to be filled anew.
    pub fn is_outdated(&self, range: Range) -> bool {
        self.copies
            .get(range)
            .is_some_and(|copy| copy.state == State::Outdated)
    }

    /// The ranges of which it has a complete copy, however old.
    pub fn complete_ranges(&self) -> RangeSet {
        self.copies
            .iter()
            .filter(|copy| copy.is_complete())
            .map(|copy| copy.range)
            .collect()
    }
}
