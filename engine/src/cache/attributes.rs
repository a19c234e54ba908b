//! Strings with attributes, and hidden items.
//!
//! An item has no version until one is requested, so callers that never ask pay nothing. Client flags take 4 bytes, a
//! version 8 more, and the other attributes 16 more; the item moves to a larger chunk if necessary.
//!
//! ```text
//! fresh --deadline, with a grace time--> hidden --its end--> gone
//! ```
//! To all other calls a hidden item is absent. Reads leave it alone, and so do writes that fail. Other writes remove it.

use crate::attributes::{Attributes, Version};
use crate::cache::Cache;
use crate::cache::write::Resolved;
use crate::error::StoreError;
use crate::item::{Extensions, Item, Meta};
use crate::key::Key;
use crate::slab::Handle;
use crate::time::{Expiry, Time};

impl Cache {
    /// A version that no item has had.
    pub fn new_version(&mut self) -> Version {
        let next = Version(self.next_version.0 + 1);
        std::mem::replace(&mut self.next_version, next)
    }

    /// A key's live or hidden item; changes nothing. One whose grace time has just begun may still say that it is fresh.
    pub fn peek_any(&self, key: &Key<'_>, now: Time) -> Option<Item<'_>> {
        Some(self.item(self.find(key)?)).filter(|item| item.is_kept(now.max(self.latest)))
    }

    /// The same, but an expired item is reclaimed or hidden first.
    pub fn look_up_any(&mut self, key: &Key<'_>, now: Time) -> Option<Item<'_>> {
        self.find_any(key, now).map(|handle| self.item(handle))
    }

    /// As [`set`](Self::set), with attributes. With a deadline in the past, what is left of the grace time begins.
    ///
    /// # Errors
    /// See [`StoreError`]; the key keeps what it had.
    pub fn set_with(
        &mut self,
        key: &Key<'_>,
        value: &[u8],
        expiry: Expiry,
        mut attributes: Attributes,
        now: Time,
    ) -> Result<(), StoreError> {
        self.check_lengths(key, value.len())?;
        let (old, replaced) = self.find_replaced(key, now);
        match self.resolve_with(expiry, old, &mut attributes) {
            Resolved::Deadline(deadline) => {
                self.store_with(key, replaced, value, deadline, &attributes)
            }
            Resolved::Past => {
                self.delete(key, now);
                Ok(())
            }
        }
    }

    /// Changes the attributes and the deadline of a live or hidden string, which becomes the most recently used; false
    /// if there is none. Costs and fails as [`set_expiry`](Self::set_expiry).
    ///
    /// # Errors
    /// `OutOfMemory`, or `WrongType`.
    pub fn set_attributes(
        &mut self,
        key: &Key<'_>,
        expiry: Expiry,
        mut attributes: Attributes,
        now: Time,
    ) -> Result<bool, StoreError> {
        let Some(handle) = self.find_any(key, now) else {
            return Ok(false);
        };
        self.item(handle).string().ok_or(StoreError::WrongType)?;
        match self.resolve_with(expiry, Some(handle), &mut attributes) {
            Resolved::Deadline(deadline) => {
                self.change_extensions(key, handle, deadline, &attributes)?;
            }
            Resolved::Past => self.delete_found(key, Some(handle)),
        }
        Ok(true)
    }

    /// The handle of a key's live or hidden item.
    pub(super) fn find_any(&mut self, key: &Key<'_>, now: Time) -> Option<Handle> {
        self.find_live(key, now).or_else(|| self.find(key))
    }

    /// The deadline to store for an item with these attributes, which replaces `old`.
    #[inline]
    pub(super) fn resolve_with(
        &self,
        expiry: Expiry,
        old: Option<Handle>,
        attributes: &mut Attributes,
    ) -> Resolved {
        let mut deadline = match expiry {
            Expiry::Never => None,
            Expiry::Keep => old.and_then(|old| self.item(old).deadline()),
            Expiry::At(deadline) => Some(deadline),
        };
        if let Some(past) = deadline.filter(|&deadline| deadline <= self.latest) {
            let Some(end) = self.end_of_grace(past, attributes) else {
                return Resolved::Past;
            };
            (deadline, *attributes) = (Some(end), attributes.expired());
        }
        // Only an item with a deadline has the bits that hide it.
        Resolved::Deadline(deadline.or_else(|| attributes.is_hidden().then_some(Time::NEVER)))
    }

    /// `None` if that has passed, too.
    fn end_of_grace(&self, deadline: Time, attributes: &Attributes) -> Option<Time> {
        Some(Time(
            deadline.0.saturating_add(attributes.grace_ms().into()),
        ))
        .filter(|&end| end > self.latest)
    }

    /// Hides an item whose deadline has passed; false if it has no grace time left.
    #[cold]
    pub(super) fn begin_grace(&mut self, range: u16, handle: Handle) -> bool {
        let (attributes, deadline) = (self.item(handle).attributes(), self.deadline(handle));
        let Some(end) = deadline.and_then(|deadline| self.end_of_grace(deadline, &attributes))
        else {
            return false;
        };
        self.end_deadline(range, handle);
        let meta = self.slab.meta(handle);
        debug_assert!(meta.has(Meta::TTL_FAR));
        self.slab.set_meta(handle, meta.with(Meta::HIDDEN));
        self.write_attributes(handle, &attributes.expired());
        self.start_deadline(range, handle, meta.with(Meta::HIDDEN), Some(end));
        true
    }

    pub(super) fn store_with(
        &mut self,
        key: &Key<'_>,
        old: Option<Handle>,
        value: &[u8],
        deadline: Option<Time>,
        attributes: &Attributes,
    ) -> Result<(), StoreError> {
        let (extensions, generation) = (
            self.extensions(deadline, attributes),
            self.handle_generation,
        );
        self.store_as(key, old, value, (deadline, extensions), attributes)?;
        let in_place = old.filter(|_| self.handle_generation == generation);
        if let Some(handle) = in_place.or_else(|| self.find(key)) {
            self.write_attributes(handle, attributes);
        }
        Ok(())
    }

    /// What is left of an item's attributes when a part of its value changes.
    #[inline]
    pub(super) fn attributes_after_edit(&self, old: Option<Handle>) -> Attributes {
        let flags_of = |old| Extensions::client_flags(&self.slab, old, self.slab.meta(old));
        Attributes::with_flags(old.map_or(0, flags_of))
    }
}
