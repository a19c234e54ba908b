//! Finds an element by its name.

use std::ops::Range;

use super::entry::{Entry, Format, NewEntry};
use super::inner::Inner;
use super::leaf::Position;
use super::read::{Place, Tree};
use crate::collection::{Direction, Element};
use crate::slab::Handle;

/// Where the last search ended, and the keys that can only be in the rest of that leaf.
pub(crate) struct LastLeaf {
    leaf: Handle,
    from: Position,
    keys: Range<u64>,
}

impl LastLeaf {
    pub(crate) const NONE: Self = Self {
        leaf: Handle::NONE,
        from: Position::FIRST,
        keys: 0..0,
    };
}

impl<'a> Tree<'a> {
    pub(crate) fn find(self, name: &[u8]) -> Option<Place> {
        Some(self.find_hashed(name, self.hasher.hash(name)).ok()?.0)
    }

    #[inline(always)]
    pub(crate) fn get(self, name: &[u8]) -> Option<Element<'a>> {
        Some(
            self.find_hashed(name, self.hasher.hash(name))
                .ok()?
                .1
                .element(self.slab),
        )
    }

    #[inline(always)]
    pub(crate) fn get_near(self, name: &[u8], last: &mut LastLeaf) -> Option<Element<'a>> {
        let hash = self.hasher.hash(name);
        let key = Format::Members.key(hash, &[]);
        if self.index.is_none() && !last.keys.contains(&key) {
            let (leaf, bound) = self.descend(self.root, key);
            *last = LastLeaf {
                leaf,
                from: Position::FIRST,
                keys: key..bound,
            };
        }
        if !last.keys.contains(&key) {
            return Some(self.find_hashed(name, hash).ok()?.1.element(self.slab));
        }
        last.keys.start = key + 1;
        let entry = self.leaf(last.leaf).find_from(
            &mut last.from,
            hash,
            #[inline(always)]
            |entry| entry.is_named(name, self.slab),
        )?;
        Some(entry.element(self.slab))
    }

    /// The element that has the name of `new`, and whether it equals that. Otherwise where the name belongs; for a sorted set, in the index.
    #[inline(always)]
    pub(crate) fn locate(self, new: &NewEntry<'_>) -> Result<(Place, bool), Place> {
        match self.find_hashed(new.name, new.hash) {
            Ok((place, old)) => Ok((
                place,
                old.deadline() == new.deadline && old.element(self.slab).value.is(new.value),
            )),
            Err(gap) if self.index.is_none() => Err(self.place_in(gap.leaf, new.key())),
            Err(gap) => Err(gap),
        }
    }

    /// An error has the place where the search began.
    #[inline(always)]
    fn find_hashed(self, name: &[u8], hash: u64) -> Result<(Place, Entry<'a>), Place> {
        if !self.index.is_none() {
            return self.search_index(
                hash,
                #[inline(always)]
                |_, leaf| {
                    self.slab.prefetch_node(leaf);
                    self.find_in(leaf, name, hash)
                },
            );
        }
        let key = Format::Members.key(hash, &[]);
        let (first, mut bound) = self.descend(self.root, key);
        let (mut leaf, gap) = (
            first,
            Place {
                leaf: first,
                index: 0,
            },
        );
        loop {
            match self.find_in(leaf, name, hash) {
                None if bound == key => (leaf, bound) = self.next_leaf(leaf).ok_or(gap)?,
                found => return found.ok_or(gap),
            }
        }
    }

    #[inline(always)]
    fn find_in(self, leaf: Handle, name: &[u8], hash: u64) -> Option<(Place, Entry<'a>)> {
        let entries = self.leaf(leaf);
        for index in entries.tagged(hash) {
            let entry = entries.entry(index);
            if entry.is_named(name, self.slab) {
                return Some((Place { leaf, index }, entry));
            }
        }
        None
    }

    /// Calls `look` with each entry of the index that has this hash, and the leaf that it names, until it finds something. An error has
    /// the place for another such entry.
    #[inline(always)]
    pub(super) fn search_index<T>(
        self,
        hash: u64,
        mut look: impl FnMut(Place, Handle) -> Option<T>,
    ) -> Result<T, Place> {
        let key = Format::Index.key(hash, &[]);
        let (leaf, mut bound) = self.descend(self.index, key);
        let gap = Place {
            leaf,
            index: self.leaf(leaf).count_indexed_below(key),
        };
        let mut place = gap;
        loop {
            match self.leaf(place.leaf).indexed_from(place.index).next() {
                Some((other, named)) if other == key => match look(place, named) {
                    Some(found) => return Ok(found),
                    None => place.index += 1,
                },
                None if bound == key => {
                    ((place.leaf, bound), place.index) =
                        (self.next_leaf(place.leaf).ok_or(gap)?, 0);
                }
                _ => return Err(gap),
            }
        }
    }

    /// Starts to load the leaf of the index that has this hash.
    pub(super) fn prefetch_index(self, hash: u64) {
        self.descend(self.index, Format::Index.key(hash, &[]));
    }

    /// The leaf behind one, and its last key.
    #[cold]
    fn next_leaf(self, leaf: Handle) -> Option<(Handle, u64)> {
        let next = self.neighbour(leaf, Direction::Forward)?;
        let entries = self.leaf(next);
        Some((next, entries.entry(entries.count() - 1).key(self.hasher)))
    }

    /// The first leaf that can have `key`, which is being loaded then, and the bound of the next one.
    #[inline(always)]
    pub(super) fn descend(self, root: Handle, key: u64) -> (Handle, u64) {
        let (mut node, mut bound) = (root, u64::MAX);
        for _ in 0..self.slab.meta(root).node_height() {
            let inner: &Inner = self.slab.node(node);
            let slot = inner.slot_for(key);
            (node, bound) = (inner.child(slot), inner.key(slot + 1).unwrap_or(bound));
            self.slab.prefetch_node(node);
        }
        (node, bound)
    }
}
