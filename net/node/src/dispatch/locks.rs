//! The keys that a long command has locked in its shards.

use std::sync::atomic::Ordering::Relaxed;

use fulmar_cluster::Range;
use fulmar_commands::table::{CommandSpec, Scope};
use fulmar_shard::{Access, KeyLock, Now, Resumption, ShardMask};

use super::Dispatcher;
use super::fiber::Fiber;
use super::halt::{Attempt, Event};
use crate::shards::contenders::Contender;
use crate::shards::token::Tokens;

/// Each suspension leases all keys of the command, about this many in a microsecond.
const LEASES_PER_US: usize = 4;

/// The locks of one command or transaction.
pub(crate) struct Locked {
    owner: u64,
    pub(crate) shards: ShardMask,
    /// Of the present command, from its first suspension on.
    keys_count: Option<usize>,
}

impl Locked {
    /// Gives the tokens back until the next time slice.
    pub(crate) fn suspend(&mut self, fiber: &Fiber<'_>, tokens: &mut Tokens<'_>) {
        if self.keys_count.is_none() {
            let keys = fiber.spec.keys_in(&fiber.args.args()).collect();
            let needs_values = fiber.needs_values();
            tokens.for_each(|shard| {
                shard.begin_locked_command(self.owner, (fiber.database, &keys), needs_values);
            });
            self.keys_count = Some(keys.len());
        }
        tokens.for_each(|shard| shard.suspend(self.owner));
        tokens.release_all();
    }

    /// About what a suspension costs. With shorter time slices, a command on many keys would take quadratic time.
    pub(crate) fn slice_us_min(&self) -> u64 {
        (self.keys_count.unwrap_or(0) / LEASES_PER_US) as u64
    }

    pub(crate) fn end_command(&mut self, tokens: &mut Tokens<'_>) {
        self.keys_count = None;
        tokens.for_each(|shard| shard.end_locked_command(self.owner));
    }

    pub(crate) fn contender(&self) -> Contender {
        Contender::LongCommand(self.owner)
    }

    /// `None` if it has to wait for its shards.
    pub(crate) fn resume<'n>(
        &self,
        tokens: &mut Tokens<'n>,
        dispatcher: &mut Dispatcher<'n>,
    ) -> Option<Resumption> {
        dispatcher
            .take_all(&self.shards, self.contender(), tokens)
            .ok()?;
        dispatcher.align_with_cuts(Access::Write, tokens);
        self.shards
            .iter()
            .map(|shard| tokens.shard(shard).resume(self.owner, dispatcher.now()))
            .max()
    }

    pub(crate) fn end(self, tokens: &mut Tokens<'_>, now: Now) {
        tokens.for_each(|shard| shard.unlock(self.owner, now));
        tokens.unpark();
    }
}

impl Dispatcher<'_> {
    /// Locks the keys of these commands in all held shards. `None` if they must keep the shards instead: they may use any key, or
    /// read a replica, whose primary waits for no lock.
    pub(crate) fn lock<'a>(
        &self,
        commands: impl Iterator<Item = (&'static CommandSpec, Vec<&'a [u8]>)>,
        tokens: &mut Tokens<'_>,
    ) -> Option<Locked> {
        let (mut locks, mut prefixes, mut writes) = (Vec::new(), Vec::new(), false);
        locks.resize_with(tokens.shards_count(), KeyLock::default);
        for (spec, args) in commands.filter(|(spec, _)| spec.scope != Scope::Connection) {
            (spec.scope == Scope::Keys).then_some(())?;
            writes |= spec.is_write();
            for key in spec.keys_in(&args) {
                let shard = self.placement.shard_of(key);
                tokens
                    .shard(shard)
                    .replication()
                    .is_none_or(|one| one.is_primary(Range::of(key)))
                    .then_some(())?;
                locks[shard.index()].keys.insert(key.into());
            }
            if spec.has_other_keys(&args) {
                prefixes.extend(args[2..].iter().filter_map(|arg| {
                    Some(arg[..arg.iter().position(|&byte| byte == b'*')?].into())
                }));
            }
        }
        let locked = Locked {
            owner: self.next_ticket(),
            shards: tokens.held().collect(),
            keys_count: None,
        };
        tokens.for_each(|shard| {
            let keys = std::mem::take(&mut locks[shard.index().index()].keys);
            shard.lock(
                locked.owner,
                KeyLock {
                    keys,
                    prefixes: prefixes.clone(),
                    writes,
                },
            );
        });
        Some(locked)
    }

    /// Waits until another long command may begin on the held `shards`.
    pub(crate) fn admit_long(
        &self,
        contender: Contender,
        shards: &ShardMask,
        tokens: &mut Tokens<'_>,
    ) -> Attempt {
        let takes_locks = |shard| tokens.shard(shard).takes_locks(self.now());
        let is_saving = self.now().time.0 < self.process.snapshots.closing_until_ms.load(Relaxed);
        if is_saving
            || !(self.long_commands.have_room_for_fiber() && shards.iter().all(takes_locks))
        {
            // So that other nodes go on waiting.
            self.report_held_back();
            self.contenders.park(contender, shards, false);
        } else if self.contenders.admit_long(contender, shards) {
            self.contenders.note_served(contender, shards);
            return Ok(());
        }
        Err(Event::Lock.into())
    }
}
