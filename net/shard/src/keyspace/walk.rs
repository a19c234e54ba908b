//! Access to whole databases. All shards must be held, unless a call says otherwise.

use fulmar_cluster::RangeSet;
use fulmar_cluster::{MEMBERS_MAX, Range, ShardIndex};
use fulmar_engine::{Item, cursor_of_range, range_of_cursor};
use fulmar_protocol::CommandError;

use super::{Keyspace, Value};
use crate::change::end_flush;
use crate::{Database, MemcachedCounter, RangeCursor, SHARDS_COUNT_MAX, Time};

/// The number of items that a walk reads from the engine at a time.
const WALK_ITEMS: usize = 1_024;

/// The most items that one SCAN looks at, whatever its COUNT is.
pub const SCAN_COUNT_MAX: usize = 10_000;

/// The bits of a cursor that name a member of a cluster.
const MEMBER_BITS: u32 = 8;

const _: () = assert!(MEMBERS_MAX <= 1 << MEMBER_BITS);

/// The bits of a shard's cursor.
const SHARD_CURSOR_BITS: u32 = 42;

// Bit 52 marks a `RangeCursor`.
const _: () = assert!(SHARDS_COUNT_MAX <= 1 << (52 - SHARD_CURSOR_BITS));

/// The part of a SCAN that one node executes.
///
/// ```text
///                                                 one node: b = 0, cluster: b = 8
///  63      b+42 b+41                 b b-1      0
/// +------------+----------------------+----------+
/// | last shard | cursor of the shard  | member   |   0: the start of member 0, and the end of all
/// +------------+----------------------+----------+
/// ```
/// The shard is the home of the range in its cursor. So the order of keys depends on the number of shards, and a single
/// server starts over if a restart has changed the index of its last shard. In a cluster that field is 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScanPart {
    bits: u32,
    member: u64,
    members_count: u64,
}

impl ScanPart {
    /// A single node executes all of it.
    pub const ALL: Self = Self {
        bits: 0,
        member: 0,
        members_count: 1,
    };

    /// The part of the member with this index.
    pub fn of_member(member: usize, members_count: usize) -> Self {
        Self {
            bits: MEMBER_BITS,
            member: member as u64,
            members_count: members_count as u64,
        }
    }

    /// The index of the member whose part a cursor is in.
    pub fn member_of(cursor: u64) -> usize {
        usize::try_from(cursor & ((1 << MEMBER_BITS) - 1)).expect("a few bits")
    }
}

/// A list of keys in one buffer.
#[derive(Debug, Default)]
pub struct KeyList {
    bytes: Vec<u8>,
    ends: Vec<usize>,
}

/// SCAN looks at so many keys at a time, and ends its page once their names have so many bytes.
pub(super) const SCAN_STEP_COUNT: usize = 128;
const PAGE_BYTES: usize = 2 << 20;

impl KeyList {
    pub(super) fn fills_page(&self) -> bool {
        self.bytes.len() >= PAGE_BYTES
    }

    /// Appends a copy.
    pub fn push(&mut self, key: &[u8]) {
        self.bytes.extend_from_slice(key);
        self.ends.push(self.bytes.len());
    }

    /// All, in their order.
    pub fn iter(&self) -> impl Iterator<Item = &[u8]> {
        let begins = std::iter::once(0).chain(self.ends.iter().copied());
        begins
            .zip(&self.ends)
            .map(|(begin, &end)| &self.bytes[begin..end])
    }

    /// Their number.
    pub fn count(&self) -> usize {
        self.ends.len()
    }

    /// The one with this number, from 0.
    pub fn get(&self, number: usize) -> &[u8] {
        let start = number.checked_sub(1).map_or(0, |before| self.ends[before]);
        &self.bytes[start..self.ends[number]]
    }

    /// The memory that it takes.
    pub fn heap_bytes(&self) -> usize {
        // The unused part of a long list was never touched.
        self.bytes.len() + size_of_val(&*self.ends)
    }
}

impl Keyspace<'_> {
    /// The number of keys.
    pub fn count(&mut self) -> usize {
        let (database, role) = (self.shards.database(), self.shards.role());
        let shards = self.shards.visible();
        let counts = shards.map(|index| self.shards.at(index).len_as(role, database));
        counts.sum()
    }

    /// A random key; `None` if there is none.
    pub fn random_key(&mut self) -> Option<Vec<u8>> {
        let (visible, role, database) =
            (self.shards.visible(), self.shards.role(), self.database());
        let random = self.shards.at(0).random.next();
        // Weighted by size: the shard that has the nth of all items.
        let mut nth = usize::try_from(random.checked_rem(self.count() as u64)?).ok()?;
        let mut first = visible.start;
        while let Some(rest) = nth.checked_sub(self.shards.at(first).len_as(role, database)) {
            (nth, first) = (rest, first + 1);
        }
        // If the shard has only expired items, the next one answers.
        (first..visible.end)
            .chain(visible.start..first)
            .find_map(|index| {
                let item = self.shards.at(index).random_as(role, database, self.now)?;
                Some(item.key().to_vec())
            })
    }

    /// Visits all keys, in the same order as long as nothing changes.
    pub fn for_each_key(&mut self, visit: &mut dyn FnMut(&[u8])) {
        let mut position = Some((ShardIndex(0), 0));
        while let Some(at) = position {
            position = self.walk(at, visit);
        }
    }

    /// Visits the next keys of a walk that begins at cursor 0 of shard 0, and returns where it goes on. Only that
    /// shard must be held.
    pub fn walk(
        &mut self,
        (index, cursor): (ShardIndex, u64),
        visit: &mut dyn FnMut(&[u8]),
    ) -> Option<(ShardIndex, u64)> {
        let (visible, role, database) =
            (self.shards.visible(), self.shards.role(), self.database());
        let next_shard = (index.index() + 1 < visible.end).then_some((ShardIndex(index.0 + 1), 0));
        if !visible.contains(&index.index()) {
            return next_shard;
        }
        let shard = &*self.shards.at(index.index());
        let mut visit_item = |item: Item<'_>| {
            if shard.has_key_as(role, item.key()) {
                visit(item.key());
            }
        };
        match (shard.cache).walk(database, cursor, WALK_ITEMS, self.now.time, &mut visit_item) {
            0 => next_shard,
            next => Some((index, next)),
        }
    }

    /// Looks at about `count` keys from SCAN's cursor on. Returns the next cursor, and the keys that are wanted.
    pub fn scan(
        &mut self,
        cursor: u64,
        count: usize,
        is_wanted: &dyn Fn(&[u8], Value<'_>) -> bool,
    ) -> (u64, KeyList) {
        let is_sole_primary = self
            .shards
            .at(0)
            .replication()
            .is_some_and(|one| one.is_sole_primary());
        if is_sole_primary && self.shards.visible().len() == self.shards.count() {
            let (next, found) = self.scan_ranges(
                &RangeSet::ALL,
                RangeCursor::new(cursor).unwrap_or(RangeCursor::START),
                count,
                is_wanted,
            );
            return (next.map_or(0, RangeCursor::number), found);
        }
        let (part, limit) = (self.shards.scan_part(), count.clamp(1, SCAN_COUNT_MAX));
        // A script may get the cursor of a whole cluster.
        let cursor = RangeCursor::new(cursor).map_or(cursor, |_| 0);
        // It names a member that has left.
        if cursor % (1 << part.bits) != part.member {
            return (0, KeyList::default());
        }
        let (visible, role, database) =
            (self.shards.visible(), self.shards.role(), self.database());
        let mut found = KeyList::default();
        let last_shard = match self.shards.at(0).replication().is_some() {
            true => 0,
            false => self.shards.count() as u64 - 1,
        };
        let mut engine_cursor = match cursor >> part.bits {
            own if own >> SHARD_CURSOR_BITS == last_shard => own % (1 << SHARD_CURSOR_BITS),
            _ => 0,
        };
        let range = Range::from_index(range_of_cursor(engine_cursor));
        // A cursor that was made up can point to any place.
        let home = range.map_or(visible.end, |range| self.shards.homes().home(range).index());
        let mut index = home.max(visible.start);
        let mut examined = 0;
        while index < visible.end && examined < limit && !found.fills_page() {
            let shard = &*self.shards.at(index);
            let mut visited = 0;
            let rest = (limit - examined).min(SCAN_STEP_COUNT);
            let time = self.now.time;
            let mut visit = |item: Item<'_>| {
                visited += 1;
                if is_wanted(item.key(), Value::of(&item)) && shard.has_key_as(role, item.key()) {
                    found.push(item.key());
                }
            };
            engine_cursor = shard
                .cache
                .scan(database, engine_cursor, rest, time, &mut visit);
            engine_cursor = self.own_cursor(index, engine_cursor);
            if engine_cursor == 0 {
                index += 1;
            }
            // A shard without items counts, too, so that the number of shards per call is bounded.
            examined += visited.max(1);
        }
        if engine_cursor == 0 && index < visible.end {
            engine_cursor = self.own_cursor(index, cursor_of_range(1));
        }
        let next = match part.member + 1 {
            _ if index < visible.end => {
                (last_shard << SHARD_CURSOR_BITS | engine_cursor) << part.bits | part.member
            }
            next if next < part.members_count => next,
            _ => 0,
        };
        (next, found)
    }

    /// The cursor that continues a shard's scan. It is moved to the next range whose home is this shard, so
    /// that the cursor names the shard. 0 behind the last range.
    fn own_cursor(&self, index: usize, cursor: u64) -> u64 {
        let homes = self.shards.homes();
        let is_own = |range: &Range| homes.home(*range).index() == index;
        let reached = Range::from_index(range_of_cursor(cursor));
        match reached {
            _ if cursor == 0 => 0,
            Some(range) if is_own(&range) => cursor,
            _ => {
                let rest = Range::all().skip(range_of_cursor(cursor).into());
                let next = { rest }.find(is_own);
                next.map_or(0, |range| cursor_of_range(range.index()))
            }
        }
    }

    /// Deletes the keys of the selected database.
    pub fn flush_database(&mut self) {
        let database = self.database();
        for index in self.shards.visible() {
            self.shards.at(index).flush(Some(database), self.now);
        }
        end_flush(self.shards);
    }

    /// Does that to the first database at this time, and no longer at one that was given before.
    pub fn flush_at(&mut self, time: Time) {
        let time = Time(time.0.saturating_sub(crate::delayed_flush::EARLY_MS));
        let (is_now, now) = (time <= self.now.time, self.now);
        self.shards
            .at(0)
            .memcached_counts
            .add(MemcachedCounter::CmdFlush, 1);
        for index in 0..self.shards.count() {
            let shard = self.shards.at(index);
            shard.delayed_flush.ask((!is_now).then_some(time), now);
            shard.changes_count += u64::from(!is_now);
            if is_now {
                shard.flush(Some(Database::FIRST), now);
            }
        }
        if is_now {
            end_flush(self.shards);
        }
    }

    /// Deletes the keys of all databases.
    pub fn flush_all(&mut self) {
        for index in self.shards.visible() {
            self.shards.at(index).flush(None, self.now);
        }
        end_flush(self.shards);
    }

    /// Swaps the keys of two databases.
    ///
    /// # Errors
    /// One of them does not exist.
    pub fn swap_databases(&mut self, [one, other]: [i32; 2]) -> Result<(), CommandError> {
        // Some shards may have the next topology already.
        let mut databases = self.shards.at(0).databases();
        for index in 0..self.shards.count() {
            let shard = self.shards.at(index);
            databases.is_spread |= shard.databases().is_spread
                || shard.has_other_primary()
                || shard.spreads_until.is_some();
        }
        let both = [
            databases.find_other(one, "SWAPDB")?,
            databases.find_other(other, "SWAPDB")?,
        ];
        for index in 0..self.shards.count() {
            self.shards.at(index).swap_databases(both, self.now);
        }
        end_flush(self.shards);
        Ok(())
    }
}
