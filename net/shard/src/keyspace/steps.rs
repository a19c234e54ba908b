//! Work that grows with a key. A handler announces it with [`expect_work`](Keyspace::expect_work) before it changes or replies
//! anything, and does it through these calls, which pause between their steps if the command is a long one.

#![allow(
    clippy::missing_errors_doc,
    reason = "a call fails if its command is interrupted, or as its steps do"
)]

use std::ops::Range;

use fulmar_engine::Idleness;
use fulmar_engine::KeyHasher;
use fulmar_engine::{Collection, CollectionType, Direction, Draft, Element, Expiry};
use fulmar_protocol::CommandError;

use super::{Keyspace, Value};
use crate::memory::Purpose;
use crate::{CollectionEdit, KeyEvent, Pace, StagedChain};

type Result<T = ()> = std::result::Result<T, CommandError>;

/// Copying this many bytes is one unit of work.
pub(crate) const WORK_BYTES: usize = 512;

/// Memory is reserved and copied in steps of this size.
const STEP_BYTES: usize = 128 << 10;

/// A collection that is changed in steps.
pub trait Target {
    /// Calls `step` until it returns false.
    fn repeat(&mut self, step: impl FnMut(&mut CollectionEdit<'_, '_>) -> Result<bool>) -> Result;

    /// Calls `step` for each item.
    fn for_each<T>(
        &mut self,
        mut items: impl Iterator<Item = T>,
        mut step: impl FnMut(&mut CollectionEdit<'_, '_>, T) -> Result,
    ) -> Result {
        self.repeat(|edit| {
            items
                .next()
                .map_or(Ok(false), |item| step(edit, item).map(|()| true))
        })
    }

    /// Makes one change.
    fn edit<R>(&mut self, act: impl FnOnce(&mut CollectionEdit<'_, '_>) -> Result<R>) -> Result<R> {
        let (mut act, mut result) = (Some(act), None);
        self.repeat(|edit| {
            result = act.take().map(|act| act(edit));
            Ok(false)
        })?;
        result.expect("there is at least one step")
    }
}

impl Target for CollectionEdit<'_, '_> {
    fn repeat(&mut self, step: impl FnMut(&mut CollectionEdit<'_, '_>) -> Result<bool>) -> Result {
        self.repeat_within(usize::MAX, step).map(drop)
    }
}

/// A collection that no key has yet.
pub struct Builder<'b, 's> {
    /// For further pauses. Once the collection is stored, its command must not be interrupted any more.
    pub keys: &'b mut Keyspace<'s>,
    shard: usize,
    draft: Draft,
}

impl Target for Builder<'_, '_> {
    fn repeat(
        &mut self,
        mut step: impl FnMut(&mut CollectionEdit<'_, '_>) -> Result<bool>,
    ) -> Result {
        let (work_max, mut has_more) = (self.keys.step_work(), true);
        while has_more {
            let editor = self
                .keys
                .shards
                .at(self.shard)
                .cache
                .draft_editor(&mut self.draft);
            has_more = CollectionEdit::unlogged(&mut editor.ok_or(CommandError::Interrupted)?)
                .repeat_within(work_max, &mut step)?;
            self.keys.shards.await_room()?;
        }
        Ok(())
    }
}

/// The collection of a key. Its first change has the event.
struct InPlace<'p, 's> {
    keys: &'p mut Keyspace<'s>,
    key: &'p [u8],
    kind: CollectionType,
    event: Option<KeyEvent>,
}

impl Target for InPlace<'_, '_> {
    fn repeat(
        &mut self,
        mut step: impl FnMut(&mut CollectionEdit<'_, '_>) -> Result<bool>,
    ) -> Result {
        let work_max = self.keys.step_work();
        while self
            .keys
            .entry(self.key)
            .edit_collection(self.kind, self.event, |edit| {
                let has_more = edit.repeat_within(work_max, &mut step);
                self.event.take_if(|_| edit.has_changed());
                has_more
            })?
        {
            self.keys.pause()?;
        }
        Ok(())
    }
}

impl<'s> Keyspace<'s> {
    /// How the command deals with much work.
    #[inline]
    pub fn pace(&self) -> Pace {
        self.shards.pace()
    }

    /// Whether this is a long command.
    #[inline]
    pub fn is_in_steps(&self) -> bool {
        matches!(self.pace(), Pace::InSteps(_))
    }

    /// Ends a command that would do too much at once. It is then executed again, as a long one.
    #[inline]
    pub fn expect_work(&self, work: usize) -> Result {
        self.pace().expect_work(work)
    }

    /// The same for the work of copying or encoding bytes.
    #[inline]
    pub fn expect_bytes(&self, bytes: usize) -> Result {
        self.expect_work(bytes / WORK_BYTES)
    }

    /// The most work between two pauses.
    #[inline]
    pub fn step_work(&self) -> usize {
        match self.pace() {
            Pace::InSteps(work) => work,
            Pace::AtOnce | Pace::Brief(_) => usize::MAX,
        }
    }

    /// Lets other commands run, if this is a long one and its time slice is over.
    #[inline]
    pub fn pause(&mut self) -> Result {
        self.shards.pause()
    }

    /// Calls `look` with a key's collection for each item, as long as it says true.
    pub fn peek_each<T>(
        &mut self,
        key: &[u8],
        items: impl Iterator<Item = T>,
        mut look: impl FnMut(&Collection<'_>, T) -> bool,
    ) -> Result {
        let (count_max, mut items) = (self.step_work(), items.peekable());
        while items.peek().is_some()
            && self.peek_again(key, |all| {
                items.by_ref().take(count_max).all(|item| look(all, item))
            })?
        {
            self.pause()?;
        }
        Ok(())
    }

    /// Visits the elements of a key that have these ranks, as long as `visit` says true.
    pub fn visit(
        &mut self,
        key: &[u8],
        (mut ranks, direction): (Range<usize>, Direction),
        mut visit: impl FnMut(Element<'_>) -> bool,
    ) -> Result {
        let (bytes_max, mut goes_on) = (self.step_work().saturating_mul(WORK_BYTES), true);
        while goes_on && !ranks.is_empty() {
            let (mut count, mut bytes) = (0, 0);
            self.peek_again(key, |all| {
                all.visit(
                    ranks.clone(),
                    direction,
                    #[inline(always)]
                    |element| {
                        count += 1;
                        bytes += WORK_BYTES + element.bytes_count();
                        goes_on = visit(element);
                        goes_on && bytes < bytes_max
                    },
                );
            })?;
            match direction {
                Direction::Forward => ranks.start += count,
                Direction::Backward => ranks.end -= count,
            }
            self.pause()?;
        }
        Ok(())
    }

    /// Peeks at a collection that the command has found before. Only the command's own need of memory can have evicted it.
    pub fn peek_again<R>(
        &mut self,
        key: &[u8],
        look: impl FnOnce(&Collection<'_>) -> R,
    ) -> Result<R> {
        match self.entry(key).peek() {
            Some(Value::Collection(all)) => Ok(look(&all)),
            _ => Err(CommandError::OutOfMemory),
        }
    }

    /// A key's collection, for changes that count as one write with this event.
    pub fn in_place<'p>(
        &'p mut self,
        key: &'p [u8],
        kind: CollectionType,
        event: impl Into<Option<KeyEvent>>,
    ) -> impl Target {
        InPlace {
            keys: self,
            key,
            kind,
            event: event.into(),
        }
    }

    /// Replaces a key's value by the collection that `fill` makes, or deletes it if that is empty. Returns the number of
    /// elements. Without an `event` the key counts as new, and the caller reports one.
    pub fn store_collection(
        &mut self,
        key: &[u8],
        (kind, expiry): (CollectionType, Expiry),
        event: Option<KeyEvent>,
        fill: impl FnOnce(&mut Builder<'_, 's>) -> Result,
    ) -> Result<usize> {
        let (shard, placed) = self.shards.locate(key);
        shard.collection_effect_bytes_max()?;
        let mut builder = Builder {
            shard: shard.index().index(),
            draft: shard.cache.draft_begin(shard.cache.share_of(&placed), kind),
            keys: self,
        };
        let (filled, draft) = (fill(&mut builder), builder.draft);
        self.entry(key).store_filled((draft, filled), expiry, event)
    }

    /// What orders the members of the large sets in a key's shard.
    pub fn hasher(&mut self, key: &[u8]) -> KeyHasher {
        self.shards.locate(key).0.cache.hasher()
    }

    /// For how long a key has not been used, at least.
    pub fn idle_ms(&mut self, key: &[u8]) -> Result<u64> {
        const STEP_ITEMS: usize = 4_096;
        let (shard, mut found) = (
            self.shards.place(key).0,
            Idleness::Behind(self.database(), key.to_vec()),
        );
        for steps_count in 0.. {
            let Idleness::Behind(database, name) = &found else {
                break;
            };
            self.expect_work(steps_count * STEP_ITEMS / 8)?;
            self.pause()?;
            let cache = &mut self.shards.at(shard.index()).cache;
            found = cache.idleness(
                &cache.key(name).in_database(*database),
                STEP_ITEMS,
                self.now.time,
            );
        }
        match found {
            Idleness::For(ms) => Ok(ms),
            _ => Err(CommandError::IdleTimeNotTracked),
        }
    }

    /// Work may evict much, so a long command gets its memory piece by piece.
    pub(super) fn reserve_in_steps(
        &mut self,
        key: &[u8],
        mut bytes: usize,
        purpose: Purpose,
    ) -> Result {
        let may_step = matches!(purpose, Purpose::Work | Purpose::Computed) && self.is_in_steps();
        let (copies, shards) = self.copies();
        if !(may_step && copies.may_reserve(bytes, purpose, shards)) {
            return self.keeping(key, |keys| keys.reserve_long(bytes, purpose));
        }
        while let step_bytes @ 1.. = bytes.min(STEP_BYTES) {
            let is_reserved = self.keeping(key, |keys| {
                let (copies, shards) = keys.copies();
                // Other commands may have taken memory meanwhile.
                copies.may_reserve(step_bytes, Purpose::Work, shards)
                    && copies.reserve_allowed(step_bytes, purpose, shards).is_ok()
            });
            is_reserved.ok_or(CommandError::OutOfMemory)?;
            self.shards.await_room()?;
            bytes -= step_bytes;
        }
        Ok(())
    }

    pub(super) fn unstage_in_steps(&mut self, staged: StagedChain) -> Result<Vec<u8>> {
        let (index, mut bytes, mut parts_count) = (staged.shard.index(), Vec::new(), 0);
        let mut copy = || {
            while let Some(part) = self
                .shards
                .at(index)
                .cache
                .chain_parts(&staged.chain)
                .nth(parts_count)
            {
                let len = part.len();
                bytes.extend_from_slice(part);
                parts_count += 1;
                self.reserve(len)?;
                self.pause()?;
            }
            Ok(())
        };
        let copied = copy();
        self.shards.at(index).free_staged(staged);
        copied.map(|()| bytes)
    }
}

impl Pace {
    /// See [`Keyspace::expect_work`].
    #[inline]
    pub fn expect_work(self, work: usize) -> Result {
        match self {
            Self::Brief(work_max) if work > work_max => Err(CommandError::TakesLong),
            _ => Ok(()),
        }
    }
}
