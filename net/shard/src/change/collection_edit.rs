//! Changes to the elements of a collection. Its copies are sent only what changed.
#![allow(
    clippy::missing_errors_doc,
    reason = "a write fails without memory or beyond a limit, and changes nothing"
)]

use std::ops::Range;

use fulmar_cluster::replication::Stamp;
use fulmar_engine::{Collection, CollectionType, Editor, FieldDeadline, Key, Put, Text};
use fulmar_protocol::CommandError;

use super::effect::{ChangesEncoder, ELEMENT_HEADER_BYTES, ElementChange, ElementChanges};
use crate::keyspace::WORK_BYTES;
use crate::keyspace::failure;
use crate::transfer::EFFECTS_BYTES_MAX;
use crate::{Cause, Effect, KeyEvent, Now, Shard, UndoLog};

/// One command's access to one collection. All that it changes reaches a copy at once.
pub struct CollectionEdit<'a, 'c> {
    editor: &'a mut Editor<'c>,
    /// `None` if there are no copies, or if the changes have become too long for an effect.
    changes: Option<ChangesEncoder<'a>>,
    changes_bytes_max: usize,
    undo_log: Option<&'a mut UndoLog>,
    has_changed: bool,
    is_annotation: bool,
    /// The bytes of its changes, each of which counts [`WORK_BYTES`] more.
    work_bytes: usize,
}

impl<'a, 'c> CollectionEdit<'a, 'c> {
    /// Access to a collection that no key has yet.
    pub(crate) fn unlogged(editor: &'a mut Editor<'c>) -> Self {
        Self {
            editor,
            changes: None,
            changes_bytes_max: 0,
            undo_log: None,
            has_changed: false,
            is_annotation: false,
            work_bytes: 0,
        }
    }

    /// The collection as it is by now, which may be empty.
    #[inline]
    pub fn view(&self) -> Collection<'_> {
        self.editor.view()
    }

    /// Gives a name a value that does not expire, in anything but a list.
    #[inline]
    pub fn put(&mut self, name: &[u8], value: &[u8]) -> Result<Put, CommandError> {
        self.put_until(name, value, FieldDeadline::NEVER)
    }

    /// The same with a deadline, which only a hash's field can have.
    #[inline]
    pub fn put_until(
        &mut self,
        name: &[u8],
        value: &[u8],
        deadline: FieldDeadline,
    ) -> Result<Put, CommandError> {
        self.save(|log, view| log.save_named(view, name));
        let put = (self.editor.put_until(name, value, deadline)).map_err(failure::store)?;
        if put != Put::Unchanged {
            let change = || ElementChange::Put(name.into(), value.into(), deadline);
            self.note(name.len() + value.len(), change);
        }
        Ok(put)
    }

    /// Changes the deadline of a hash's field, which must be there.
    pub fn set_deadline(
        &mut self,
        name: &[u8],
        deadline: FieldDeadline,
    ) -> Result<(), CommandError> {
        self.save(|log, view| log.save_named(view, name));
        (self.editor.set_deadline(name, deadline)).map_err(failure::store)?;
        self.note(name.len(), || ElementChange::Expire(name.into(), deadline));
        Ok(())
    }

    /// Removes at most `count_max` of a hash's expired fields, and returns their number.
    pub(crate) fn remove_expired(&mut self, now: FieldDeadline, count_max: usize) -> usize {
        let names = self.editor.remove_expired(now, count_max);
        for name in &names {
            self.note(name.len(), || ElementChange::Remove(name[..].into()));
        }
        names.len()
    }

    /// Removes a name from anything but a list; false if it is not there.
    pub fn remove(&mut self, name: &[u8]) -> bool {
        self.save(|log, view| log.save_named(view, name));
        let is_removed = self.editor.remove(name);
        if is_removed {
            self.note(name.len(), || ElementChange::Remove(name.into()));
        }
        is_removed
    }

    /// Adds an element to a list, so that it has this rank.
    #[inline]
    pub fn insert(&mut self, rank: usize, element: &[u8]) -> Result<(), CommandError> {
        self.editor.insert(rank, element).map_err(failure::store)?;
        self.save(|log, _| log.save_change(ElementChange::Cut { rank, count: 1 }));
        self.note(element.len(), || {
            ElementChange::Insert(rank, element.into())
        });
        Ok(())
    }

    /// Replaces a list's element.
    pub fn replace(&mut self, rank: usize, element: &[u8]) -> Result<(), CommandError> {
        self.save(|log, view| log.save_change(ElementChange::Replace(rank, view.at(rank).name)));
        self.editor.replace(rank, element).map_err(failure::store)?;
        self.note(element.len(), || {
            ElementChange::Replace(rank, element.into())
        });
        Ok(())
    }

    /// Removes the elements with these ranks: in a list all at once, else one by one. Only lists have the same ranks in their copies.
    pub fn remove_range(&mut self, ranks: Range<usize>) {
        let (rank, count) = (ranks.start, ranks.len());
        if self.changes.is_none() && self.undo_log.is_none() {
            self.work_bytes += WORK_BYTES
                * if self.view().kind().is_list() {
                    1
                } else {
                    count
                };
            self.has_changed |= count > 0;
            self.editor.remove_range(ranks);
        } else if !self.view().kind().is_list() {
            let mut name = Vec::new();
            for _ in ranks {
                name.clear();
                (self.view().at(rank).name.parts()).for_each(|part| name.extend_from_slice(part));
                self.remove(&name);
            }
        } else if count > 0 {
            self.save(|log, view| log.save_elements(view, ranks.clone()));
            self.editor.remove_range(ranks);
            self.note(0, || ElementChange::Cut { rank, count });
        }
    }

    /// Lets the command count as a write, with its event, even if it changes nothing.
    pub fn count_as_write(&mut self) {
        self.has_changed = true;
    }

    /// See [`Editor::append`]. It is for a collection that no key has yet.
    #[inline]
    pub fn append(&mut self, name: &[u8], value: &[u8]) -> Result<(), CommandError> {
        debug_assert!(self.changes.is_none() && self.undo_log.is_none());
        self.work_bytes += WORK_BYTES + name.len();
        self.editor.append(name, value).map_err(failure::store)
    }

    /// See [`Editor::reserve`].
    pub fn reserve(&mut self, count: usize) -> Result<(), CommandError> {
        self.editor.reserve(count).map_err(failure::store)
    }

    /// Keeps the change from clients that watch or track the key.
    pub fn count_as_annotation(&mut self) {
        self.is_annotation = true;
    }

    /// Calls `step` until it returns false, or for `work_max` at most. True if there is more to do.
    pub(crate) fn repeat_within(
        &mut self,
        work_max: usize,
        mut step: impl FnMut(&mut CollectionEdit<'_, '_>) -> Result<bool, CommandError>,
    ) -> Result<bool, CommandError> {
        let (bytes_max, mut steps_left) = (work_max.saturating_mul(WORK_BYTES), work_max);
        while step(self)? {
            steps_left -= 1;
            if steps_left == 0 || self.work_bytes >= bytes_max {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Counts work that has changed nothing towards the present step.
    pub fn count_work(&mut self, work: usize) {
        self.work_bytes += work * WORK_BYTES;
    }

    pub(crate) fn has_changed(&self) -> bool {
        self.has_changed
    }

    /// Makes changes from the undo log.
    pub(crate) fn apply(&mut self, encoded: &[u8]) -> Result<(), CommandError> {
        let kind = self.view().kind();
        let is_applied = ElementChanges { kind, encoded }.apply(self.editor);
        self.has_changed = true;
        match &mut self.changes {
            Some(changes)
                if is_applied && changes.0.len() + encoded.len() <= self.changes_bytes_max =>
            {
                changes.0.extend_from_slice(encoded);
            }
            _ => self.changes = None,
        }
        is_applied.then_some(()).ok_or(CommandError::OutOfMemory)
    }

    #[inline]
    fn save(&mut self, save: impl FnOnce(&mut UndoLog, &Collection<'_>)) {
        if let Some(log) = &mut self.undo_log {
            save(log, &self.editor.view());
        }
    }

    #[inline]
    fn note<'t>(&mut self, bytes: usize, change: impl FnOnce() -> ElementChange<Text<'t>>) {
        self.work_bytes += WORK_BYTES + bytes;
        self.has_changed = true;
        if let Some(changes) = &mut self.changes {
            match changes.0.len() + ELEMENT_HEADER_BYTES + bytes <= self.changes_bytes_max {
                true => changes.element(change()),
                false => self.changes = None,
            }
        }
    }
}

impl Shard {
    /// The longest effect; `None` outside of a cluster. An error if not all of its members know collections.
    #[inline]
    pub(crate) fn collection_effect_bytes_max(&self) -> Result<Option<usize>, CommandError> {
        match self.replica.as_ref().map(|one| one.effect_bytes_max()) {
            Some(0) => Err(CommandError::FormatLevelTooLow),
            bytes_max => Ok(bytes_max),
        }
    }

    /// Lets `act` change a key's collection. If it does, even if it fails later, that counts as one write with this
    /// event.
    #[inline]
    pub(crate) fn edit_collection<R>(
        &mut self,
        key: &Key<'_>,
        (kind, event): (CollectionType, Option<KeyEvent>),
        now: Now,
        act: impl FnOnce(&mut CollectionEdit<'_, '_>) -> Result<R, CommandError>,
    ) -> Result<R, CommandError> {
        let bytes_max = self.collection_effect_bytes_max()?;
        let before = bytes_max.and_then(|_| match self.cache.peek(key, now.time) {
            Some(item) => item.stamp().map(Stamp::from_bits),
            None => Some(Stamp::NONE),
        });
        let is_new = self.is_new(key, now);
        let mut changes = self.take_scratch();
        let is_followed = before.is_some() || self.consumers.want_edits(key, &self.cache);
        let is_saved =
            self.undo_log.is_open() && self.undo_log.begin_edit(&self.cache, key, now.time);
        let edited = self.cache.edit_collection(key, kind, now.time, |editor| {
            let mut edit = CollectionEdit {
                changes: is_followed.then_some(ChangesEncoder(&mut changes)),
                changes_bytes_max: bytes_max.unwrap_or(EFFECTS_BYTES_MAX),
                undo_log: is_saved.then_some(&mut self.undo_log),
                ..CollectionEdit::unlogged(editor)
            };
            edit.changes
                .iter_mut()
                .for_each(|changes| changes.collection(kind));
            let result = act(&mut edit);
            if edit.has_changed {
                edit.save(UndoLog::end_edit);
            }
            let is_emptied = edit.has_changed && edit.view().is_empty();
            let cause = if edit.is_annotation {
                Cause::Annotation
            } else {
                Cause::of_edit(event)
            };
            (
                result,
                edit.has_changed.then_some(cause),
                edit.changes.is_some(),
                is_emptied,
            )
        });
        if is_saved && edited.is_err() {
            self.undo_log.cancel_edit();
        }
        let result = edited.map(|(result, cause, is_effect, is_emptied)| {
            let effect = match is_effect {
                _ if is_emptied => Effect::Deleted,
                true => Effect::Edited(before, &changes),
                false => Effect::Whole,
            };
            match cause {
                Some(cause) => self.emit_write(key, cause, effect, is_new, now),
                None => self.note_use(key),
            }
            if is_emptied {
                self.report(KeyEvent::Del, key);
            }
            result
        });
        self.put_scratch(changes);
        result.map_err(failure::store)?
    }
}
