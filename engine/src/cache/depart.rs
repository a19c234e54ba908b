//! How an item leaves, whatever the reason: it is removed from index, list, wheel and counters. Then its
//! chunks are freed, or kept as a zombie while a lease lasts. Callers count the reason.

use crate::cache::Cache;
use crate::item::{Layout, Meta, Stored, key_of, segment_after};
use crate::key::Key;
use crate::slab::Handle;

impl Cache {
    /// Removes the item of `key`.
    pub(super) fn remove(&mut self, key: &Key<'_>, handle: Handle) {
        self.remove_entry(key.range(), key.hash(), handle);
    }

    /// Removes an item of which only the handle is known.
    pub(super) fn remove_handle(&mut self, handle: Handle) {
        let (range, hash) = self.range_and_hash(handle);
        self.remove_entry(range, hash, handle);
    }

    /// Where the index has an item.
    #[inline]
    pub(super) fn range_and_hash(&self, handle: Handle) -> (u16, u64) {
        let (range, hash) = self.range_and_hash_in_first(handle);
        (self.index.locate(&self.slab, range, hash, handle), hash)
    }

    /// Where the index would have an item if there were one database, computed from its key.
    pub(super) fn range_and_hash_in_first(&self, handle: Handle) -> (u16, u64) {
        let key = key_of(&self.slab, handle);
        ((self.config.range_of)(key), self.config.hasher.hash(key))
    }

    /// Removes the item that the index has there.
    pub(super) fn remove_entry(&mut self, range: u16, hash: u64, handle: Handle) {
        let items = Self::indexed(&self.config);
        self.index
            .remove(&mut self.slab, range, hash, handle, &items);
        self.detach(range, handle);
        self.dispose(handle);
    }

    /// Unlinks an item that was removed from this range's index from all other structures, but keeps its chunks.
    pub(super) fn detach(&mut self, range: u16, handle: Handle) {
        if self.sweep.is_some() {
            self.withdraw_item(range, handle);
        }
        let meta = self.slab.meta(handle);
        let list = self.list_of(handle, meta);
        self.lists.remove(&mut self.slab, list, handle);
        if meta.has(Meta::TTL) {
            self.end_deadline(range, handle);
        }
        if meta.has(Meta::ENCODED) {
            self.field_timers.stop(handle);
        }
        let key_len = Layout::of(&self.slab, handle, meta).key_len;
        let value_len = Stored::new(&self.slab, handle, meta).len();
        self.stats.key_bytes -= key_len as u64;
        self.stats.value_bytes -= value_len as u64;
        self.handle_generation += 1;
    }

    /// Frees the chunks of a detached item, or makes it a zombie if it is leased.
    pub(super) fn dispose(&mut self, handle: Handle) {
        let meta = self.slab.meta(handle);
        if meta.has(Meta::LEASED) {
            self.slab.set_meta(handle, meta.into_zombie());
            self.stats.zombies += 1;
            return;
        }
        self.free_item(handle, meta);
    }

    /// Frees the chunks of an item or a zombie, unless long reads still need its tree.
    pub(super) fn free_item(&mut self, handle: Handle, meta: Meta) {
        if meta.is_tree() {
            if self.keep_for_reads(handle) {
                return;
            }
            self.bury_tree(handle, meta);
        } else if meta.has(Meta::ENCODED) {
            self.count_encoded(handle, -1);
        }
        self.free_segments(handle, meta);
        self.slab.free(handle);
    }

    #[inline]
    pub(super) fn free_segments(&mut self, handle: Handle, meta: Meta) {
        let mut at = self.segments(handle, meta).next();
        while let Some(segment) = at {
            at = segment_after(&self.slab, segment);
            self.slab.free(segment);
        }
    }
}
