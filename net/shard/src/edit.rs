//! Changes to a part of a value, or to its deadline. Copies of a long value are sent only what changed.

use fulmar_engine::{Cache, Expiry, Item, Key, StoreError, Time};

use crate::key_events::KeyEvent;
use crate::replica::{ChangesEncoder, Logged, WRITE_HEADER_BYTES};
use crate::{Now, Shard};

/// One command's access to one key. All that it changes reaches a copy at once.
pub(crate) struct Edit<'a> {
    cache: &'a mut Cache,
    key: &'a Key<'a>,
    time: Time,
    /// Set if the changes are logged as an effect.
    changes: Option<ChangesEncoder<'a>>,
    has_changed: bool,
}

/// The most that an edit writes.
#[derive(Clone, Copy)]
pub(crate) struct Extent {
    pub(crate) writes_count: usize,
    /// Of all writes together.
    pub(crate) bytes_count: usize,
}

impl Extent {
    fn of(bytes: &[u8]) -> Self {
        Self {
            writes_count: 1,
            bytes_count: bytes.len(),
        }
    }
}

impl Edit<'_> {
    /// The key's item, as it is by now.
    pub(crate) fn item(&self) -> Option<Item<'_>> {
        self.cache.peek(self.key, self.time)
    }

    /// Overwrites a part of the value; returns the new length.
    pub(crate) fn write(&mut self, offset: usize, bytes: &[u8]) -> Result<usize, StoreError> {
        let bytes_count = self.cache.set_range(self.key, offset, bytes, self.time)?;
        self.note(|changes| changes.write(offset, bytes));
        Ok(bytes_count)
    }

    fn note(&mut self, encode: impl FnOnce(&mut ChangesEncoder<'_>)) {
        self.has_changed = true;
        self.changes.as_mut().map(encode);
    }
}

impl Shard {
    /// Lets `act` change a key. If it does, even if it fails later, that counts as one write with this event.
    pub(crate) fn edit<R>(
        &mut self,
        key: &Key<'_>,
        event: KeyEvent,
        extent: Extent,
        now: Now,
        act: impl FnOnce(&mut Edit<'_>) -> R,
    ) -> R {
        let is_new = self.is_observed && self.is_new(key, now);
        let effect_bytes = extent.bytes_count + extent.writes_count * WRITE_HEADER_BYTES;
        let before = self.stamp_for_effect(key, effect_bytes, now);
        if before.is_none() {
            self.pin_if_sending(key, now);
        }
        let mut changes = self.take_scratch();
        let mut edit = Edit {
            cache: &mut self.cache,
            key,
            time: now.time,
            changes: before.map(|_| ChangesEncoder(&mut changes)),
            has_changed: false,
        };
        let result = act(&mut edit);
        if edit.has_changed {
            let logged = before.map_or(Logged::Whole, |before| Logged::Effect(before, &changes));
            self.note_write(key, (Some(event), is_new), logged, now);
        }
        self.put_scratch(changes);
        result
    }

    /// Sets the deadline of a key, if it exists.
    pub(crate) fn set_expiry(
        &mut self,
        key: &Key<'_>,
        expiry: Expiry,
        now: Now,
    ) -> Result<(), StoreError> {
        let event = match expiry {
            Expiry::At(_) => KeyEvent::Expire,
            _ => KeyEvent::Persist,
        };
        self.edit(key, event, Extent::of(&[]), now, |edit| {
            if edit.cache.set_expiry(key, expiry, now.time)? {
                edit.note(|changes| changes.deadline());
            }
            Ok(())
        })
    }

    /// Appends to a key's value; returns the new length.
    pub(crate) fn append(
        &mut self,
        key: &Key<'_>,
        suffix: &[u8],
        now: Now,
    ) -> Result<usize, StoreError> {
        self.edit(key, KeyEvent::Append, Extent::of(suffix), now, |edit| {
            let bytes_count = edit.cache.append(key, suffix, now.time)?;
            edit.note(|changes| changes.write(bytes_count - suffix.len(), suffix));
            Ok(bytes_count)
        })
    }

    /// Overwrites a part of a key's value; returns the new length.
    pub(crate) fn set_range(
        &mut self,
        event: KeyEvent,
        key: &Key<'_>,
        offset: usize,
        bytes: &[u8],
        now: Now,
    ) -> Result<usize, StoreError> {
        self.edit(key, event, Extent::of(bytes), now, |edit| {
            edit.write(offset, bytes)
        })
    }
}
