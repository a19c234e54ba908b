//! Large values in the form in which replication carries them. A collection's piece may span several batches.
//!
//! ```text
//! piece:  length u32 | the changes that add some elements
//! ```

use std::sync::Arc;

use fulmar_cluster::replication::limits::EFFECT_BYTES_MAX;
use fulmar_cluster::replication::{Elements, Piece};
use fulmar_engine::{Cache, Collection, Direction};

use crate::change::effect::adding_bytes;
use crate::transfer::{Assembler, ValueCursor};
use crate::{Account, Budget, Buffer};

const LENGTH_BYTES: usize = 4;
/// The length, and the change that tells the type.
const HEADER_BYTES: usize = LENGTH_BYTES + 2;
/// A digest has the elements of a collection with at most this many, and so many bytes of each name and value.
const SAMPLED_ELEMENTS_MAX: usize = 256;
const SAMPLED_BYTES_MAX: usize = 256;

/// A collection as replication reads it.
pub(super) struct Source<'a> {
    pub(super) collection: Collection<'a>,
    pub(super) budget: Option<&'a Arc<Budget>>,
}

impl Elements for Source<'_> {
    fn bytes_count(&self) -> usize {
        self.collection.bytes_of(0..self.collection.len())
    }

    fn piece(&self, cursor: u64, bytes_max: usize) -> Option<Piece> {
        let mut bytes = vec![0; LENGTH_BYTES];
        let mut cursor = ValueCursor::at(cursor);
        let elements_count = cursor.append_elements(&self.collection, bytes_max, &mut bytes);
        if elements_count == 0 {
            return None;
        }
        let length = u32::try_from(bytes.len() - LENGTH_BYTES).expect("a few elements");
        bytes[..LENGTH_BYTES].copy_from_slice(&length.to_le_bytes());
        Some(Piece {
            bytes: Box::new(Buffer::new(bytes, Account::Replication, self.budget)),
            elements_count,
            next: cursor.position,
        })
    }

    fn skip(&self, cursor: &mut Option<u64>, bytes_min: usize) -> usize {
        let mut bytes_count = HEADER_BYTES;
        if let Some(position) = cursor.filter(|_| bytes_count < bytes_min) {
            *cursor = self.collection.scan(position, &mut |element| {
                bytes_count += adding_bytes(element);
                bytes_count < bytes_min
            });
        }
        bytes_count
    }

    fn sample(&self, visit: &mut dyn FnMut(&[u8])) {
        let (kind, len) = (self.collection.kind(), self.collection.len());
        visit(&[kind as u8]);
        let (ranks, mut record) = (
            0..if len <= SAMPLED_ELEMENTS_MAX { len } else { 0 },
            Vec::new(),
        );
        let mut rank = 0_u32;
        self.collection.visit(ranks, Direction::Forward, |element| {
            record.clear();
            record.extend(rank.to_le_bytes());
            record.extend(element.deadline.to_bytes());
            for text in [element.name, element.value] {
                record.extend((text.len() as u64).to_le_bytes());
                record.extend(text.parts().flatten().take(SAMPLED_BYTES_MAX));
            }
            visit(&record);
            rank += u32::from(kind.is_list());
            true
        });
    }
}

/// A value that is arriving from its primary.
pub(crate) struct Arriving {
    pub(super) assembler: Assembler,
    /// The beginning of a piece.
    partial: Buffer,
    /// The effects that came behind that beginning. They are later than all of the piece. Each follows its length.
    deferred: Buffer,
}

impl Arriving {
    pub(super) fn new(assembler: Assembler, budget: Option<&Arc<Budget>>) -> Self {
        Self {
            assembler,
            partial: Buffer::new(Vec::new(), Account::Replication, budget),
            deferred: Buffer::new(Vec::new(), Account::Replication, budget),
        }
    }

    /// Takes the next bytes of a piece; false if they are wrong, or there is no room.
    pub(super) fn push(&mut self, cache: &mut Cache, bytes: &[u8]) -> bool {
        if let Assembler::String(_) = self.assembler {
            return self.assembler.push(bytes, cache);
        }
        self.partial.extend_from_slice(bytes);
        let length =
            (self.partial.first_chunk()).map(|&length| u32::from_le_bytes(length) as usize);
        if length.is_none_or(|length| self.partial.len() < LENGTH_BYTES + length) {
            return true;
        }
        let (piece, deferred) = (self.partial.take(), self.deferred.take());
        let mut rest = &deferred[..];
        let mut effects = std::iter::from_fn(|| {
            let length =
                usize::from_le_bytes(rest.split_off(..size_of::<usize>())?.try_into().ok()?);
            rest.split_off(..length)
        });
        self.assembler.push(&piece[LENGTH_BYTES..], cache)
            && effects.all(|changes| self.edit(cache, changes))
    }

    /// Takes an effect; fails like `push`, or if too many effects wait.
    pub(super) fn edit(&mut self, cache: &mut Cache, changes: &[u8]) -> bool {
        if self.partial.is_empty() {
            return self.assembler.edit(changes, cache);
        }
        self.deferred
            .extend_from_slice(&changes.len().to_le_bytes());
        self.deferred.extend_from_slice(changes);
        self.deferred.len() <= 2 * EFFECT_BYTES_MAX
    }

    /// Whether all pieces of a value with this many elements have come.
    pub(super) fn is_whole(&mut self, elements_count: usize, cache: &mut Cache) -> bool {
        self.partial.is_empty() && self.assembler.elements_count(cache) == Some(elements_count)
    }
}
