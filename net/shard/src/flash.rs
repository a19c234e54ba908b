//! Fetches the strings on flash that a command needs, before it runs. Its handler then can't tell them from others.

use std::sync::Arc;

use fulmar_engine::flash::{Availability, Fetch, Log, Queue};
use fulmar_engine::{Cache, Key, Lag, Reclaim, Time};
use fulmar_protocol::CommandError;

use crate::change::Consumer;
use crate::{
    Account, Budget, Cause, Change, Charge, Effect, Held, KeyEvent, Keyspace, Purpose, Shard,
    ShardIndex, Shortage,
};

/// A command waits while the fetched strings of others have this fraction of the memory limit. Reading ahead stops at half of it.
const FETCHED_DIVISOR: usize = 16;
/// One command's strings may have this fraction.
const COMMAND_DIVISOR: usize = 4;
/// Fewer bytes are counted without making room first.
const RESERVED_BYTES_MIN: usize = 64 << 10;
/// What a fetch takes beside its string.
const FETCH_BYTES: usize = 256;
/// The most protected strings that a tick brings back.
const RESCUED_MAX: usize = 256;

/// What the shards of a node share of its flash tier.
pub struct Flash {
    /// Where their strings are.
    pub log: Arc<Log>,
    /// Reads that any core may do.
    pub reads: Queue<(Arc<Fetch>, Reader)>,
    budget: Arc<Budget>,
}

/// Who waits for such a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reader {
    /// A command that has begun, and looks again by itself.
    Command,
    /// The replication of this shard, or its upkeep.
    Background(ShardIndex),
}

/// Whether strings can be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fetched {
    /// All that are not lost.
    All,
    /// Not yet.
    Later,
    /// There is no memory for all of them at once.
    TooLong,
}

/// The strings of one command.
#[derive(Clone, Copy)]
pub struct Strings {
    is_ready: bool,
    /// Of those that are in memory or being read.
    own_bytes: usize,
    missing_bytes: usize,
}

impl Strings {
    /// The memory that the command's next step takes at once: for the reads, or for their copies in its reply.
    pub fn next_step_bytes(self) -> usize {
        match self.is_ready {
            true => self.own_bytes,
            false => self.missing_bytes,
        }
    }
}

/// Keys with their shards, which must be held.
pub type Stubs<'k> = [(ShardIndex, Key<'k>)];

fn engine(held: &mut dyn Held, shard: ShardIndex) -> &mut Cache {
    held.engine(shard.index()).expect("its shard is held")
}

impl Flash {
    /// The memory of fetched strings is charged to `budget`.
    pub fn new(log: Arc<Log>, budget: &Arc<Budget>) -> Arc<Self> {
        Arc::new(Self {
            log,
            reads: Queue::default(),
            budget: Arc::clone(budget),
        })
    }

    /// Decides whether a command may have its strings now: all or none, so that two commands don't wait for each other's memory.
    /// One that `has_begun`, or has most of its strings, does not wait for that of others at all.
    ///
    /// # Errors
    /// It may not.
    pub fn admit(
        &self,
        stubs: &Stubs<'_>,
        has_begun: bool,
        held: &mut dyn Held,
        now: Time,
    ) -> Result<Strings, Fetched> {
        let (mut is_ready, mut own_bytes, mut missing_bytes) = (true, 0, 0);
        for (availability, len) in stubs
            .iter()
            .filter_map(|(shard, key)| engine(held, *shard).locate_value(key, now))
        {
            is_ready &= availability == Availability::Ready;
            *if availability == Availability::OnDisk {
                &mut missing_bytes
            } else {
                &mut own_bytes
            } += len + FETCH_BYTES;
        }
        let is_too_long = own_bytes + missing_bytes > self.budget.limit() / COMMAND_DIVISOR
            || has_begun && self.fetched_bytes() > self.budget.limit() / 2;
        if is_too_long && !is_ready {
            return Err(Fetched::TooLong);
        } else if !has_begun
            && own_bytes < missing_bytes
            && self.fetched_bytes().saturating_sub(own_bytes) > self.fetched_bytes_max()
        {
            // It must not keep the strings that it has, since others may wait for their memory in turn.
            return Err(Fetched::Later);
        }
        for (shard, key) in stubs.iter().filter(|_| own_bytes > 0) {
            engine(held, *shard).keep_value(key);
        }
        Ok(Strings {
            is_ready,
            own_bytes,
            missing_bytes,
        })
    }

    /// Passes the missing reads of a command that was admitted to `read`.
    pub fn fetch(
        &self,
        stubs: &Stubs<'_>,
        strings: Strings,
        held: &mut dyn Held,
        read: &mut dyn FnMut(Arc<Fetch>),
    ) -> Fetched {
        if strings.is_ready {
            return Fetched::All;
        }
        let missing_bytes = strings.missing_bytes;
        let mut room = Charge::new(Account::Flash, &self.budget);
        if missing_bytes >= RESERVED_BYTES_MIN {
            match room
                .reserve(missing_bytes, Purpose::Reply, held)
                .or_else(|_| room.reserve(missing_bytes, Purpose::Work, held))
            {
                Ok(()) => {}
                Err(Shortage::Full) => return Fetched::TooLong,
                Err(Shortage::Shrinking | Shortage::Busy) => return Fetched::Later,
            }
        }
        drop(room);
        stubs
            .iter()
            .filter_map(|(shard, key)| self.begin(engine(held, *shard), key))
            .for_each(read);
        Fetched::Later
    }

    /// Fetches for keys that a command finds while it runs, and [uses](Self::use_all) them.
    pub fn fetch_late(&self, stubs: &Stubs<'_>, held: &mut dyn Held, now: Time) -> Fetched {
        let mut read = |fetch| self.reads.push((fetch, Reader::Command));
        let fetched = match self.admit(stubs, true, held, now) {
            Ok(strings) => self.fetch(stubs, strings, held, &mut read),
            Err(refusal) => refusal,
        };
        if fetched == Fetched::All {
            Self::use_all(stubs, held);
        }
        fetched
    }

    /// Frees buffers and regions for a shard that a long command holds. Fetched strings go only if room is short, and never those of `kept`.
    pub fn trim_held(&self, shard: &mut Shard, kept: &Stubs<'_>, now: Time) {
        let (index, cache) = (shard.index(), &mut shard.cache);
        let leases: Vec<_> = kept
            .iter()
            .filter(|(of, _)| *of == index)
            .filter_map(|(_, key)| cache.hold(key, now))
            .collect();
        if self.log.is_short() {
            cache.report_oldest_stubs();
            self.reclaim(shard);
        } else if self.has_room_ahead() {
            cache.trim_segments();
        } else {
            cache.trim_flash();
        }
        leases
            .into_iter()
            .for_each(|lease| shard.cache.release(lease));
    }

    /// The read of a string that will be needed soon, if there is room.
    pub fn read_ahead(&self, shard: &mut Shard, key: &Key<'_>) -> Option<Arc<Fetch>> {
        self.has_room_ahead()
            .then(|| self.begin(&mut shard.cache, key))?
    }

    /// Their command is about to read them.
    pub fn use_all(stubs: &Stubs<'_>, held: &mut dyn Held) {
        stubs
            .iter()
            .for_each(|(shard, key)| engine(held, *shard).use_value(key));
    }

    /// Their command may not read them after all.
    pub fn release(stubs: &Stubs<'_>, held: &mut dyn Held) {
        stubs
            .iter()
            .for_each(|(shard, key)| engine(held, *shard).release_value(key));
    }

    /// Has a string read for a shard's own work. False if it turns out to be lost.
    pub(crate) fn fetch_in_background(
        &self,
        (shard, key): (ShardIndex, &Key<'_>),
        is_ahead: bool,
        cache: &mut Cache,
        now: Time,
    ) -> bool {
        let is_there = cache.locate_value(key, now).is_some();
        cache.keep_value(key);
        if (!is_ahead || self.has_room_ahead())
            && let Some(fetch) = self.begin(cache, key)
        {
            self.reads.push((fetch, Reader::Background(shard)));
        }
        is_there
    }

    fn begin(&self, cache: &mut Cache, key: &Key<'_>) -> Option<Arc<Fetch>> {
        cache.begin_fetch(key, |len| self.charge(Account::Flash, len))
    }

    fn charge(&self, account: Account, len: usize) -> Charge {
        let mut charge = Charge::new(account, &self.budget);
        charge.set(len + FETCH_BYTES);
        charge
    }

    /// Takes a step of a shard's part in emptying regions. To be called between commands.
    pub fn reclaim(&self, shard: &mut Shard) -> Reclaim {
        let reader = Reader::Background(shard.index());
        shard.cache.reclaim_flash(
            |len| self.charge(Account::FlashFile, len),
            |fetch| self.reads.push((fetch, reader)),
        )
    }

    fn has_room_ahead(&self) -> bool {
        self.fetched_bytes() < self.fetched_bytes_max() / 2
    }

    fn fetched_bytes(&self) -> usize {
        self.budget.bytes_of(Account::Flash)
    }

    fn fetched_bytes_max(&self) -> usize {
        self.budget.limit() / FETCHED_DIVISOR
    }
}

/// As a consumer it costs a command without flash no further test of a flag.
impl Consumer for Option<Arc<Flash>> {
    fn is_active(&self) -> bool {
        self.is_some()
    }

    fn consume(&mut self, change: &Change<'_>, cache: &mut Cache, now: Time) {
        if let Change::Key(
            key,
            Cause::Command(Some(KeyEvent::Set | KeyEvent::Restore)) | Cause::Replication,
            Effect::Short | Effect::Whole,
        ) = *change
            && let Some(len) = cache
                .peek_any(key, now)
                .and_then(|item| Some(item.string()?.len()))
        {
            cache.count_written(len);
        }
    }
}

impl Shard {
    /// From now on its cold strings go to flash.
    pub fn use_flash(&mut self, flash: &Arc<Flash>) {
        self.cache.use_flash(Arc::clone(&flash.log));
        self.consumers.flash = Some(Arc::clone(flash));
        self.consumers.refresh();
    }

    /// Brings strings back that may no longer be evicted, since a policy or a rule has changed.
    pub(crate) fn rescue_protected(&mut self, now: Time) {
        // The rest of a snapshot may need that memory.
        let (Some(flash), false) = (&self.consumers.flash, self.fit.is_under_way) else {
            return;
        };
        for (database, name) in self.cache.protected_stubs(RESCUED_MAX) {
            let key = self.cache.key(&name).in_database(database);
            if self.cache.flash_lag(Some(&key), 0) == Lag::None {
                self.cache.release_value(&key);
                self.cache.promote(&key);
            }
            flash.fetch_in_background((self.index(), &key), true, &mut self.cache, now);
        }
    }
}

impl Keyspace<'_> {
    /// Makes a command a long one if it may have to [`fetch`](Self::fetch). It must hold all shards.
    ///
    /// # Errors
    /// As [`expect_work`](Self::expect_work).
    pub fn expect_fetches(&mut self) -> Result<(), CommandError> {
        let has_stubs = (0..self.shards.count())
            .any(|index| self.shards.at(index).cache.flash_stats().items > 0);
        self.expect_work(if has_stubs { usize::MAX } else { 0 })
    }

    /// Waits for the string of a key that is not among the command's arguments.
    ///
    /// # Errors
    /// The command is interrupted, or there is no memory.
    pub fn fetch(&mut self, key: &[u8]) -> Result<(), CommandError> {
        let (shard, key) = self.shards.locate(key);
        let Some(flash) = shard
            .consumers
            .flash
            .clone()
            .filter(|_| shard.cache.has_stub(&key))
        else {
            return Ok(());
        };
        let (stubs, now) = ([(shard.index(), key)], self.now().time);
        loop {
            match flash.fetch_late(&stubs, self.shards, now) {
                Fetched::All => return Ok(()),
                Fetched::Later if self.is_in_steps() => self.pause()?,
                Fetched::Later => return Err(CommandError::Interrupted),
                Fetched::TooLong => return Err(CommandError::OutOfMemory),
            }
        }
    }
}
