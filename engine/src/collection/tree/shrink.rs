//! Removes ranges of a list, and merges nodes that have become small.

use std::ops::Range;

use super::inner::{CHILDREN_MAX, Inner};
use super::leaf::BODY_BYTES;
use super::links::replace_child;
use super::write::TreeMut;
use crate::slab::Handle;

/// Two nodes are merged if they fill at most so many eighths of one, so that it does not split again soon.
const MERGED_EIGHTHS_MAX: usize = 7;

impl TreeMut<'_> {
    /// Removes a list's elements with these ranks. Whole subtrees among them become dead trees, so it takes O(log n).
    pub(crate) fn remove_range(&mut self, ranks: Range<usize>) {
        let tree = self.read();
        if ranks.len() <= 1 {
            return (ranks.into_iter()).for_each(|rank| self.remove(self.read().place_of(rank)));
        }
        // The first one goes last, so that the root keeps a child.
        let (root, others) = (tree.root, ranks.start + 1..ranks.end);
        self.cut(root, others.clone());
        self.count_entries(
            root,
            -i32::try_from(others.len()).expect("lists are shorter"),
        );
        self.lower_root(root);
        if others.start < self.read().len() {
            self.merge_if_small(self.read().place_of(others.start).leaf);
        }
        self.remove(self.read().place_of(ranks.start));
    }

    /// Removes some of the entries under a node, but not all. Returns the bytes of the long ones.
    fn cut(&mut self, node: Handle, ranks: Range<usize>) -> usize {
        let Some(&inner) = self.read().inner(node) else {
            return self.trees.remove_entries(self.slab, node, ranks);
        };
        let (mut end, mut long_bytes) = (inner.entries_count(0..inner.count()), 0);
        for slot in (0..inner.count()).rev() {
            let start = end - inner.entries_count(slot..slot + 1);
            let within = ranks.start.clamp(start, end) - start..ranks.end.clamp(start, end) - start;
            if within.len() == end - start {
                if inner.long_bytes > 0 {
                    long_bytes += self.read().long_bytes_under(inner.child(slot));
                }
                self.inner(node).remove(slot..slot + 1);
                self.trees.bury(self.slab, inner.child(slot));
            } else if !within.is_empty() {
                (self.inner(node)).set_entries_count(slot, end - start - within.len());
                long_bytes += self.cut(inner.child(slot), within);
            }
            end = start;
        }
        self.inner(node).long_bytes -= long_bytes;
        long_bytes
    }

    /// Merges a node that is less than half full into a sibling, or removes it if it is empty.
    #[inline]
    pub(super) fn merge_if_small(&mut self, node: Handle) {
        let (size, size_max) = self.size_of(node);
        if 2 * size < size_max {
            self.merge(node, size);
        }
    }

    #[inline]
    fn size_of(&self, node: Handle) -> (usize, usize) {
        match self.read().inner(node) {
            Some(inner) => (inner.count(), CHILDREN_MAX),
            None => (self.read().leaf(node).used_bytes(), BODY_BYTES),
        }
    }

    fn merge(&mut self, node: Handle, size: usize) {
        let Some((parent, slot)) = self.read().parent(node) else {
            return self.lower_root(node);
        };
        let inner: &Inner = self.slab.node(parent);
        let has_room = |&other: &usize| {
            other < inner.count() && {
                let (other_size, size_max) = self.size_of(inner.child(other));
                8 * (size + other_size) <= MERGED_EIGHTHS_MAX * size_max
            }
        };
        let emptied = match size {
            0 => slot,
            _ => match [slot.wrapping_sub(1), slot + 1].into_iter().find(has_room) {
                Some(other) => self.join(parent, slot.min(other)),
                None => return,
            },
        };
        let child = self.inner(parent).child(emptied);
        self.inner(parent).remove(emptied..emptied + 1);
        self.slab.free(child);
        self.merge_if_small(parent);
    }

    /// Moves the content of the child behind `slot` into that of `slot`, and returns the slot that is empty then.
    fn join(&mut self, parent: Handle, slot: usize) -> usize {
        let inner = self.inner(parent);
        let (left, right) = (inner.child(slot), inner.child(slot + 1));
        let bound = inner.key(slot + 1).expect("it is there");
        match self.read().inner(right).map(Inner::count) {
            Some(count) => {
                self.inner(right).set_key(0, bound);
                self.move_children(right, 0..count, left);
            }
            None => {
                let (at, count) = (self.leaf(left).count(), self.leaf(right).count());
                self.move_entries(right, 0..count, left, at);
            }
        }
        self.recount(parent, slot..slot + 1);
        slot + 1
    }

    /// Replaces a root by its child as long as it has only one.
    fn lower_root(&mut self, mut root: Handle) {
        while let Some(inner) = self.read().inner(root).filter(|inner| inner.count() == 1) {
            let child = inner.child(0);
            replace_child(self.slab, self.item, root, child);
            self.slab.set_previous(child, self.item);
            self.slab.free(root);
            root = child;
        }
    }
}
