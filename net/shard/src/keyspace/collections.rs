//! What commands can do with a key that has a collection.
#![allow(
    clippy::missing_errors_doc,
    reason = "a call fails on another type, without memory or beyond a limit"
)]

use fulmar_engine::{Collection, CollectionType, Database, Draft, Expiry, Item};
use fulmar_protocol::CommandError;

use super::{Entry, Keyspace};
use crate::replica::{ElementChanges, encode_elements};
use crate::{CollectionEdit, KeyEvent, Random};

/// A collection is copied in pieces of about this size.
const COPIED_BYTES_MAX: usize = 64 * 1_024;

#[inline]
fn collection_of<'a>(
    item: Option<Item<'a>>,
    kind: CollectionType,
) -> Result<Option<Collection<'a>>, CommandError> {
    match item.map(|item| item.collection().filter(|one| one.kind() == kind)) {
        Some(None) => Err(CommandError::WrongType),
        found => Ok(found.flatten()),
    }
}

impl Entry<'_, '_> {
    /// Peeks at its collection.
    #[inline]
    pub fn peek_collection(
        &self,
        kind: CollectionType,
    ) -> Result<Option<Collection<'_>>, CommandError> {
        collection_of(self.shard.cache.peek(&self.key, self.now.time), kind)
    }

    /// Reads its collection.
    #[inline]
    pub fn read_collection<R>(
        &mut self,
        kind: CollectionType,
        read: impl FnOnce(&Collection<'_>) -> R,
    ) -> Result<Option<R>, CommandError> {
        let item = self.shard.cache.get(&self.key, self.now.time);
        let result = collection_of(item, kind)?.map(|collection| read(&collection));
        self.end_read(result.is_some());
        Ok(result)
    }

    /// Lets `act` change its collection, which starts empty if it is missing, and is deleted if it ends so. A change
    /// counts as one write with this event, even if `act` fails later. `act` may reply only if it adds nothing.
    #[inline]
    pub fn edit_collection<R>(
        &mut self,
        kind: CollectionType,
        event: impl Into<Option<KeyEvent>>,
        act: impl FnOnce(&mut CollectionEdit<'_, '_>) -> Result<R, CommandError>,
    ) -> Result<R, CommandError> {
        (self.shard).edit_collection(&self.key, (kind, event.into()), self.now, act)
    }

    /// Replaces its value by the collection that `fill` makes, or deletes it if that is empty. Returns the number of
    /// elements. Without an `event` the key counts as new, and the caller reports one.
    pub fn store_collection(
        &mut self,
        (kind, expiry): (CollectionType, Expiry),
        event: Option<KeyEvent>,
        fill: impl FnOnce(&mut CollectionEdit<'_, '_>) -> Result<(), CommandError>,
    ) -> Result<usize, CommandError> {
        self.shard.collection_effect_bytes_max()?;
        let mut draft = self.shard.cache.draft_begin(kind);
        let mut editor = (self.shard.cache.draft_editor(&mut draft)).expect("it is new");
        let filled = fill(&mut CollectionEdit::unlogged(&mut editor));
        match filled.map(|()| editor.view().len()) {
            Ok(count @ 1..) => {
                (self.shard).store_draft(&self.key, (draft, expiry), event, self.now)?;
                Ok(count)
            }
            other => {
                self.shard.cache.draft_free(draft);
                other.inspect(|_| _ = self.delete())
            }
        }
    }

    /// A generator for the command's random choices.
    pub fn random(&mut self) -> Random {
        Random(self.shard.random.next())
    }
}

impl Keyspace<'_> {
    /// Gives another key the collection of `from`. True if that has left `from`, which it may if `moves`.
    pub(super) fn transfer_collection(
        &mut self,
        (from, kind): (&[u8], CollectionType),
        (database, to): (Database, &[u8]),
        (expiry, moves): (Expiry, bool),
    ) -> Result<bool, CommandError> {
        let ((source, from_key), (target, to_key)) =
            (self.shards.place(from), self.shards.place(to));
        let (to_key, shard) = (to_key.in_database(database), self.shards.at(target.index()));
        if moves && source == target && shard.rename_tree(&from_key, &to_key, self.now)? {
            return Ok(true);
        }
        let mut draft = shard.cache.draft_begin(kind);
        let copied = self.copy_elements(from, (to, &mut draft));
        let shard = self.shards.at(target.index());
        match copied {
            Some(()) => shard.store_draft(&to_key, (draft, expiry), None, self.now)?,
            None => {
                shard.cache.draft_free(draft);
                return Err(CommandError::OutOfMemory);
            }
        }
        Ok(false)
    }

    /// Fills a draft in the shard of `to`; `None` if there is no room for both collections.
    fn copy_elements(&mut self, from: &[u8], (to, draft): (&[u8], &mut Draft)) -> Option<()> {
        let (mut cursor, mut piece) = (0, Vec::new());
        loop {
            piece.clear();
            let (shard, key) = self.shards.locate(from);
            shard.cache.touch(&key, self.now.time);
            let collection = shard.cache.peek(&key, self.now.time)?.collection()?;
            match encode_elements(&collection, (cursor, COPIED_BYTES_MAX), &mut piece) {
                Some((_, next)) => cursor = next,
                None => return Some(()),
            }
            let mut editor = self.shards.locate(to).0.cache.draft_editor(draft)?;
            ElementChanges::new(&piece)?
                .apply(&mut editor)
                .then_some(())?;
        }
    }
}
