//! Collections as the values of keys: editing one, building one out of sight, and giving one another key.
//!
//! A tree that no key has hangs under an *anchor*: a pinned item that is in no index or list.

use crate::ShareId;
use crate::cache::Cache;
use crate::cache::editor::{Content, Editor};
use crate::cache::write::Resolved;
use crate::collection::tree::give_roots;
use crate::collection::{Collection, CollectionType, FieldDeadline, Packed, PackedBuffer};
use crate::error::StoreError;
use crate::item::{Extensions, Layout, Meta, Segments};
use crate::key::Key;
use crate::limits::{DEAD_CHUNKS_PER_STEP, PACKED_BYTES_MAX, PAGE_BYTES};
use crate::slab::{Bin, ClassId, Handle};
use crate::time::{Expiry, Time};

/// A packed collection keeps its chunk until it has shrunk by this fraction.
const SLACK_DIVISOR: usize = 8;
/// A class whose padded collections have taken so much is worth a page of its own.
const PADDED_BYTES_MAX: usize = PAGE_BYTES / 2;
/// A packed collection must fit one chunk whichever of these it gets later.
const LONGEST_EXTENSIONS: u32 = Meta::TTL_FAR | Meta::VERSION;

/// A packed collection outside of its cache.
#[derive(Debug)]
pub struct PackedCopy(PackedBuffer);

impl PackedCopy {
    /// `None` for a tree.
    #[must_use]
    pub fn of(collection: &Collection<'_>) -> Option<Self> {
        let mut buffer = PackedBuffer::default();
        buffer.load(collection.packed()?);
        Some(Self(buffer))
    }
}

/// A collection under construction. No key has it yet, and it is not evicted; a flush spoils it.
///
/// Hand it to `Cache::set_draft` or `Cache::draft_free`: dropping it loses its memory for good.
#[must_use = "a draft holds memory until it is stored or freed"]
#[derive(Debug)]
pub struct Draft {
    content: Content,
    kind: CollectionType,
    share: ShareId,
    flushes_count: u64,
}

#[expect(clippy::missing_errors_doc, reason = "see `StoreError`")]
impl Cache {
    /// From now on new collections have room for a [stamp](Self::set_stamp), however small they are.
    pub fn stamp_collections(&mut self) {
        self.stamps_collections = true;
    }

    /// Lets `act` change a key's collection, which starts empty if the key is absent. An empty one is deleted, and a
    /// deadline stays. After an error nothing has changed, whatever `act` did.
    #[inline]
    pub fn edit_collection<R>(
        &mut self,
        key: &Key<'_>,
        kind: CollectionType,
        now: Time,
        act: impl FnOnce(&mut Editor<'_>) -> R,
    ) -> Result<R, StoreError> {
        self.check_lengths(key, 0)?;
        let (now, found) = (self.observe(now), self.find(key));
        let old = found.filter(|&found| self.is_live_at(found, now));
        if let (Some(found), None) = (found, old) {
            self.expire_if_due(key, found);
        }
        let mut content = self.open_collection(old, kind)?;
        let deadline = old.and_then(|old| self.deadline(old));
        let (was_tree, generation) = (matches!(content, Content::Tree(_)), self.handle_generation);
        let evicted_count = self.stats.evicted;
        self.long_reads.watch(old);
        let share = self.share_of(key);
        let mut editor = Editor::new(self, &mut content, kind, share);
        let result = act(&mut editor);
        let (has_changed, earliest) = (editor.has_changed, editor.earliest);
        self.long_reads.watch(None);
        // A hidden item gives way only to a change.
        let replaces_hidden =
            has_changed && found != old && self.find_replaced(key, now).1.is_some();
        match content {
            content if replaces_hidden => self.store_content(key, content, deadline)?,
            Content::Tree(item) if was_tree => self.close_tree(key, item, has_changed),
            Content::Packed(buffer) => {
                // An attempt to make it a tree may have moved or evicted the item.
                let is_valid = generation == self.handle_generation;
                let old = if is_valid { old } else { self.find(key) };
                self.close_packed((key, old), buffer, deadline, has_changed)?;
            }
            Content::Tree(anchor) if !has_changed => self.free_anchor(anchor),
            content => self.store_content(key, content, deadline)?,
        }
        // A packed hash may have been evicted for its own tree, and its timer with it.
        if self.stats.evicted != evicted_count && kind == CollectionType::Hash && !was_tree {
            self.restart_field_timer(key, FieldDeadline::at(0));
        }
        self.start_field_timer(key, earliest);
        Ok(result)
    }

    #[inline(always)]
    fn open_collection(
        &mut self,
        old: Option<Handle>,
        kind: CollectionType,
    ) -> Result<Content, StoreError> {
        let old_kind = |old| self.item(old).collection().map(|one| one.kind());
        if old.is_some_and(|old| old_kind(old) != Some(kind)) {
            return Err(StoreError::WrongType);
        }
        if let Some(item) = old.filter(|&old| self.slab.meta(old).has(Meta::CHAIN)) {
            self.pin_chunk(item);
            return Ok(Content::Tree(item));
        }
        let mut buffer = std::mem::take(&mut self.buffer);
        match old.and_then(|old| self.item(old).packed()) {
            Some(packed) => buffer.load(packed),
            None => buffer.begin(kind, self.stamps_collections),
        }
        Ok(Content::Packed(buffer))
    }

    fn close_tree(&mut self, key: &Key<'_>, item: Handle, has_changed: bool) {
        self.unpin(item);
        self.stats.sets += u64::from(has_changed);
        match self.view(&Content::Tree(item)).is_empty() {
            true => self.delete_found(key, Some(item)),
            false => self.touch_handle(item),
        }
        self.fit_after_unpinning();
    }

    fn close_packed(
        &mut self,
        (key, old): (&Key<'_>, Option<Handle>),
        mut buffer: PackedBuffer,
        deadline: Option<Time>,
        has_changed: bool,
    ) -> Result<(), StoreError> {
        let len = buffer.view().0.len();
        let old_len = old.map_or(0, |old| self.slab.meta(old).value_field());
        let is_shorter = len < old_len;
        match old {
            _ if !has_changed => old.into_iter().for_each(|old| self.touch_handle(old)),
            _ if buffer.view().len() == 0 => self.delete_found(key, old),
            _ if !Self::fits_one_chunk(key, len) => {
                return self.store_content(key, Content::Packed(buffer), deadline);
            }
            Some(old) if self.rewrite_packed(old, buffer.view()) => {}
            _ => {
                let is_near = is_shorter && len >= old_len - old_len / SLACK_DIVISOR;
                let stored = (!is_near).then(|| self.store_packed(key, old, &buffer, deadline));
                if let Some(old) = old.filter(|_| is_shorter && stored != Some(Ok(()))) {
                    // So a removal needs no memory.
                    buffer.pad(old_len);
                    self.rewrite_packed(old, buffer.view());
                } else {
                    stored.transpose()?;
                }
            }
        }
        self.buffer = buffer;
        Ok(())
    }

    fn fits_one_chunk(key: &Key<'_>, len: usize) -> bool {
        Self::inline_layout(key, len, LONGEST_EXTENSIONS).is_some()
    }

    /// Overwrites a packed collection; false if the new one belongs in another class.
    #[inline]
    fn rewrite_packed(&mut self, item: Handle, Packed(bytes): Packed<'_>) -> bool {
        let meta = self.slab.meta(item);
        let old = Layout::of(&self.slab, item, meta);
        if ClassId::fitting(old.value_at() + bytes.len()) != ClassId::fitting(old.bytes()) {
            return false;
        }
        self.stats.value_bytes += bytes.len() as u64;
        self.stats.value_bytes -= old.inline_len as u64;
        self.slab.set_meta(item, meta.with_value_field(bytes.len()));
        (self.slab.bytes_mut(item, old.value_at(), bytes.len())).copy_from_slice(bytes);
        self.touch_handle(item);
        self.count_write(true);
        true
    }

    /// Stores a packed collection in a new chunk. `old` is not evicted for it.
    fn store_packed(
        &mut self,
        key: &Key<'_>,
        old: Option<Handle>,
        buffer: &PackedBuffer,
        deadline: Option<Time>,
    ) -> Result<(), StoreError> {
        let (Packed(bytes), flags) = (buffer.view(), self.wheel.form(deadline).flag());
        let layout = Self::inline_layout(key, bytes.len(), flags | Meta::ENCODED);
        old.into_iter().for_each(|old| self.pin_item(old));
        let stored = self.store_anew(key, old, bytes, deadline, layout.expect("it was checked"));
        old.into_iter().for_each(|old| self.unpin_item(old));
        stored
    }

    /// Makes a collection that no key has the value of a key, whatever was there. Frees it on error.
    fn store_content(
        &mut self,
        key: &Key<'_>,
        mut content: Content,
        deadline: Option<Time>,
    ) -> Result<(), StoreError> {
        let (kind, is_empty) = (self.view(&content).kind(), self.view(&content).is_empty());
        match &mut content {
            _ if is_empty => {
                self.free_content(&content);
                self.delete_found(key, self.find(key));
                return Ok(());
            }
            Content::Packed(buffer) if Self::fits_one_chunk(key, buffer.view().0.len()) => {
                if let Some(len) = self.padded_len(key, buffer.view().0.len(), deadline) {
                    buffer.pad(len);
                }
                return self.store_packed(key, self.find(key), buffer, deadline);
            }
            _ => {}
        }
        let share = self.share_of(key);
        let mut editor = Editor::new(self, &mut content, kind, share);
        let anchor = editor.tree()?;
        let stored = self.new_tree_item(share, key, deadline).and_then(|item| {
            self.move_roots(anchor, item);
            let old = self.find(key);
            self.count_write(old.is_some());
            self.publish(key, item, old, deadline)
        });
        self.free_anchor(anchor);
        stored
    }

    /// Sets whether new packed collections of rare sizes are padded to a power of two, so that they share pages.
    pub fn pad_collections(&mut self, pads: bool) {
        self.padded_bytes = Vec::from_iter(ClassId::all().filter(|_| pads).map(|_| 0));
    }

    /// The length to which a new packed collection is to be padded, if any. Counts it.
    fn padded_len(&mut self, key: &Key<'_>, len: usize, deadline: Option<Time>) -> Option<usize> {
        if self.padded_bytes.is_empty() {
            return None;
        }
        let flags = self.wheel.form(deadline).flag() | Meta::ENCODED;
        let (layout, class) = Self::inline_layout(key, len, flags)?;
        let is_rare = self.padded_bytes[class.index()] < PADDED_BYTES_MAX
            && self.slab.owned_count(self.bin_for(key, class)) == 0;
        let chunk_bytes = layout.bytes().next_power_of_two();
        let padded = (chunk_bytes - layout.value_at()).min(PACKED_BYTES_MAX);
        (is_rare && padded > len && Self::fits_one_chunk(key, padded)).then(|| {
            self.padded_bytes[class.index()] += chunk_bytes;
            padded
        })
    }

    /// An item for a tree, without roots. It must be published before anything else is allocated.
    fn new_tree_item(
        &mut self,
        share: ShareId,
        key: &Key<'_>,
        deadline: Option<Time>,
    ) -> Result<Handle, StoreError> {
        let flags = self.wheel.form(deadline).flag() | Meta::CHAIN | Meta::ENCODED;
        let layout = Layout::new(key.bytes().len(), 0, flags);
        let class = ClassId::fitting(layout.bytes()).expect("the longest key fits a class");
        let item = self.allocate(Bin::new(share, class))?;
        let meta = Meta::item(layout.key_len, ClassId::NODE.index(), flags);
        self.slab.set_meta(item, meta);
        layout.write_key(&mut self.slab, item, key.bytes());
        Extensions::set_chain(&mut self.slab, item, meta, Segments::NONE);
        Extensions::set_stamp(&mut self.slab, item, meta, 0);
        Ok(item)
    }

    fn move_roots(&mut self, from: Handle, to: Handle) {
        let roots = Extensions::chain(&self.slab, from, self.slab.meta(from));
        give_roots(&mut self.slab, to, roots);
        give_roots(&mut self.slab, from, Segments::NONE);
        self.long_reads.hand_over(from, to);
    }

    /// Gives the tree of `from` and its deadline to another key, and deletes `from`. O(1). False, and nothing has
    /// changed, if `from` has no tree or is of another share.
    pub fn rename_tree(
        &mut self,
        from: &Key<'_>,
        to: &Key<'_>,
        now: Time,
    ) -> Result<bool, StoreError> {
        self.check_lengths(to, 0)?;
        self.find_replaced(to, now);
        let found = self.find_or_expire(from, now);
        let share = self.share_of(to);
        let Some(source) =
            found.filter(|&item| self.slab.meta(item).is_tree() && self.share_of(from) == share)
        else {
            return Ok(false);
        };
        let deadline = self.deadline(source);
        self.pin_chunk(source);
        // The roots move last, since an item that finds no room in the index is freed.
        let published = (self.new_tree_item(share, to, deadline))
            .and_then(|item| self.publish(to, item, self.find(to), deadline));
        self.unpin(source);
        published?;
        let target = self.find(to).ok_or(StoreError::OutOfMemory)?;
        self.move_roots(source, target);
        self.field_timers.hand_over(source, target);
        self.remove(from, source);
        Ok(true)
    }

    // --- drafts ---

    /// An empty draft, which holds no memory of the cache yet.
    pub fn draft_begin(&mut self, share: ShareId, kind: CollectionType) -> Draft {
        let mut buffer = PackedBuffer::default();
        buffer.begin(kind, self.stamps_collections);
        Draft {
            content: Content::Packed(buffer),
            kind,
            share,
            flushes_count: self.flushes_count,
        }
    }

    /// A draft that is a copy of a packed collection, of this cache or of another in its process.
    pub fn draft_of(&mut self, share: ShareId, mut copy: PackedCopy) -> Draft {
        copy.0.clear_stamp();
        Draft {
            kind: copy.0.view().kind(),
            content: Content::Packed(copy.0),
            share,
            flushes_count: self.flushes_count,
        }
    }

    /// Access to a draft; `None` if it is spoilt.
    pub fn draft_editor<'c>(&'c mut self, draft: &'c mut Draft) -> Option<Editor<'c>> {
        (draft.flushes_count == self.flushes_count).then(|| Editor {
            expects_order: true,
            ..Editor::new(self, &mut draft.content, draft.kind, draft.share)
        })
    }

    /// Makes a draft the value of a key, whatever was there. An empty one deletes the key. On error the draft is freed.
    pub fn set_draft(
        &mut self,
        key: &Key<'_>,
        draft: Draft,
        expiry: Expiry,
        now: Time,
    ) -> Result<(), StoreError> {
        let (old, _) = self.find_replaced(key, now);
        let is_whole = draft.flushes_count == self.flushes_count;
        let checked = match is_whole {
            true => self.check_lengths(key, 0),
            false => Err(StoreError::OutOfMemory),
        };
        if let (Ok(()), Resolved::Deadline(deadline)) = (checked, self.resolve(expiry, old)) {
            let earliest = self.view(&draft.content).earliest();
            if draft.share != self.share_of(key) {
                self.begin_relocation();
            }
            self.store_content(key, draft.content, deadline)?;
            self.start_field_timer(key, earliest);
            return Ok(());
        }
        self.draft_free(draft);
        checked.map(|()| _ = self.delete(key, now))
    }

    /// Gives a draft's memory back.
    pub fn draft_free(&mut self, draft: Draft) {
        if draft.flushes_count == self.flushes_count {
            self.free_content(&draft.content);
        }
    }

    fn free_content(&mut self, content: &Content) {
        if let Content::Tree(anchor) = *content {
            self.free_anchor(anchor);
        }
    }

    pub(super) fn new_anchor(&mut self, share: ShareId) -> Result<Handle, StoreError> {
        let anchor = self.new_tree_item(share, &Key::new(b"", 0, 0), None)?;
        self.make_anchor(anchor);
        Ok(anchor)
    }

    pub(super) fn make_anchor(&mut self, item: Handle) {
        self.slab.set_meta(item, self.slab.meta(item).into_zombie());
        self.pin_chunk(item);
        self.anchors.push(item);
    }

    pub(super) fn free_anchor(&mut self, anchor: Handle) {
        self.anchors.retain(|&other| other != anchor);
        self.unpin(anchor);
        self.free_item(anchor, self.slab.meta(anchor));
    }

    // --- dead trees ---

    /// Gives up the tree of an item that is about to be freed. A small one is freed at once.
    #[cold]
    pub(super) fn bury_tree(&mut self, item: Handle, meta: Meta) {
        let roots = Extensions::chain(&self.slab, item, meta);
        for root in [roots.first, roots.last]
            .into_iter()
            .filter_map(Handle::some)
        {
            self.trees.bury(&mut self.slab, root);
        }
        self.free_some_dead();
    }

    #[inline]
    pub(super) fn has_dead_trees(&self) -> bool {
        !self.trees.dead.is_empty()
    }

    /// Takes one step in freeing dead trees; false if there are none.
    #[inline]
    pub(super) fn free_some_dead(&mut self) -> bool {
        self.has_dead_trees() && self.trees.free_dead(&mut self.slab, DEAD_CHUNKS_PER_STEP)
    }

    /// The same if the next dead tree is of this share.
    pub(super) fn free_dead_of(&mut self, share: ShareId) -> bool {
        self.bin_of_dead().is_some_and(|bin| bin.share == share) && self.free_some_dead()
    }

    /// The bin of the dead tree that is freed next.
    pub(super) fn bin_of_dead(&self) -> Option<Bin> {
        self.trees.dead.last().map(|&root| self.slab.bin_of(root))
    }

    /// Forgets all trees, whose chunks a flush is about to free.
    pub(super) fn forget_trees(&mut self) {
        self.end_all_reads();
        while let Some(&anchor) = self.anchors.last() {
            self.free_anchor(anchor);
        }
        (self.trees.dead.drain(..)).for_each(|root| self.slab.unpin(root));
        self.trees.blob_bytes = 0;
        self.flushes_count += 1;
    }

    /// About the bytes of the nodes and blobs of a collection.
    pub(super) fn tree_bytes(collection: &Collection<'_>, samples_max: usize) -> usize {
        let overhead_bytes = match collection.kind() {
            _ if collection.is_packed() => return 0,
            CollectionType::List | CollectionType::Stream => 1,
            CollectionType::Hash | CollectionType::Set => 3,
            CollectionType::SortedSet => 11,
        };
        let bytes = collection.sampled_bytes_of(0..collection.len(), samples_max)
            + collection.len() * overhead_bytes;
        bytes + bytes / 6 + ClassId::NODE.chunk_bytes()
    }
}
