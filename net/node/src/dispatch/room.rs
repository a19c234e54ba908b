//! Lets a write wait while the room that it needs is being made, so that nothing is lost for its speed.

use std::collections::BTreeMap;

use fulmar_cluster::replication::limits::{BATCH_BYTES_MAX, STALL_MS};
use fulmar_commands::table::{CommandId, Flags, Scope};
use fulmar_engine::{Database, Key, Lag, ShareSet, Time};
use fulmar_shard::{Now, OVERDRAFT_BYTES_MAX, Shard, ShardIndex, ShardMask};

use super::Dispatcher;
use super::halt::{Attempt, Event};
use super::prepare::Command;
use super::waits::Wake;
use crate::host::ConnectionId;
use crate::shards::token::Tokens;

/// After this wait a write comes before new ones, so that a bulk load does not starve others.
const PREFERRED_MS: u64 = 4;
pub(super) const WAIT_MS_MAX: u64 = 1_000;
/// Unlike a disk, compression does not hang. But learning a dictionary can take seconds on a busy machine.
const BLOCKED_MS_MAX: u64 = 10_000;
/// A batch of replication gives way to clients' writes until it is this late,
const PATIENT_MS: u64 = 50;
/// and waits for its room until it is this late.
const LATE_MS_MAX: u64 = 400;
/// For a sound disk it waits longer, since megabytes may be ahead of it. A little later its primary would begin a new session.
const SOUND_LATE_MS_MAX: u64 = STALL_MS / 5 * 4;
/// All writes that have waited for one key try again within this time.
const RETRY_MS: u64 = 5;
/// A larger write may claim more than compression keeps free.
const CLAIMED_BYTES: usize = 64 << 10;
/// A larger write [collects](super::collected_room) its room.
pub(super) const LARGE_BYTES: usize = 1 << 20;
/// These need no room if their key has a plain string of at least their own length.
const IN_PLACE: [CommandId; 7] = [
    CommandId::named("set"),
    CommandId::named("setex"),
    CommandId::named("psetex"),
    CommandId::INCR,
    CommandId::DECR,
    CommandId::INCRBY,
    CommandId::DECRBY,
];
/// These add no data, but decompress the string that they move.
const MOVING: [CommandId; 3] = [
    CommandId::named("rename"),
    CommandId::named("renamenx"),
    CommandId::named("move"),
];

/// The writes that wait on one core. They are known by the hashes of their first keys, which is the same for clients, batches and links.
#[derive(Default)]
pub(super) struct RoomWaits(BTreeMap<u64, Wait>);

struct Wait {
    since: Time,
    /// It is forgotten then.
    until: Time,
}

impl RoomWaits {
    fn admit(&mut self, hash: u64, lag: Lag, now: Time) -> Attempt {
        let known = self.0.get_mut(&hash).filter(|wait| now <= wait.until);
        let since = known.as_ref().map_or(now, |wait| wait.since);
        if now.0 < since.0 + wait_ms_max(lag) {
            self.0.insert(
                hash,
                Wait {
                    since,
                    until: Time(now.0 + WAIT_MS_MAX),
                },
            );
            return Err(Event::Disk.into());
        } else if let Some(wait) = known {
            wait.until = wait.until.min(Time(now.0 + RETRY_MS));
        }
        Ok(())
    }

    pub(super) fn tick(&mut self, now: Time) {
        self.0.retain(|_, wait| now <= wait.until);
    }
}

pub(super) fn wait_ms_max(lag: Lag) -> u64 {
    match lag {
        Lag::None => 0,
        Lag::Some => PREFERRED_MS,
        Lag::Much => WAIT_MS_MAX,
        Lag::Blocking => BLOCKED_MS_MAX,
    }
}

pub(super) fn stores((spec, _): &Command<'_>) -> bool {
    spec.flags.contains(Flags::DENY_OOM)
        || spec.is_write() && (spec.scope == Scope::Script || MOVING.contains(&spec.id))
}

pub(super) fn bytes_of((_, args): &Command<'_>) -> usize {
    args.iter().map(|arg| arg.len()).sum()
}

/// [`Shard::prepare_write`] for bytes that are spread over these shards.
pub(super) fn prepare_writes(
    (key, bytes): (Option<&Key<'_>>, usize),
    shards: &ShardMask,
    tokens: &mut Tokens<'_>,
    now: Now,
) -> Lag {
    let each = bytes / shards.iter().count().max(1);
    let lags = shards
        .iter()
        .map(|shard| tokens.shard(shard).prepare_write(key, each, now));
    lags.max().unwrap_or(Lag::None)
}

impl<'n> Dispatcher<'n> {
    /// Whether a write of so many bytes could be refused even before memory is short, and so before shards check their writes.
    #[inline]
    pub(crate) fn is_large_claim(&self, bytes: impl FnOnce() -> usize) -> bool {
        self.process.budget.needs_claims() && bytes() > CLAIMED_BYTES
    }

    /// For a command that [`stores`] on one shard. `key` is its first.
    #[inline(never)]
    pub(super) fn await_room_in(
        &mut self,
        command: Command<'_>,
        (shard, key): (ShardIndex, &Key<'_>),
        tokens: &mut Tokens<'n>,
    ) -> Attempt {
        let (spec, args) = command;
        let bytes = bytes_of(&command);
        if bytes + self.hidden_bytes(command, key.database(), tokens) > CLAIMED_BYTES {
            return self.await_room(&[command], (key.database(), &shard.into()), tokens);
        }
        let mut lag = tokens
            .shard(shard)
            .prepare_write(Some(key), bytes, self.now());
        self.compression.is_due |= shard == self.own && tokens.shard(shard).has_new_strings();
        if lag > Lag::None && IN_PLACE.contains(&spec.id) {
            let old = tokens
                .shard(shard)
                .cache()
                .peek(key, self.now().time)
                .and_then(|item| item.plain_slice().map(<[u8]>::len));
            if old.is_some_and(|len| args[2..].iter().all(|arg| arg.len() <= len.max(20))) {
                lag = Lag::None;
            }
        }
        self.room_waits
            .admit(key.hash(), lag, self.clock.now().time)
    }

    /// For commands that are executed together on these shards.
    #[inline(never)]
    pub(super) fn await_room(
        &mut self,
        commands: &[Command<'_>],
        (database, shards): (Database, &ShardMask),
        tokens: &mut Tokens<'n>,
    ) -> Attempt {
        let storing = || commands.iter().filter(|command| stores(command));
        let bytes @ 1.. = storing().map(bytes_of).sum::<usize>() else {
            return Ok(());
        };
        let first = storing().flat_map(|(spec, args)| spec.keys_in(args)).next();
        let key = first.map(|key| self.placement.place(key).1.in_database(database));
        if let Some(key) = key.as_ref().filter(|_| bytes > CLAIMED_BYTES) {
            let args = commands.iter().flat_map(|(_, args)| *args);
            self.await_claim(args.map(|arg| arg.len()), (key, shards), tokens)?;
        }
        let hidden_bytes: usize = storing()
            .map(|&one| self.hidden_bytes(one, database, tokens))
            .sum();
        let edited_bytes = hidden_bytes + self.await_edited_strings(commands, database, tokens)?;
        let bytes = bytes + edited_bytes;
        if let Some(key) = key.as_ref().filter(|_| bytes > LARGE_BYTES)
            && self.collect_room((commands, edited_bytes), (key, shards), tokens)?
        {
            return Ok(());
        }
        let lag = prepare_writes((key.as_ref(), bytes), shards, tokens, self.now());
        self.room_waits
            .admit(key.map_or(0, |key| key.hash()), lag, self.clock.now().time)
    }

    /// Where nothing can be evicted, arguments of these lengths need all their memory at once.
    #[cold]
    fn await_claim(
        &mut self,
        lengths: impl Iterator<Item = usize>,
        (key, shards): (&Key<'_>, &ShardMask),
        tokens: &mut Tokens<'_>,
    ) -> Attempt {
        let (budget, now) = (&self.process.budget, self.now());
        let share = budget.shares().of_key(key.database(), key.bytes());
        if !budget.may_refuse(ShareSet::EMPTY.with(share)) {
            return Ok(());
        }
        let bytes = budget.bytes_to_store(lengths);
        self.compression.is_due = true;
        match shards
            .iter()
            .filter(|&shard| tokens.shard(shard).prepare_large_write(key, bytes, now))
            .count()
        {
            0 => Ok(()),
            _ => self.room_waits.admit(key.hash(), Lag::Blocking, now.time),
        }
    }

    /// Whether a batch of replication waits, which has this length and is so late. If so, `waiting` is woken soon.
    pub(crate) fn holds_batch(
        &mut self,
        (bytes, late_ms): (usize, u64),
        shard: &mut Shard,
        waiting: ConnectionId,
    ) -> bool {
        let lag = shard.prepare_write(None, bytes, self.now());
        let owes = self.memory.owes_room_to_flash(BATCH_BYTES_MAX);
        self.holds_replication(if owes { Lag::Much } else { lag }, late_ms, waiting)
    }

    /// The same before a batch is added to its cut. More buffers would make their room at once, whatever the disk does.
    pub(crate) fn holds_part_of_cut(&mut self, late_ms: u64, waiting: ConnectionId) -> bool {
        self.memory.owes_room_to_flash(OVERDRAFT_BYTES_MAX / 2)
            && self.holds_replication(Lag::Much, late_ms, waiting)
    }

    fn holds_replication(&mut self, lag: Lag, late_ms: u64, waiting: ConnectionId) -> bool {
        let late_ms_max = match (lag, &self.process.flash) {
            (Lag::None, _) => 0,
            (Lag::Some, _) => PATIENT_MS,
            (_, Some(flash)) if flash.is_worth_waiting_for() => SOUND_LATE_MS_MAX,
            _ => LATE_MS_MAX,
        };
        let waits = late_ms < late_ms_max;
        if waits {
            // So the primary goes on waiting for this node.
            self.report_backlog();
            self.wait(Wake::Disk, waiting);
        }
        waits
    }

    /// For a long value that is about to be received into its shard.
    pub(crate) fn await_room_for_value(
        &mut self,
        (database, name): (Database, &[u8]),
        len: usize,
        tokens: &mut Tokens<'_>,
    ) -> Attempt {
        let (shard, key) = self.placement.place(name);
        let key = key.in_database(database);
        if self.is_large_claim(|| len) {
            self.await_claim([len].into_iter(), (&key, &shard.into()), tokens)?;
        }
        let lag = tokens
            .shard(shard)
            .prepare_write(Some(&key), len, self.now());
        self.room_waits
            .admit(key.hash(), lag, self.clock.now().time)
    }

    /// The same for a later part of it, which begins at `offset` in this connection's command. Each part has its own wait.
    #[inline]
    pub(crate) fn await_room_for_part(
        &mut self,
        (connection, offset): (ConnectionId, usize),
        shard: ShardIndex,
        tokens: &mut Tokens<'_>,
    ) -> Attempt {
        if self.process.flash.is_none() {
            return Ok(());
        }
        let mut lag = tokens
            .shard(shard)
            .prepare_write(None, CLAIMED_BYTES, self.now());
        // A value that fills its shard takes the pages of the others.
        if offset > CLAIMED_BYTES && self.process.budget.awaits_flash(tokens) {
            lag = lag.max(Lag::Much);
        }
        let name = (connection.index() as u64).rotate_right(24) ^ offset as u64;
        self.room_waits.admit(name, lag, self.clock.now().time)
    }
}

#[cfg(test)]
mod tests {
    use super::{Lag, RoomWaits, Time};

    #[test]
    fn a_write_waits_for_a_bounded_time_and_the_next_waits_anew() {
        let mut waits = RoomWaits::default();
        let mut admitted_at =
            |lag, from: u64| (from..50_000).find(|&ms| waits.admit(7, lag, Time(ms)).is_ok());
        assert_eq!(admitted_at(Lag::None, 0), Some(0));
        assert_eq!(admitted_at(Lag::Some, 10), Some(14));
        assert_eq!(admitted_at(Lag::Some, 16), Some(16));
        assert_eq!(admitted_at(Lag::Much, 20), Some(1_020));
        assert_eq!(admitted_at(Lag::Blocking, 2_000), Some(12_000));
    }
}
