//! What commands can do with a key that has a collection.
#![allow(
    clippy::missing_errors_doc,
    reason = "a call fails on another type, without memory or beyond a limit"
)]

use fulmar_engine::Draft;
use fulmar_engine::PackedCopy;
use fulmar_engine::{Collection, CollectionType, Expiry, Item};
use fulmar_protocol::CommandError;

use super::{Entry, Keyspace};
use crate::transfer::{Copied, Placed, copy, move_in_pieces};
use crate::{CollectionEdit, KeyEvent, Random, Steps};

#[inline(always)]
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
    #[inline(always)]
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

    /// Removes those of these fields that have expired, so that a write does not find them. A hash with a deadline is deleted if
    /// all its fields have, since new fields must not inherit that deadline.
    #[inline]
    pub fn expire_fields<'n>(
        &mut self,
        names: impl Iterator<Item = &'n [u8]>,
    ) -> Result<(), CommandError> {
        match self.shard.cache.has_field_deadlines() {
            true => self.expire_named_fields(names),
            false => Ok(()),
        }
    }

    fn expire_named_fields<'n>(
        &mut self,
        names: impl Iterator<Item = &'n [u8]>,
    ) -> Result<(), CommandError> {
        let now = self.now.for_fields();
        let hash = self.peek_collection(CollectionType::Hash)?;
        let Some(hash) = hash.filter(|hash| hash.earliest() <= now) else {
            return Ok(());
        };
        let (mut expired, mut has_live_field) = (Vec::new(), false);
        for (name, field) in names.filter_map(|name| Some((name, hash.get(name)?))) {
            has_live_field |= field.deadline > now;
            expired.extend((field.deadline <= now).then_some(name));
        }
        if !has_live_field && self.ms_left().flatten().is_some() && hash.has_only_expired(now) {
            self.shard.expired_fields += hash.len() as u64;
            self.report(KeyEvent::HExpired);
            self.delete();
            return Ok(());
        }
        self.shard.expired_fields += expired.len() as u64;
        self.edit_collection(CollectionType::Hash, KeyEvent::HExpired, |edit| {
            expired.iter().for_each(|name| _ = edit.remove(name));
            Ok(())
        })
    }

    /// Like [`Keyspace::store_collection`], at once.
    pub(crate) fn store_collection(
        &mut self,
        (kind, expiry): (CollectionType, Expiry),
        event: Option<KeyEvent>,
        fill: impl FnOnce(&mut CollectionEdit<'_, '_>) -> Result<(), CommandError>,
    ) -> Result<usize, CommandError> {
        self.shard.collection_effect_bytes_max()?;
        let mut draft = self
            .shard
            .cache
            .draft_begin(self.shard.cache.share_of(&self.key), kind);
        let mut editor = (self.shard.cache.draft_editor(&mut draft)).expect("it is new");
        let filled = fill(&mut CollectionEdit::unlogged(&mut editor));
        self.store_filled((draft, filled), expiry, event)
    }

    /// Stores a draft, or frees it if it is empty or was not filled.
    pub(super) fn store_filled(
        &mut self,
        (mut draft, filled): (Draft, Result<(), CommandError>),
        expiry: Expiry,
        event: Option<KeyEvent>,
    ) -> Result<usize, CommandError> {
        let count = self
            .shard
            .cache
            .draft_editor(&mut draft)
            .map(|editor| editor.view().len());
        match filled.and_then(|()| count.ok_or(CommandError::Interrupted)) {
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
    /// Gives another key the collection of `from`. `None` if the command has to be attempted again for the next step of
    /// that; else true if the collection has left `from`, which it may if `moves`.
    pub(super) fn transfer_collection(
        &mut self,
        (from, (target, to)): (Placed<'_>, Placed<'_>),
        (kind, expiry): (CollectionType, Expiry),
        moves: bool,
    ) -> Result<Option<bool>, CommandError> {
        let (now, may_pause) = (self.now, self.may_take_steps());
        if moves
            && from.0 == target
            && self
                .shards
                .at(target.index())
                .rename_tree(&from.1, &to, now)?
        {
            return Ok(Some(true));
        }
        let item = self.shards.at(from.0.index()).cache.peek(&from.1, now.time);
        if let Some(copy) = item.and_then(|item| PackedCopy::of(&item.collection()?)) {
            let shard = self.shards.at(target.index());
            let draft = shard.cache.draft_of(shard.cache.share_of(&to), copy);
            return shard
                .store_draft(&to, (draft, expiry), None, now)
                .map(|()| Some(false));
        }
        let (source, keys) = (self.shards.at(from.0.index()), (&from, &(target, to)));
        let (share, shares) = (source.cache.share_of(&to), source.cache.shares());
        let (used, limits) = (shares.usage().bytes_of(share), &shares[share]);
        // A copy of this would evict much of the cache, or of its share.
        let is_huge = moves
            && (source
                .budget
                .as_ref()
                .zip(source.cache.footprint(&from.1, now.time)))
            .is_some_and(|(budget, bytes)| {
                (bytes > budget.limit() / 8 && bytes.cast_signed() > budget.available()
                    || bytes > limits.bytes_max / 8 && used + bytes > limits.bytes_max)
                    && !source.consumers.copy_sources.contains(&from.1)
            });
        let copied = match is_huge {
            true => Copied::NoRoom,
            false => copy(self.shards, keys, may_pause, now.time)?,
        };
        match copied {
            Copied::NoRoom if moves => {
                move_in_pieces(self.shards, keys, (kind, expiry), now).map(|()| Some(true))
            }
            Copied::Whole(draft) => {
                (self.shards.at(target.index())).store_draft(&to, (draft, expiry), None, now)?;
                Ok(Some(false))
            }
            Copied::Partly => {
                self.shards.leave(Steps::Again);
                Ok(None)
            }
            Copied::NoRoom => Err(CommandError::OutOfMemory),
        }
    }
}
