//! The keys of long commands. Such a command gives its shards back between two steps, and commands on its keys wait.
//!
//! ```text
//! lock --> begin_locked_command --> suspend --> resume --> suspend --> resume --> unlock
//!                                     others run ^           others run ^
//! ```
//! A command takes all its locks at once, under the tokens of all its shards, so there are no deadlocks. A lock holds for a name in
//! all databases. Time stands still for its keys, and they are not evicted.

use std::collections::BTreeSet;

use fulmar_cluster::coordinator::timing::REPEAT_MS;
use fulmar_cluster::{Range, RangeSet, Topology};
use fulmar_engine::{Cache, Database, Key, Lease, Time};

use crate::change::{Change, Consumer};
use crate::replica::HeldWrites;
use crate::{Now, Shard};

/// No long command begins for this long after a hand-over has found long commands at work. It is tried again before.
const HAND_OVER_MS: u64 = 2 * REPEAT_MS;
/// They count as at work for this long after the last, since the replicas must get its writes too,
const AT_WORK_MS: u64 = REPEAT_MS;
/// and for this long after a large write.
const LARGE_WRITE_MS: u64 = 5_000;

/// What one long command, or its transaction, has of one shard.
#[derive(Default)]
pub struct KeyLock {
    /// The names of its keys.
    pub keys: BTreeSet<Box<[u8]>>,
    /// It also has all keys that begin with one of these.
    pub prefixes: Vec<Box<[u8]>>,
    /// It may create or delete keys, here or in another shard.
    pub writes: bool,
}

/// What has happened to a command's keys while it was suspended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Resumption {
    /// Nothing.
    Intact,

    /// This node is no longer the primary of one.
    Deposed,
}

struct Taken {
    owner: u64,
    lock: KeyLock,
    ranges: RangeSet,
    /// The engine's time when it began.
    time: Time,
    /// While it is suspended, these keep the values of its present command.
    leases: Vec<Lease>,
    command: LockedCommand,
    writes: Option<Box<HeldWrites>>,
    is_deposed: bool,
}

/// The command that an owner is executing, from its first suspension on.
#[derive(Default)]
struct LockedCommand {
    database: Database,
    /// Its keys in this shard, if it needs their values.
    keys: Vec<Box<[u8]>>,
    /// These keep the other values of its transaction.
    other_leases: Vec<Lease>,
}

#[derive(Default)]
pub(crate) struct Locks {
    taken: Vec<Taken>,
    /// The ranges of the latest locks, and until when they count.
    at_work: Box<(RangeSet, u64)>,
    /// The ranges that a hand-over waits for, and until when.
    hand_over: Option<(Box<RangeSet>, u64)>,
    /// The engine's time before the last owner has set it back.
    true_time_ms: u64,
}

impl Locks {
    pub(crate) fn has_key(&self, key: &[u8]) -> bool {
        self.taken.iter().any(|Taken { lock, .. }| {
            lock.keys.contains(key) || lock.prefixes.iter().any(|prefix| key.starts_with(prefix))
        })
    }

    /// Whether a suspended command has written this key, and not logged that yet.
    pub(crate) fn has_unlogged(&self, key: &Key<'_>) -> bool {
        self.taken
            .iter()
            .filter_map(|one| one.writes.as_ref())
            .any(|writes| writes.keys.contains(&key.hash()))
    }

    pub(crate) fn has_range(&self, range: Range) -> bool {
        self.taken.iter().any(|one| one.ranges.contains(range))
    }

    /// Lets no long command begin before these ranges are handed over, if such commands are at work on them.
    pub(crate) fn make_way_for(&mut self, ranges: &RangeSet, now: Now) {
        let ended = (now.time.0 < self.at_work.1).then_some(&self.at_work.0);
        if self
            .taken
            .iter()
            .map(|one| &one.ranges)
            .chain(ended)
            .any(|locked| locked.intersects(ranges))
        {
            self.hand_over = Some((Box::new(ranges.clone()), now.time.0 + HAND_OVER_MS));
        }
    }

    fn index_of(&self, owner: u64) -> usize {
        self.taken
            .iter()
            .position(|one| one.owner == owner)
            .expect("it has locked this shard")
    }
}

/// It needs no changes. But so commands test one flag for locks, waiters and all else.
impl Consumer for Locks {
    fn is_active(&self) -> bool {
        !self.taken.is_empty()
    }

    fn consume(&mut self, change: &Change<'_>, _: &mut Cache, _: Time) {
        let is_leased = |key: &[u8]| {
            self.taken
                .iter()
                .any(|one| !one.leases.is_empty() && one.lock.keys.contains(key))
        };
        debug_assert!(
            change
                .outdated_key()
                .is_none_or(|(key, _)| !is_leased(key.bytes())),
            "a write waits for a lock"
        );
    }
}

impl Shard {
    /// Whether long commands have some of its keys.
    #[inline]
    pub fn has_locks(&self) -> bool {
        self.consumers.locks.is_active()
    }

    /// Whether its keys can't be counted or listed now. A suspended transaction may have deleted one that it will store again.
    pub fn has_write_locks(&self) -> bool {
        self.consumers.locks.taken.iter().any(|one| one.lock.writes)
    }

    /// Whether a long command has this key. All count as locked while a delayed flush waits for long commands, since it must not
    /// delete what is written after its time.
    pub fn is_locked(&self, key: &[u8]) -> bool {
        self.consumers.locks.has_key(key)
            || self.has_locks() && self.delayed_flush.is_due(self.cache.time())
    }

    /// Whether a long command may have a key in this one's range.
    pub fn has_locks_beside(&self, key: &[u8]) -> bool {
        let range_of = |name| self.cache.key(name).plain_range();
        self.consumers.locks.taken.iter().any(|Taken { lock, .. }| {
            !lock.prefixes.is_empty()
                || lock.keys.iter().any(|name| range_of(name) == range_of(key))
        })
    }

    /// False while a hand-over waits for the long commands to end.
    pub fn takes_locks(&self, now: Now) -> bool {
        let is_here = |range| self.replication().is_some_and(|one| one.is_primary(range));
        let locks = &self.consumers.locks;
        !locks
            .hand_over
            .as_ref()
            .is_some_and(|(ranges, until_ms)| now.time.0 < *until_ms && ranges.iter().any(is_here))
    }

    /// Gives `owner` keys that nobody has locked.
    pub fn lock(&mut self, owner: u64, lock: KeyLock) {
        debug_assert!(
            !lock
                .keys
                .iter()
                .any(|key| self.consumers.locks.has_key(key))
        );
        let ranges = lock.keys.iter().map(|key| Range::of(key)).collect();
        self.consumers.locks.taken.push(Taken {
            owner,
            lock,
            ranges,
            time: self.cache.time(),
            leases: Vec::new(),
            command: LockedCommand::default(),
            writes: None,
            is_deposed: false,
        });
        self.note_locks();
    }

    /// The owner's present command is about to be suspended for the first time. It is on `keys`, and `needs_values` of
    /// them or not.
    pub fn begin_locked_command(
        &mut self,
        owner: u64,
        (database, keys): (Database, &BTreeSet<&[u8]>),
        needs_values: bool,
    ) {
        let index = self.consumers.locks.index_of(owner);
        let taken = &mut self.consumers.locks.taken[index];
        let mut command = LockedCommand {
            database,
            ..LockedCommand::default()
        };
        for name in &taken.lock.keys {
            if !keys.contains(&**name) {
                let key = self.cache.key(name).in_database(database);
                (command.other_leases).extend(self.cache.hold(&key, taken.time));
            } else if needs_values {
                command.keys.push(name.clone());
            }
        }
        taken.command = command;
    }

    /// The owner is about to give the token back.
    pub fn suspend(&mut self, owner: u64) {
        let index = self.consumers.locks.index_of(owner);
        let taken = &mut self.consumers.locks.taken[index];
        taken.writes = self
            .replica
            .as_mut()
            .and_then(|replica| replica.held.take());
        for name in &taken.command.keys {
            let key = self.cache.key(name).in_database(taken.command.database);
            taken.leases.extend(self.cache.hold(&key, taken.time));
        }
        self.restore_time();
    }

    /// The owner has the token again. Until it suspends or unlocks, it must give no later time than that of its beginning.
    pub fn resume(&mut self, owner: u64, now: Now) -> Resumption {
        self.begin_command(now);
        let index = self.consumers.locks.index_of(owner);
        let taken = &mut self.consumers.locks.taken[index];
        self.replica
            .iter_mut()
            .for_each(|replica| replica.held = taken.writes.take());
        taken
            .leases
            .drain(..)
            .for_each(|lease| self.cache.release(lease));
        self.consumers.locks.true_time_ms = self.cache.replace_time(taken.time).0;
        if taken.is_deposed {
            Resumption::Deposed
        } else {
            Resumption::Intact
        }
    }

    /// The owner's present command has ended, and the rest of its transaction may follow.
    pub fn end_locked_command(&mut self, owner: u64) {
        let index = self.consumers.locks.index_of(owner);
        for lease in std::mem::take(&mut self.consumers.locks.taken[index].command).other_leases {
            self.cache.release(lease);
        }
    }

    fn restore_time(&mut self) {
        self.cache.replace_time(
            self.cache
                .time()
                .max(Time(self.consumers.locks.true_time_ms)),
        );
    }

    fn note_locks(&mut self) {
        self.cache
            .hold_expiry(self.consumers.locks.taken.iter().map(|one| one.time).min());
        self.consumers.refresh();
    }

    /// Ends the lock of an owner that has resumed.
    pub fn unlock(&mut self, owner: u64, now: Now) {
        self.end_locked_command(owner);
        self.restore_time();
        let is_large = self
            .replica
            .as_ref()
            .is_some_and(|one| one.is_write_large());
        let until_ms = now.time.0 + if is_large { LARGE_WRITE_MS } else { AT_WORK_MS };
        let locks = &mut self.consumers.locks;
        let mut ranges = locks.taken.swap_remove(locks.index_of(owner)).ranges;
        if now.time.0 < locks.at_work.1 {
            ranges.insert_all(&locks.at_work.0);
        }
        *locks.at_work = (ranges, until_ms.max(locks.at_work.1));
        self.note_locks();
        self.flush_if_due(now);
    }

    /// Ends the hold of commands that lose a range by a new topology. Their writes are logged, so that a rewind undoes them.
    pub(crate) fn depose_locks(&mut self, topology: &Topology, now: Now) {
        let stays = |range| {
            self.replication()
                .is_some_and(|one| one.stays_primary(range, topology))
        };
        let deposed = self
            .consumers
            .locks
            .taken
            .iter()
            .filter(|one| !one.ranges.iter().all(stays));
        for owner in Vec::from_iter(deposed.map(|one| one.owner)) {
            self.resume(owner, now);
            self.end_locked_command(owner);
            self.restore_time();
            self.log_held_writes(now);
            let index = self.consumers.locks.index_of(owner);
            self.consumers.locks.taken[index].is_deposed = true;
        }
    }
}
