//! Checks the invariants of trees.

use std::ops::RangeInclusive;

use super::Trees;
use super::entry::Format;
use super::inner::Inner;
use super::leaf::{BODY_BYTES, Leaf};
use super::read::{Place, Tree};
use crate::item::segment_after;
use crate::slab::{ClassId, Handle, Slab};

impl Tree<'_> {
    /// Panics unless the tree of `item` is whole. Collects its chunks, and returns the payload of its blobs.
    pub(crate) fn check_integrity(self, item: Handle, owned: &mut Vec<Handle>) -> usize {
        let mut blob_bytes = 0;
        for root in [self.root, self.index].into_iter().filter_map(Handle::some) {
            blob_bytes += collect(self.slab, root, item, owned);
            assert_eq!(self.check_order(root, 0..=u64::MAX), self.len, "elements");
            let children_count = self.inner(root).map(Inner::count);
            assert_ne!(children_count, Some(1), "a root with one child");
        }
        if !self.index.is_none() {
            let members = (0..self.len).map(|rank| self.element_at(self.place_of(rank)));
            let is_sorted = members.is_sorted_by(|a, b| a.is_before(b.score(), &b.name.bytes()));
            assert!(is_sorted, "order of members");
        }
        blob_bytes
    }

    /// Returns the number of entries under a node, whose keys must be within `keys`.
    fn check_order(self, node: Handle, keys: RangeInclusive<u64>) -> usize {
        let Some(inner) = self.inner(node) else {
            return self.check_leaf(node, keys);
        };
        let (lowest, highest) = (*keys.start(), *keys.end());
        let (is_index, mut sum) = (
            Format::numbered(self.slab.meta(node).node_format()) == Format::Index,
            0,
        );
        for slot in 0..inner.count() {
            let low = inner.key(slot).filter(|_| slot > 0);
            let within = low.unwrap_or(lowest)..=inner.key(slot + 1).unwrap_or(highest);
            assert!(keys.contains(within.start()) && keys.contains(within.end()));
            let count = self.check_order(inner.child(slot), within);
            assert!(count > 0, "an empty node");
            assert!(inner.earliest() <= self.earliest_under(inner.child(slot)));
            assert!(
                is_index || count == inner.entries_count(slot..slot + 1),
                "a count"
            );
            sum += count;
        }
        let long_bytes = (0..inner.count()).map(|slot| self.long_bytes_under(inner.child(slot)));
        assert_eq!(inner.long_bytes, long_bytes.sum(), "long bytes");
        sum
    }

    fn check_leaf(self, leaf: Handle, keys: RangeInclusive<u64>) -> usize {
        let (entries, count) = (self.leaf(leaf), self.leaf(leaf).count());
        let own = || entries.entries(0..count).map(|one| one.key(self.hasher));
        assert!(own().is_sorted(), "order of keys");
        assert!(own().all(|key| keys.contains(&key)), "a key out of bounds");
        for index in (0..count).filter(|_| entries.format().has_tags()) {
            let place = Place { leaf, index };
            let found = self.find(&self.element_at(place).name.bytes());
            assert_eq!(found, Some(place), "an element is not found by its name");
        }
        count
    }
}

impl Trees {
    /// Collects the chunks of dead trees, and returns the payload of their blobs.
    pub(crate) fn check_dead(&self, slab: &Slab, owned: &mut Vec<Handle>) -> usize {
        assert!(self.spares.is_empty(), "spare nodes were left");
        (self.dead.iter())
            .map(|&root| collect(slab, root, Handle::NONE, owned))
            .sum()
    }
}

/// Checks the links under a node, collects the chunks, and returns the payload of the blobs.
fn collect(slab: &Slab, node: Handle, parent: Handle, owned: &mut Vec<Handle>) -> usize {
    let meta = slab.meta(node);
    assert!(meta.is_node() && slab.class_of(node) == ClassId::NODE);
    assert_eq!(slab.previous(node), parent, "parent of a node");
    owned.push(node);
    if let Some(height) = meta.node_height().checked_sub(1) {
        let inner: &Inner = slab.node(node);
        let children = (0..inner.count()).map(|slot| inner.child(slot));
        let mut heights = children.clone().map(|child| slab.meta(child).node_height());
        assert!(heights.all(|other| other == height), "height of a node");
        return children.map(|one| collect(slab, one, node, owned)).sum();
    }
    let leaf: &Leaf = slab.node(node);
    assert!(leaf.used_bytes() <= BODY_BYTES);
    assert!(leaf.bytes_of(0..leaf.count()) == leaf.used_bytes());
    let mut blob_bytes = 0;
    for (_, first) in leaf.blobs(0..leaf.count()) {
        let mut before = node;
        for segment in std::iter::successors(Some(first), |&one| segment_after(slab, one)) {
            assert_eq!(slab.previous(segment), before, "links of a blob");
            blob_bytes += slab.meta(segment).payload_bytes();
            owned.push(segment);
            before = segment;
        }
    }
    blob_bytes
}
