//! One shard: an engine, its watched keys and its counts.

use std::sync::Arc;

use fulmar_cluster::replication::{Receipts, Role};
use fulmar_cluster::{NodeId, Range, RangeSet, ShardIndex};
use fulmar_engine::{Cache, Chain, Config, ConfigError, Database, Key, Time};

use crate::change::{Consumer, Consumers};
use crate::compression::Compression;
use crate::delayed_flush::DelayedFlush;
use crate::hot_keys::{HotKeys, Leases, Use};
use crate::keyspace::KeptReads;
use crate::keyspace::memo::Memo;
use crate::memory::Charge;
use crate::receipts::RECEIPTS_BYTES_MAX;
use crate::replica::Replica;
use crate::snapshot::{Fit, Staged};
use crate::survey::Survey;
use crate::transfer::CopyTarget;
use crate::undo::UndoLog;
use crate::watch::{WatchToken, WatchesFull};
use crate::{
    Budget, Databases, Held, MemcachedCounts, Now, Pace, Random, Reservations, ShardStats, Waiter,
};

/// The most bytes of scratch space that are kept between commands.
const SCRATCH_BYTES_MAX: usize = 64 * 1024;

/// The state of one core. It has a single owner, and uses neither clock nor socket.
pub struct Shard {
    pub(crate) cache: Cache,
    /// What the running script has changed.
    pub undo_log: UndoLog,
    pub(crate) consumers: Consumers,
    /// That of the commands that need only this shard.
    pub pace: Pace,
    pub(crate) hot_keys: HotKeys,
    pub(crate) leases: Leases,
    pub(crate) survey: Survey,
    pub(crate) compression: Option<Box<Compression>>,
    pub(crate) kept_reads: KeptReads,
    pub(crate) copy_targets: Vec<CopyTarget>,
    pub(crate) replica: Option<Box<Replica>>,
    pub(crate) receipts: Receipts,
    pub(crate) receipts_charge: Option<Charge>,
    /// While a snapshot is loaded: the values of which parts have come.
    pub(crate) staged: Vec<Staged>,
    /// What of that snapshot has found no room.
    pub(crate) fit: Fit,
    /// All writes are paused, since the cluster is about to stop.
    is_frozen: bool,
    /// The layout `spread` is proposed until then, so only database 0 takes keys.
    pub(crate) spreads_until: Option<fulmar_cluster::Time>,
    /// Ranges whose writes are paused until they are handed over.
    paused_writes: RangeSet,
    /// Those of them that their successors may have taken over, so that reads wait too.
    paused_reads: RangeSet,
    /// Ranges whose writes wait for a transaction.
    pub reservations: Reservations,
    /// The ranges in which the present script has used keys of shares with `CONFIRM replicas`.
    pub scripted_ranges: Vec<Range>,
    pub(crate) memo: Memo,
    /// The last `flush_all` of memcached.
    pub delayed_flush: DelayedFlush,
    pub(crate) memcached_counts: MemcachedCounts,
    pub(crate) expired_fields: u64,
    pub(crate) changes_count: u64,
    /// A flush has emptied it since its core last looked.
    pub was_emptied: bool,
    pub(crate) swaps_count: u32,
    /// When the pause began.
    writes_paused_since: Time,
    index: ShardIndex,
    pub(crate) value_bytes_max: usize,
    pub(crate) random: Random,
    scratch: Vec<u8>,
    /// The memory of its node; `None` if its engine's limit is all.
    pub budget: Option<Arc<Budget>>,
}

/// How a command uses its keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Writes.
    Write,
    /// Reads the latest value.
    Read,
    /// Reads a replica's value, which may be stale.
    ReadStale,
}

/// A value that has arrived in a shard's engine and belongs to a command that is not executed yet.
#[derive(Debug)]
pub struct StagedChain {
    /// The shard that has it: that of the command's key.
    pub shard: ShardIndex,
    /// The value. It must be stored or freed.
    pub chain: Chain,
}

/// A value that is to be stored.
pub enum Content<'a> {
    /// Borrowed from the input.
    Bytes(&'a [u8]),
    /// Already in the engine.
    Chain(StagedChain),
}

impl Shard {
    /// An empty shard with this index in its node. `seed` is for RANDOMKEY.
    ///
    /// # Errors
    /// Those of [`Cache::new`].
    pub fn new(index: ShardIndex, config: Config, seed: u64) -> Result<Self, ConfigError> {
        let value_bytes_max = config.value_bytes_max;
        Ok(Self {
            cache: Cache::new(config)?,
            undo_log: UndoLog::default(),
            consumers: Consumers::new(),
            hot_keys: HotKeys::new(0, seed),
            leases: Leases::new(),
            survey: Survey::default(),
            compression: None,
            kept_reads: KeptReads::default(),
            pace: Pace::AtOnce,
            copy_targets: Vec::new(),
            replica: None,
            receipts: Receipts::new(RECEIPTS_BYTES_MAX),
            receipts_charge: None,
            staged: Vec::new(),
            fit: Fit::default(),
            is_frozen: false,
            spreads_until: None,
            paused_writes: RangeSet::EMPTY,
            paused_reads: RangeSet::EMPTY,
            reservations: Reservations::default(),
            scripted_ranges: Vec::new(),
            memo: Memo::default(),
            delayed_flush: DelayedFlush::default(),
            memcached_counts: MemcachedCounts::default(),
            expired_fields: 0,
            changes_count: 0,
            was_emptied: false,
            swaps_count: 0,
            writes_paused_since: Time(0),
            index,
            value_bytes_max,
            random: Random(seed),
            scratch: Vec::new(),
            budget: None,
        })
    }

    /// Its index in the node.
    #[inline]
    pub fn index(&self) -> ShardIndex {
        self.index
    }

    /// The longest value that it stores, in bytes.
    pub fn value_bytes_max(&self) -> usize {
        self.value_bytes_max
    }

    /// Whether this node may execute a command on `range` now. In a cluster only the primary may, or a
    /// replica if stale values are allowed, and only if that access is not paused.
    #[inline]
    pub fn can_serve(&self, range: u16, access: Access) -> bool {
        let Some(replica) = &self.replica else {
            return true;
        };
        let Some(range) = Range::from_index(range) else {
            return false;
        };
        match replica.replication.role(range) {
            Role::Primary => !self.pauses(range, access),
            Role::Replica => {
                access == Access::ReadStale && !replica.replication.has_partial_replicas()
            }
            Role::Learner | Role::None => false,
        }
    }

    /// Whether an access to `range`, whose primary is this node, must wait until
    /// [`resume_writes`](Self::resume_writes).
    pub fn is_paused(&self, range: Range, access: Access) -> bool {
        let role = self
            .replica
            .as_ref()
            .map(|replica| replica.replication.role(range));
        role == Some(Role::Primary) && self.pauses(range, access)
    }

    #[inline]
    fn pauses(&self, range: Range, access: Access) -> bool {
        match access {
            Access::Write => self.paused_writes.contains(range),
            Access::Read => self.paused_reads.contains(range),
            Access::ReadStale => false,
        }
    }

    /// Whether commands that write to all keys may be executed now: not while some writes are paused.
    pub fn can_write_all(&self) -> bool {
        self.paused_writes.is_empty()
    }

    /// For how many milliseconds writes have been paused; 0 if none are.
    pub fn writes_paused_ms(&self, now: Now) -> u64 {
        match self.paused_writes.is_empty() {
            true => 0,
            false => now.time.0.saturating_sub(self.writes_paused_since.0),
        }
    }

    /// Pauses the writes of some ranges until [`resume_writes`](Self::resume_writes).
    pub fn pause_writes(&mut self, ranges: impl Iterator<Item = Range>, now: Now) {
        // Pauses can follow each other without a tick between them.
        self.flush_if_due(now);
        self.writes_paused_since = now.time;
        ranges.for_each(|range| self.paused_writes.insert(range));
        self.consumers.locks.make_way_for(&self.paused_writes, now);
    }

    /// Whether a paused range can be handed over: its successor has all writes, and no transaction has reserved it.
    /// Then its reads are paused too, since the successor may execute writes before this node hears of the decision.
    pub fn try_hand_over(&mut self, range: Range, successor: NodeId) -> bool {
        let is_ready = self.reservations.owner(range.index()).is_none()
            && !self.consumers.locks.has_range(range)
            // The successor may have flushed before it gets the range, and this node would flush only after.
            && !self.delayed_flush.is_imminent(self.cache.time())
            && (self.replication())
                .is_some_and(|one| one.is_caught_up(range, successor) && !one.is_confirming(range));
        if is_ready && self.paused_writes.contains(range) {
            self.paused_reads.insert(range);
            self.consumers.intents.abort_reads();
        }
        is_ready
    }

    /// Its replication, for what needs no access to the items.
    #[inline]
    pub fn replication_mut(&mut self) -> Option<&mut fulmar_cluster::replication::Replication> {
        Some(&mut self.replica.as_mut()?.replication)
    }

    /// Ends the pause of all ranges.
    pub fn resume_writes(&mut self) {
        self.paused_reads = RangeSet::EMPTY;
        if !self.is_frozen {
            self.paused_writes = RangeSet::EMPTY;
        }
    }

    /// Pauses all writes, whatever hand-overs do meanwhile, or ends that.
    pub fn set_frozen(&mut self, is_frozen: bool, now: Now) {
        match (std::mem::replace(&mut self.is_frozen, is_frozen), is_frozen) {
            (false, true) => self.pause_writes(Range::all(), now),
            (true, false) => self.resume_writes(),
            _ => {}
        }
    }

    /// The shard's statistics.
    pub fn stats(&self, now: Now) -> ShardStats {
        ShardStats {
            engine: self.cache.stats(),
            flash: self.cache.flash_stats(),
            eviction: self.cache.eviction(),
            shares: self
                .cache
                .shares()
                .iter()
                .map(|(id, share)| (share.name.clone(), self.cache.share_stats(id)))
                .collect(),
            databases: { 0..self.cache.databases_count() }
                .map(|number| self.count_keys(Database(number), now))
                .collect(),
            watched_keys: self.consumers.watches.keys_count() as u64,
            blocking_keys: self.consumers.waiters.keys_count() as u64,
            expired_fields: self.expired_fields,
            changes_count: self.changes_count,
            replication: self.replication_stats(now),
            hot_keys: self.hot_keys.hot().collect(),
            memcached: self.memcached_counts,
        }
    }

    /// The writes to its keys since the start.
    pub fn changes_count(&self) -> u64 {
        self.changes_count
    }

    /// Resets the counts of events, but not those of items.
    pub fn reset_stats(&mut self) {
        self.cache.reset_stats();
        self.survey.reset(false);
        self.expired_fields = 0;
        self.memcached_counts = MemcachedCounts::default();
    }

    /// Watches `key`. The token must be given back to [`unwatch`](Self::unwatch).
    ///
    /// # Errors
    /// [`WatchesFull`].
    pub fn watch(&mut self, key: &Key<'_>, now: Now) -> Result<WatchToken, WatchesFull> {
        let exists = self.cache.peek(key, now.time).is_some();
        let watched = self.consumers.watches.watch(self.index, key, exists, now);
        self.consumers.refresh();
        match self.reservations.is_being_written(key) {
            true => watched.map(WatchToken::outdated),
            false => watched,
        }
    }

    /// Whether the key of `token` was written, created or removed since it was watched.
    pub fn is_dirty(&self, token: &WatchToken, now: Now) -> bool {
        debug_assert_eq!(token.shard(), self.index);
        self.consumers.watches.is_dirty(token, &self.cache, now)
    }

    /// The database and the key of `token`.
    pub fn watched_key(&self, token: &WatchToken) -> (Database, &[u8]) {
        self.consumers.watches.key(token)
    }

    /// Ends the watch of a key.
    pub fn unwatch(&mut self, token: WatchToken) {
        debug_assert_eq!(token.shard(), self.index);
        self.consumers.watches.unwatch(&token);
        self.consumers.refresh();
    }

    /// Whether clients may be blocked on its keys.
    #[inline]
    pub fn has_waiters(&self) -> bool {
        self.has_consumers() && self.consumers.waiters.is_active()
    }

    /// Whether a command on `key` must wait until a blocked client has come for its element. If so, `core` is rung then.
    pub fn is_delivering(&mut self, key: &Key<'_>, core: &Arc<Waiter>, now: Now) -> bool {
        self.consumers
            .waiters
            .is_delivering(key, core, &self.cache, now.time)
    }

    /// Gives a whole turn to the waiters that were woken by a long command, which began at `since` and ends now.
    pub fn begin_turns(&mut self, since: Now, now: Now) {
        self.consumers.waiters.begin_turns(since.time, now.time);
    }

    /// Wakes the next waiters in place of those that are late or gone.
    pub fn pass_turns(&mut self, now: Now) {
        let Consumers { waiters, locks, .. } = &mut self.consumers;
        waiters.tick(|key| locks.has_key(key), &self.cache, now.time);
    }

    /// The databases that clients can select.
    pub fn databases(&self) -> Databases {
        Databases {
            count: self.cache.databases_count(),
            is_spread: self.replica.is_some() && !self.is_whole(),
        }
    }

    /// Removes no expired key or field before this time.
    pub fn pause_expiry(&mut self, until: Time) {
        self.cache.pause_expiry(until);
    }

    /// Sets the number of accesses per second that make a key hot; 0: no key is.
    pub fn detect_hot_keys(&mut self, per_second: u32) {
        let seed = self.random.next();
        self.hot_keys = HotKeys::new(per_second, seed);
    }

    /// Measures the hot keys and flushes if the time has come, and drops abandoned work. To be called at every tick.
    pub fn tick(&mut self, now: Now) {
        self.flush_if_due(now);
        if self
            .spreads_until
            .is_some_and(|until| until < now.cluster_time())
            && self.is_whole()
        {
            self.expect_spread(None);
        }
        self.drop_idle_transfers(now.time);
        self.kept_reads.drop_idle(&mut self.cache, now.time);
        self.cache.tick(now.time);
        self.rescue_protected(now.time);
        self.reservations.tick();
        self.replica
            .iter_mut()
            .for_each(|replica| replica.absent_keys.tick(now.time));
        self.receipts.expire(now.cluster_time());
        self.charge_receipts();
        self.consumers.waiters.charge(self.budget.as_ref());
        self.charge_merges();
        self.pass_turns(now);
        self.consumers.intents.tick();
        self.consumers.refresh();
        self.hot_keys.advance(now.time);
        self.keep_hot_keys_plain();
    }

    /// To be called before the first write. Otherwise the items written before the first tick count as used at time 0.
    pub fn start_clock(&mut self, now: Time) {
        self.cache.tick(now);
    }

    /// Counts a read of a key, for the detection of hot keys and for the eviction in its copies.
    #[inline]
    pub(crate) fn note_read(&mut self, key: &Key<'_>) {
        self.hot_keys.note(Use::Read, key);
        self.note_use(key);
    }

    /// Tells a key's copies of a use that they get no write for, so that they don't evict it.
    #[inline]
    pub(crate) fn note_use(&mut self, key: &Key<'_>) {
        if let Some(replica) = &mut self.replica
            && !self.cache.is_untouched()
        {
            replica.note_read(key);
        }
    }

    /// Copies a staged value and frees it, for the rare commands that cannot use a chain.
    pub fn unstage(&mut self, staged: StagedChain) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(staged.chain.len());
        self.unstage_to(staged, &mut bytes);
        bytes
    }

    /// The same, to the end of `out`.
    pub fn unstage_to(&mut self, staged: StagedChain, out: &mut Vec<u8>) {
        for part in self.cache.chain_parts(&staged.chain) {
            out.extend_from_slice(part);
        }
        self.free_staged(staged);
    }

    /// Frees a staged value that was not stored.
    pub fn free_staged(&mut self, staged: StagedChain) {
        debug_assert_eq!(staged.shard, self.index);
        self.cache.chain_free(staged.chain);
    }

    /// An empty buffer, to be returned to [`put_scratch`](Self::put_scratch) for reuse.
    pub(crate) fn take_scratch(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.scratch)
    }

    /// Takes the buffer back.
    pub(crate) fn put_scratch(&mut self, mut scratch: Vec<u8>) {
        scratch.clear();
        if scratch.capacity() <= SCRATCH_BYTES_MAX {
            self.scratch = scratch;
        }
    }
}

impl Held for Shard {
    fn engine(&mut self, place: usize) -> Option<&mut Cache> {
        (place == self.index.index()).then_some(&mut self.cache)
    }
}
