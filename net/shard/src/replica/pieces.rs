//! Collections on their way to a follower: cut into pieces here, and put together out of sight there.
//!
//! ```text
//! piece:  length u32 | the changes that add some elements
//! ```

use std::sync::Arc;

use fulmar_cluster::replication::limits::{EFFECT_BYTES_MAX, ELEMENT_COST_BYTES};
use fulmar_cluster::replication::{Elements, Piece};
use fulmar_engine::{Cache, Collection, Direction, Draft, Editor};

use super::changes::{ChangesEncoder, ElementChange, ElementChanges};
use crate::{Budget, Charge};

const LENGTH_BYTES: usize = 4;
/// The cursor behind the last element of anything but a list.
const END: u64 = u64::MAX;
/// A digest has the elements of a collection with at most this many, and so many bytes of each name and value.
const SAMPLED_ELEMENTS_MAX: usize = 256;
const SAMPLED_BYTES_MAX: usize = 256;

/// A collection as replication reads it.
pub(super) struct Source<'a> {
    pub(super) collection: Collection<'a>,
    pub(super) budget: Option<&'a Arc<Budget>>,
}

/// Bytes that count as memory of the node.
struct Charged(
    Vec<u8>,
    #[expect(dead_code, reason = "it is kept until the drop")] Option<Charge>,
);

impl AsRef<[u8]> for Charged {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

/// Appends the changes that add about `bytes_max` of a collection's elements, from a cursor on. Returns their number
/// and the next cursor; `None` if there are no more.
pub(crate) fn encode_elements(
    collection: &Collection<'_>,
    (cursor, bytes_max): (u64, usize),
    out: &mut Vec<u8>,
) -> Option<(usize, u64)> {
    let mut changes = ChangesEncoder(out);
    let (first, mut count) = (usize::try_from(cursor).ok().filter(|_| cursor != END)?, 0);
    changes.collection(collection.kind());
    let next = collection.scan(cursor, &mut |element| {
        changes.element(ElementChange::adding(
            collection.kind(),
            first + count,
            element,
        ));
        count += 1;
        changes.0.len() + count * ELEMENT_COST_BYTES < bytes_max
    });
    let end = if collection.kind().is_list() {
        cursor + count as u64
    } else {
        END
    };
    (count > 0).then(|| (count, next.unwrap_or(end)))
}

/// A score and a name.
pub(crate) type Member = (f64, Vec<u8>);

/// The same for a sorted set in its own order, from a member on. That order fills the leaves of a new tree completely.
/// Returns the next member.
pub(crate) fn encode_members(
    collection: &Collection<'_>,
    (first, bytes_max): (Option<Member>, usize),
    out: &mut Vec<u8>,
) -> Option<Member> {
    let start = first.map_or(0, |(score, name)| {
        collection.count_while(&|one| one.is_before(score, &name))
    });
    let (mut changes, mut next) = (ChangesEncoder(out), None);
    changes.collection(collection.kind());
    collection.visit(start..collection.len(), Direction::Forward, |element| {
        match changes.0.len() < bytes_max {
            true => changes.element(ElementChange::Put(
                element.name,
                element.value,
                element.deadline,
            )),
            false => next = Some((element.score(), element.name.bytes().into_owned())),
        }
        next.is_none()
    });
    next
}

impl Elements for Source<'_> {
    fn bytes_count(&self) -> usize {
        self.collection.bytes_of(0..self.collection.len())
    }

    fn piece(&self, cursor: u64, bytes_max: usize) -> Option<Piece> {
        let mut bytes = vec![0; LENGTH_BYTES];
        let (elements_count, next) =
            encode_elements(&self.collection, (cursor, bytes_max), &mut bytes)?;
        let length = u32::try_from(bytes.len() - LENGTH_BYTES).expect("a few elements");
        bytes[..LENGTH_BYTES].copy_from_slice(&length.to_le_bytes());
        let charge = self.budget.map(|budget| budget.charge(bytes.len()));
        Some(Piece {
            bytes: Box::new(Charged(bytes, charge)),
            elements_count,
            next,
        })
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

/// Where the cursor of a collection that is being sent stands after an effect on it.
pub(crate) fn cursor_after(changes: &[u8], cursor: u64) -> u64 {
    let of_list = ElementChanges::new(changes).filter(|one| one.kind.is_list());
    let moved = of_list.zip(usize::try_from(cursor).ok());
    moved.map_or(cursor, |(changes, len)| changes.prefix_after(len) as u64)
}

/// A collection that is arriving.
pub(crate) struct Arriving {
    /// `None` until the first changes tell its type.
    draft: Option<Draft>,
    /// The beginning of a piece.
    partial: Vec<u8>,
    /// The effects that came behind that beginning. They are later than all of the piece.
    deferred: Vec<Vec<u8>>,
    deferred_bytes: usize,
    charge: Option<Charge>,
}

impl Arriving {
    pub(super) fn new(budget: Option<&Arc<Budget>>) -> Self {
        Self {
            draft: None,
            partial: Vec::new(),
            deferred: Vec::new(),
            deferred_bytes: 0,
            charge: budget.map(|budget| budget.charge(0)),
        }
    }

    /// Takes the next bytes of a piece; false if they are wrong, or there is no room.
    pub(super) fn push(&mut self, cache: &mut Cache, bytes: &[u8]) -> bool {
        self.partial.extend_from_slice(bytes);
        let length =
            (self.partial.first_chunk()).map(|&length| u32::from_le_bytes(length) as usize);
        if length.is_none_or(|length| self.partial.len() < LENGTH_BYTES + length) {
            return self.account();
        }
        let (piece, deferred) = (
            std::mem::take(&mut self.partial),
            std::mem::take(&mut self.deferred),
        );
        self.deferred_bytes = 0;
        self.apply(cache, &piece[LENGTH_BYTES..], |all, editor| {
            all.apply(editor)
        }) && deferred.iter().all(|changes| self.edit(cache, changes))
            && self.account()
    }

    /// Takes an effect; fails like `push`.
    pub(super) fn edit(&mut self, cache: &mut Cache, changes: &[u8]) -> bool {
        // The last head has the deadline.
        if ElementChanges::new(changes).is_none() {
            return true;
        }
        if self.partial.is_empty() {
            return self.apply(cache, changes, |all, editor| all.apply_to_part(editor));
        }
        self.deferred.push(changes.to_vec());
        self.deferred_bytes += changes.len() + size_of::<Vec<u8>>();
        self.account()
    }

    fn apply(
        &mut self,
        cache: &mut Cache,
        changes: &[u8],
        apply: impl FnOnce(ElementChanges<'_>, &mut Editor<'_>) -> bool,
    ) -> bool {
        ElementChanges::new(changes).is_some_and(|changes| {
            let draft = (self.draft).get_or_insert_with(|| cache.draft_begin(changes.kind));
            (cache.draft_editor(draft)).is_some_and(|mut editor| apply(changes, &mut editor))
        })
    }

    /// False if too many effects wait.
    fn account(&mut self) -> bool {
        let bytes = self.partial.len() + self.deferred_bytes;
        self.charge.iter_mut().for_each(|charge| charge.set(bytes));
        self.deferred_bytes <= 2 * EFFECT_BYTES_MAX
    }

    /// The collection, if it has this many elements. Otherwise it is freed.
    pub(super) fn end(self, cache: &mut Cache, elements_count: Option<usize>) -> Option<Draft> {
        let mut draft = self.draft?;
        let len = cache.draft_editor(&mut draft).map(|one| one.view().len());
        if len.is_some() && len == elements_count && self.partial.is_empty() {
            return Some(draft);
        }
        cache.draft_free(draft);
        None
    }
}
