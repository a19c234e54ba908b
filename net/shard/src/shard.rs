//! One shard: an engine, its watched keys and its counts.

use std::sync::Arc;

use fulmar_cluster::replication::Role;
use fulmar_cluster::{NodeId, Range, RangeSet, ShardIndex};
use fulmar_engine::limits::INLINE_ITEM_BYTES_MAX;
use fulmar_engine::{
    Cache, Chain, Config, ConfigError, Database, End, Expiry, IncrError, Key, StoreError, Time,
};

use crate::changes::{Change, ChangeListener};
use crate::copies::Copies;
use crate::delayed_flush::DelayedFlush;
use crate::hot_keys::{HotKeys, Use};
use crate::key_events::{KeyEvent, KeyListener};
use crate::replica::{Logged, Replica};
use crate::snapshot::{Fit, Saver, Staged};
use crate::survey::{Survey, Touch};
use crate::undo::UndoLog;
use crate::waiters::Waiters;
use crate::watch::{WatchToken, Watches, WatchesFull};
use crate::{Budget, Databases, Held, MemcachedCounts, Now, Random, Reservations, ShardStats};

/// The most bytes of scratch space that are kept between commands.
const SCRATCH_BYTES_MAX: usize = 64 * 1024;

/// The state of one core. It has a single owner, and uses neither clock nor socket.
///
/// [`cache`](Self::cache) may be used directly to look at items. Reads that count as uses, writes of values
/// and deadlines, and deletions go through [`Keyspace`](crate::Keyspace), which also informs watched keys,
/// the log and the listeners.
pub struct Shard {
    /// The engine.
    pub cache: Cache,
    /// What the running script has changed.
    pub undo_log: UndoLog,
    pub(crate) watches: Watches,
    /// The listener for key events.
    listener: Option<KeyListener>,
    /// The listener for changed keys.
    pub(crate) changes: Option<ChangeListener>,
    /// There is a listener, a watched key, a waiter or a saver. This is the only flag that a write has to check.
    pub(crate) is_observed: bool,
    hot_keys: HotKeys,
    pub(crate) survey: Survey,
    pub(crate) copies: Copies,
    pub(crate) waiters: Waiters,
    pub(crate) replica: Option<Box<Replica>>,
    pub(crate) saver: Option<Box<Saver>>,
    /// While a snapshot is loaded: the values of which parts have come.
    pub(crate) staged: Vec<Staged>,
    /// What of that snapshot has found no room.
    pub(crate) fit: Fit,
    /// All writes are paused, since the cluster is about to stop.
    is_frozen: bool,
    /// Ranges whose writes are paused until they are handed over.
    paused_writes: RangeSet,
    /// Those of them that their successors may have taken over, so that reads wait too.
    paused_reads: RangeSet,
    /// Ranges whose writes wait for a transaction.
    pub reservations: Reservations,
    /// The last `flush_all` of memcached.
    pub delayed_flush: DelayedFlush,
    pub(crate) memcached_counts: MemcachedCounts,
    /// When the pause began.
    writes_paused_since: Time,
    index: ShardIndex,
    value_bytes_max: usize,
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
            watches: Watches::default(),
            listener: None,
            changes: None,
            is_observed: false,
            hot_keys: HotKeys::new(0, seed),
            survey: Survey::OFF,
            copies: Copies::default(),
            waiters: Waiters::default(),
            replica: None,
            saver: None,
            staged: Vec::new(),
            fit: Fit::default(),
            is_frozen: false,
            paused_writes: RangeSet::EMPTY,
            paused_reads: RangeSet::EMPTY,
            reservations: Reservations::default(),
            delayed_flush: DelayedFlush::default(),
            memcached_counts: MemcachedCounts::default(),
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
            Role::Replica => access == Access::ReadStale,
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
        self.writes_paused_since = now.time;
        ranges.for_each(|range| self.paused_writes.insert(range));
    }

    /// Whether a paused range can be handed over: its successor has all writes, and no transaction has reserved it.
    /// Then its reads are paused too, since the successor may execute writes before this node hears of the decision.
    pub fn try_hand_over(&mut self, range: Range, successor: NodeId) -> bool {
        let is_ready = self.reservations.owner(range.index()).is_none()
            && (self.replication()).is_some_and(|one| one.is_caught_up(range, successor));
        if is_ready && self.paused_writes.contains(range) {
            self.paused_reads.insert(range);
        }
        is_ready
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
            databases: { 0..self.cache.databases_count() }
                .map(|number| self.count_keys(Database(number), now))
                .collect(),
            watched_keys: self.watches.keys_count() as u64,
            replication: self.replication_stats(now),
            hot_keys: self.hot_keys.hot().collect(),
            memcached: self.memcached_counts,
        }
    }

    /// Resets the counts of events, but not those of items.
    pub fn reset_stats(&mut self) {
        self.cache.reset_stats();
        self.survey.reset(false);
        self.memcached_counts = MemcachedCounts::default();
    }

    /// Watches `key`. The token must be given back to [`unwatch`](Self::unwatch).
    ///
    /// # Errors
    /// [`WatchesFull`].
    pub fn watch(&mut self, key: &Key<'_>, now: Now) -> Result<WatchToken, WatchesFull> {
        let exists = self.cache.peek(key, now.time).is_some();
        let watched = self.watches.watch(self.index, key, exists);
        self.note_observers();
        watched
    }

    /// Calls `listener` with all key events from now on; `None`: no longer.
    pub fn set_key_listener(&mut self, listener: Option<KeyListener>) {
        self.listener = listener;
        self.update_end_listener();
    }

    /// Whether there is a listener for key events.
    pub fn has_key_listener(&self) -> bool {
        self.listener.is_some()
    }

    /// Registers with the engine for keys that expire or are evicted, if there is a listener.
    pub(crate) fn update_end_listener(&mut self) {
        let (listener, changes) = (self.listener.clone(), self.changes.clone());
        let is_heard = listener.is_some() || changes.is_some();
        let tell = move |database: Database, key: &[u8], end: End| {
            let event = match end {
                End::Expired => KeyEvent::Expired,
                End::Evicted => KeyEvent::Evicted,
            };
            listener
                .iter()
                .for_each(|listener| listener(event, database, key));
            changes.iter().for_each(|changes| changes(Change::End(key)));
        };
        self.cache
            .set_end_listener(is_heard.then(|| Box::new(tell) as Box<_>));
        self.note_observers();
    }

    pub(crate) fn note_observers(&mut self) {
        let is_heard = self.listener.is_some() || self.changes.is_some() || self.saver.is_some();
        self.is_observed = is_heard || self.watches.keys_count() > 0 || !self.waiters.is_empty();
    }

    /// Reports an event of a key to the listener.
    #[inline]
    pub(crate) fn report(&self, event: KeyEvent, key: &Key<'_>) {
        if self.is_observed
            && let Some(listener) = &self.listener
        {
            listener(event, key.database(), key.bytes());
        }
    }

    /// Whether a write creates its key. Only checked if there is a listener for events.
    #[cold]
    pub(crate) fn is_new(&self, key: &Key<'_>, now: Now) -> bool {
        self.listener.is_some() && self.cache.peek(key, now.time).is_none()
    }

    /// Whether the key of `token` was written, created or removed since it was watched.
    pub fn is_dirty(&self, token: &WatchToken, now: Now) -> bool {
        debug_assert_eq!(token.shard(), self.index);
        self.watches.is_dirty(token, &self.cache, now.time)
    }

    /// The key of `token`.
    pub fn watched_key(&self, token: &WatchToken) -> &[u8] {
        self.watches.key(token)
    }

    /// Ends the watch of a key.
    pub fn unwatch(&mut self, token: WatchToken) {
        debug_assert_eq!(token.shard(), self.index);
        self.watches.unwatch(&token);
        self.note_observers();
    }

    /// To be called before a key is replaced or deleted.
    #[inline(always)]
    pub(crate) fn prepare_to_replace(&mut self, key: &Key<'_>, now: Now) {
        self.undo_log.save_value(&self.cache, key, now.time);
        self.pin_if_sending(key, now);
    }

    /// Stores a value; a chain is freed if that fails. Without an `event` the caller reports one.
    #[inline(always)]
    pub(crate) fn store(
        &mut self,
        event: Option<KeyEvent>,
        key: &Key<'_>,
        content: Content<'_>,
        expiry: Expiry,
        now: Now,
    ) -> Result<(), StoreError> {
        // A command without an event moves or restores a value, which always creates its key.
        let is_new = self.is_observed && (event.is_none() || self.is_new(key, now));
        self.prepare_to_replace(key, now);
        let may_be_chain = match content {
            Content::Bytes(bytes) => {
                self.cache.set(key, bytes, expiry, now.time)?;
                key.bytes().len() + bytes.len() > INLINE_ITEM_BYTES_MAX / 2
            }
            Content::Chain(staged) => {
                debug_assert_eq!(staged.shard, self.index);
                self.cache.set_chain(key, staged.chain, expiry, now.time)?;
                true
            }
        };
        let logged = if may_be_chain {
            Logged::Whole
        } else {
            Logged::Short
        };
        self.note_write(key, (event, is_new), logged, now);
        self.report_deadline(event, key, expiry, now);
        Ok(())
    }

    /// Reports the deadline of a value that was stored with this event.
    #[inline(always)]
    pub(crate) fn report_deadline(
        &self,
        event: Option<KeyEvent>,
        key: &Key<'_>,
        expiry: Expiry,
        now: Now,
    ) {
        if let (Some(KeyEvent::Set), Expiry::At(deadline)) = (event, expiry) {
            self.report(KeyEvent::Expire, key);
            if deadline <= now.time {
                self.report(KeyEvent::Expired, key);
            }
        }
    }

    /// Deletes a key; true if it existed.
    ///
    /// It is logged in any case: the key may have been evicted here but still exist in copies.
    #[inline]
    pub(crate) fn delete(&mut self, key: &Key<'_>, now: Now) -> bool {
        let was_there = self.delete_silently(key, now);
        if was_there {
            self.report(KeyEvent::Del, key);
        }
        was_there
    }

    /// The same without an event, which the caller reports.
    #[inline]
    pub(crate) fn delete_silently(&mut self, key: &Key<'_>, now: Now) -> bool {
        self.prepare_to_replace(key, now);
        let was_there = self.cache.delete(key, now.time);
        self.hot_keys.note(Use::Write, key);
        self.survey.note(Touch::Write, key, &self.cache, now.time);
        self.log_write(key, Logged::Deleted, now);
        if was_there {
            self.note_change(key);
        }
        // Some wait for a hidden item.
        if self.is_observed {
            self.waiters.tell(key, &self.cache, now.time);
        }
        was_there
    }

    /// The databases that clients can select.
    pub fn databases(&self) -> Databases {
        Databases {
            count: self.cache.databases_count(),
            is_clustered: self.replica.is_some(),
        }
    }

    /// Swaps the keys of two databases.
    pub(crate) fn swap_databases(&mut self, databases: [Database; 2], now: Now) {
        let [one, two] = databases;
        if one != two {
            self.watches
                .bump_databases(databases, &self.cache, now.time);
            self.undo_log.give_up();
            self.swap_labels(databases);
            self.cache.swap_databases(one, two);
            self.waiters.tell_all(&self.cache, now.time);
        }
    }

    /// Deletes all keys of a database.
    pub(crate) fn flush_database(&mut self, database: Database, now: Now) {
        if self.replica.is_some() {
            return self.flush(now);
        }
        self.renew_label(database);
        self.undo_log.give_up();
        self.cache.flush_database(database);
        if self.cache.is_empty() {
            self.survey.reset(true);
        }
        self.waiters.tell_all(&self.cache, now.time);
        self.budget.iter().for_each(|budget| budget.note_unused());
    }

    /// Deletes all keys.
    pub(crate) fn flush(&mut self, now: Now) {
        if let Some(replica) = &mut self.replica {
            replica.log_flush_all(now);
        }
        (0..self.cache.databases_count()).for_each(|number| self.renew_label(Database(number)));
        self.undo_log.give_up();
        self.cache.flush();
        self.survey.reset(true);
        self.waiters.tell_all(&self.cache, now.time);
        self.budget.iter().for_each(|budget| budget.note_unused());
    }

    /// Sets the number of accesses per second that make a key hot; 0: no key is.
    pub fn detect_hot_keys(&mut self, per_second: u32) {
        let seed = self.random.next();
        self.hot_keys = HotKeys::new(per_second, seed);
    }

    /// For how many milliseconds another node may reuse the value of a key that it reads: `ms` if the key is
    /// hot, is mostly read, and lives longer. `copy_reads` is the number of reads that it has answered so
    /// since its last request.
    pub fn keep_ms(&mut self, key: &Key<'_>, copy_reads: u32, ms: u16, now: Now) -> Option<u16> {
        if ms == 0 || !self.hot_keys.is_worth_copies(key, copy_reads) {
            return None;
        }
        let item = self.cache.peek(key, now.time)?;
        item.string()?;
        let end = now.time.0 + u64::from(ms);
        let outlives = item.deadline().is_none_or(|deadline| deadline.0 > end);
        outlives.then_some(ms)
    }

    /// Measures the hot keys and flushes if the time has come, and drops abandoned work. To be called at every tick.
    pub fn tick(&mut self, now: Now) {
        let may_write = self.can_write_all() && self.reservations.is_empty();
        if may_write && self.delayed_flush.take_due(now) {
            self.begin_command();
            self.flush_database(Database::FIRST, now);
            self.note_all_changed();
        }
        self.drop_idle_copies(now.time);
        self.reservations.tick(now.time);
        self.waiters.tick(&self.cache, now.time);
        self.note_observers();
        self.hot_keys.advance(now.time);
    }

    /// Counts a read of a key, for the detection of hot keys and for the eviction in its copies.
    #[inline]
    pub(crate) fn note_read(&mut self, key: &Key<'_>) {
        self.hot_keys.note(Use::Read, key);
        if let Some(replica) = &mut self.replica {
            replica.note_read(key);
        }
    }

    /// Informs watched keys, listeners and the log of a write, which may have created the key.
    #[inline(always)]
    pub(crate) fn note_write(
        &mut self,
        key: &Key<'_>,
        (event, is_new): (Option<KeyEvent>, bool),
        logged: Logged<'_>,
        now: Now,
    ) {
        if self.is_observed {
            let effect = match logged {
                Logged::Effect(_, changes) => Some(changes),
                _ => None,
            };
            self.tell_observers(key, (event, is_new), effect, now);
        }
        self.hot_keys.note(Use::Write, key);
        self.survey.note(Touch::Write, key, &self.cache, now.time);
        self.log_write(key, logged, now);
    }

    #[cold]
    pub(crate) fn tell_observers(
        &mut self,
        key: &Key<'_>,
        (event, is_new): (Option<KeyEvent>, bool),
        effect: Option<&[u8]>,
        now: Now,
    ) {
        if let Some(saver) = &mut self.saver {
            saver.note_write(key, effect, &mut self.cache);
        }
        self.watches.bump(key);
        // A group's readers must not wake each other by what they note.
        let is_string =
            || (self.cache.peek(key, now.time)).is_some_and(|item| item.string().is_some());
        if event.map_or_else(is_string, |event| event != KeyEvent::XGroupCreateConsumer) {
            self.waiters.tell(key, &self.cache, now.time);
        }
        if is_new {
            self.report(KeyEvent::New, key);
        }
        event.iter().for_each(|&event| self.report(event, key));
        self.note_change(key);
    }

    #[inline]
    pub(crate) fn log_write(&mut self, key: &Key<'_>, logged: Logged<'_>, now: Now) {
        if let Some(replica) = &mut self.replica {
            replica.log_write(&mut self.cache, key, logged, now);
        }
    }

    /// Adds `delta` to a key's integer.
    pub(crate) fn incr(&mut self, key: &Key<'_>, delta: i64, now: Now) -> Result<i64, IncrError> {
        let is_new = self.is_observed && self.is_new(key, now);
        self.undo_log.save_value(&self.cache, key, now.time);
        let sum = self.cache.incr(key, delta, now.time)?;
        self.note_write(key, (Some(KeyEvent::IncrBy), is_new), Logged::Short, now);
        Ok(sum)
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
