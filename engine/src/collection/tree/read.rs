//! Finds and visits the entries of a tree.

use std::ops::Range;

use super::entry::{Entry, Format, NewEntry, key_of_score};
use super::inner::Inner;
use super::leaf::Leaf;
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
    #[inline]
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

    #[inline]
    pub(super) fn leaf(self, leaf: Handle) -> &'a Leaf {
        self.slab.node(leaf)
    }

    /// `None` for a leaf.
    #[inline]
    pub(super) fn inner(self, node: Handle) -> Option<&'a Inner> {
        (self.slab.meta(node).node_height() > 0).then(|| self.slab.node(node))
    }

    /// The parent of a node, and the node's slot there; `None` for a root.
    #[inline]
    pub(super) fn parent(self, node: Handle) -> Option<(Handle, usize)> {
        let parent = self.slab.previous(node);
        let is_inner = node != self.root && node != self.index;
        is_inner.then(|| (parent, self.slab.node::<Inner>(parent).slot_of(node)))
    }

    #[inline]
    pub(crate) fn element_at(self, place: Place) -> Element<'a> {
        self.leaf(place.leaf).entry(place.index).element(self.slab)
    }

    // --- by name ---

    /// The element with this name.
    #[inline]
    pub(crate) fn find(self, name: &[u8]) -> Option<Place> {
        self.find_hashed(name, self.hasher.hash(name))
    }

    pub(super) fn find_hashed(self, name: &[u8], hash: u64) -> Option<Place> {
        if self.index.is_none() {
            let key = Format::Members.key(hash, &[]);
            return self.search(self.root, key, |leaf| self.find_in(leaf, name, hash));
        }
        self.search_index(hash, |_, leaf| self.find_in(leaf, name, hash))
    }

    #[inline]
    fn find_in(self, leaf: Handle, name: &[u8], hash: u64) -> Option<Place> {
        let mut places = self
            .leaf(leaf)
            .tagged(hash)
            .map(|index| Place { leaf, index });
        places.find(|&place| self.element_at(place).name.is(name))
    }

    /// Calls `look` with each entry of the index that has this hash, and the leaf that it names, until it finds something.
    #[inline]
    pub(super) fn search_index<T>(
        self,
        hash: u64,
        mut look: impl FnMut(Place, Handle) -> Option<T>,
    ) -> Option<T> {
        let key = Format::Index.key(hash, &[]);
        self.search(self.index, key, |leaf| {
            let (start, entries) = (self.place_in(leaf, key).index, self.leaf(leaf));
            (start..entries.count())
                .map(|index| (index, entries.entry(index)))
                .take_while(|(_, entry)| entry.key(self.hasher) == key)
                .find_map(|(index, entry)| {
                    self.slab.prefetch_node(entry.indexed_leaf());
                    look(Place { leaf, index }, entry.indexed_leaf())
                })
        })
    }

    /// Starts to load the leaf of the index that has this hash.
    pub(super) fn prefetch_index(self, hash: u64) {
        let (key, mut node) = (Format::Index.key(hash, &[]), self.index);
        for _ in 0..self.slab.meta(node).node_height() {
            let inner: &Inner = self.slab.node(node);
            node = inner.child(inner.slot_for(key));
        }
        self.slab.prefetch_node(node);
    }

    /// Calls `look` with each leaf that can have `key`, until it finds something. That is nearly always one.
    #[inline]
    fn search<T>(
        self,
        root: Handle,
        key: u64,
        mut look: impl FnMut(Handle) -> Option<T>,
    ) -> Option<T> {
        let (mut leaf, mut goes_on) = self.descend(root, key);
        loop {
            let found = look(leaf);
            if found.is_some() || !goes_on {
                return found;
            }
            leaf = self.neighbour(leaf, Direction::Forward)?;
            let entries = self.leaf(leaf);
            goes_on = entries.entry(entries.count() - 1).key(self.hasher) == key;
        }
    }

    /// The first leaf that can have `key`, and whether the next one can have it too.
    #[inline]
    fn descend(self, root: Handle, key: u64) -> (Handle, bool) {
        let (mut node, mut bound) = (root, None);
        while let Some(inner) = self.inner(node) {
            let slot = inner.slot_for(key);
            (node, bound) = (inner.child(slot), inner.key(slot + 1).or(bound));
            self.slab.prefetch_node(node);
        }
        (node, bound == Some(key))
    }

    // --- by key ---

    /// The place before all entries with this key or a greater one. It may be a leaf's end.
    pub(super) fn place_for(self, root: Handle, key: u64) -> Place {
        self.place_in(self.descend(root, key).0, key)
    }

    #[inline]
    fn place_in(self, leaf: Handle, key: u64) -> Place {
        let index = match self.leaf(leaf) {
            index if index.format() == Format::Index => index.count_indexed_below(key),
            scores if scores.format() == Format::Scores => scores.count_scored_below(key),
            other => other.count_while(|entry| entry.key(self.hasher) < key),
        };
        Place { leaf, index }
    }

    /// The end of a hash or a set, if `entry` belongs behind all its elements. Its name is new then.
    #[inline]
    pub(crate) fn end_before(self, entry: &NewEntry<'_>) -> Option<Place> {
        self.index.is_none().then(|| self.end_for(entry.key()))?
    }

    /// The end, if all elements have a lower key.
    #[inline]
    pub(super) fn end_for(self, key: u64) -> Option<Place> {
        let leaf = self.end_leaf(self.root, Direction::Forward);
        let index = self.leaf(leaf).count();
        let last = self.leaf(leaf).entry(index.checked_sub(1)?);
        (last.key(self.hasher) < key).then_some(Place { leaf, index })
    }

    /// The place behind the members with a lower score, or also with this one.
    pub(crate) fn seek_score(self, score: f64, with_equal: bool) -> Place {
        self.place_for(self.root, key_of_score(score) + u64::from(with_equal))
    }

    /// The place behind the first members for which `holds`. If it depends on names only where the score has the
    /// given key, most nodes are searched by their bounds.
    pub(crate) fn seek(self, key: Option<u64>, holds: &dyn Fn(Element<'_>) -> bool) -> Place {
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
                match holds(self.element_at(Place { leaf, index: 0 })) {
                    true => low = middle,
                    false => high = middle - 1,
                }
            }
            node = inner.child(low);
            self.slab.prefetch_node(node);
        }
        let leaf = self.leaf(node);
        let tied = key.map_or_else(
            || 0..leaf.count(),
            |key| leaf.count_scored_below(key)..leaf.count_scored_below(key + 1),
        );
        let index = if tied.is_empty() {
            tied.start
        } else {
            leaf.partition_point(tied, |entry| holds(entry.element(self.slab)))
        };
        Place { leaf: node, index }
    }

    // --- by rank ---

    pub(crate) fn rank_of(self, place: Place) -> usize {
        let (mut node, mut rank) = (place.leaf, place.index);
        while let Some((parent, slot)) = self.parent(node) {
            rank += self.slab.node::<Inner>(parent).entries_count(0..slot);
            node = parent;
        }
        rank
    }

    /// The entry with this rank, or the end.
    #[inline]
    pub(crate) fn place_of(self, rank: usize) -> Place {
        let (mut leaf, mut index, mut total) = (self.root, rank, self.len);
        while let Some(inner) = self.inner(leaf) {
            let slot;
            (slot, index) = inner.slot_of_rank(index, total);
            (leaf, total) = (inner.child(slot), inner.entries_count(slot..slot + 1));
        }
        Place { leaf, index }
    }

    /// See [`Collection::partition_point`](crate::Collection::partition_point). Each step rules out a whole leaf.
    #[inline]
    pub(crate) fn partition_point(
        self,
        ranks: Range<usize>,
        direction: Direction,
        holds: impl Fn(Element<'_>) -> bool,
    ) -> usize {
        const GROWTH: usize = 4;
        let (Range { mut start, mut end }, holds) = (ranks.clone(), |entry: Entry<'_>| {
            holds(entry.element(self.slab))
        });
        while start < end {
            let rank = match direction {
                Direction::Forward => start
                    .midpoint(end)
                    .min(ranks.start + GROWTH * (start - ranks.start)),
                Direction::Backward => start
                    .midpoint(end)
                    .max((ranks.end - 1).saturating_sub(GROWTH * (ranks.end - end))),
            };
            let place = self.place_of(rank);
            let (leaf, base) = (self.leaf(place.leaf), rank - place.index);
            let (first, last) = (
                start.saturating_sub(base),
                (end - base).min(leaf.count()) - 1,
            );
            if holds(leaf.entry(last)) {
                start = base + last + 1;
            } else if start < base && !holds(leaf.entry(0)) {
                end = base;
            } else {
                return base + leaf.partition_point(first..last, holds);
            }
        }
        start
    }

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

    // --- from leaf to leaf ---

    /// The last leaf under a node in this direction.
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
        visit: &mut impl FnMut(Element<'a>) -> bool,
    ) {
        let mut left = ranks.len();
        let mut take = |entry: Entry<'a>| {
            left -= 1;
            visit(entry.element(self.slab)) && left > 0
        };
        if direction == Direction::Forward {
            return self.walk(self.place_of(ranks.start), take);
        }
        let last = self.place_of(ranks.end - 1);
        let (mut leaf, mut end) = (last.leaf, last.index + 1);
        while self.leaf(leaf).entries_back(0..end).all(&mut take) {
            leaf = self.neighbour(leaf, direction).expect("it has the ranks");
            end = self.leaf(leaf).count();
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
