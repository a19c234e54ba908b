//! Changes the elements of a collection, in either form.
//!
//! A packed collection is changed in a buffer, and stored at the end. When it outgrows that form it becomes a tree,
//! whose item is pinned meanwhile. Any allocation may move a tree's chunks, so a change that lacks nodes gets them
//! first, and then begins again.

use std::ops::Range;

use crate::cache::Cache;
use crate::cache::chain::{Chain, Source};
use crate::collection::tree::{Format, NewEntry, NodesNeeded, Place, Tree, TreeMut};
use crate::collection::{Collection, CollectionType, FieldDeadline, Found, PackedBuffer, score_of};
use crate::error::StoreError;
use crate::item::Meta;
use crate::limits::PACKED_ELEMENTS_MAX;
use crate::slab::{Bin, ClassId, Handle};
use crate::{ShareId, probe};

/// A collection that is being changed.
#[derive(Debug)]
pub(super) enum Content {
    Packed(PackedBuffer),
    /// The pinned item that has the roots.
    Tree(Handle),
}

/// Access to one collection. A call that fails changes nothing; removals never fail.
pub struct Editor<'c> {
    pub(super) cache: &'c mut Cache,
    pub(super) content: &'c mut Content,
    pub(super) kind: CollectionType,
    /// Whose memory new elements take.
    pub(super) share: ShareId,
    pub(super) has_changed: bool,
    /// Elements are likely to come in the tree's order, as they do from a copy or a snapshot.
    pub(super) expects_order: bool,
    /// Then: no element of a hash or a set has a higher key in the tree.
    pub(super) highest_key: Option<u64>,
    /// The earliest deadline that it has given to a field.
    pub(super) earliest: FieldDeadline,
}

/// What became of an element that was put into a collection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Put {
    /// Its name was new.
    Added,
    /// Its name had another value or deadline.
    Replaced,
    /// It was there already.
    Unchanged,
}

#[expect(clippy::missing_errors_doc, reason = "see `StoreError`")]
impl<'c> Editor<'c> {
    #[inline]
    pub(super) fn new(
        cache: &'c mut Cache,
        content: &'c mut Content,
        kind: CollectionType,
        share: ShareId,
    ) -> Self {
        Self {
            cache,
            content,
            kind,
            share,
            has_changed: false,
            expects_order: false,
            highest_key: None,
            earliest: FieldDeadline::NEVER,
        }
    }

    /// The collection as it is by now.
    #[inline(always)]
    pub fn view(&self) -> Collection<'_> {
        self.cache.view(self.content)
    }

    /// Prepares a draft for this many elements, so that they don't go through the packed form in vain.
    pub fn reserve(&mut self, count: usize) -> Result<(), StoreError> {
        if count > PACKED_ELEMENTS_MAX {
            self.tree()?;
        }
        Ok(())
    }

    /// Gives a name a value that does not expire, in anything but a list. O(log n).
    #[inline]
    pub fn put(&mut self, name: &[u8], value: &[u8]) -> Result<Put, StoreError> {
        self.put_until(name, value, FieldDeadline::NEVER)
    }

    /// The same with a deadline, which only a hash's field can have.
    pub fn put_until(
        &mut self,
        name: &[u8],
        value: &[u8],
        deadline: FieldDeadline,
    ) -> Result<Put, StoreError> {
        probe::count(|work| work.elements += 1);
        debug_assert!(self.kind == CollectionType::Hash || !deadline.is_set());
        debug_assert!(match self.kind {
            CollectionType::Hash => true,
            CollectionType::Set => value.is_empty(),
            CollectionType::SortedSet => value.len() == 8 && !score_of(value).is_nan(),
            CollectionType::List | CollectionType::Stream => false,
        });
        self.check_lengths(name, value)?;
        let packed = match self.content {
            Content::Packed(buffer) => put_packed(buffer, (name, value), deadline),
            Content::Tree(_) => None,
        };
        let put = match packed {
            Some(put) => put,
            None if self.cache.long_reads.are_edited() => {
                self.save_named(name);
                let put = self.put_in_tree((name, value), deadline);
                (self.view().rank_of(name).into_iter()).for_each(|rank| self.note_added(rank));
                put?
            }
            None => self.put_in_tree((name, value), deadline)?,
        };
        self.has_changed |= put != Put::Unchanged;
        self.earliest = self.earliest.min(deadline);
        Ok(put)
    }

    /// The same as [`put`](Self::put) for a name that is new, and that comes last if this is a sorted set.
    #[inline]
    pub fn append(&mut self, name: &[u8], value: &[u8]) -> Result<(), StoreError> {
        debug_assert!(self.view().get(name).is_none());
        self.check_lengths(name, value)?;
        match self.content {
            Content::Packed(buffer) if buffer.has_room(name, value) => {
                buffer.insert(buffer.view().0.len(), (name, value), FieldDeadline::NEVER);
            }
            _ => _ = self.put(name, value)?,
        }
        self.has_changed = true;
        Ok(())
    }

    /// Changes the deadline of a hash's field, if there is one with this name. A long value is not copied. O(log n).
    pub fn set_deadline(&mut self, name: &[u8], deadline: FieldDeadline) -> Result<(), StoreError> {
        let Content::Tree(item) = *self.content else {
            let value = self
                .view()
                .get(name)
                .map(|old| old.value.bytes().into_owned());
            return value.map_or(Ok(()), |value| {
                self.put_until(name, &value, deadline).map(drop)
            });
        };
        let Some(old) = self.cache.tree_mut(item).read().find(name) else {
            return Ok(());
        };
        if self.cache.long_reads.are_edited() {
            let rank = self.cache.tree_mut(item).read().rank_of(old);
            self.save(rank..rank + 1);
            self.note_added(rank);
        }
        let mut tree = self.cache.tree_mut(item);
        if !tree.overwrite_deadline(old, deadline) {
            let value = tree.read().element_at(old).value.bytes().into_owned();
            let mut entry = self.new_entry(name, &value);
            entry.deadline = deadline;
            self.replace_named(item, old, &entry)?;
        }
        (self.has_changed, self.earliest) = (true, self.earliest.min(deadline));
        Ok(())
    }

    /// Removes at most `count_max` of a hash's fields that have expired by `now`, and returns their names. Its work is
    /// bounded: more is left while [`Collection::earliest`] is past.
    pub fn remove_expired(&mut self, now: FieldDeadline, count_max: usize) -> Vec<Vec<u8>> {
        let names = match self.content {
            Content::Packed(buffer) => (buffer.view().iter())
                .filter(|one| one.deadline <= now)
                .take(count_max)
                .map(|one| one.name.to_vec())
                .collect(),
            Content::Tree(item) => self.cache.tree_mut(*item).sweep(now, count_max),
        };
        names.iter().for_each(|name| _ = self.remove(name));
        names
    }

    fn put_in_tree(
        &mut self,
        (name, value): (&[u8], &[u8]),
        deadline: FieldDeadline,
    ) -> Result<Put, StoreError> {
        let (item, mut entry) = (self.tree()?, self.new_entry(name, value));
        entry.deadline = deadline;
        let tree = self.cache.tree_mut(item);
        if self.expects_order && tree.read().is_last(&entry, &mut self.highest_key) {
            self.check_count()?;
            self.change(item, entry, |tree, entry| tree.append(entry))?;
            return Ok(Put::Added);
        }
        match tree.read().locate(&entry) {
            Ok((_, true)) => Ok(Put::Unchanged),
            Ok((old, false)) => self
                .replace_named(item, old, &entry)
                .map(|()| Put::Replaced),
            Err(gap) => {
                self.check_count()?;
                let mut known = entry.long_parts().is_none().then_some(gap);
                self.change(item, entry, |tree, entry| {
                    let gap = known.take().or_else(|| tree.read().locate(entry).err());
                    tree.add(gap.expect("its name is still new"), entry)
                })?;
                Ok(Put::Added)
            }
        }
    }

    #[inline]
    fn replace_named(
        &mut self,
        item: Handle,
        old: Place,
        entry: &NewEntry<'_>,
    ) -> Result<(), StoreError> {
        // The place is valid until something is allocated.
        let mut known = entry.long_parts().is_none().then_some(old);
        self.change(item, *entry, |tree, entry| {
            let old = known.take().or_else(|| tree.find(entry));
            tree.replace(old.expect("it is still there"), entry)
        })
    }

    /// Removes the element with this name, from anything but a list; false if there is none. O(log n).
    pub fn remove(&mut self, name: &[u8]) -> bool {
        probe::count(|work| work.elements += 1);
        self.save_named(name);
        let removed = match self.content {
            Content::Packed(buffer) => (buffer.view().find(name).map(|found| found.bytes))
                .map(|bytes| buffer.remove(bytes, 1)),
            Content::Tree(item) => {
                let mut tree = self.cache.tree_mut(*item);
                tree.read().find(name).map(|place| tree.remove(place))
            }
        };
        self.has_changed |= removed.is_some();
        removed.is_some()
    }

    /// Adds an element to a list, so that it has this rank. O(log n).
    pub fn insert(&mut self, rank: usize, element: &[u8]) -> Result<(), StoreError> {
        assert!(self.kind.is_list() && rank <= self.view().len());
        probe::count(|work| work.elements += 1);
        self.check_lengths(element, &[])?;
        match self.content {
            Content::Packed(buffer) if buffer.has_room(element, &[]) => {
                buffer.insert(buffer.offset_of(rank), (element, &[]), FieldDeadline::NEVER);
            }
            _ => {
                self.check_count()?;
                let (item, entry) = (self.tree()?, self.new_entry(element, &[]));
                self.change(item, entry, |tree, entry| tree.insert(rank, entry))?;
                self.note_added(rank);
            }
        }
        self.has_changed = true;
        Ok(())
    }

    /// Replaces a list's element with this rank. O(log n).
    pub fn replace(&mut self, rank: usize, element: &[u8]) -> Result<(), StoreError> {
        assert!(self.kind.is_list() && rank < self.view().len());
        self.check_lengths(element, &[])?;
        match self.content {
            Content::Packed(buffer) if buffer.has_bytes(element, &[]) => {
                let Found { bytes, name, .. } = buffer.view().at(buffer.offset_of(rank));
                if name.len() == element.len() {
                    buffer.overwrite_before(bytes.end, element);
                } else {
                    buffer.remove(bytes.clone(), 1);
                    buffer.insert(bytes.start, (element, &[]), FieldDeadline::NEVER);
                }
            }
            _ => {
                let (item, entry) = (self.tree()?, self.new_entry(element, &[]));
                self.save(rank..rank + 1);
                self.note_added(rank);
                self.change(item, entry, |tree, entry| {
                    tree.replace(tree.read().place_of(rank), entry)
                })?;
            }
        }
        self.has_changed = true;
        Ok(())
    }

    /// Removes the elements with these ranks. O(log n) for each, or in a list for all.
    pub fn remove_range(&mut self, ranks: Range<usize>) {
        assert!(ranks.end <= self.view().len());
        self.has_changed |= !ranks.is_empty();
        self.save(ranks.clone());
        match self.content {
            _ if ranks.is_empty() => {}
            Content::Packed(buffer) => {
                let bytes = buffer.offset_of(ranks.start)..buffer.offset_of(ranks.end);
                buffer.remove(bytes, ranks.len());
            }
            Content::Tree(item) if !self.kind.is_list() => {
                let mut tree = self.cache.tree_mut(*item);
                for rank in ranks.rev() {
                    probe::count(|work| work.elements += 1);
                    tree.remove(tree.read().place_of(rank));
                }
            }
            Content::Tree(item) => {
                self.cache.tree_mut(*item).remove_range(ranks);
                self.cache.free_some_dead();
            }
        }
    }

    /// Tells the key's long reads that the elements with these ranks are about to go.
    #[inline]
    fn save(&mut self, ranks: Range<usize>) {
        if let (true, Content::Tree(item)) = (self.cache.long_reads.are_edited(), &self.content) {
            let tree = Tree::new(&self.cache.slab, &self.cache.config.hasher, *item);
            self.cache.long_reads.note_removed(&tree.into(), ranks);
        }
    }

    #[inline]
    fn save_named(&mut self, name: &[u8]) {
        if self.cache.long_reads.are_edited()
            && let Some(rank) = self.view().rank_of(name)
        {
            self.save(rank..rank + 1);
        }
    }

    #[inline]
    fn note_added(&mut self, rank: usize) {
        if self.cache.long_reads.are_edited() {
            self.cache.long_reads.note_added(rank);
        }
    }

    #[inline]
    fn check_lengths(&self, name: &[u8], value: &[u8]) -> Result<(), StoreError> {
        match name.len().max(value.len()) <= self.cache.config.value_bytes_max {
            true => Ok(()),
            false => Err(StoreError::ValueTooLong),
        }
    }

    #[inline]
    fn check_count(&self) -> Result<(), StoreError> {
        match self.view().len() < self.cache.config.elements_max {
            true => Ok(()),
            false => Err(StoreError::TooManyElements),
        }
    }

    #[inline(always)]
    fn new_entry<'e>(&self, name: &'e [u8], value: &'e [u8]) -> NewEntry<'e> {
        let hasher = &self.cache.config.hasher;
        NewEntry::new(Format::of(self.kind), name, value, hasher)
    }

    /// The item of its tree. A packed collection becomes one.
    #[inline(always)]
    pub(super) fn tree(&mut self) -> Result<Handle, StoreError> {
        let item = match self.content {
            Content::Tree(item) => return Ok(*item),
            Content::Packed(buffer) => self.cache.unpack(self.share, buffer)?,
        };
        *self.content = Content::Tree(item);
        Ok(item)
    }

    /// Lets `act` store an entry in the tree, with the blob and the nodes that this takes.
    #[inline]
    fn change(
        &mut self,
        item: Handle,
        mut entry: NewEntry<'_>,
        mut act: impl FnMut(&mut TreeMut<'_>, &NewEntry<'_>) -> Result<(), NodesNeeded>,
    ) -> Result<(), StoreError> {
        let cache = &mut *self.cache;
        let blob = (entry
            .long_parts()
            .map(|parts| cache.blob_of(self.share, parts)))
        .transpose()?;
        entry.blob = blob.as_ref().map(|blob| blob.segments.first);
        let mut result = Ok(());
        while result.is_ok()
            && let Err(NodesNeeded(count)) = act(&mut cache.tree_mut(item), &entry)
        {
            result = cache.reserve_nodes(self.share, count);
        }
        cache.free_spares();
        match (blob, result) {
            (None, _) => {}
            (Some(blob), Ok(())) => {
                cache.settle(&blob);
                cache.trees.blob_bytes += blob.len();
            }
            (Some(blob), Err(_)) => cache.chain_free(blob),
        }
        result
    }
}

/// `None` if there is no room.
#[inline]
fn put_packed(
    buffer: &mut PackedBuffer,
    (name, value): (&[u8], &[u8]),
    deadline: FieldDeadline,
) -> Option<Put> {
    let is_sorted = buffer.view().kind() == CollectionType::SortedSet;
    let (put, offset) = match buffer.view().find(name) {
        Some(old) if old.value == value && old.deadline == deadline => return Some(Put::Unchanged),
        Some(old) if old.value.len() == value.len() && old.deadline == deadline && !is_sorted => {
            buffer.overwrite_before(old.bytes.end, value);
            return Some(Put::Replaced);
        }
        Some(old) if is_sorted || buffer.has_bytes(&[], value) => {
            let bytes = old.bytes;
            buffer.remove(bytes.clone(), 1);
            (Put::Replaced, bytes.start)
        }
        None if buffer.has_room(name, value) => (Put::Added, buffer.view().0.len()),
        _ => return None,
    };
    let is_behind = |one: &Found<'_>| !one.element().is_before(score_of(value), name);
    let offset = match is_sorted {
        true => (buffer.view().iter().find(is_behind))
            .map_or_else(|| buffer.view().0.len(), |next| next.bytes.start),
        false => offset,
    };
    buffer.insert(offset, (name, value), deadline);
    Some(put)
}

impl Cache {
    #[inline]
    pub(super) fn view<'a>(&'a self, content: &'a Content) -> Collection<'a> {
        match content {
            Content::Packed(buffer) => buffer.view().into(),
            Content::Tree(item) => Tree::new(&self.slab, &self.config.hasher, *item).into(),
        }
    }

    #[inline]
    fn tree_mut(&mut self, item: Handle) -> TreeMut<'_> {
        TreeMut {
            slab: &mut self.slab,
            hasher: &self.config.hasher,
            trees: &mut self.trees,
            item,
        }
    }

    /// A tree with the elements of a packed collection, under an item without a key.
    #[cold]
    fn unpack(&mut self, share: ShareId, buffer: &PackedBuffer) -> Result<Handle, StoreError> {
        let (item, kind) = (self.new_anchor(share)?, buffer.view().kind());
        let result = self.reserve_nodes(share, TreeMut::roots_count(kind));
        let result = result.and_then(|()| {
            self.tree_mut(item).begin(kind);
            let content = &mut Content::Tree(item);
            let mut editor = Editor::new(self, content, kind, share);
            (buffer.view().iter().enumerate()).try_for_each(|(rank, one)| match kind {
                CollectionType::List | CollectionType::Stream => editor.insert(rank, one.name),
                _ => editor
                    .put_until(one.name, one.value, one.deadline)
                    .map(drop),
            })
        });
        self.free_spares();
        result.inspect_err(|_| self.free_anchor(item))?;
        Ok(item)
    }

    /// An uncommitted chain of these bytes, cut to size.
    #[cold]
    fn blob_of(&mut self, share: ShareId, parts: [&[u8]; 2]) -> Result<Chain, StoreError> {
        let mut chain = self.chain_exact(share, parts[0].len() + parts[1].len());
        for part in parts {
            if let Err(error) = self.extend(&mut chain, Source::Bytes(part), part.len()) {
                self.chain_free(chain);
                return Err(error);
            }
        }
        Ok(chain)
    }

    /// Allocates spare nodes until there are `count`. They must be used or freed before anything else is allocated.
    #[cold]
    fn reserve_nodes(&mut self, share: ShareId, count: usize) -> Result<(), StoreError> {
        self.free_spares();
        let result = (0..count).try_for_each(|_| {
            let node = self.allocate(Bin::new(share, ClassId::NODE))?;
            self.slab.set_meta(node, Meta::segment(0));
            self.slab.pin(node);
            self.trees.spares.push(node);
            Ok(())
        });
        (self.trees.spares.iter()).for_each(|&node| self.slab.unpin(node));
        result
    }

    #[inline]
    fn free_spares(&mut self) {
        while let Some(node) = self.trees.spares.pop() {
            self.slab.free(node);
        }
    }
}
