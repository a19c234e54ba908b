//! Changes to a part of a value, or to its deadline. Copies of a long value are sent only what changed.

use fulmar_engine::{Cache, Expiry, Key, Time};
use fulmar_protocol::CommandError;

use super::effect::{ChangesEncoder, WRITE_HEADER_BYTES};
use crate::key_events::KeyEvent;
use crate::keyspace::failure;
use crate::transfer::EFFECTS_BYTES_MAX;
use crate::{Cause, Effect, Now, Shard, UndoLog};

/// One command's access to one key. All that it changes reaches a copy at once.
pub struct Edit<'a> {
    cache: &'a mut Cache,
    undo_log: &'a mut UndoLog,
    key: &'a Key<'a>,
    time: Time,
    /// Set if the changes are logged as an effect.
    changes: Option<ChangesEncoder<'a>>,
    has_changed: bool,
    /// The bytes of a compressed value, which would otherwise be decompressed for each read. A write makes it plain.
    decompressed: Option<Vec<u8>>,
}

/// The most that an edit writes.
#[derive(Clone, Copy)]
pub struct Extent {
    /// The number of writes.
    pub writes_count: usize,
    /// Of all writes together.
    pub bytes_count: usize,
}

impl Extent {
    pub(crate) fn of(bytes: &[u8]) -> Self {
        Self {
            writes_count: 1,
            bytes_count: bytes.len(),
        }
    }
}

impl Edit<'_> {
    /// Copies the value's bytes from `offset` on, as far as it has some; false if it is missing.
    #[inline]
    pub fn read(&mut self, offset: usize, out: &mut [u8]) -> bool {
        let Some(value) = self
            .cache
            .peek(self.key, self.time)
            .map(|item| item.value())
        else {
            return false;
        };
        let (end, copy) = (offset + out.len(), |(from, to): (&u8, &mut u8)| *to = *from);
        match value.saved_bytes() {
            0 => value
                .parts_in(offset..end)
                .flatten()
                .zip(out)
                .for_each(copy),
            _ => self
                .decompressed
                .get_or_insert_with(|| value.to_vec())
                .iter()
                .skip(offset)
                .zip(out)
                .for_each(copy),
        }
        true
    }

    /// Overwrites a part of the value; returns the new length.
    ///
    /// # Errors
    /// There is no memory, or the value would be too long.
    pub fn write(&mut self, offset: usize, bytes: &[u8]) -> Result<usize, CommandError> {
        self.save(offset, bytes.len());
        let bytes_count =
            (self.cache.set_range(self.key, offset, bytes, self.time)).map_err(failure::grow)?;
        self.note(|changes| changes.write(offset, bytes));
        Ok(bytes_count)
    }

    pub(crate) fn append(&mut self, suffix: &[u8]) -> Result<usize, CommandError> {
        self.save(0, 0);
        let bytes_count = self
            .cache
            .append(self.key, suffix, self.time)
            .map_err(failure::grow)?;
        self.note(|changes| changes.write(bytes_count - suffix.len(), suffix));
        Ok(bytes_count)
    }

    pub(crate) fn set_expiry(&mut self, expiry: Expiry) -> Result<(), CommandError> {
        if self.undo_log.is_open() {
            self.undo_log
                .save_deadline(self.cache, self.key, expiry, self.time);
        }
        if self
            .cache
            .set_expiry(self.key, expiry, self.time)
            .map_err(failure::store)?
        {
            self.note(|changes| changes.deadline());
        }
        Ok(())
    }

    fn save(&mut self, offset: usize, count: usize) {
        if self.undo_log.is_open() {
            self.undo_log.save_substring(
                self.cache,
                self.key,
                offset..offset.saturating_add(count),
                self.time,
            );
        }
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
        let is_new = self.is_new(key, now);
        let effect_bytes = extent.bytes_count + extent.writes_count * WRITE_HEADER_BYTES;
        let before = self.stamp_for_effect(key, effect_bytes, now);
        if before.is_none() {
            self.keep_for_followers(key, now);
        }
        let is_effect = before.is_some()
            || effect_bytes <= EFFECTS_BYTES_MAX && self.consumers.want_edits(key, &self.cache);
        let mut changes = self.take_scratch();
        let mut edit = Edit {
            cache: &mut self.cache,
            undo_log: &mut self.undo_log,
            key,
            time: now.time,
            changes: is_effect.then_some(ChangesEncoder(&mut changes)),
            has_changed: false,
            decompressed: None,
        };
        let result = act(&mut edit);
        if edit.has_changed {
            let effect = match is_effect {
                true => Effect::Edited(before, &changes),
                false => Effect::Whole,
            };
            self.emit_write(key, Cause::Command(Some(event)), effect, is_new, now);
        }
        self.put_scratch(changes);
        result
    }
}
