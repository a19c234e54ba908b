//! May this command run now? The one list of what is checked once its shards are held.
//!
//! | check | otherwise it waits for |
//! |---|---|
//! | this node serves its ranges, and no hand-over or transaction has them | the cluster |
//! | no split command means to write its keys | nothing: that is aborted, or finished here |
//! | no long command has locked them | the lock |
//! | no blocked client has yet to come for an element | that client |
//! | no other node has a copy of a key that it writes | that node, for at most one lease |
//! | the room for a write costs no item that could stay | the disk or compression, for a bounded time |
//! | its strings are in memory | the disk |
//! | its write id is unused | nothing: it is refused |

use fulmar_cluster::replication::WriteId;
use fulmar_commands::Transaction;
use fulmar_commands::table::{CommandId, CommandSpec, Keys, Scope};
use fulmar_engine::{Database, Key};
use fulmar_protocol::CommandError;
use fulmar_shard::{Access, Shard, ShardIndex, ShardMask, WatchToken};

use super::Dispatcher;
use super::halt::{Attempt, Event};
use super::held_shards::serves;
use super::receipts::DueReceipt;
use super::room::{bytes_of, stores};
use crate::forward::forwards::DEFERRED_MS_MAX;
use crate::shards::token::Tokens;

pub(crate) type Command<'a> = (&'static CommandSpec, &'a [&'a [u8]]);

/// Shows that a request has passed all checks. Whatever calls handlers asks for it.
#[derive(Clone, Copy)]
pub(crate) struct Ready(());

/// What a command, a script or a transaction is about to use.
pub(crate) struct Footprint<'a> {
    pub(crate) command: Command<'a>,
    /// For EXEC, the commands that count instead.
    pub(crate) queue: Option<&'a Transaction>,
    pub(crate) shards: &'a ShardMask,
    pub(crate) database: Database,
    pub(crate) reads_replicas: bool,
    /// Its client counts on finding all keys at this node.
    pub(crate) needs_all_ranges: bool,
    /// It is a blocked command, and does not wait for the others.
    pub(crate) passes_waiters: bool,
    /// Its reads count as no use.
    pub(crate) is_untouched: bool,
    pub(crate) write_id: Option<WriteId>,
}

impl<'n> Dispatcher<'n> {
    /// Also begins the receipt of a write with an id.
    pub(crate) fn prepare(
        &mut self,
        footprint: &Footprint<'_>,
        tokens: &mut Tokens<'n>,
    ) -> Attempt<(Ready, Option<Box<DueReceipt>>)> {
        let Footprint {
            command,
            queue,
            shards,
            database,
            write_id,
            ..
        } = *footprint;
        // Keys may have expired there by a later time than this core's. They must do so in all shards or in none.
        if shards
            .iter()
            .any(|shard| tokens.shard(shard).cache().time() > self.now().time)
        {
            self.clock.read();
        }
        let (may_delay, mut receipt) = (
            shards.iter().any(|shard| tokens.shard(shard).may_delay()),
            None,
        );
        let checks_writes = shards
            .iter()
            .any(|shard| tokens.shard(shard).checks_writes())
            || self.is_large_claim(|| {
                queue.map_or_else(|| bytes_of(&command), Transaction::heap_bytes)
            });
        let has_leases = (command.0.is_write() || queue.is_some())
            && shards.iter().any(|shard| tokens.shard(shard).has_leases());
        if self.nodes.is_some() || has_leases || may_delay || checks_writes || write_id.is_some() {
            let queued = Vec::from_iter(queue.into_iter().flat_map(Transaction::commands));
            let queued = Vec::from_iter(queued.iter().map(|(spec, args)| (*spec, &args[..])));
            let commands = if queue.is_some() {
                &queued[..]
            } else {
                &[command]
            };
            let guard = queue.and_then(Transaction::guard_owner);
            if self.nodes.is_some() && !shards.is_empty() {
                commands
                    .iter()
                    .try_for_each(|&one| self.await_ranges(one, footprint, guard, tokens))?;
            }
            if may_delay {
                if let Some(queue) = queue.filter(|queue| queue.watches_count() > 0) {
                    self.await_watched(queue, shards, tokens)?;
                }
                // The parts of a watched transaction must follow their reservations at once.
                let passes_waiters = footprint.passes_waiters || guard.is_some();
                commands.iter().try_for_each(|&one| {
                    self.await_keys(one, (database, shards), passes_waiters, tokens)
                })?;
            }
            if has_leases {
                self.await_holders(commands, tokens)?;
            }
            if checks_writes {
                self.await_room(commands, (database, shards), tokens)?;
            }
            if self.disk.is_some() && !shards.is_empty() {
                self.await_strings(commands, (database, footprint.is_untouched), tokens)?;
            }
            receipt = write_id
                .map(|id| DueReceipt::begin(id, commands, (shards, tokens), self))
                .transpose()?;
        }
        if self.nodes.is_none() && (command.0.is_write() || queue.is_some()) {
            tokens.for_each(|shard| shard.begin_command(self.now()));
        }
        Ok((Ready(()), receipt))
    }

    /// The same for a command on one shard, which mostly tests only three flags. `key` is its first. Its write id is checked
    /// when it is [executed](Self::execute_with_receipt).
    #[inline(always)]
    pub(super) fn prepare_on_one<'t>(
        &mut self,
        (spec, args): Command<'_>,
        access: impl FnOnce() -> Access,
        (index, key): (ShardIndex, &Key<'_>),
        tokens: &'t mut Tokens<'n>,
    ) -> Attempt<(Ready, &'t mut Shard)> {
        if self.nodes.is_some() {
            self.check_ownership(
                spec,
                args,
                (access(), None),
                Some((index, key.plain_range())),
                tokens,
            )?;
        }
        let shard = tokens.shard(index);
        let has_checks = shard.has_consumers() || may_write_leased(shard, spec, key);
        let shard = match has_checks {
            true => self.await_consumers((spec, args), (index, key), tokens)?,
            false => tokens.shard(index),
        };
        Ok((Ready(()), shard))
    }

    #[inline(never)]
    fn await_consumers<'t>(
        &mut self,
        (spec, args): Command<'_>,
        (index, key): (ShardIndex, &Key<'_>),
        tokens: &'t mut Tokens<'n>,
    ) -> Attempt<&'t mut Shard> {
        match (tokens.shard(index).may_delay(), spec.has_one_key) {
            (false, _) => {}
            (true, true) => self.await_key((index, key), false, tokens)?,
            (true, false) => {
                self.await_keys((spec, args), (key.database(), &index.into()), false, tokens)?;
            }
        }
        if may_write_leased(tokens.shard(index), spec, key) {
            self.await_holders(&[(spec, args)], tokens)?;
        }
        if tokens.shard(index).checks_writes() && stores(&(spec, args)) {
            self.await_room_in((spec, args), (index, key), tokens)?;
        }
        if self.disk.is_some() {
            self.await_strings_in((spec, args), (index, key), tokens)?;
        }
        if self.nodes.is_none() && spec.is_write() {
            tokens.shard(index).begin_command(self.now());
        }
        Ok(tokens.shard(index))
    }

    // --- keys ---

    /// Whether a command may use keys that it does not name.
    fn may_use_any(&self, (spec, args): Command<'_>) -> bool {
        match spec.scope {
            Scope::Connection => false,
            // The key of such a step only stands for a range.
            Scope::Keys => {
                spec.has_other_keys(args)
                    || matches!(
                        spec.id,
                        CommandId::CLUSTER_DELSTEP | CommandId::CLUSTER_DUMPSTEP
                    )
            }
            Scope::AllShards => true,
            Scope::Script => !self.scripts.uses_only_declared_keys(spec, args),
        }
    }

    fn await_keys(
        &self,
        (spec, args): Command<'_>,
        (database, shards): (Database, &ShardMask),
        passes_waiters: bool,
        tokens: &mut Tokens<'_>,
    ) -> Attempt {
        if self.may_use_any((spec, args)) {
            for index in shards.iter() {
                self.settle_intents(index, tokens);
                let is_locked = match spec.id {
                    CommandId::CLUSTER_DELSTEP | CommandId::CLUSTER_DUMPSTEP => {
                        tokens.shard(index).has_locks_beside(args[2])
                    }
                    _ if lists_keys(spec) => tokens.shard(index).has_write_locks(),
                    // INFO and the like must answer at once, and need not be exact.
                    _ if spec.scope == Scope::AllShards && !spec.is_write() => false,
                    _ => tokens.shard(index).has_locks(),
                };
                if is_locked {
                    return Err(Event::Lock.into());
                }
            }
        }
        let keys = spec.keys_in(args).map(|key| self.placement.place(key));
        keys.filter(|&(shard, _)| shards.contains(shard))
            .try_for_each(|(shard, key)| {
                self.await_key((shard, &key.in_database(database)), passes_waiters, tokens)
            })
    }

    /// A split or long command may have taken effect, and not have written a watched key yet.
    fn await_watched(
        &self,
        queue: &Transaction,
        shards: &ShardMask,
        tokens: &mut Tokens<'_>,
    ) -> Attempt {
        (shards.iter()).for_each(|shard| self.settle_intents(shard, tokens));
        let is_locked = |watch: &WatchToken| {
            let shard = tokens.shard(watch.shard());
            shard.is_locked(shard.watched_key(watch).1)
        };
        match queue.watches().iter().any(is_locked) {
            true => Err(Event::Lock.into()),
            false => Ok(()),
        }
    }

    fn await_key(
        &self,
        (index, key): (ShardIndex, &Key<'_>),
        passes_waiters: bool,
        tokens: &mut Tokens<'_>,
    ) -> Attempt {
        let only = (!tokens.shard(index).take_due_intents(self.now().time)).then_some(key);
        self.process
            .settle_intents((index, only), tokens, self.now());
        let shard = tokens.shard(index);
        if shard.is_locked(key.bytes()) {
            Err(Event::Lock.into())
        } else if !passes_waiters
            && shard.has_waiters()
            && shard.is_delivering(key, &self.own_waiter, self.now())
        {
            Err(Event::Key.into())
        } else {
            Ok(())
        }
    }

    // --- ranges ---

    /// `guard` is the owner of its transaction's reservations.
    fn await_ranges(
        &mut self,
        (spec, args): Command<'_>,
        footprint: &Footprint<'_>,
        guard: Option<u64>,
        tokens: &mut Tokens<'n>,
    ) -> Attempt {
        let (shards, has_whole_shards) = (
            footprint.shards,
            matches!(spec.scope, Scope::AllShards | Scope::Script),
        );
        // It may write to any range. But two that have reservations must not wait for each other.
        if spec.is_write()
            && has_whole_shards
            && guard.is_none()
            && shards
                .iter()
                .any(|shard| !tokens.shard(shard).reservations.is_empty())
            && self.may_use_any((spec, args))
        {
            return Err(Event::Cluster.into());
        }
        if spec.id == CommandId::KEYS
            && footprint.queue.is_some()
            && !self.is_whole()
            && shards
                .iter()
                .any(|shard| self.is_behind(tokens.shard(shard)))
        {
            return Err(Event::Cluster.into());
        }
        let access = spec.access(footprint.reads_replicas);
        self.check_ownership(spec, args, (access, guard), None, tokens)?;
        let needs_all = footprint.needs_all_ranges
            && (spec.is_on_data() && has_whole_shards || spec.has_other_keys(args));
        match needs_all
            && !shards
                .iter()
                .all(|shard| tokens.shard(shard).can_serve_all(access))
        {
            true => Err(Event::Cluster.into()),
            false => Ok(()),
        }
    }

    /// Shards get a topology first, so ranges may have come or left since a command was routed.
    fn is_behind(&self, shard: &Shard) -> bool {
        (shard.replication()).is_some_and(|one| one.epoch() > self.epoch())
    }

    /// Checks that held shards serve the keys of a command now, and notes which it writes to. `first` is the shard and
    /// the range of its first key, if they are known.
    #[inline(never)]
    fn check_ownership(
        &mut self,
        spec: &CommandSpec,
        args: &[&[u8]],
        (access, guard): (Access, Option<u64>),
        first: Option<(ShardIndex, u16)>,
        tokens: &mut Tokens<'n>,
    ) -> Attempt {
        if !self.align_with_cuts(access, tokens) {
            return Err(Event::Cluster.into());
        }
        let is_write = access == Access::Write;
        let placement = self.placement;
        let mut is_served = serves(
            tokens,
            &placement,
            (spec, args),
            first,
            (access, guard),
            |shard| {
                if is_write {
                    shard.begin_command(self.now());
                    if first.is_some() && spec.has_one_key {
                        shard.limit_to_one_key();
                    }
                    self.note_written(shard.index());
                }
            },
        );
        let held = |tokens: &Tokens<'_>| tokens.held().collect::<Vec<_>>();
        if is_write && matches!(spec.scope, Scope::AllShards | Scope::Script) {
            for shard in held(tokens) {
                tokens.shard(shard).begin_command(self.now());
                is_served &=
                    tokens.shard(shard).can_write_all() && !self.is_behind(tokens.shard(shard));
                self.note_written(shard);
            }
        }
        if is_served {
            return Ok(());
        }
        // A pause that has lasted this long will not end for this command either.
        let mut shards = held(tokens).into_iter();
        match self.is_cluster_stopping()
            || shards
                .any(|shard| tokens.shard(shard).writes_paused_ms(self.now()) >= DEFERRED_MS_MAX)
        {
            true => Err(CommandError::TryAgain.into()),
            false => Err(Event::Cluster.into()),
        }
    }
}

/// Whether a command counts or lists keys, as DBSIZE and SCAN do.
fn lists_keys(spec: &CommandSpec) -> bool {
    matches!(spec.keys, Keys::All(_)) && !spec.is_write()
        || matches!(
            spec.id,
            CommandId::CLUSTER_COUNTKEYSINSLOT | CommandId::CLUSTER_GETKEYSINSLOT
        )
}

/// For a command on one shard, whose first key this is.
#[inline(always)]
fn may_write_leased(shard: &Shard, spec: &CommandSpec, key: &Key<'_>) -> bool {
    shard.has_leases() && (!spec.has_one_key || shard.may_have_lease(key)) && spec.is_write()
}
