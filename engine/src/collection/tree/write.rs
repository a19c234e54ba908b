//! Adds, replaces and removes the elements of a tree. Nothing here allocates.

use super::Trees;
use super::entry::{Format, INDEX_ENTRY_BYTES, INDEXED_LEAF_AT, NewEntry};
use super::grow::NodesNeeded;
use super::inner::Inner;
use super::leaf::Leaf;
use super::links::give_roots;
use super::read::{Place, Tree};
use crate::collection::element::score_of;
use crate::collection::{CollectionType, Direction};
use crate::item::{Extensions, Segments};
use crate::key::KeyHasher;
use crate::slab::{Handle, Slab};

/// A tree that is being changed.
///
/// A call that fails with [`NodesNeeded`] has changed no element. It is repeated with that many spare nodes, and
/// with its places found anew.
pub(crate) struct TreeMut<'a> {
    pub(crate) slab: &'a mut Slab,
    pub(crate) hasher: &'a KeyHasher,
    pub(crate) trees: &'a mut Trees,
    pub(crate) item: Handle,
}

impl TreeMut<'_> {
    /// The spare nodes that an empty tree of this type takes.
    pub(crate) fn roots_count(kind: CollectionType) -> usize {
        1 + usize::from(kind == CollectionType::SortedSet)
    }

    /// Gives the item an empty tree.
    pub(crate) fn begin(&mut self, kind: CollectionType) {
        let first = self.new_leaf(Format::of(kind), self.item);
        let last = match kind {
            CollectionType::SortedSet => self.new_leaf(Format::Index, self.item),
            _ => Handle::NONE,
        };
        let len = 0;
        give_roots(self.slab, self.item, Segments { first, last, len });
    }

    pub(super) fn new_leaf(&mut self, format: Format, parent: Handle) -> Handle {
        let leaf = self.trees.take_spare();
        self.leaf(leaf).begin(format, parent);
        leaf
    }

    #[inline(always)]
    pub(crate) fn read(&self) -> Tree<'_> {
        Tree::new(self.slab, self.hasher, self.item)
    }

    #[inline]
    pub(super) fn leaf(&mut self, leaf: Handle) -> &mut Leaf {
        self.slab.node_mut(leaf)
    }

    #[inline]
    pub(super) fn inner(&mut self, node: Handle) -> &mut Inner {
        self.slab.node_mut(node)
    }

    /// The element that has the name of `entry`.
    #[inline]
    pub(crate) fn find(&self, entry: &NewEntry<'_>) -> Option<Place> {
        self.read().find(entry.name)
    }

    /// Adds an element to a list.
    pub(crate) fn insert(&mut self, rank: usize, entry: &NewEntry<'_>) -> Result<(), NodesNeeded> {
        let place = self.make_room(self.read().place_of(rank), entry.len(), 0)?;
        self.insert_at(place, entry);
        Ok(())
    }

    /// Adds an element whose name is new, at the place that [`Tree::locate`] has given.
    #[inline]
    pub(crate) fn add(&mut self, gap: Place, entry: &NewEntry<'_>) -> Result<(), NodesNeeded> {
        if entry.format != Format::Scores {
            let place = self.make_room(gap, entry.len(), entry.key())?;
            self.insert_at(place, entry);
            return Ok(());
        }
        // Both trees have room before either gets its entry.
        let key = Format::Index.key(entry.hash, &[]);
        let indexed = self.make_room(gap, INDEX_ENTRY_BYTES, key)?;
        let place = self.make_room(self.place_of_member(entry), entry.len(), entry.key())?;
        self.insert_at(place, entry);
        self.leaf(indexed.leaf)
            .insert_indexed(indexed.index, key, place.leaf);
        Ok(())
    }

    /// Adds an element to a hash or a set that [is last](Tree::is_last). That fills leaves completely.
    pub(crate) fn append(&mut self, entry: &NewEntry<'_>) -> Result<(), NodesNeeded> {
        let mut end = self.read().end();
        if !self.leaf(end.leaf).has_room(entry.len()) {
            end = self.split(end, end.index, entry.key())?;
        }
        self.insert_at(end, entry);
        Ok(())
    }

    fn place_of_member(&self, entry: &NewEntry<'_>) -> Place {
        let (tree, score) = (self.read(), score_of(entry.value));
        // Times as scores, and copies, come in their order.
        Some(tree.end())
            .filter(|&end| {
                end.index.checked_sub(1).is_none_or(|index| {
                    tree.element_at(Place { index, ..end })
                        .is_before(score, entry.name)
                })
            })
            .unwrap_or_else(|| {
                tree.seek(
                    Some(entry.key()),
                    #[inline(always)]
                    |one| one.is_before(score, entry.name),
                )
            })
    }

    /// Replaces an element of a list, or one with the same name.
    pub(crate) fn replace(&mut self, old: Place, entry: &NewEntry<'_>) -> Result<(), NodesNeeded> {
        if entry.format == Format::Scores {
            return self.move_member(old, entry);
        }
        let was = self.leaf(old.leaf).entry(old.index);
        let (was_stub, old_bytes) = (was.is_stub, was.bytes.len());
        if old_bytes == entry.len() && !was_stub && entry.blob.is_none() {
            entry.write(self.leaf(old.leaf).entry_mut(old.index));
            if entry.deadline.is_set() {
                self.note_deadline(old.leaf, entry.deadline);
            }
            return Ok(());
        }
        if entry.len() <= old_bytes + self.leaf(old.leaf).free_bytes() {
            self.remove_at(old);
            self.insert_at(old, entry);
            self.merge_if_small(old.leaf);
            return Ok(());
        }
        let new = self.make_room(old, entry.len(), entry.key())?;
        self.insert_at(new, entry);
        let old = match new.index + 1 {
            index if index < self.leaf(new.leaf).count() => Place { index, ..new },
            _ => {
                let next = self.read().neighbour(new.leaf, Direction::Forward);
                let leaf = next.expect("the old entry is behind the new one");
                Place { leaf, index: 0 }
            }
        };
        self.remove(old);
        Ok(())
    }

    /// Gives a sorted set's member another score.
    fn move_member(&mut self, mut old: Place, entry: &NewEntry<'_>) -> Result<(), NodesNeeded> {
        let mut new = self.place_of_member(entry);
        if new.leaf != old.leaf && !self.leaf(new.leaf).has_room(entry.len()) {
            new = self.make_room(new, entry.len(), entry.key())?;
            old = self.find(entry).expect("it is a member");
        }
        self.remove_at(old);
        new.index -= usize::from(old.leaf == new.leaf && old.index < new.index);
        self.insert_at(new, entry);
        if old.leaf != new.leaf {
            self.reindex(entry.hash, old.leaf, new.leaf);
            self.merge_if_small(old.leaf);
        }
        Ok(())
    }

    /// Removes an element.
    pub(crate) fn remove(&mut self, place: Place) {
        let tree = self.read();
        if !tree.index.is_none() {
            let hash = tree.leaf(place.leaf).entry(place.index).hash(self.hasher);
            let indexed = self.indexed(hash, place.leaf);
            self.leaf(indexed.leaf)
                .remove(indexed.index..indexed.index + 1);
            self.merge_if_small(indexed.leaf);
        }
        self.remove_at(place);
        self.merge_if_small(place.leaf);
    }

    /// The entry of the index for a member with this hash in `leaf`.
    fn indexed(&self, hash: u64, leaf: Handle) -> Place {
        let found =
            (self.read()).search_index(hash, |place, named| (named == leaf).then_some(place));
        found.expect("each member is in the index")
    }

    /// Notes in the index that a member has moved.
    pub(super) fn reindex(&mut self, hash: u64, from: Handle, to: Handle) {
        let Place { leaf, index } = self.indexed(hash, from);
        self.leaf(leaf).entry_mut(index)[INDEXED_LEAF_AT..].copy_from_slice(&to.0.to_le_bytes());
    }

    #[inline]
    fn insert_at(&mut self, place: Place, entry: &NewEntry<'_>) {
        self.leaf(place.leaf).insert(place.index, entry);
        if let Some(blob) = entry.blob {
            self.slab.set_previous(blob, place.leaf);
            let bytes = entry.name.len() + entry.value.len();
            self.count_long_bytes(place.leaf, bytes.cast_signed());
        }
        if entry.deadline.is_set() {
            self.note_deadline(place.leaf, entry.deadline);
        }
        self.count_entries(place.leaf, 1);
    }

    /// Removes an entry, but leaves its leaf where it is.
    #[inline]
    fn remove_at(&mut self, Place { leaf, index }: Place) {
        if let bytes @ 1.. = self.trees.remove_entries(self.slab, leaf, index..index + 1) {
            self.count_long_bytes(leaf, -bytes.cast_signed());
        }
        self.count_entries(leaf, -1);
    }

    /// Notes in all ancestors of a node that it has so many entries more.
    #[inline]
    pub(super) fn count_entries(&mut self, mut node: Handle, count: i32) {
        let meta = self.slab.meta(self.item);
        let mut roots = Extensions::chain(self.slab, self.item, meta);
        while node != roots.first {
            let parent = self.slab.previous(node);
            let inner = self.inner(parent);
            inner.add_entries(inner.slot_of(node), count);
            node = parent;
        }
        roots.len = roots.len.wrapping_add_signed(count as isize);
        Extensions::set_chain(self.slab, self.item, meta, roots);
    }
}
