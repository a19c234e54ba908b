//! Typed access to keys: all that the handlers of commands see of the shards.
//!
//! Whatever is read or written here is counted, reported to watchers and listeners, and logged for the replicas.

mod blocking;
mod collections;
mod entry;
pub(crate) mod failure;
mod items;
mod kept_reads;
mod long_read;
pub(crate) mod memo;
mod range_scan;
mod steps;
mod walk;

pub use entry::{Entry, Value};
use fulmar_engine::limits::PAGE_BYTES;
use fulmar_engine::{
    Attributes, Compressed, Database, Direction, Expiry, Item, Key, ShareId, ShareSet,
};
use fulmar_protocol::CommandError;
use fulmar_protocol::command::Deadline;
pub use items::Head;
pub(crate) use kept_reads::KeptReads;
pub use kept_reads::PartWriter;
pub use long_read::{ElementWriter, LongRead};
pub use range_scan::RangeCursor;
pub(crate) use steps::WORK_BYTES;
pub use steps::{Builder, Target};
pub use walk::{KeyList, SCAN_COUNT_MAX, ScanPart};

use crate::transfer::{Placed, StringTransfer, move_string};
use crate::{
    Account, Charge, Claim, Content, Held, KeyEvent, LEASED_BYTES_MIN, Now, PREFETCH_KEYS_MAX,
    PrefetchBatch, Purpose, Shard, ShardSet, StagedChain, Writes,
};

/// The keys of the shards that are held, in their selected database and at one time.
pub struct Keyspace<'s> {
    pub(crate) shards: &'s mut dyn ShardSet,
    now: Now,
    /// The memory of the command's copies of values.
    copies: Option<Charge>,
}

impl<'s> Keyspace<'s> {
    /// The keys of `shards`.
    #[inline]
    pub fn new(shards: &'s mut dyn ShardSet, now: Now) -> Self {
        Self {
            shards,
            now,
            copies: None,
        }
    }

    /// The time of the command.
    pub fn now(&self) -> Now {
        self.now
    }

    /// The selected database.
    pub fn database(&self) -> Database {
        self.shards.database()
    }

    /// A client's deadline as that of a value.
    pub fn expiry_at(&self, deadline: Deadline) -> Expiry {
        Expiry::At(self.now.time_of(deadline))
    }

    /// Beyond this many copied bytes in its reply, a command reads no more values.
    pub fn reply_bytes_max(&self) -> usize {
        self.shards.reply_bytes_max()
    }

    /// Whether the command may leave some of its work to later steps.
    #[inline]
    pub fn may_take_steps(&self) -> bool {
        self.shards.may_take_steps()
    }

    /// A key, which may not exist. Its shard must be held.
    #[inline]
    pub fn entry<'k>(&mut self, key: &'k [u8]) -> Entry<'_, 'k> {
        let (shard, placed) = self.shards.locate(key);
        // Copying the key whole would stall: a wide load has to wait for narrow stores.
        Entry::new(
            shard,
            Key::new(key, placed.range(), placed.hash()),
            self.now,
        )
    }

    /// Visits keys in their order. Their waits for memory overlap.
    ///
    /// # Errors
    /// The first of `visit`.
    pub fn try_for_each<'k>(
        &mut self,
        mut keys: impl Iterator<Item = &'k [u8]>,
        mut visit: impl FnMut(Entry<'_, 'k>) -> Result<(), CommandError>,
    ) -> Result<(), CommandError> {
        loop {
            let mut placed = PrefetchBatch::default();
            for key in keys.by_ref().take(PREFETCH_KEYS_MAX) {
                placed.push(self.shards.place(key));
            }
            if placed.keys().len() > 1 {
                placed.for_each_shard(|shard| {
                    self.shards
                        .at(shard.index())
                        .cache
                        .prefetch(placed.of(shard));
                });
            }
            for &(shard, key) in placed.keys() {
                visit(Entry::new(self.shards.at(shard.index()), key, self.now))?;
            }
            if placed.keys().len() < PREFETCH_KEYS_MAX {
                return Ok(());
            }
            if let Some(budget) = self
                .shards
                .budget()
                .filter(|one| one.has_burst_debt())
                .cloned()
            {
                budget.repay_bursts(self.shards);
            }
        }
    }

    /// Copies a staged value and frees it.
    ///
    /// # Errors
    /// There is no memory for the copy.
    pub fn unstage(&mut self, staged: StagedChain) -> Result<Vec<u8>, CommandError> {
        if self.is_in_steps() {
            return self.unstage_in_steps(staged);
        }
        let reserved = self.reserve(staged.chain.len());
        let shard = self.shards.at(staged.shard.index());
        match reserved {
            Ok(()) => Ok(shard.unstage(staged)),
            Err(error) => {
                shard.free_staged(staged);
                Err(error)
            }
        }
    }

    /// Reserves memory for a buffer that ends with the command.
    ///
    /// # Errors
    /// There is none.
    pub fn reserve(&mut self, bytes: usize) -> Result<(), CommandError> {
        match bytes {
            ..LEASED_BYTES_MIN => Ok(()),
            _ => self.reserve_long(bytes, Purpose::Work),
        }
    }

    fn reserve_long(&mut self, bytes: usize, purpose: Purpose) -> Result<(), CommandError> {
        let (copies, shards) = self.copies();
        (copies.reserve(bytes, purpose, shards)).or(Err(CommandError::OutOfMemory))
    }

    /// The charge for the command's buffers, and the shards that make room for it.
    fn copies(&mut self) -> (&mut Charge, &mut dyn Held) {
        let new = || Charge::new(Account::Commands, self.shards.budget());
        (self.copies.get_or_insert_with(new), self.shards)
    }

    /// The same for a copy of what `key` has, which is not evicted for it.
    ///
    /// # Errors
    /// There is none.
    #[inline]
    pub fn reserve_for(
        &mut self,
        key: &[u8],
        bytes: usize,
        purpose: Purpose,
    ) -> Result<(), CommandError> {
        if bytes < LEASED_BYTES_MIN {
            return Ok(());
        }
        self.reserve_in_steps(key, bytes, purpose)
            .inspect_err(|_| self.note_shortage())
    }

    /// The memory of its node.
    pub fn budget(&self) -> Option<&std::sync::Arc<crate::Budget>> {
        self.shards.budget()
    }

    /// See [`Budget::lend_for_parts`](crate::Budget::lend_for_parts).
    pub fn lend_for_parts(&self) -> usize {
        self.budget()
            .map_or(usize::MAX, |budget| budget.lend_for_parts())
    }

    /// The buffers for which it has reserved memory so far are freed.
    pub fn release_reserved(&mut self) {
        self.copies = None;
    }

    /// Keeps `key` from being evicted by `act`, which must not change it.
    pub fn keeping<R>(&mut self, key: &[u8], act: impl FnOnce(&mut Self) -> R) -> R {
        let (shard, placed) = self.shards.locate(key);
        let (index, lease) = (
            shard.index().index(),
            shard.cache.hold(&placed, self.now.time),
        );
        let result = act(self);
        lease
            .into_iter()
            .for_each(|lease| self.shards.at(index).cache.release(lease));
        result
    }

    /// The same for several keys.
    pub fn keeping_all<R>(&mut self, keys: &[&[u8]], act: impl FnOnce(&mut Self) -> R) -> R {
        let leases = Vec::from_iter(keys.iter().filter_map(|key| {
            let (shard, placed) = self.shards.locate(key);
            Some((shard.index(), shard.cache.hold(&placed, self.now.time)?))
        }));
        let result = act(self);
        for (shard, lease) in leases {
            self.shards.at(shard.index()).cache.release(lease);
        }
        result
    }

    /// Notes that the reply lacks something for want of memory.
    pub fn note_shortage(&mut self) {
        self.shards.note_shortage();
    }

    /// Makes sure that the writes of a command with these arguments to these keys don't fail for lack of memory.
    ///
    /// # Errors
    /// They might.
    #[inline]
    pub fn claim_for<'k>(
        &mut self,
        keys: impl IntoIterator<Item = &'k [u8]>,
        args: &[&[u8]],
    ) -> Result<Claim, CommandError> {
        let shares = self.shards.shares_of(&mut keys.into_iter());
        let Some(budget) = self
            .shards
            .budget()
            .filter(|one| one.may_refuse(shares))
            .cloned()
        else {
            return Ok(Claim::default());
        };
        let bytes = budget.bytes_to_store(args.iter().map(|arg| arg.len()));
        (budget.claim_in(shares, Writes::Storing(bytes), self.shards))
            .ok_or(CommandError::OutOfMemory)
    }

    /// The shard and the size of a page that is sure to be needed when the item of `from` gets the name `to`, and gains so many
    /// bytes.
    pub fn new_page_for(&mut self, from: &[u8], to: &[u8], gain: usize) -> Option<(usize, usize)> {
        let ((source, from), (target, to)) = (self.shards.place(from), self.shards.place(to));
        let bytes =
            (self.shards.at(source.index()).cache).bytes_beside_key(&from, self.now.time)?;
        let size = (self.shards.at(target.index()).cache).new_chunk_size(&to, bytes + gain)?;
        Some((target.index(), size))
    }

    /// Gives another key the value and the deadline of `from`, which is deleted if there is an event for its leaving.
    /// False if `from` is missing, or if the other exists and is not to be replaced. `None` after a step of a large
    /// collection: the command must not reply, and is executed again.
    ///
    /// # Errors
    /// There is no memory; nothing has changed.
    pub fn transfer(
        &mut self,
        from: &[u8],
        (database, to): (Database, &[u8]),
        replaces: bool,
        (left, came): (Option<KeyEvent>, KeyEvent),
    ) -> Result<Option<bool>, CommandError> {
        let (from, (target, to)) = (self.shards.place(from), self.shards.place(to));
        let (source, key, to) = (from.0.index(), from.1, (target, to.in_database(database)));
        let is_in_steps = (self.shards.at(source).consumers.copy_sources).contains(&key);
        let begins_move = left.is_some() && !is_in_steps;
        let may_grow = to.1.bytes().len() > key.bytes().len() || database != key.database();
        let budget = self.shards.budget().filter(|_| begins_move).cloned();
        // A move may exceed the limit until its source is freed. What it takes beyond that must not add up.
        // Asking may evict, so it comes before the source is looked up.
        let lacks_room = may_grow
            && budget
                .as_ref()
                .is_some_and(|one| one.is_exceeded(target.index(), self.shards));
        let shard = self.shards.at(source);
        let item = match is_in_steps {
            true => shard.cache.peek(&key, self.now.time),
            false => shard.cache.get(&key, self.now.time),
        };
        let Some(item) = item else {
            if left.is_none() {
                shard.report(KeyEvent::KeyMiss, &key);
            }
            return Ok(Some(false));
        };
        let expiry = expiry_of(&item);
        let attributes = Attributes::with_flags(item.attributes().client_flags);
        let kind = item.collection().map(|collection| collection.kind());
        let len = item.string().map_or(0, |value| value.len());
        let old_share = shard.cache.share_of(&key);
        let share = self.shards.at(target.index()).cache.share_of(&to.1);
        let (shares, stays_in_share) = (ShareSet::EMPTY.with(share), share == old_share);
        let entering_bytes = (begins_move && !stays_in_share)
            .then(|| self.shards.at(source).cache.footprint(&key, self.now.time))
            .flatten();
        if !replaces && self.entry_at(to).mark_used() {
            return Ok(Some(false));
        }
        if !stays_in_share && !is_in_steps && self.exceeds_share(from, share) {
            return Err(CommandError::OutOfMemory);
        }
        let mut admits = |bytes| {
            (budget.as_ref())
                .is_none_or(|one| one.admits(Writes::Storing(bytes), shares, self.shards))
        };
        // The rest of that share's reserve is for those who drain it.
        if lacks_room || entering_bytes.is_some_and(|bytes| !admits(bytes)) {
            return Err(CommandError::OutOfMemory);
        }
        let has_left = if let Some(kind) = kind {
            self.transfer_collection((from, to), (kind, expiry), left.is_some())?
        } else {
            // Whether it is stored without regard to its share's maximum.
            let may_exceed = match &budget {
                // That share would evict the string itself if it ended up above its maximum.
                Some(one) if !stays_in_share => one.room_in(share) >= (len + len / 8).cast_signed(),
                // Longer names must not add up beyond it either. A short value has only the share's reserve.
                Some(one) if may_grow && one.needs_claims() => len >= PAGE_BYTES / 2 && admits(0),
                _ => begins_move,
            };
            let string = StringTransfer {
                len,
                kept: (expiry, attributes),
                share,
                stays_in_share,
            };
            let has_left = may_exceed && move_string(self.shards, (&from, &to), &string, self.now)?;
            if !has_left {
                self.copy_string((from, to), &string, (left.is_some(), may_exceed))?;
            }
            Some(has_left)
        };
        let Some(has_left) = has_left else {
            return Ok(None);
        };
        if let Some(left) = left {
            let shard = self.shards.at(source);
            if !has_left {
                shard.delete(&key, None, self.now);
            }
            shard.report(left, &key);
        }
        self.entry_at(to).report(came);
        Ok(Some(true))
    }

    /// Whether a key's value can never fit a share. A copy would evict all of that share's keys before it fails.
    fn exceeds_share(&mut self, (shard, key): Placed<'_>, share: ShareId) -> bool {
        let Shard { budget, cache, .. } = &*self.shards.at(shard.index());
        let Some((budget, item)) = budget.as_ref().zip(cache.peek(&key, self.now.time)) else {
            return false;
        };
        let bytes_max = budget.value_bytes_max(cache, share).max(PAGE_BYTES);
        let mut bytes = item.string().map_or(0, |value| value.len());
        // One long element can make the estimate far too high, so it only decides whether to count.
        if let Some(all) = item.collection()
            && cache.footprint(&key, self.now.time) >= Some(bytes_max)
        {
            all.visit(0..all.len(), Direction::Forward, |one| {
                bytes += one.bytes_count();
                bytes < bytes_max
            });
        }
        bytes >= bytes_max
    }

    /// Gives `to` a copy of the string of `from`. If it `moves`, the caller deletes that next.
    fn copy_string(
        &mut self,
        (from, to): (Placed<'_>, Placed<'_>),
        string: &StringTransfer,
        (moves, may_exceed): (bool, bool),
    ) -> Result<(), CommandError> {
        let mut source = self.entry_at(from);
        let _charge = source.reserve_copies(1)?;
        // The room for that copy may have cost the key itself.
        let value = source.peek_string()?.ok_or(CommandError::OutOfMemory)?;
        let cache = &source.shard.cache;
        // A compressed value frees less than it takes if it has to stay plain, and a leased one nothing.
        let frees_as_much = moves
            && string.stays_in_share
            && !cache.is_leased(&from.1)
            && value.saved_bytes() == 0
            && !value.is_on_flash();
        let writes = if frees_as_much {
            Writes::Exceeding(2 * value.len())
        } else {
            Writes::Storing(value.len())
        };
        let compressed = value.compressed().map(Compressed::into_owned);
        let value = value.to_vec();
        let budget = (self.shards.budget())
            .filter(|one| moves && one.needs_claims())
            .cloned();
        let shares = ShareSet::EMPTY.with(string.share);
        let _claim = budget.and_then(|budget| budget.claim_in(shares, writes, self.shards));
        let mut target = self.entry_at(to);
        let exceeded = (target.shard.cache).exceed_maximums(frees_as_much && may_exceed);
        let stored = target.store_item(Content::Bytes(&value), string.kept, None);
        target.shard.cache.exceed_maximums(exceeded);
        if let Some(block) = compressed.filter(|_| stored.is_ok()) {
            target.shard.adopt_compressed(&to.1, &block, target.now);
        }
        stored
    }

    fn entry_at<'k>(&mut self, (shard, key): Placed<'k>) -> Entry<'_, 'k> {
        Entry::new(self.shards.at(shard.index()), key, self.now)
    }

    /// A key of any database.
    pub fn entry_in<'k>(&mut self, database: Database, key: &'k [u8]) -> Entry<'_, 'k> {
        let (shard, key) = self.shards.place(key);
        self.entry_at((shard, key.in_database(database)))
    }
}

pub(crate) fn expiry_of(item: &Item<'_>) -> Expiry {
    item.deadline().map_or(Expiry::Never, Expiry::At)
}
