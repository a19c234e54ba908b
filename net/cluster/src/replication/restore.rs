//! The copies in a snapshot.
//!
//! ```text
//! copy:  range u16 | seq u64 | head u64 | history
//! ```
//! A restored copy is like that of a node that was removed: it follows a primary from where it was, if that one's log
//! reaches back. It must not become a primary before that, since keys may have been deleted meanwhile. The exception is
//! a cluster that has restarted as a whole.

use super::codec::{decode_history, encode_history};
use super::copy::RangeCopy;
use super::{History, Replication};
use crate::message::Field;
use crate::{Range, Seq};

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
        std::iter::from_fn(move || {
            let range = Range::read(&mut input).ok()?;
            let [seq, head] = [(); 2].map(|()| Seq::read(&mut input).ok());
            let history = History::new(&decode_history(&mut input).ok()?);
            Some(Self {
                range,
                history,
                seq: seq?,
                head: head.max(seq)?,
            })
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
    }

    /// Takes those of the encoded copies that are at home here. There must have been no topology yet.
    pub fn restore_copies(&mut self, input: &[u8]) {
        for SavedCopy {
            range,
            history,
            seq,
            head,
        } in SavedCopy::decode_all(input)
        {
            if let Some(copy) = self.copies.get_mut(range) {
                copy.restore(history, seq, head);
            }
        }
    }

    /// Whether the copy of a range is from a snapshot, and may be out of date.
    pub fn is_restored(&self, range: Range) -> bool {
        self.copies.get(range).is_some_and(|copy| copy.is_restored)
    }

    /// Notes that the items of some restored copies are gone.
    pub fn forget_restored(&mut self, is_gone: impl Fn(Range) -> bool) {
        let gone = self.copies.iter_mut().filter(|copy| is_gone(copy.range));
        gone.for_each(|copy| copy.set_empty());
    }

    /// Notes that no member has newer data than that of snapshots.
    pub fn trust_restored(&mut self) {
        (self.copies.iter_mut()).for_each(|copy| copy.is_restored = false);
    }
}
