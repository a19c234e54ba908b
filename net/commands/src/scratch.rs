//! A keyspace for tools. Snapshots and append-only files are series of changes, so their keys are put together here
//! before they are sent to a server.

use std::sync::Arc;

use fulmar_cluster::{HomeTable, RANGES_COUNT, Range};
use fulmar_engine::flash::Location;
use fulmar_engine::limits::{DATABASES_COUNT_MAX, VALUE_BYTES_MAX};
use fulmar_engine::{Cache, Config, Eviction, KeyHasher};
use fulmar_protocol::command::Argv;
use fulmar_protocol::resp::{Encoder, RespVersion};
use fulmar_shard::snapshot::{Blocks, Contents, Damage};
use fulmar_shard::{
    Budget, Database, Held, Item, Key, Now, Outcome, Placement, RangeOf, Shard, ShardIndex,
    ShardSet, Time,
};

use crate::data::dump::payload_of;
use crate::execute;
use crate::rdb::Entry;
use crate::table::{Handler, lookup};

const KEYS_PER_STEP: usize = 100;

/// Keys in one shard, whose clock stands still.
pub struct Scratch {
    shard: Shard,
    homes: HomeTable,
    hasher: KeyHasher,
    database: Database,
    now: Now,
}

/// A value on its way out.
pub enum Exported {
    /// As DUMP replies.
    Payload(Vec<u8>),
    /// A string with memcached's flags, which a payload can't have.
    Flagged(u32, Vec<u8>),
}

impl Scratch {
    /// An empty one at this Unix time, with these seeds for its hash function.
    ///
    /// # Errors
    /// There is no address space for it.
    pub fn new(unix_ms: i64, seeds: [u64; 4]) -> Result<Self, fulmar_engine::ConfigError> {
        let hasher = KeyHasher::new(seeds);
        let config = Config {
            value_bytes_max: VALUE_BYTES_MAX,
            eviction: Eviction::Never,
            databases_count: DATABASES_COUNT_MAX,
            ranges_count: RANGES_COUNT,
            range_of: RangeOf::Tag.for_engine(),
            ..Config::new(fulmar_engine::ARENA_BYTES_MAX, hasher)
        };
        Ok(Self {
            shard: Shard::new(ShardIndex(0), config, 1)?,
            homes: HomeTable::even(1),
            hasher,
            database: Database::FIRST,
            now: Now {
                time: Time(0),
                unix_ms,
            },
        })
    }

    /// Executes a command on data.
    ///
    /// # Errors
    /// The text of its error.
    pub fn execute(&mut self, database: u64, args: &[&[u8]]) -> Result<(), String> {
        let spec = lookup(args)
            .ok()
            .filter(|spec| matches!(spec.handler, Handler::Data(_)));
        let name = || args.first().copied().unwrap_or_default().escape_ascii();
        let spec = spec.ok_or_else(|| format!("Fulmar can't replay {}", name()))?;
        let number = u8::try_from(database)
            .ok()
            .filter(|&number| number < DATABASES_COUNT_MAX);
        self.database =
            Database(number.ok_or_else(|| format!("Fulmar has no database {database}"))?);
        let (mut reply, now) = (Vec::new(), self.now);
        let sink = &mut Encoder::new(&mut reply, RespVersion::Resp2);
        match execute(spec, &Argv { args, staged: &[] }, &mut [], self, now, sink) {
            Outcome::Done => Ok(()),
            Outcome::TakesLong => unreachable!("it executes all commands at once"),
            Outcome::Failed => Err(String::from_utf8_lossy(reply[1..].trim_ascii_end()).into()),
        }
    }

    /// The same at another Unix time, for a command that stores the time, and sets no TTL.
    ///
    /// # Errors
    /// The text of its error.
    pub fn execute_at(
        &mut self,
        unix_ms: i64,
        database: u64,
        args: &[&[u8]],
    ) -> Result<(), String> {
        let own_ms = std::mem::replace(&mut self.now.unix_ms, unix_ms);
        let result = self.execute(database, args);
        self.now.unix_ms = own_ms;
        result
    }

    /// Loads the wanted ranges from one stream of a snapshot. Returns the number of items that did not fit.
    /// `fetch` reads a string from flash.
    ///
    /// # Errors
    /// The file is damaged.
    pub fn load(
        &mut self,
        contents: &Contents,
        mut blocks: Blocks,
        is_wanted: impl Fn(Range) -> bool,
        mut fetch: impl FnMut(&Location) -> Option<Vec<u8>>,
    ) -> Result<u64, Damage> {
        let (stream, mut block) = (&contents.summary.streams[blocks.stream()], Vec::new());
        while blocks.next(contents, &mut block)? {
            let mut records = stream
                .place(&block, &self.placement())
                .ok_or_else(|| Damage::At(blocks.offset()))?;
            records.retain(|record| Range::from_index(record.range()).is_some_and(&is_wanted));
            for some in
                records.chunk_by(|one, next| one.location().or_else(|| next.location()).is_none())
            {
                match some[0].location().and_then(|location| fetch(&location)) {
                    Some(string) => self.shard.load(&[some[0].with_string(&string)], self.now),
                    None => self.shard.load(some, self.now),
                }
            }
        }
        let loaded = self.shard.end_loading(Some(&contents.summary), self.now);
        while let Some(cache) = self.shard.engine(0).filter(|cache| cache.lacks_ages()) {
            cache.fill_age_table(usize::MAX, self.now.time);
        }
        Ok(loaded.dropped_count)
    }

    /// The number of its keys.
    pub fn keys_count(&self) -> usize {
        self.shard.cache().len()
    }

    /// Passes each key to `take`, database by database.
    ///
    /// # Errors
    /// The first of `take`.
    pub fn export<E>(
        &self,
        mut take: impl FnMut(Entry, Exported) -> Result<(), E>,
    ) -> Result<(), E> {
        let (cache, mut result) = (self.shard.cache(), Ok(()));
        for database in (0..DATABASES_COUNT_MAX)
            .map(Database)
            .filter(|&one| cache.database_len(one) > 0)
        {
            let mut cursor = Some(0);
            while let Some(at) = cursor.filter(|_| result.is_ok()) {
                let next = cache.scan(database, at, KEYS_PER_STEP, self.now.time, &mut |item| {
                    if result.is_ok() {
                        result = take(self.entry_of(database, &item), exported(&item));
                    }
                });
                cursor = (next > 0).then_some(next);
            }
        }
        result
    }

    fn entry_of(&self, database: Database, item: &Item<'_>) -> Entry {
        let cache = self.shard.cache();
        let recency = cache.recency(&cache.key(item.key()).in_database(database), self.now.time);
        Entry {
            idle_seconds: recency.map(|recency| recency.unused_ms() / 1_000),
            database: database.0.into(),
            key: item.key().to_vec(),
            deadline: (item.deadline()).map(|at| self.now.unix_ms.saturating_add_unsigned(at.0)),
        }
    }

    fn placement(&self) -> Placement<'_> {
        Placement {
            homes: &self.homes,
            hasher: self.hasher,
            range_of: RangeOf::Tag,
        }
    }
}

fn exported(item: &Item<'_>) -> Exported {
    match (item.string(), item.attributes().client_flags) {
        (Some(value), flags @ 1..) => Exported::Flagged(flags, value.to_vec()),
        _ => Exported::Payload(payload_of(item)),
    }
}

impl Held for Scratch {
    fn engine(&mut self, place: usize) -> Option<&mut Cache> {
        self.shard.engine(place)
    }
}

impl ShardSet for Scratch {
    fn budget(&self) -> Option<&Arc<Budget>> {
        None
    }

    fn database(&self) -> Database {
        self.database
    }

    fn place<'k>(&self, key: &'k [u8]) -> (ShardIndex, Key<'k>) {
        let (shard, key) = self.placement().place(key);
        (shard, key.in_database(self.database))
    }

    fn homes(&self) -> &HomeTable {
        &self.homes
    }

    fn count(&self) -> usize {
        1
    }

    fn at(&mut self, _: usize) -> &mut Shard {
        &mut self.shard
    }
}
