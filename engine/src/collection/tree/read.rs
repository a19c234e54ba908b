//! Finds the entries of a tree by key or rank, and visits them.

use std::ops::Range;

use super::entry::{Entry, Format, NewEntry};
use super::inner::Inner;
use super::leaf::Leaf;
use crate::collection::Text;
use crate::collection::key_of_score;
use crate::collection::{CollectionType, Direction, Element};
use crate::item::{Extensions, Segments};
use crate::key::KeyHasher;
use crate::slab::{Handle, Slab};

/// The tree of an item, and the index of a sorted set.
#[derive(Clone, Copy)]
pub(crate) struct Tree<'a> {
    pub(super) slab: &'a Slab,
    pub(super) hasher: &'a KeyHasher,
    pub(super) root: Handle,
    pub(super) index: Handle,
    pub(super) len: usize,
}

/// An entry, or the gap before it. Any change of the tree and any allocation make it invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Place {
    pub(super) leaf: Handle,
    pub(super) index: usize,
}

impl<'a> Tree<'a> {
    #[inline(always)]
    pub(crate) fn new(slab: &'a Slab, hasher: &'a KeyHasher, item: Handle) -> Self {
        let Segments { first, last, len } = Extensions::chain(slab, item, slab.meta(item));
        Self {
            slab,
            hasher,
            root: first,
            index: last,
            len,
        }
    }

    #[inline]
    pub(crate) fn kind(self) -> CollectionType {
        CollectionType::ALL[usize::from(self.slab.meta(self.root).node_format())]
    }

    #[inline]
    pub(crate) fn len(self) -> usize {
        self.len
    }

    #[inline(always)]
    pub(super) fn leaf(self, leaf: Handle) -> &'a Leaf {
        self.slab.node(leaf)
    }

    /// `None` for a leaf.
    #[inline(always)]
    pub(super) fn inner(self, node: Handle) -> Option<&'a Inner> {
        (self.slab.meta(node).node_height() > 0).then(|| self.slab.node(node))
    }

    /// The parent of a node, and the node's slot there; `None` for a root.
    #[inline(always)]
    pub(super) fn parent(self, node: Handle) -> Option<(Handle, usize)> {
        let parent = self.slab.previous(node);
        let is_inner = node != self.root && node != self.index;
        is_inner.then(|| (parent, self.slab.node::<Inner>(parent).slot_of(node)))
    }

    #[inline(always)]
    pub(crate) fn element_at(self, place: Place) -> Element<'a> {
        self.leaf(place.leaf).entry(place.index).element(self.slab)
    }

    // --- by key ---

    /// The place before all entries with this key or a greater one. It may be a leaf's end.
    #[inline(always)]
    pub(super) fn place_for(self, root: Handle, key: u64) -> Place {
        self.place_in(self.descend(root, key).0, key)
    }

    #[inline(always)]
    pub(super) fn place_in(self, leaf: Handle, key: u64) -> Place {
        let index = match self.leaf(leaf) {
            index if index.format() == Format::Index => index.count_indexed_below(key),
            scores if scores.format() == Format::Scores => scores.count_scored_below(key),
            other => other.count_while(|entry| entry.key(self.hasher) < key),
        };
        Place { leaf, index }
    }

    /// Whether `entry` belongs behind all elements of a hash or a set. Its name is new then. `highest` saves hashing the last one again.
    #[inline(always)]
    pub(crate) fn is_last(self, entry: &NewEntry<'_>, highest: &mut Option<u64>) -> bool {
        self.index.is_none() && {
            let before = highest.or_else(|| self.key_before(self.end()));
            *highest = before.max(Some(entry.key()));
            before < *highest
        }
    }

    #[inline(always)]
    pub(super) fn end(self) -> Place {
        let leaf = self.end_leaf(self.root, Direction::Forward);
        Place {
            leaf,
            index: self.leaf(leaf).count(),
        }
    }

    /// `None` at a leaf's beginning.
    #[inline(always)]
    pub(super) fn key_before(self, place: Place) -> Option<u64> {
        Some(
            self.leaf(place.leaf)
                .entry(place.index.checked_sub(1)?)
                .key(self.hasher),
        )
    }

    /// The place behind the members with a lower score, or also with this one.
    #[inline(always)]
    pub(crate) fn seek_score(self, score: f64, with_equal: bool) -> Place {
        self.place_for(self.root, key_of_score(score) + u64::from(with_equal))
    }

    /// The place behind the first members for which `holds`. If it depends on names only where the score has the
    /// given key, most nodes are searched by their bounds.
    pub(crate) fn seek(self, key: Option<u64>, holds: impl Fn(Element<'_>) -> bool) -> Place {
        let mut node = self.root;
        while let Some(inner) = self.inner(node) {
            let mut low = key.map_or(0, |key| inner.slot_for(key));
            let mut high = match key {
                Some(key) if inner.key(low + 1) == Some(key) => inner.slot_for(key + 1),
                Some(_) => low,
                None => inner.count() - 1,
            };
            while low < high {
                let middle = (low + high).div_ceil(2);
                let leaf = self.end_leaf(inner.child(middle), Direction::Backward);
                match holds(self.leaf(leaf).entry(0).element(self.slab)) {
                    true => low = middle,
                    false => high = middle - 1,
                }
            }
            node = inner.child(low);
            self.slab.prefetch_node(node);
        }
        let leaf = self.leaf(node);
        let start = key.map_or(0, |key| leaf.count_scored_below(key));
        let is_tied =
            start < leaf.count() && key.is_none_or(|key| leaf.entry(start).key(self.hasher) == key);
        let index = if is_tied {
            leaf.partition_point(
                start..leaf.count(),
                #[inline(always)]
                |entry| holds(entry.element(self.slab)),
            )
        } else {
            start
        };
        Place { leaf: node, index }
    }

    // --- by rank ---

    #[inline(always)]
    pub(crate) fn rank_of(self, place: Place) -> usize {
        let (mut node, mut rank) = (place.leaf, place.index);
        while let Some((parent, slot)) = self.parent(node) {
            rank += self.slab.node::<Inner>(parent).entries_count(0..slot);
            node = parent;
        }
        rank
    }

    /// The entry with this rank, or the end.
    #[inline(always)]
    pub(crate) fn place_of(self, rank: usize) -> Place {
        let (mut leaf, mut index, mut total) = (self.root, rank, self.len);
        while let Some(inner) = self.inner(leaf) {
            let slot;
            (slot, index) = inner.slot_of_rank(index, total);
            (leaf, total) = (inner.child(slot), inner.entries_count(slot..slot + 1));
        }
        Place { leaf, index }
    }

    /// See [`Collection::search`](crate::Collection::search).
    #[inline(always)]
    pub(crate) fn search_list(
        self,
        direction: Direction,
        holds: impl Fn(Text<'_>) -> bool,
    ) -> (usize, Option<Text<'a>>) {
        let first_under = |node| {
            self.leaf(self.end_leaf(node, Direction::Backward))
                .entry(0)
                .name(self.slab)
        };
        let (mut node, mut ranks, mut next) = (self.root, 0..self.len, None);
        if direction == Direction::Forward
            && let leaf = self.end_leaf(node, Direction::Backward)
            && leaf != node
            && let count = self.leaf(leaf).count()
            && !holds(self.leaf(leaf).entry(count - 1).name(self.slab))
        {
            (node, ranks) = (leaf, 0..count);
        }
        while let Some(inner) = self.inner(node) {
            let (mut low, mut high) = (0, inner.count() - 1);
            let mut middle = if direction == Direction::Forward {
                1
            } else {
                high
            };
            while low < high {
                match holds(first_under(inner.child(middle))) {
                    true => low = middle,
                    false => (high, next) = (middle - 1, Some(inner.child(middle))),
                }
                middle = (low + high).div_ceil(2);
            }
            let start = match direction {
                Direction::Forward => ranks.start + inner.entries_count(0..low),
                Direction::Backward => ranks.end - inner.entries_count(low..inner.count()),
            };
            (node, ranks) = (
                inner.child(low),
                start..start + inner.entries_count(low..low + 1),
            );
        }
        match self.leaf(node).search(
            direction,
            #[inline(always)]
            |entry| holds(entry.name(self.slab)),
        ) {
            Some((index, entry)) => (ranks.start + index, Some(entry.name(self.slab))),
            None => (ranks.end, next.map(first_under)),
        }
    }

    // --- from leaf to leaf ---

    /// The last leaf under a node in this direction.
    #[inline(always)]
    fn end_leaf(self, mut node: Handle, direction: Direction) -> Handle {
        while let Some(inner) = self.inner(node) {
            node = inner.child(match direction {
                Direction::Forward => inner.count() - 1,
                Direction::Backward => 0,
            });
        }
        node
    }

    /// The next leaf in this direction.
    pub(super) fn neighbour(self, mut node: Handle, direction: Direction) -> Option<Handle> {
        loop {
            let (parent, slot) = self.parent(node)?;
            let inner: &Inner = self.slab.node(parent);
            let (slot, back) = match direction {
                Direction::Forward => (slot + 1, Direction::Backward),
                Direction::Backward => (slot.wrapping_sub(1), Direction::Forward),
            };
            if slot < inner.count() {
                self.slab.prefetch_node(inner.child(slot));
                return Some(self.end_leaf(inner.child(slot), back));
            }
            node = parent;
        }
    }

    /// Visits the elements with these ranks as long as `visit` says true.
    #[inline]
    pub(crate) fn visit(
        self,
        ranks: Range<usize>,
        direction: Direction,
        mut visit: impl FnMut(Element<'a>) -> bool,
    ) {
        let (mut left, is_forward) = (ranks.len(), direction == Direction::Forward);
        let Place {
            mut leaf,
            mut index,
        } = self.place_of(if is_forward {
            ranks.start
        } else {
            ranks.end - 1
        });
        loop {
            let entries = self.leaf(leaf);
            let count = left.min(if is_forward {
                entries.count() - index
            } else {
                index + 1
            });
            if is_forward {
                for entry in entries.entries(index..index + count) {
                    if !visit(entry.element(self.slab)) {
                        return;
                    }
                }
            } else {
                for entry in entries.entries_back(index + 1 - count..index + 1) {
                    if !visit(entry.element(self.slab)) {
                        return;
                    }
                }
            }
            left -= count;
            if left == 0 {
                return;
            }
            leaf = self.neighbour(leaf, direction).expect("it has the ranks");
            index = if is_forward {
                0
            } else {
                self.leaf(leaf).count() - 1
            };
        }
    }

    /// Visits the entries from a place on as long as `visit` says true.
    #[inline]
    fn walk(self, from: Place, mut visit: impl FnMut(Entry<'a>) -> bool) {
        let (mut leaf, mut start) = (Some(from.leaf), from.index);
        while let Some(at) = leaf {
            let indexes = std::mem::take(&mut start)..self.leaf(at).count();
            let goes_on = self.leaf(at).entries(indexes).all(&mut visit);
            leaf = goes_on
                .then(|| self.neighbour(at, Direction::Forward))
                .flatten();
        }
    }

    /// Visits elements in the order of their hashes, from the key `cursor` on. After `visit` has said false it stops at
    /// the next key, and returns that.
    pub(crate) fn scan(
        self,
        cursor: u64,
        visit: &mut dyn FnMut(Element<'a>) -> bool,
    ) -> Option<u64> {
        let (mut last_key, mut next_key) = (None, None);
        let root = self.index.some().unwrap_or(self.root);
        // A cursor has 32 bits of a hash, as the keys of an index do.
        let shift = if self.index.is_none() { 20 } else { 0 };
        let key_of = |entry: Entry<'_>| entry.key(self.hasher) >> shift;
        self.walk(self.place_for(root, cursor << shift), |entry| {
            if last_key.is_some_and(|last| last != key_of(entry)) {
                next_key = Some(key_of(entry));
                return false;
            }
            let wants_more = match entry.format {
                Format::Index => self.visit_indexed(entry, visit),
                _ => visit(entry.element(self.slab)),
            };
            if !wants_more {
                last_key = Some(key_of(entry));
            }
            true
        });
        next_key
    }

    /// Visits the member that an entry of the index stands for, and any other of that leaf with the same key.
    fn visit_indexed(self, indexed: Entry<'_>, visit: &mut dyn FnMut(Element<'a>) -> bool) -> bool {
        let (leaf, key) = (self.leaf(indexed.indexed_leaf()), indexed.key(self.hasher));
        self.slab.prefetch_node(indexed.indexed_leaf());
        let members = leaf.tagged(key << 32).map(|index| leaf.entry(index));
        let mut wants_more = true;
        for entry in members.filter(|entry| Format::Index.key(entry.hash(self.hasher), &[]) == key)
        {
            wants_more &= visit(entry.element(self.slab));
        }
        wants_more
    }
}

/// The item at the top of a node; `None` if its tree is dead.
pub(super) fn item_of(slab: &Slab, node: Handle) -> Option<Handle> {
    let mut ancestors = std::iter::successors(Some(node), |&node| slab.previous(node).some());
    ancestors.find(|&chunk| !slab.meta(chunk).is_node())
}
