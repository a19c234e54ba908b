//! The size of a range of elements, for which commands reserve memory.
//!
//! A sample could miss a long element, or take it for typical. So inner nodes keep the exact bytes of those that have a stub.

use std::ops::Range;

use super::leaf::Leaf;
use super::read::{Place, Tree};
use super::write::TreeMut;
use crate::collection::{Direction, Element};
use crate::slab::Handle;

impl Leaf {
    /// The bytes of the long elements among these entries.
    pub(super) fn long_bytes_of(&self, indexes: Range<usize>) -> usize {
        let stubs = self.blobs(indexes).map(|(index, _)| self.entry(index));
        stubs.map(|stub| stub.long_bytes()).sum()
    }
}

impl<'a> Tree<'a> {
    /// The bytes of the names and values with these ranks. Deadlines may count too.
    pub(crate) fn bytes_of(self, ranks: Range<usize>) -> usize {
        let (
            Place {
                mut leaf,
                mut index,
            },
            mut left,
            mut sum,
        ) = (self.place_of(ranks.start), ranks.len(), 0);
        loop {
            let entries = self.leaf(leaf);
            let indexes = index..entries.count().min(index + left);
            left -= indexes.len();
            sum += entries.text_bytes_of(indexes.clone()).unwrap_or_else(|| {
                entries
                    .entries(indexes)
                    .map(|entry| entry.element(self.slab).bytes_count())
                    .sum()
            });
            if left == 0 {
                return sum;
            }
            (leaf, index) = (
                self.neighbour(leaf, Direction::Forward)
                    .expect("it has the ranks"),
                0,
            );
        }
    }

    /// The element with this rank, unless it is long.
    pub(crate) fn short_at(self, rank: usize) -> Option<Element<'a>> {
        let Place { leaf, index } = self.place_of(rank);
        let entry = self.leaf(leaf).entry(index);
        (!entry.is_stub).then(|| entry.element(self.slab))
    }

    /// The bytes of the long elements with these ranks.
    pub(crate) fn long_bytes_of(self, ranks: Range<usize>) -> usize {
        self.long_bytes_among((self.root, self.len), ranks)
    }

    /// The same under a node that has `total` entries.
    fn long_bytes_among(self, (node, total): (Handle, usize), ranks: Range<usize>) -> usize {
        let Some(inner) = self.inner(node) else {
            return self.leaf(node).long_bytes_of(ranks);
        };
        if inner.long_bytes == 0 || ranks.len() == total {
            return inner.long_bytes;
        }
        let (mut start, mut sum) = (0, 0);
        for slot in 0..inner.count() {
            let count = inner.entries_count(slot..slot + 1);
            let within = |rank: usize| rank.saturating_sub(start).min(count);
            let part = within(ranks.start)..within(ranks.end);
            if !part.is_empty() {
                sum += self.long_bytes_among((inner.child(slot), count), part);
            }
            start += count;
        }
        sum
    }

    pub(super) fn long_bytes_under(self, node: Handle) -> usize {
        match self.inner(node) {
            Some(inner) => inner.long_bytes,
            None => self.leaf(node).long_bytes_of(0..self.leaf(node).count()),
        }
    }
}

impl TreeMut<'_> {
    /// Notes in all ancestors of a node that its long elements have so many bytes more.
    #[inline(never)]
    pub(super) fn count_long_bytes(&mut self, mut node: Handle, bytes: isize) {
        while let parent = self.slab.previous(node)
            && parent != self.item
        {
            let sum = &mut self.inner(parent).long_bytes;
            *sum = sum.wrapping_add_signed(bytes);
            node = parent;
        }
    }

    /// Notes that a child belongs to another inner node now.
    pub(super) fn move_long_bytes(&mut self, child: Handle, from: Handle, to: Handle) {
        if self.inner(from).long_bytes > 0 {
            let bytes = self.read().long_bytes_under(child);
            self.inner(from).long_bytes -= bytes;
            self.inner(to).long_bytes += bytes;
        }
    }
}
