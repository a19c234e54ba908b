//! Frees trees in bounded steps, from the leaves up.

use std::ops::Range;

use super::inner::Inner;
use super::leaf::Leaf;
use crate::item::segment_after;
use crate::slab::{Handle, Slab};

/// What the trees of a cache have in common.
#[derive(Default)]
pub(crate) struct Trees {
    /// The roots of trees that no key has any more. Their counts and indexes mean nothing.
    pub(crate) dead: Vec<Handle>,
    /// Nodes that were allocated for the change that is under way.
    pub(crate) spares: Vec<Handle>,
    /// The payload of all blobs.
    pub(crate) blob_bytes: usize,
}

impl Trees {
    pub(super) fn take_spare(&mut self) -> Handle {
        self.spares.pop().expect("they were counted first")
    }

    /// Makes a node the root of a dead tree.
    pub(crate) fn bury(&mut self, slab: &mut Slab, root: Handle) {
        slab.set_previous(root, Handle::NONE);
        slab.pin(root);
        self.dead.push(root);
    }

    /// Frees about `chunks_max` chunks of dead trees, the latest first; false if there are none.
    pub(crate) fn free_dead(&mut self, slab: &mut Slab, chunks_max: usize) -> bool {
        let has_some = !self.dead.is_empty();
        let mut freed = 0;
        while let Some(&root) = self.dead.last().filter(|_| freed < chunks_max) {
            freed += self.free_last(slab, root);
        }
        has_some
    }

    /// Frees the last blob under a root, or the last node if that has none. Returns the number of chunks.
    fn free_last(&mut self, slab: &mut Slab, root: Handle) -> usize {
        let mut node = root;
        while slab.meta(node).node_height() > 0 && slab.node::<Inner>(node).count() > 0 {
            let inner: &Inner = slab.node(node);
            slab.prefetch(inner.child(inner.count().saturating_sub(4)));
            node = inner.child(inner.count() - 1);
        }
        let leaf: &Leaf = slab.node(node);
        if slab.meta(node).node_height() == 0
            && self.blob_bytes > 0
            && let Some((index, blob)) = leaf.blobs(0..leaf.count()).last()
        {
            let behind = index..leaf.count();
            slab.node_mut::<Leaf>(node).remove(behind);
            return self.free_blob(slab, blob);
        }
        match slab.previous(node).some() {
            Some(parent) => {
                let inner: &mut Inner = slab.node_mut(parent);
                inner.remove(inner.count() - 1..inner.count());
            }
            None => {
                slab.unpin(root);
                self.dead.pop();
            }
        }
        slab.free(node);
        1
    }

    /// Removes entries from a leaf, and frees their blobs. Returns the bytes of the long ones.
    #[inline]
    pub(super) fn remove_entries(
        &mut self,
        slab: &mut Slab,
        leaf: Handle,
        indexes: Range<usize>,
    ) -> usize {
        let (mut rest, mut long_bytes) = (indexes.clone(), 0);
        while self.blob_bytes > 0 {
            let Some((index, blob)) = slab.node::<Leaf>(leaf).blobs(rest.clone()).next() else {
                break;
            };
            long_bytes += slab.node::<Leaf>(leaf).entry(index).long_bytes();
            self.free_blob(slab, blob);
            rest.start = index + 1;
        }
        slab.node_mut::<Leaf>(leaf).remove(indexes);
        long_bytes
    }

    fn free_blob(&mut self, slab: &mut Slab, first: Handle) -> usize {
        let (mut at, mut count) = (Some(first), 0);
        while let Some(segment) = at {
            at = segment_after(slab, segment);
            self.blob_bytes -= slab.meta(segment).payload_bytes();
            slab.free(segment);
            count += 1;
        }
        count
    }
}
