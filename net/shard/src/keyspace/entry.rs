//! One key, and what commands can do with it.
#![allow(
    clippy::missing_errors_doc,
    reason = "a call fails on another type, without memory or beyond a limit, and changes nothing"
)]

use std::iter::once;
use std::ops::Range;

use fulmar_cluster::replication::{Fate, WriteId};
use fulmar_engine::limits::PAGE_BYTES;
use fulmar_engine::{Attributes, Collection, CollectionType, Expiry, Item, ItemValue, Key};
use fulmar_engine::{KeyHasher, Version};
use fulmar_protocol::CommandError;

use super::{KeyList, failure};
use crate::hot_keys::Use;
use crate::survey::Touch;
use crate::value_sink::{LONG_REPLY_BYTES, SHORT_VALUE_BYTES};
use crate::{
    Account, Charge, Content, Databases, Edit, Extent, KeyEvent, LEASED_BYTES_MIN, Leased, Now,
    Patterns, Purpose, Reservations, Shard, ValueSink, patterns,
};

/// The same on all nodes: digits of pi.
const DIGEST_SEEDS: [u64; 4] = [
    0x243f_6a88_85a3_08d3,
    0x1319_8a2e_0370_7344,
    0xa409_3822_299f_31d0,
    0x082e_fa98_ec4e_6c89,
];

/// A key, which may not exist.
///
/// There are three ways to get its value. *Peeking* leaves no trace. *Using* it counts as a hit or a miss, and for
/// eviction. *Reading* is a use for a client: it also counts towards a hot key, and a miss is an event.
pub struct Entry<'s, 'k> {
    pub(super) shard: &'s mut Shard,
    pub(super) key: Key<'k>,
    pub(super) now: Now,
}

/// A value of any type.
#[derive(Clone)]
pub enum Value<'a> {
    /// A string.
    String(ItemValue<'a>),
    /// A hash, a set, a sorted set, a list or a stream.
    Collection(Collection<'a>),
}

impl<'a> Value<'a> {
    pub(crate) fn of(item: &Item<'a>) -> Self {
        (item.collection()).map_or_else(|| Self::String(item.value()), Self::Collection)
    }

    /// The name of its type, as TYPE has it.
    pub fn type_name(&self) -> &'static str {
        match self {
            Self::String(_) => "string",
            Self::Collection(collection) => match collection.kind() {
                CollectionType::Hash => "hash",
                CollectionType::Set => "set",
                CollectionType::SortedSet => "zset",
                CollectionType::List => "list",
                CollectionType::Stream => "stream",
            },
        }
    }
}

#[inline(always)]
fn string_of<'a>(item: &Item<'a>) -> Result<ItemValue<'a>, CommandError> {
    match item.string() {
        Some(value) => Ok(value),
        None => Err(CommandError::WrongType),
    }
}

impl<'s, 'k> Entry<'s, 'k> {
    #[inline]
    pub(crate) fn new(shard: &'s mut Shard, key: Key<'k>, now: Now) -> Self {
        Self { shard, key, now }
    }

    /// The longest value that can be stored.
    pub fn value_bytes_max(&self) -> usize {
        self.shard.value_bytes_max()
    }

    /// The databases that clients can name.
    pub fn databases(&self) -> Databases {
        self.shard.databases()
    }

    // --- keys of any type ---

    /// Peeks whether it exists.
    pub fn exists(&self) -> bool {
        self.shard.cache.peek(&self.key, self.now.time).is_some()
    }

    /// Peeks at its value.
    pub fn peek(&self) -> Option<Value<'_>> {
        Some(Value::of(&self.shard.cache.peek(&self.key, self.now.time)?))
    }

    /// Peeks whether it exists, but a miss is an event, and it counts towards a hot key.
    pub fn look_up(&mut self) -> bool {
        self.shard.hot_keys.note(Use::Read, &self.key);
        let exists = self.exists();
        if !exists {
            self.report(KeyEvent::KeyMiss);
        }
        exists
    }

    /// Reads it without looking at its value; false if it is missing.
    pub fn touch(&mut self) -> bool {
        let exists = self.shard.cache.touch(&self.key, self.now.time);
        self.end_read(exists)
    }

    /// Keeps it from eviction, for a command that finds nothing to do with it; false if it is missing.
    pub fn mark_used(&mut self) -> bool {
        let exists = self.shard.cache.touch(&self.key, self.now.time);
        if exists {
            self.shard.note_use(&self.key);
        }
        exists
    }

    /// `None` if it is missing, `Some(None)` if it does not expire.
    pub fn ms_left(&self) -> Option<Option<i64>> {
        let item = self.shard.cache.peek(&self.key, self.now.time)?;
        Some(item.deadline().map(|deadline| self.now.ms_left(deadline)))
    }

    /// Whether its node belongs to a cluster.
    pub fn is_clustered(&self) -> bool {
        self.shard.replica.is_some()
    }

    /// In a cluster, a text that changes with each write of its value or deadline. If only this node knows that text, a digest
    /// and the deadline in Unix milliseconds follow, each behind a slash. Other copies have about the same.
    pub fn version(&mut self) -> Result<String, CommandError> {
        let unversioned = self.last_unversioned_write();
        let Some(item) = self.shard.cache.peek(&self.key, self.now.time) else {
            let Shard {
                replica, random, ..
            } = &mut *self.shard;
            let version = replica
                .as_mut()
                .map_or(0, |one| one.absent_keys.version(&self.key, random.next()));
            return Ok(format!("missing-{version:x}/missing/0"));
        };
        let deadline = item.deadline().map_or(0, |at| at.0);
        if item.stamp().is_some() || item.string().is_none() {
            // An expired field changes the stamp only once it is removed.
            let has_expired_field = item
                .collection()
                .is_some_and(|all| all.earliest() <= self.now.for_fields());
            let mark = if has_expired_field { "-" } else { "" };
            let stamp = item.stamp().map_or(0, u128::from);
            // Only SWAPDB leaves a stamp as it is. A spread cluster lacks it, so there a watch can outlast a move.
            return Ok(match self.shard.is_whole() {
                true => format!("{stamp:x}{mark}+{unversioned}"),
                false => format!("{stamp:x}{mark}"),
            });
        }
        let unix_ms = item.deadline().map_or(0, |at| {
            self.now
                .unix_ms
                .saturating_add_unsigned(at.0.saturating_sub(self.now.time.0))
        });
        let digest = match item.is_ready() {
            true => format!(
                "/{:x}/{unix_ms}",
                KeyHasher::new(DIGEST_SEEDS).hash(&item.value().to_vec())
            ),
            false => String::new(),
        };
        Ok(format!(
            "{:x}-{deadline:x}+{unversioned}{digest}",
            self.give_version(item.attributes())?.0
        ))
    }

    /// Names its last write that the item does not show. Only the primary knows of these, so the name has its term.
    fn last_unversioned_write(&mut self) -> String {
        let Some(replica) = &mut self.shard.replica else {
            return String::new();
        };
        let term = fulmar_cluster::Range::from_index(self.key.plain_range())
            .and_then(|range| replica.replication.last_write(range))
            .map_or(0, |write| write.term.0);
        format!("{term:x}.{:x}", replica.unversioned.last(&self.key))
    }

    /// The version of its string, which has these attributes. The replicas need not learn of it, so this works at any format level.
    pub(super) fn give_version(&mut self, old: Attributes) -> Result<Version, CommandError> {
        if let Some(version) = old.version {
            return Ok(version);
        }
        let version = self.shard.cache.new_version();
        let attributes = Attributes {
            version: Some(version),
            ..old
        };
        self.shard
            .cache
            .set_attributes(&self.key, Expiry::Keep, attributes, self.now.time)
            .map(|_| version)
            .map_err(failure::store)
    }

    /// A number that differs between nodes whose large collections have different orders. It is the same for all keys, since the
    /// hashes of keys must stay secret.
    pub fn order_id(&self) -> u64 {
        self.shard.cache.key(&[]).hash()
    }

    /// What has become of a write to it. Without a receipt the write is cancelled.
    pub fn settle_write(&mut self, id: WriteId) -> Fate<'_> {
        let range = fulmar_cluster::Range::from_index(self.key.plain_range());
        range.map_or(Fate::Unknown, |range| {
            self.shard.settle_write(id, range, self.now)
        })
    }

    /// Its key, and the reservations of its shard.
    pub fn reservations(&mut self) -> (&Key<'_>, &mut Reservations) {
        (&self.key, &mut self.shard.reservations)
    }

    /// The bytes that it takes; 0 if it is missing.
    pub fn footprint(&self) -> usize {
        self.shard
            .cache
            .footprint(&self.key, self.now.time)
            .unwrap_or(0)
    }

    /// Sets its deadline, if it exists.
    pub fn set_expiry(&mut self, expiry: Expiry) -> Result<(), CommandError> {
        let event = match expiry {
            Expiry::At(_) => KeyEvent::Expire,
            _ => KeyEvent::Persist,
        };
        self.shard.expect_expiry(&self.key, expiry, self.now);
        self.edit(event, Extent::of(&[]), |edit| edit.set_expiry(expiry))
    }

    /// To be called before a write that happens only if the key or field is missing. If a partition discards such a
    /// write, the other side keeps its value, which may be a lock.
    #[inline]
    pub fn expect_addition(&mut self) {
        self.shard.expect_addition();
    }

    /// True if it existed.
    pub fn delete(&mut self) -> bool {
        self.shard.delete(&self.key, Some(KeyEvent::Del), self.now)
    }

    /// Visits about `count` live items of its range from `cursor` on, with their footprints. Returns the next cursor, which is 0 at the end.
    pub fn scan_range(
        &self,
        (cursor, count): (u64, usize),
        visit: &mut dyn FnMut(&Item<'_>, usize),
    ) -> u64 {
        let (cache, now) = (&self.shard.cache, self.now.time);
        cache.scan_range(self.key.range(), cursor, count, now, &mut |item| {
            let key = cache.key(item.key()).in_database(self.key.database());
            visit(&item, cache.footprint(&key, now).unwrap_or(0));
        })
    }

    /// How often this node has executed SWAPDB.
    pub fn swaps_count(&self) -> u32 {
        self.shard.swaps_count
    }

    /// Whether its range lacks keys that only an absent node has.
    pub fn is_range_late(&self) -> bool {
        let range = fulmar_cluster::Range::from_index(self.key.plain_range());
        (self.shard.replication().zip(range)).is_some_and(|(all, range)| all.is_late(range))
    }

    /// The first database behind its own that has keys in its range.
    pub fn next_database_of_range(&self) -> Option<u8> {
        let has_keys = |&number: &u8| {
            self.shard
                .cache
                .range_len(fulmar_engine::Database(number).range(self.key.plain_range()))
                > 0
        };
        (self.key.database().0 + 1..self.databases().count).find(has_keys)
    }

    /// Looks at about `count` keys of its range from `cursor` on, and deletes those that are wanted, if `deletes`.
    /// Returns the next cursor, which is 0 at the end, and the number of wanted keys that existed.
    pub fn delete_in_range(
        &mut self,
        (cursor, count): (u64, usize),
        deletes: bool,
        wanted: &Patterns,
    ) -> (u64, usize) {
        if deletes && cursor == 0 {
            self.shard.track_patterns(&self.key, wanted, self.now);
        }
        let (database, mut found) = (self.key.database(), KeyList::default());
        let next = (self.shard.cache).scan_range_any(&self.key, cursor, count, &mut |item| {
            if patterns::is_match(wanted.as_bytes(), item.key()) {
                found.push(item.key());
            }
        });
        let existed = found.iter().filter(|bytes| {
            let key = self.shard.cache.key(bytes).in_database(database);
            match deletes {
                true => self.shard.delete(&key, Some(KeyEvent::Del), self.now),
                false => self.shard.cache.peek(&key, self.now.time).is_some(),
            }
        });
        (next, existed.count())
    }

    /// Tells the subscribers of keyspace events.
    #[inline]
    pub fn report(&self, event: KeyEvent) {
        self.shard.report(event, &self.key);
    }

    /// Makes its last write stand for so many more, in events and statistics.
    pub fn repeat_write(&mut self, event: KeyEvent, count: usize) {
        (0..count).for_each(|_| self.report(event));
        self.shard.changes_count += count as u64;
        self.shard
            .hot_keys
            .note_many(Use::Write, &self.key, count as u64);
    }

    /// How recently it was used, if it was [backdated](Self::backdate) in the last seconds.
    pub fn recency(&self) -> Option<fulmar_engine::Recency> {
        self.shard.cache.recency(&self.key, self.now.time)
    }

    /// Makes a key that was just written count as used earlier, also at its replicas.
    pub fn backdate(&mut self, recency: fulmar_engine::Recency) {
        self.shard.cache.fill_age_table(0, self.now.time);
        self.shard.cache.backdate(
            &self.key,
            recency,
            fulmar_engine::Arrival::Unordered,
            self.now.time,
        );
    }

    // --- strings ---

    /// Peeks at its value.
    pub fn peek_string(&self) -> Result<Option<ItemValue<'_>>, CommandError> {
        let item = self.shard.cache.peek(&self.key, self.now.time);
        item.as_ref().map(string_of).transpose()
    }

    /// Peeks whether it exists and has this value.
    pub fn has_string(&self, mut bytes: &[u8]) -> Result<bool, CommandError> {
        Ok(self.peek_string()?.is_some_and(|value| {
            value.len() == bytes.len()
                && value
                    .parts()
                    .all(|part| bytes.split_off(..part.len()) == Some(part))
        }))
    }

    /// Uses its value, for a write that may change nothing.
    #[inline]
    pub fn use_string(&mut self) -> Result<Option<ItemValue<'_>>, CommandError> {
        self.shard.note_use(&self.key);
        self.get_string()
    }

    #[inline]
    fn get_string(&mut self) -> Result<Option<ItemValue<'_>>, CommandError> {
        let item = self.shard.cache.get(&self.key, self.now.time);
        item.as_ref().map(string_of).transpose()
    }

    /// Reads its value.
    #[inline]
    pub fn read_string<R>(
        &mut self,
        read: impl FnOnce(&ItemValue<'_>) -> R,
    ) -> Result<Option<R>, CommandError> {
        let result = self.get_string()?.map(|value| read(&value));
        self.end_read(result.is_some());
        Ok(result)
    }

    /// Reads its value into a reply, which is null if it is missing.
    #[inline(always)]
    pub fn reply_string(&mut self, reply: &mut dyn ValueSink) -> Result<(), CommandError> {
        if !self.reply_part(|bytes_count| 0..bytes_count, reply)? {
            reply.null();
        }
        Ok(())
    }

    /// Reads the part that `range` chooses by the value's length into a reply; false if it is missing.
    #[inline(always)]
    pub fn reply_part(
        &mut self,
        range: impl FnOnce(usize) -> Range<usize>,
        reply: &mut dyn ValueSink,
    ) -> Result<bool, CommandError> {
        let Some(item) = self.shard.cache.get(&self.key, self.now.time) else {
            return Ok(self.end_read(false));
        };
        match item.plain_slice() {
            Some(bytes) if bytes.len() < SHORT_VALUE_BYTES => {
                reply.bulk(&bytes[range(bytes.len())]);
            }
            _ => {
                let range = range(string_of(&item)?.len());
                self.reply_around(range, [&[], &[]], reply)?;
            }
        }
        Ok(self.end_read(true))
    }

    /// Replies with a part of its value, which must exist, between the two parts of `around`. A long one is leased.
    pub fn reply_around(
        &mut self,
        range: Range<usize>,
        around: [&[u8]; 2],
        reply: &mut dyn ValueSink,
    ) -> Result<(), CommandError> {
        let is_long = range.len() >= LEASED_BYTES_MIN
            || range.len() >= SHORT_VALUE_BYTES && reply.written().len() >= self.copied_bytes_max();
        self.shard
            .hot_keys
            .note_bytes(&self.key, range.len() as u64);
        if !is_long {
            copy_around(
                &self.peek_any().expect("the key is live"),
                range,
                around,
                reply,
            );
            return Ok(());
        }
        if let Some(mut leased) = self.lease(range.len(), reply) {
            leased.lease.narrow(range);
            reply.bulk_leased(leased, around);
            return Ok(());
        }
        let bytes = reply.memory_for(range.len(), 1);
        // One string gets room on its way out as it did on its way in. So do those from flash, which can't be leased.
        let purposes: &[_] =
            match bytes < usize::MAX && (reply.written().is_empty() || reply.takes_leases()) {
                true => &[Purpose::Reply, Purpose::Work],
                false => &[Purpose::Reply],
            };
        self.with_room(bytes, purposes, |value| {
            copy_around(value, range, around, reply);
        })
        .map(drop)
    }

    /// Reads a long value for a reply that has to wait for a write. `None`, and nothing is read, if it must be copied instead.
    pub fn lease_for(&mut self, reply: &dyn ValueSink) -> Result<Option<Leased>, CommandError> {
        let leased = match self.peek_string()?.map_or(0, |value| value.len()) {
            ..LEASED_BYTES_MIN => None,
            len => self.lease(len, reply),
        };
        if leased.is_some() {
            self.read_string(|_| ())?;
        }
        Ok(leased)
    }

    /// Leases its value, if `reply` can deliver so many bytes of it in that way.
    fn lease(&mut self, bytes_count: usize, reply: &dyn ValueSink) -> Option<Leased> {
        (reply.takes_leases() && reply.memory_for(bytes_count, 1) < usize::MAX).then_some(())?;
        let lease = self.shard.cache.lease(&self.key, self.now.time)?;
        let shard = self.shard.index();
        Some(Leased { shard, lease })
    }

    /// Gives up what [`lease_for`](Self::lease_for) has returned.
    pub fn release(&mut self, leased: Leased) {
        self.shard.cache.release(leased.lease);
    }

    /// The length of a buffer beyond which no value is copied into it. It is less if many clients have long replies.
    fn copied_bytes_max(&self) -> usize {
        match self
            .shard
            .budget
            .as_ref()
            .is_some_and(|budget| budget.has_many_buffers())
        {
            true => LEASED_BYTES_MIN,
            false => LONG_REPLY_BYTES,
        }
    }

    /// Reserves memory for `count` copies of its value, which is not evicted for them.
    pub fn reserve_copies(&mut self, count: usize) -> Result<Option<Charge>, CommandError> {
        match self.peek_string()?.map_or(0, |value| value.len()) {
            ..LEASED_BYTES_MIN => Ok(None),
            bytes_count => self
                .with_room(
                    count * bytes_count,
                    &[Purpose::Reply, Purpose::Work],
                    |_| {},
                )
                .map(Some),
        }
    }

    /// Reserves memory for the first of these purposes that has room, and visits its value. The key may be evicted right after.
    fn with_room(
        &mut self,
        bytes: usize,
        purposes: &[Purpose],
        visit: impl FnOnce(&ItemValue<'_>),
    ) -> Result<Charge, CommandError> {
        let lease = self
            .shard
            .cache
            .hold(&self.key, self.now.time)
            .expect("the key is live");
        let mut charge = Charge::new(Account::Commands, &self.shard.budget);
        let has_room = purposes
            .iter()
            .any(|&purpose| charge.reserve(bytes, purpose, self.shard).is_ok());
        if has_room {
            visit(&self.shard.cache.leased_value(&lease));
        }
        self.shard.cache.release(lease);
        has_room.then_some(charge).ok_or(CommandError::OutOfMemory)
    }

    /// Replaces its value. Without an `event` the key counts as new, and the caller reports one.
    #[inline(always)]
    pub fn store_string(
        &mut self,
        content: Content<'_>,
        expiry: Expiry,
        event: Option<KeyEvent>,
    ) -> Result<(), CommandError> {
        (self
            .shard
            .store(event, &self.key, content, expiry, self.now))
        .map_err(failure::store)
    }

    /// Adds `delta` to its integer, and returns the sum.
    pub fn increment(&mut self, delta: i64) -> Result<i64, CommandError> {
        self.shard
            .incr(&self.key, delta, self.now)
            .map_err(failure::incr)
    }

    /// Appends to its value, and returns the new length.
    pub fn append(&mut self, suffix: Content<'_>) -> Result<usize, CommandError> {
        match suffix {
            Content::Bytes(suffix) => self.edit(KeyEvent::Append, Extent::of(suffix), |edit| {
                edit.append(suffix)
            }),
            Content::Chain(staged) if self.exists() => {
                let is_string = self.peek_string().map(drop);
                let charge = is_string
                    .and_then(|()| self.with_room(staged.chain.len(), &[Purpose::Work], |_| {}));
                if let Err(error) = charge {
                    self.shard.free_staged(staged);
                    return Err(error);
                }
                let suffix = self.shard.unstage(staged);
                self.append(Content::Bytes(&suffix))
            }
            Content::Chain(staged) => {
                let bytes_count = staged.chain.len();
                self.store_string(
                    Content::Chain(staged),
                    Expiry::Never,
                    Some(KeyEvent::Append),
                )?;
                Ok(bytes_count)
            }
        }
    }

    /// Overwrites a part of its value, and returns the new length.
    pub fn write_at(
        &mut self,
        offset: usize,
        bytes: &[u8],
        event: KeyEvent,
    ) -> Result<usize, CommandError> {
        self.require_room_for(offset + bytes.len())?;
        self.edit(event, Extent::of(bytes), |edit| edit.write(offset, bytes))
    }

    /// Refuses a length that its value can never have. Growing towards it would first evict all other keys.
    pub fn require_room_for(&self, len: usize) -> Result<(), CommandError> {
        let cache = &self.shard.cache;
        let budget = self.shard.budget.as_ref().filter(|_| len > PAGE_BYTES);
        match budget.is_some_and(|one| len >= one.value_bytes_max(cache, cache.share_of(&self.key)))
        {
            true => Err(CommandError::OutOfMemory),
            false => Ok(()),
        }
    }

    /// Lets `act` change its value. If it does, even if it fails later, that counts as one write with this event.
    pub fn edit<R>(
        &mut self,
        event: KeyEvent,
        extent: Extent,
        act: impl FnOnce(&mut Edit<'_>) -> R,
    ) -> R {
        self.shard.edit(&self.key, event, extent, self.now, act)
    }

    #[inline]
    pub(super) fn end_read(&mut self, exists: bool) -> bool {
        let touch = if exists { Touch::Hit } else { Touch::Miss };
        (self.shard.survey).note(touch, &self.key, &self.shard.cache, self.now.time);
        match exists {
            true => self.shard.note_read(&self.key),
            false => {
                self.shard.hot_keys.note(Use::Read, &self.key);
                self.report(KeyEvent::KeyMiss);
            }
        }
        exists
    }
}

fn copy_around(
    value: &ItemValue<'_>,
    range: Range<usize>,
    [before, behind]: [&[u8]; 2],
    reply: &mut dyn ValueSink,
) {
    let bytes_count = before.len() + range.len() + behind.len();
    value.with_parts(|parts| {
        reply.bulk_parts(
            bytes_count,
            &mut once(before).chain(parts.within(range)).chain(once(behind)),
        );
    });
}
