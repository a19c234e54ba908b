//! Cuts a value into pieces. A string's piece is some of its bytes; a collection's is the edits that add some elements.

use fulmar_cluster::replication::limits::ELEMENT_COST_BYTES;
use fulmar_engine::{Collection, CollectionType, Direction, Item};

use crate::change::effect::{ChangesEncoder, ElementChange, ElementChanges};

/// The position behind the last element of anything but a list.
const END: u64 = u64::MAX;
/// A string is copied this many times faster than elements are encoded.
const STRING_FACTOR: usize = 4;

/// Where the next piece of a value begins.
#[derive(Default)]
pub(crate) struct ValueCursor {
    /// An offset in a string, a rank in a list, or else a cursor of [`Collection::scan`].
    pub(crate) position: u64,
    /// The score and the name at which a sorted set goes on.
    member: Option<(f64, Vec<u8>)>,
}

impl ValueCursor {
    pub(crate) fn at(position: u64) -> Self {
        Self {
            position,
            member: None,
        }
    }

    /// Keeps its place in a list that has had these edits.
    pub(crate) fn follow(&mut self, edits: &[u8]) {
        if let Some(changes) = ElementChanges::new(edits).filter(|one| one.kind.is_list())
            && let Ok(len) = usize::try_from(self.position)
        {
            self.position = changes.prefix_after(len) as u64;
        }
    }

    /// The next piece, of about `bytes_max` if it has elements, and whether another follows. The last may add nothing.
    #[inline]
    pub(crate) fn next_piece<'a>(
        &mut self,
        item: &Item<'a>,
        bytes_max: usize,
        buffer: &'a mut Vec<u8>,
    ) -> (&'a [u8], bool) {
        buffer.clear();
        let Some(collection) = item.collection() else {
            let (value, start) = (
                item.value(),
                usize::try_from(self.position).expect("64 bits"),
            );
            let end = value.len().min(start + STRING_FACTOR * bytes_max);
            let piece = item.plain_slice().unwrap_or_else(|| {
                (value.parts_in(start..end)).for_each(|part| buffer.extend_from_slice(part));
                buffer
            });
            self.position = end as u64;
            return (piece, start + piece.len() < value.len());
        };
        let bytes_max = if collection.is_packed() {
            usize::MAX
        } else {
            bytes_max
        };
        let has_more = self.append_piece(&collection, bytes_max, buffer);
        (buffer, has_more)
    }

    /// Appends a collection's next piece, in the order in which a copy is built fastest. Returns whether another follows.
    pub(super) fn append_piece(
        &mut self,
        collection: &Collection<'_>,
        bytes_max: usize,
        out: &mut Vec<u8>,
    ) -> bool {
        match collection.kind() {
            CollectionType::SortedSet => self.append_by_score(collection, bytes_max, out),
            _ => (1..collection.len()).contains(&self.append_elements(collection, bytes_max, out)),
        }
    }

    /// Appends a piece in an order that needs only `position`. Returns the number of elements, which is 0 at the end.
    pub(crate) fn append_elements(
        &mut self,
        collection: &Collection<'_>,
        bytes_max: usize,
        out: &mut Vec<u8>,
    ) -> usize {
        if self.position == END {
            return 0;
        }
        let (mut changes, kind) = (ChangesEncoder(out), collection.kind());
        let (first, mut count) = (usize::try_from(self.position).expect("64 bits"), 0);
        changes.collection(kind);
        let next = collection.scan(self.position, &mut |element| {
            changes.element(ElementChange::adding(kind, first + count, element));
            count += 1;
            changes.0.len() + count * ELEMENT_COST_BYTES < bytes_max
        });
        let end = if kind.is_list() {
            self.position + count as u64
        } else {
            END
        };
        self.position = next.unwrap_or(end);
        count
    }

    /// This order fills the leaves of a new tree completely. Returns whether members are left.
    fn append_by_score(
        &mut self,
        collection: &Collection<'_>,
        bytes_max: usize,
        out: &mut Vec<u8>,
    ) -> bool {
        let start = self.member.take().map_or(0, |(score, name)| {
            collection.count_while(|one| one.is_before(score, &name))
        });
        let mut changes = ChangesEncoder(out);
        changes.collection(collection.kind());
        collection.visit(start..collection.len(), Direction::Forward, |one| {
            match changes.0.len() < bytes_max {
                true => changes.element(ElementChange::Put(one.name, one.value, one.deadline)),
                false => self.member = Some((one.score(), one.name.bytes().into_owned())),
            }
            self.member.is_none()
        });
        self.member.is_some()
    }
}
