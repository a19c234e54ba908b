//! Makes room in a full leaf.
//!
//! All nodes have one size, so leaves must be well filled. A full one first shares with a sibling, and splits only if
//! neither has room: under random insertions that fills them to five sixths instead of two thirds. At either end of a
//! list or a sorted set a new leaf begins empty, so that appending fills them completely.

use std::ops::Range;

use super::entry::Format;
use super::inner::{CHILDREN_MAX, Inner};
use super::leaf::{BODY_BYTES, Leaf};
use super::links::replace_child;
use super::read::Place;
use super::write::TreeMut;
use crate::collection::Direction;
use crate::item::Meta;
use crate::slab::Handle;

/// A sibling with less room is not worth sharing with.
const SHARED_BYTES_MIN: usize = BODY_BYTES / 8;

/// A change needs this many spare nodes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NodesNeeded(pub(crate) usize);

impl TreeMut<'_> {
    /// Makes room for an entry of this length and key, and returns where its place is then. That may be an empty
    /// leaf, so the entry must be inserted before the tree is searched again.
    #[inline]
    pub(super) fn make_room(
        &mut self,
        place: Place,
        bytes: usize,
        key: u64,
    ) -> Result<Place, NodesNeeded> {
        match self.leaf(place.leaf).has_room(bytes) {
            true => Ok(place),
            false => self.share_or_split(place, bytes, key),
        }
    }

    #[inline(never)]
    fn share_or_split(
        &mut self,
        mut place: Place,
        bytes: usize,
        key: u64,
    ) -> Result<Place, NodesNeeded> {
        if self.is_at_an_end(place) {
            return self.split(place, place.index, key);
        }
        place = self.share(place, bytes).unwrap_or(place);
        let leaf = self.leaf(place.leaf);
        if leaf.has_room(bytes) {
            return Ok(place);
        }
        let middle = leaf.count_near(leaf.used_bytes() / 2);
        self.split(place, middle, key)
    }

    fn is_at_an_end(&self, Place { leaf, index }: Place) -> bool {
        let tree = self.read();
        let is_end = |direction| tree.neighbour(leaf, direction).is_none();
        matches!(
            tree.leaf(leaf).format(),
            Format::Positions | Format::Records | Format::Scores
        ) && (index == 0 && is_end(Direction::Backward)
            || index == tree.leaf(leaf).count() && is_end(Direction::Forward))
    }

    /// Evens a leaf out with its emptier sibling, and returns where `place` is then.
    fn share(&mut self, place: Place, bytes: usize) -> Option<Place> {
        let tree = self.read();
        let (parent, slot) = tree.parent(place.leaf)?;
        let inner: &Inner = tree.slab.node(parent);
        let siblings = [slot.wrapping_sub(1), slot + 1].into_iter();
        let (free_bytes, other) = (siblings.filter(|&other| other < inner.count()))
            .map(|other| (tree.leaf(inner.child(other)).free_bytes(), other))
            .max()?;
        if free_bytes < SHARED_BYTES_MIN.max(2 * bytes) {
            return None;
        }
        let (own, sibling) = (tree.leaf(place.leaf), inner.child(other));
        let excess = free_bytes.checked_sub(own.free_bytes())? / 2;
        let (moved, at) = match other < slot {
            true => (0..own.count_near(excess), tree.leaf(sibling).count()),
            false => (own.count_near(own.used_bytes() - excess)..own.count(), 0),
        };
        if moved.is_empty() || own.bytes_of(moved.clone()) > free_bytes {
            return None;
        }
        let first = slot.min(other);
        let (left, right) = (inner.child(first), inner.child(first + 1));
        self.move_entries(place.leaf, moved, sibling, at);
        let key = self.first_key(right).expect("it has kept or got some");
        self.inner(parent).set_key(first + 1, key);
        self.recount(parent, first..first + 2);
        Some(self.place_between(left, right, at + place.index))
    }

    /// The place with this index among the entries of two neighbours.
    fn place_between(&mut self, left: Handle, right: Handle, index: usize) -> Place {
        let left_count = self.leaf(left).count();
        let (leaf, index) = match index > left_count || self.leaf(right).count() == 0 {
            true => (right, index - left_count),
            false => (left, index),
        };
        Place { leaf, index }
    }

    fn first_key(&self, leaf: Handle) -> Option<u64> {
        let leaf: &Leaf = self.slab.node(leaf);
        (leaf.count() > 0).then(|| leaf.entry(0).key(self.hasher))
    }

    /// Moves a leaf's entries from `middle` on to a new one.
    pub(super) fn split(
        &mut self,
        place: Place,
        middle: usize,
        key: u64,
    ) -> Result<Place, NodesNeeded> {
        let (left, needed) = (place.leaf, self.nodes_to_split(place.leaf));
        if self.trees.spares.len() < needed {
            return Err(NodesNeeded(needed));
        }
        let (format, count) = (self.leaf(left).format(), self.leaf(left).count());
        let right = self.new_leaf(format, Handle::NONE);
        if middle == 0 && place.index == 0 {
            // The empty leaf takes the full one's place, since moving members would change the index.
            self.add_sibling(left, right, self.first_key(left).unwrap_or(key));
            let (parent, slot) = self.read().parent(left).expect("it has a sibling");
            self.inner(parent).set_child(slot, right);
            self.inner(parent).set_child(slot + 1, left);
            self.recount(parent, slot..slot + 2);
            return Ok(Place {
                leaf: right,
                index: 0,
            });
        }
        if middle < count {
            self.move_entries(left, middle..count, right, 0);
        }
        self.add_sibling(left, right, self.first_key(right).unwrap_or(key));
        Ok(self.place_between(left, right, place.index))
    }

    /// One for the node and each full ancestor, and one more if the root splits.
    fn nodes_to_split(&self, node: Handle) -> usize {
        match self.read().parent(node) {
            None => 2,
            Some((parent, _)) if self.slab.node::<Inner>(parent).count() < CHILDREN_MAX => 1,
            Some((parent, _)) => 1 + self.nodes_to_split(parent),
        }
    }

    /// Adds a node that was split off `left` to the tree.
    fn add_sibling(&mut self, left: Handle, right: Handle, key: u64) {
        match self.read().parent(left) {
            None => self.add_root(left, right),
            Some((parent, _)) if self.inner(parent).count() == CHILDREN_MAX => {
                let (other, meta) = (self.trees.take_spare(), self.slab.meta(parent));
                self.inner(other).begin(meta, Handle::NONE);
                self.move_children(parent, CHILDREN_MAX / 2..CHILDREN_MAX, other);
                if self.slab.previous(left) == other {
                    self.move_long_bytes(right, parent, other);
                }
                let key = self.inner(other).key(0).expect("it has children");
                self.add_sibling(parent, other, key);
            }
            Some(_) => {}
        }
        let (parent, slot) = self.read().parent(left).expect("it has one now");
        self.inner(parent).insert(slot + 1, key, right, 0);
        self.slab.set_previous(right, parent);
        self.recount(parent, slot..slot + 2);
    }

    fn add_root(&mut self, old: Handle, sibling: Handle) {
        let (root, meta, item) = (self.trees.take_spare(), self.slab.meta(old), self.item);
        let meta = Meta::node(meta.node_format(), meta.node_height() + 1);
        self.inner(root).begin(meta, item);
        self.inner(root).insert(0, 0, old, 0);
        let [one, other] = [old, sibling].map(|child| self.read().earliest_under(child));
        self.inner(root).set_earliest(one.min(other));
        let [one, other] = [old, sibling].map(|child| self.read().long_bytes_under(child));
        self.inner(root).long_bytes = one + other;
        replace_child(self.slab, item, old, root);
        self.slab.set_previous(old, root);
    }

    /// Counts the entries of these children anew.
    pub(super) fn recount(&mut self, parent: Handle, slots: Range<usize>) {
        if Format::numbered(self.slab.meta(parent).node_format()) == Format::Index {
            return;
        }
        for slot in slots {
            let child = self.inner(parent).child(slot);
            let count = match self.read().inner(child) {
                Some(inner) => inner.entries_count(0..inner.count()),
                None => self.leaf(child).count(),
            };
            self.inner(parent).set_entries_count(slot, count);
        }
    }

    /// Moves entries to the index `at` of another leaf. The caller corrects bounds and counts.
    pub(super) fn move_entries(
        &mut self,
        from: Handle,
        moved: Range<usize>,
        to: Handle,
        at: usize,
    ) {
        let source = *self.leaf(from);
        self.leaf(to).insert_from(at, &source, moved.clone());
        self.leaf(from).remove(moved.clone());
        for (_, blob) in source.blobs(moved.clone()) {
            self.slab.set_previous(blob, to);
        }
        if source.format() == Format::Scores {
            self.reindex_all(&source, moved, (from, to));
        }
    }

    /// Notes in the index that these members have moved from one leaf to another.
    pub(super) fn reindex_all(
        &mut self,
        members: &Leaf,
        moved: Range<usize>,
        (from, to): (Handle, Handle),
    ) {
        // The first pass only starts to load the leaves of the index, so that their waits overlap.
        for entry in members.entries(moved.clone()) {
            self.read().prefetch_index(entry.hash(self.hasher));
        }
        for entry in members.entries(moved) {
            self.reindex(entry.hash(self.hasher), from, to);
        }
    }

    /// Moves children to the end of another inner node.
    pub(super) fn move_children(&mut self, from: Handle, moved: Range<usize>, to: Handle) {
        let source = *self.inner(from);
        for slot in moved.clone() {
            let (key, child) = (source.key(slot).expect("it is there"), source.child(slot));
            let target = self.inner(to);
            let count = source.entries_count(slot..slot + 1);
            target.insert(target.count(), key, child, count);
            self.slab.set_previous(child, to);
            self.move_long_bytes(child, from, to);
        }
        let earliest = self.inner(to).earliest().min(source.earliest());
        self.inner(to).set_earliest(earliest);
        self.inner(from).remove(moved);
    }
}
