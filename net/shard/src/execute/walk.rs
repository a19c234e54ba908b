//! Commands on whole databases: RANDOMKEY, SCAN, KEYS, DBSIZE, FLUSHDB, SWAPDB, FLUSHALL.

use fulmar_cluster::{MEMBERS_MAX, Range};
use fulmar_engine::{Item, cursor_of_range, range_of_cursor};
use fulmar_protocol::command::table::CommandId;
use fulmar_protocol::command::{DataCommand, glob};
use fulmar_protocol::{CommandError, ReplySink};

use super::{Context, Outcome};
use crate::sliced_command::KeyList;
use crate::{Now, ShardSet, ValueSink};

/// The most items that one SCAN looks at, whatever its COUNT is.
pub const SCAN_COUNT_MAX: usize = 10_000;

/// The bits of a cursor that name a member of a cluster.
const MEMBER_BITS: u32 = 8;

const _: () = assert!(MEMBERS_MAX <= 1 << MEMBER_BITS);

/// The part of a SCAN that one node executes.
///
/// ```text
///                                                 one node: b = 0, cluster: b = 8
///  63      b+42 b+41                 b b-1      0
/// +------------+----------------------+----------+
/// | 0          | cursor of the shard  | member   |   0: the start of member 0, and the end of all
/// +------------+----------------------+----------+
/// ```
/// The shard is the home of the range in its cursor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScanPart {
    bits: u32,
    member: u64,
    members_count: u64,
}

impl ScanPart {
    /// A single node executes all of it.
    const ALL: Self = Self {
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

/// Executes SCAN on this node's shards, in one of which its cursor is.
///
/// # Panics
/// If it is another command.
pub fn execute_scan(
    command: &DataCommand<'_>,
    part: ScanPart,
    shards: &mut dyn ShardSet,
    now: Now,
    reply: &mut dyn ValueSink,
) -> Outcome {
    let &DataCommand::Scan {
        cursor,
        pattern,
        count,
        of_type,
    } = command
    else {
        unreachable!("the caller knows what it is");
    };
    let mut context = Context {
        shards,
        staged: &mut [],
        now,
        reply,
    };
    context.scan_part(part, cursor, pattern, count, of_type);
    Outcome::Done
}

/// The number of items that KEYS reads from the engine at a time.
const KEYS_BATCH: usize = 1_024;

impl Context<'_> {
    pub(super) fn random_key(&mut self) -> Result<(), CommandError> {
        let shards_count = self.shards.count();
        let total = self.keys_count();
        if total == 0 {
            self.reply.null();
            return Ok(());
        }
        let database = self.shards.database();
        let random = self.shards.at(0).next_random();
        // Weighted by size: the shard that has the nth of all items.
        let mut nth = usize::try_from(random % total as u64).expect("below a usize");
        let mut first = 0;
        loop {
            let count = self.shards.at(first).primary_len(database);
            if nth < count {
                break;
            }
            nth -= count;
            first += 1;
        }
        // If the shard has only expired items, the next one answers.
        for index in (first..shards_count).chain(0..first) {
            if let Some(item) = self.shards.at(index).random_primary(database, self.now) {
                self.reply.bulk(item.key());
                return Ok(());
            }
        }
        self.reply.null();
        Ok(())
    }

    pub(super) fn scan(
        &mut self,
        cursor: u64,
        pattern: Option<&[u8]>,
        count: u64,
        of_type: Option<&[u8]>,
    ) -> Result<(), CommandError> {
        self.scan_part(ScanPart::ALL, cursor, pattern, count, of_type);
        Ok(())
    }

    fn scan_part(
        &mut self,
        part: ScanPart,
        cursor: u64,
        pattern: Option<&[u8]>,
        count: u64,
        of_type: Option<&[u8]>,
    ) {
        let limit = usize::try_from(count)
            .unwrap_or(usize::MAX)
            .clamp(1, SCAN_COUNT_MAX);
        let (shards_count, database) = (self.shards.count(), self.shards.database());
        let is_wanted_type = of_type.is_none_or(|name| name.eq_ignore_ascii_case(b"string"));
        let mut found = KeyList::default();
        let mut engine_cursor = cursor >> part.bits;
        let range = Range::from_index(range_of_cursor(engine_cursor));
        // A cursor that was made up can point to any place.
        let mut index = range.map_or(shards_count, |range| {
            self.shards.homes().home(range).index()
        });
        let mut examined = 0;
        while index < shards_count && examined < limit {
            let shard = &*self.shards.at(index);
            let is_wanted = |key: &[u8]| {
                is_wanted_type
                    && pattern.is_none_or(|pattern| glob::is_match(pattern, key))
                    && shard.is_primary_key(key)
            };
            let mut visited = 0;
            let rest = limit - examined;
            let time = self.now.time;
            let mut visit = |item: Item<'_>| {
                visited += 1;
                if is_wanted(item.key()) {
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
        if engine_cursor == 0 && index < shards_count {
            engine_cursor = self.own_cursor(index, cursor_of_range(1));
        }
        let next = match part.member + 1 {
            _ if index < shards_count => engine_cursor << part.bits | part.member,
            next if next < part.members_count => next,
            _ => 0,
        };
        self.reply.array(2);
        self.reply.bulk(itoa::Buffer::new().format(next).as_bytes());
        self.reply.array(found.count());
        (0..found.count()).for_each(|number| self.reply.bulk(found.get(number)));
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

    /// Walks all shards twice, the first time to count: nothing can change in between, and no key is copied.
    pub(super) fn keys(&mut self, pattern: &[u8]) -> Result<(), CommandError> {
        let mut count = 0;
        self.for_each_match(pattern, |_, _| count += 1);
        self.reply.array(count);
        self.for_each_match(pattern, |reply, key| reply.bulk(key));
        Ok(())
    }

    pub(super) fn db_size(&mut self) -> Result<(), CommandError> {
        let total = self.keys_count();
        self.reply
            .integer(i64::try_from(total).expect("bounded by memory"));
        Ok(())
    }

    fn keys_count(&mut self) -> usize {
        let database = self.shards.database();
        let shards = 0..self.shards.count();
        let counts = shards.map(|index| self.shards.at(index).primary_len(database));
        counts.sum()
    }

    pub(super) fn flush_database(&mut self) -> Result<(), CommandError> {
        let database = self.shards.database();
        for index in 0..self.shards.count() {
            let shard = self.shards.at(index);
            shard.flush_database(database, self.now);
        }
        self.invalidate_all()
    }

    /// All shards are held, so no client sees a half-finished swap.
    pub(super) fn swap_databases(&mut self, indexes: [i32; 2]) -> Result<(), CommandError> {
        let databases = self.shards.at(0).databases();
        let find = |index| databases.find(index, CommandId::SwapDb);
        let both = [find(indexes[0])?, find(indexes[1])?];
        for index in 0..self.shards.count() {
            self.shards.at(index).swap_databases(both, self.now);
        }
        self.invalidate_all()
    }

    pub(super) fn flush_all(&mut self) -> Result<(), CommandError> {
        for index in 0..self.shards.count() {
            self.shards.at(index).flush(self.now);
        }
        self.invalidate_all()
    }

    /// Ends a command that may have changed any key: tells the clients that cache values, and replies.
    fn invalidate_all(&mut self) -> Result<(), CommandError> {
        // One report is enough. A shard that was in use when a client began to track keys may not have a listener yet.
        let mut indexes = 0..self.shards.count();
        if let Some(index) = indexes.find(|&index| self.shards.at(index).has_change_listener()) {
            self.shards.at(index).note_all_changed();
        }
        self.reply.ok();
        Ok(())
    }

    fn for_each_match(&mut self, pattern: &[u8], mut visit: impl FnMut(&mut dyn ReplySink, &[u8])) {
        let database = self.shards.database();
        for index in 0..self.shards.count() {
            let shard = &*self.shards.at(index);
            let mut visit_match = |item: Item<'_>| {
                if glob::is_match(pattern, item.key()) && shard.is_primary_key(item.key()) {
                    visit(self.reply, item.key());
                }
            };
            let mut cursor = 0;
            loop {
                let time = self.now.time;
                cursor = shard
                    .cache
                    .scan(database, cursor, KEYS_BATCH, time, &mut visit_match);
                if cursor == 0 {
                    break;
                }
            }
        }
    }
}
