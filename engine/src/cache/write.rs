//! Writing whole values, and deleting.

use crate::attributes::Attributes;
use crate::cache::Cache;
use crate::error::StoreError;
use crate::index::Full;
use crate::item::{Extensions, Layout, Meta, Stored};
use crate::key::{Database, Key};
use crate::limits::{INLINE_ITEM_BYTES_MAX, KEY_BYTES_MAX, SHORT_VALUE_BYTES_MAX};
use crate::order::Queues;
use crate::slab::{ClassId, Handle};
use crate::time::{Expiry, Time};

/// The deadline that an `Expiry` comes to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Resolved {
    /// The item is to have this deadline.
    Deadline(Option<Time>),
    /// The deadline has passed already.
    Past,
}

impl Cache {
    /// Stores a value, whatever was there. O(1 + bytes copied), plus evictions.
    ///
    /// With a deadline that has passed already the key is absent afterwards.
    ///
    /// # Errors
    /// See [`StoreError`]; the key keeps what it had.
    pub fn set(
        &mut self,
        key: &Key<'_>,
        value: &[u8],
        expiry: Expiry,
        now: Time,
    ) -> Result<(), StoreError> {
        self.check_lengths(key, value.len())?;
        let (old, replaced) = self.find_replaced(key, now);
        match self.resolve(expiry, old) {
            Resolved::Deadline(deadline) => self.store(key, replaced, value, deadline),
            Resolved::Past => {
                self.delete(key, now);
                Ok(())
            }
        }
    }

    /// Removes a key's item; true if it was live. O(1), plus the segments of a long value.
    pub fn delete(&mut self, key: &Key<'_>, now: Time) -> bool {
        let found = self.find_or_expire(key, now);
        self.delete_found(key, found);
        found.is_some()
    }

    pub(super) fn delete_found(&mut self, key: &Key<'_>, found: Option<Handle>) {
        if let Some(handle) = found {
            self.remove(key, handle);
            self.stats.deleted += 1;
        }
    }

    /// Whether a key can get a string of this length, given the memory.
    ///
    /// # Errors
    /// Those of [`set`](Self::set), but for `OutOfMemory`.
    pub fn check_storable(&self, key: &Key<'_>, value_len: usize) -> Result<(), StoreError> {
        if key.range() > self.open_range_max {
            return Err(StoreError::DatabaseClosed);
        }
        self.check_lengths(key, value_len)
    }

    /// Changes [`Config::value_bytes_max`](crate::Config::value_bytes_max). Longer values stay.
    #[inline]
    pub fn limit_values(&mut self, bytes_max: usize) {
        self.config.value_bytes_max = bytes_max.min(crate::limits::VALUE_BYTES_MAX);
    }

    #[inline(always)]
    pub(super) fn check_lengths(&self, key: &Key<'_>, value_len: usize) -> Result<(), StoreError> {
        if key.bytes().len() > KEY_BYTES_MAX {
            return Err(StoreError::KeyTooLong);
        }
        if value_len > self.config.value_bytes_max {
            return Err(StoreError::ValueTooLong);
        }
        debug_assert!(key.database().0 < self.config.databases_count);
        debug_assert!(key.hash() == self.config.hasher.hash(key.bytes()));
        debug_assert!(
            key.in_database(Database::FIRST).range() == (self.config.range_of)(key.bytes())
        );
        Ok(())
    }

    /// What `expiry` means for an item that replaces `old`.
    #[inline]
    pub(super) fn resolve(&self, expiry: Expiry, old: Option<Handle>) -> Resolved {
        match expiry {
            Expiry::Never => Resolved::Deadline(None),
            Expiry::Keep => Resolved::Deadline(old.and_then(|handle| self.deadline(handle))),
            Expiry::At(deadline) if deadline <= self.latest => Resolved::Past,
            Expiry::At(deadline) => Resolved::Deadline(Some(deadline)),
        }
    }

    /// Stores a value of checked length in place of `old`, the key's live or hidden item.
    #[inline(always)]
    pub(super) fn store(
        &mut self,
        key: &Key<'_>,
        old: Option<Handle>,
        value: &[u8],
        deadline: Option<Time>,
    ) -> Result<(), StoreError> {
        let extensions = self.wheel.form(deadline).flag();
        self.store_as(key, old, value, (deadline, extensions), &Attributes::NONE)
    }

    /// The same with these extensions. The caller writes the attributes of a short value.
    #[inline(always)]
    pub(super) fn store_as(
        &mut self,
        key: &Key<'_>,
        old: Option<Handle>,
        value: &[u8],
        (deadline, extensions): (Option<Time>, u32),
        attributes: &Attributes,
    ) -> Result<(), StoreError> {
        self.note_string(key, value.len());
        let Some((layout, class)) = Self::inline_layout(key, value.len(), extensions) else {
            return self.store_long(key, old.is_some(), value, deadline, attributes);
        };
        if let Some(old) = old.filter(|&old| self.is_rewritable(old, class)) {
            self.overwrite(key, old, &layout, deadline);
            self.slab
                .bytes_mut(old, layout.value_at(), value.len())
                .copy_from_slice(value);
            self.count_write(true);
            return Ok(());
        }
        self.store_anew(key, old, value, deadline, (layout, class))
    }

    /// Stores a short value in a new chunk.
    #[inline(never)]
    pub(super) fn store_anew(
        &mut self,
        key: &Key<'_>,
        old: Option<Handle>,
        value: &[u8],
        deadline: Option<Time>,
        (layout, class): (Layout, ClassId),
    ) -> Result<(), StoreError> {
        let generation = self.handle_generation;
        let handle = self.allocate(self.bin_for(key, class))?;
        self.slab.set_meta(
            handle,
            Meta::item(layout.key_len, value.len(), layout.flags),
        );
        layout.write_key(&mut self.slab, handle, key.bytes());
        self.slab
            .bytes_mut(handle, layout.value_at(), value.len())
            .copy_from_slice(value);
        let old = old
            .filter(|_| self.handle_generation == generation)
            .or_else(|| match old {
                Some(_) => self.find(key),
                None => None,
            });
        self.publish(key, handle, old, deadline)?;
        self.count_write(old.is_some());
        Ok(())
    }

    #[inline(never)]
    fn store_long(
        &mut self,
        key: &Key<'_>,
        is_replaced: bool,
        value: &[u8],
        deadline: Option<Time>,
        attributes: &Attributes,
    ) -> Result<(), StoreError> {
        let chain = self.chain_from(self.share_of(key), value)?;
        self.commit(key, chain, deadline, attributes)?;
        self.count_write(is_replaced);
        Ok(())
    }

    #[inline(always)]
    pub(super) fn count_write(&mut self, replaced: bool) {
        self.stats.sets += 1;
        self.stats.replaced += u64::from(replaced);
    }

    /// The extensions that an item needs, but for CHAIN.
    #[inline]
    pub(super) fn extensions(&self, deadline: Option<Time>, attributes: &Attributes) -> u32 {
        let ttl = self.wheel.form(deadline).flag();
        match attributes {
            _ if attributes.is_hidden() => Meta::HIDDEN | Meta::ATTRIBUTES,
            // So it can be hidden in its place.
            _ if attributes.grace_ms() > 0 && ttl != 0 => Meta::TTL_FAR | Meta::ATTRIBUTES,
            _ if attributes.has_state() => ttl | Meta::ATTRIBUTES,
            Attributes {
                version: Some(_), ..
            } => ttl | Meta::VERSION,
            Attributes {
                client_flags: 1.., ..
            } => ttl | Meta::CLIENT_FLAGS,
            _ => ttl,
        }
    }

    /// The layout and class of an item whose value lies in its own chunk; `None` if the value
    /// must be a chain.
    #[inline]
    pub(super) fn inline_layout(
        key: &Key<'_>,
        value_len: usize,
        extensions: u32,
    ) -> Option<(Layout, ClassId)> {
        let layout = Layout::new(key.bytes().len(), value_len, extensions);
        if layout.bytes() > INLINE_ITEM_BYTES_MAX && value_len > SHORT_VALUE_BYTES_MAX {
            return None;
        }
        let class = ClassId::fitting(layout.bytes()).expect("the longest key fits a class");
        Some((layout, class))
    }

    /// Whether a string of `class` can be written over `old`.
    #[inline]
    pub(super) fn is_rewritable(&self, old: Handle, class: ClassId) -> bool {
        let meta = self.slab.meta(old);
        !meta.has(Meta::LEASED | Meta::CHAIN | Meta::ENCODED) && self.slab.class_of(old) == class
    }

    /// Gives the item at `old` another layout, in its chunk. The caller writes the value.
    #[inline(always)]
    pub(super) fn overwrite(
        &mut self,
        key: &Key<'_>,
        old: Handle,
        layout: &Layout,
        deadline: Option<Time>,
    ) {
        let meta = self.slab.meta(old);
        debug_assert!(!meta.has(Meta::CHAIN));
        self.stats.value_bytes -= meta.value_field() as u64;
        self.stats.value_bytes += layout.inline_len as u64;
        let same_extensions = meta.0 & Layout::EXTENSIONS == layout.flags;
        if same_extensions && deadline.is_none_or(|_| self.deadline(old) == deadline) {
            let meta = meta.with_value_field(layout.inline_len);
            self.slab.set_meta(old, meta);
            return self.touch_item(old, meta);
        }
        if meta.has(Meta::TTL) {
            self.end_deadline(key.range(), old);
        }
        self.rewrite_header(key, old, layout, deadline);
        // The value that follows a lock is the key's first, and S3-FIFO must not take it for a second use.
        if !meta.has(Meta::HIDDEN) || self.queues_of(old) != Queues::Fifo {
            self.touch_handle(old);
        }
    }

    /// Writes meta word, key and deadline of an item that is in no wheel slot.
    pub(super) fn rewrite_header(
        &mut self,
        key: &Key<'_>,
        handle: Handle,
        layout: &Layout,
        deadline: Option<Time>,
    ) {
        let kept = self.slab.meta(handle).0 & Meta::KEPT;
        let meta = Meta::item(layout.key_len, layout.inline_len, layout.flags | kept);
        self.slab.set_meta(handle, meta);
        layout.write_key(&mut self.slab, handle, key.bytes());
        self.start_deadline(key.range(), handle, meta, deadline);
    }

    /// Puts a new, complete item in the place of `old`, or adds it. Frees it on error, which can only happen
    /// if there is no `old`.
    pub(super) fn publish(
        &mut self,
        key: &Key<'_>,
        handle: Handle,
        old: Option<Handle>,
        deadline: Option<Time>,
    ) -> Result<(), StoreError> {
        let index_before = (self.slab.index_count(), self.index.heap_bytes());
        if old.is_none() {
            self.enter_index(key, handle)?;
        }
        let meta = self.slab.meta(handle);
        self.stats.key_bytes += key.bytes().len() as u64;
        self.stats.value_bytes += Stored::new(&self.slab, handle, meta).len() as u64;
        self.start_deadline(key.range(), handle, meta, deadline);
        self.enlist(key, handle, old);
        if let Some(old) = old {
            self.index
                .replace(&mut self.slab, key.range(), key.hash(), old, handle);
            if meta.has(Meta::ENCODED) {
                self.field_timers.hand_over(old, handle);
            }
            self.detach(key.range(), old);
            self.dispose(old);
        } else if index_before != (self.slab.index_count(), self.index.heap_bytes()) {
            self.fit_budget_around(handle);
        }
        Ok(())
    }

    /// Adds an item to the index. If the index has neither a slot nor a page for it, a page is emptied; if
    /// that fails, the item is freed.
    #[inline]
    fn enter_index(&mut self, key: &Key<'_>, handle: Handle) -> Result<(), StoreError> {
        let items = Self::indexed(&self.config);
        let (range, hash) = (key.range(), key.hash());
        if range > self.open_range_max {
            self.free_item(handle, self.slab.meta(handle));
            return Err(StoreError::DatabaseClosed);
        }
        if self.index.lacks_range(range) {
            return self.enter_full_index(key, handle);
        }
        let entered = self
            .index
            .insert(&mut self.slab, range, hash, handle, &items);
        match entered {
            Ok(()) => Ok(()),
            Err(Full) => self.enter_full_index(key, handle),
        }
    }

    #[cold]
    fn enter_full_index(&mut self, key: &Key<'_>, handle: Handle) -> Result<(), StoreError> {
        let items = Self::indexed(&self.config);
        let (range, hash) = (key.range(), key.hash());
        self.pin_item(handle);
        let mut entered = Err(Full);
        if !self.index.lacks_range(range) || self.open_range(range) {
            loop {
                entered = self
                    .index
                    .insert(&mut self.slab, range, hash, handle, &items);
                if entered.is_ok() || !self.find_any_room(self.share_of(key)) {
                    break;
                }
            }
        }
        self.unpin_item(handle);
        entered.map_err(|Full| {
            self.free_item(handle, self.slab.meta(handle));
            self.stats.out_of_memory += 1;
            StoreError::OutOfMemory
        })
    }

    /// Stores attributes in an item laid out for them.
    #[inline]
    pub(super) fn write_attributes(&mut self, handle: Handle, attributes: &Attributes) {
        let meta = self.slab.meta(handle);
        Extensions::set_attributes(&mut self.slab, handle, meta, attributes);
    }

    /// Stores a deadline in an item laid out for it, and puts it in the wheel. The index has it in this range.
    pub(super) fn start_deadline(
        &mut self,
        range: u16,
        handle: Handle,
        meta: Meta,
        deadline: Option<Time>,
    ) {
        debug_assert!(meta.has(Meta::TTL) == deadline.is_some());
        if let Some(Time(deadline_ms)) = deadline {
            Extensions::set_deadline_ms(&mut self.slab, handle, meta, deadline_ms);
            self.wheel.insert(&mut self.slab, handle);
            self.index.count_deadline(range, true);
        }
    }

    /// Takes an item with a deadline out of the wheel.
    pub(super) fn end_deadline(&mut self, range: u16, handle: Handle) {
        self.wheel.remove(&mut self.slab, handle);
        self.index.count_deadline(range, false);
    }
}
