//! Lets commands wait for their strings on flash.

use fulmar_cluster::ShardIndex;
use fulmar_commands::last_byte_of_bit_fields;
use fulmar_commands::table::{CommandId, CommandSpec, Scope};
use fulmar_engine::{Database, Item, Key, Time};
use fulmar_protocol::CommandError;
use fulmar_protocol::command::number::parse_i64;
use fulmar_shard::{Fetched, Flash, Placement, Shard, Stubs};

use super::Dispatcher;
use super::fiber::Fiber;
use super::halt::{Attempt, Event};
use super::held_shards::HeldShards;
use super::prepare::Command;
use super::room::{LARGE_BYTES, stores};
use super::waits::Wake;
use crate::flash::Waiting;
use crate::host::ConnectionId;
use crate::process::Process;
use crate::shards::token::Tokens;

/// So many commands behind one that waits have their strings read meanwhile.
pub(crate) const READ_AHEAD_COMMANDS: usize = 64;

const APPEND: CommandId = CommandId::named("append");
const SETRANGE: CommandId = CommandId::named("setrange");
const SETBIT: CommandId = CommandId::named("setbit");
const BITFIELD: CommandId = CommandId::named("bitfield");

/// Replicas get a new deadline together with its string.
const REDATING: [CommandId; 4] = [
    CommandId::named("expire"),
    CommandId::named("pexpire"),
    CommandId::named("expireat"),
    CommandId::named("pexpireat"),
];

/// A script is taken to read the keys that it declares.
pub(super) fn needs_strings(spec: &CommandSpec, args: &[&[u8]], process: &Process) -> bool {
    spec.scope == Scope::Script
        || (spec.reads_strings)(args)
        || REDATING.contains(&spec.id)
            && process
                .config
                .cluster
                .as_ref()
                .is_some_and(|cluster| cluster.replicas > 0)
}

/// The keys whose strings a command needs.
fn read_keys<'k>(
    spec: &CommandSpec,
    args: &[&'k [u8]],
    (database, placement): (Database, &Placement<'_>),
    process: &Process,
) -> impl Iterator<Item = (ShardIndex, Key<'k>)> {
    let reads = needs_strings(spec, args, process);
    spec.keys_in(args)
        .take_while(move |_| reads)
        .map(move |key| {
            let (shard, key) = placement.place(key);
            (shard, key.in_database(database))
        })
}

fn remove_repeats(keys: &mut Vec<(ShardIndex, Key<'_>)>) {
    keys.sort_unstable_by_key(|(_, key)| (key.range(), key.bytes()));
    keys.dedup_by_key(|(_, key)| (key.range(), key.bytes()));
}

fn is_stub((shard, key): &(ShardIndex, Key<'_>), tokens: &mut Tokens<'_>) -> bool {
    tokens.holds(*shard) && tokens.shard(*shard).cache().has_stub(key)
}

impl<'n> Dispatcher<'n> {
    /// Waits for the strings of a command on one shard. `key` is its first.
    #[inline(never)]
    pub(super) fn await_strings_in(
        &mut self,
        (spec, args): (&'static CommandSpec, &[&[u8]]),
        (shard, key): (ShardIndex, &Key<'_>),
        tokens: &mut Tokens<'n>,
    ) -> Attempt {
        if !spec.has_one_key {
            return self.await_strings(&[(spec, args)], (key.database(), false), tokens);
        }
        tokens.shard(shard).trim_flash();
        let only = [(shard, *key)];
        if needs_strings(spec, args, self.process) && is_stub(&only[0], tokens) {
            self.fetch(&[(spec, args)], &only, tokens)?;
            Flash::use_all(&only, tokens);
        }
        Ok(())
    }

    /// The same for commands that are executed together on the held shards.
    #[inline(never)]
    pub(super) fn await_strings(
        &mut self,
        commands: &[Command<'_>],
        (database, is_untouched): (Database, bool),
        tokens: &mut Tokens<'n>,
    ) -> Attempt {
        tokens.for_each(Shard::trim_flash);
        let (mut stubs, mut of_scripts) = (Vec::new(), Vec::new());
        for ((spec, _), keys) in self.read_keys_of(commands, database) {
            if spec.scope == Scope::Script {
                &mut of_scripts
            } else {
                &mut stubs
            }
            .extend(keys.filter(|key| is_stub(key, tokens)));
        }
        remove_repeats(&mut stubs);
        let all = || {
            let mut all = [&stubs[..], &of_scripts].concat();
            remove_repeats(&mut all);
            all
        };
        // A script can also fetch its strings one by one.
        if of_scripts.is_empty() || self.try_fetch(commands, &all(), tokens)? == Fetched::TooLong {
            self.fetch(commands, &stubs, tokens)?;
        }
        Flash::release(&of_scripts, tokens);
        match is_untouched {
            true => Flash::release(&stubs, tokens),
            false => Flash::use_all(&stubs, tokens),
        }
        Ok(())
    }

    /// The memory that the edits of these commands will take, since an edited string is stored plain and in memory.
    /// If it is much, this waits for the strings first: their reads would use up the room that is collected for the edits.
    pub(super) fn await_edited_strings(
        &mut self,
        commands: &[Command<'_>],
        database: Database,
        tokens: &mut Tokens<'n>,
    ) -> Attempt<usize> {
        if self.disk.is_none() {
            return Ok(0);
        }
        let (now, mut keys, mut bytes) = (self.now().time, Vec::new(), 0);
        for (command, read) in self.read_keys_of(commands, database) {
            if stores(command) && command.0.scope != Scope::Script {
                keys.extend(read);
            }
        }
        keys.retain(|(shard, _)| tokens.holds(*shard));
        remove_repeats(&mut keys);
        for (shard, key) in &keys {
            let cache = tokens.shard(*shard).cache();
            if let Some(item) = cache.peek(key, now).filter(Item::is_string) {
                bytes += item.value().len().saturating_sub(cache.bytes_of(&item));
            }
        }
        if bytes > LARGE_BYTES {
            keys.retain(|key| is_stub(key, tokens));
            self.fetch(commands, &keys, tokens)?;
        }
        Ok(bytes)
    }

    /// The memory that an edit takes although its arguments don't show it: the zeros before a far offset, and the copy of a streamed value.
    #[inline]
    pub(super) fn hidden_bytes(
        &self,
        (spec, args): Command<'_>,
        database: Database,
        tokens: &mut Tokens<'_>,
    ) -> usize {
        let number = |text: &[u8]| {
            parse_i64(text)
                .and_then(|one| usize::try_from(one).ok())
                .unwrap_or(0)
        };
        // A streamed value is empty in the arguments.
        let (name, offset, may_be_streamed) = match (spec.id, args) {
            _ if self.disk.is_none() => return 0,
            (APPEND, &[_, name, value]) => (name, 0, value.is_empty()),
            (SETRANGE, &[_, name, offset, value]) => (name, number(offset), value.is_empty()),
            (SETBIT, &[_, name, bit, _]) => (name, number(bit) / 8, false),
            (BITFIELD, &[_, name, ..]) => (name, last_byte_of_bit_fields(args).unwrap_or(0), false),
            _ => return 0,
        };
        if offset <= LARGE_BYTES && !may_be_streamed {
            return 0;
        }
        let (shard, key) = self.placement.place(name);
        if !tokens.holds(shard) {
            return 0;
        }
        let cache = tokens.shard(shard).cache();
        let old_len = match cache.peek(&key.in_database(database), self.now().time) {
            Some(item) if !item.is_string() => return 0,
            old => old.map_or(0, |item| item.value().len()),
        };
        // This may include other clients' values.
        let streamed_bytes = if may_be_streamed {
            cache.arriving_bytes()
        } else {
            0
        };
        let len_max = self
            .process
            .budget
            .limit()
            .min(self.process.config.value_bytes_max);
        // The edit is refused, or writes nothing.
        match offset >= len_max || may_be_streamed && streamed_bytes == 0 {
            true => 0,
            false => offset.saturating_sub(old_len) + streamed_bytes,
        }
    }

    /// Each command with the keys whose strings it needs. After SELECT or SWAPDB, these may be in any database.
    fn read_keys_of<'c, 'k>(
        &self,
        commands: &'c [Command<'k>],
        first: Database,
    ) -> impl Iterator<Item = (&'c Command<'k>, impl Iterator<Item = (ShardIndex, Key<'k>)>)> {
        let mut databases = first.0..first.0 + 1;
        commands.iter().map(move |command @ (spec, args)| {
            if const { [CommandId::SELECT, CommandId::named("swapdb")] }.contains(&spec.id) {
                databases = 0..self.process.databases().count;
            }
            let keys_in = move |number| {
                read_keys(
                    spec,
                    args,
                    (Database(number), &self.placement),
                    self.process,
                )
            };
            (command, databases.clone().flat_map(keys_in))
        })
    }

    fn fetch(
        &mut self,
        commands: &[Command<'_>],
        stubs: &Stubs<'_>,
        tokens: &mut Tokens<'n>,
    ) -> Attempt {
        match self.try_fetch(commands, stubs, tokens)? {
            Fetched::TooLong => Err(CommandError::OutOfMemory.into()),
            _ => Ok(()),
        }
    }

    fn try_fetch(
        &mut self,
        commands: &[Command<'_>],
        stubs: &Stubs<'_>,
        tokens: &mut Tokens<'n>,
    ) -> Attempt<Fetched> {
        let now = self.now().time;
        let Some(tier) = self.process.flash.as_ref().map(|flash| &flash.tier) else {
            return Ok(Fetched::All);
        };
        let fetched = match tier.admit(stubs, false, tokens, now) {
            Ok(strings) => {
                self.collect_room_for_reads((commands, strings.next_step_bytes()), stubs, tokens)?;
                self.disk.as_mut().map_or(Fetched::All, |disk| {
                    tier.fetch(stubs, strings, tokens, &mut |fetch| disk.asked.push(fetch))
                })
            }
            Err(refusal) => refusal,
        };
        if fetched == Fetched::Later {
            Err(Event::Disk.into())
        } else {
            Ok(fetched)
        }
    }

    /// Asks for the strings of a command that will soon be executed, in the shards whose tokens are free.
    pub(crate) fn read_ahead(
        &mut self,
        (spec, args): (&CommandSpec, &[&[u8]]),
        database: Database,
        tokens: &mut Tokens<'n>,
    ) {
        let Some(disk) = &mut self.disk else { return };
        for (shard, key) in read_keys(spec, args, (database, &self.placement), self.process) {
            if tokens.try_take(shard) {
                disk.asked
                    .extend(disk.file.tier.read_ahead(tokens.shard(shard), &key));
            }
        }
    }

    /// Has a connection served again when the reads have ended that were just asked for. Without any it waits for those of others, and polls.
    pub(crate) fn wait_for_disk(&mut self, id: ConnectionId) {
        let Some(disk) = &mut self.disk else {
            return self.wait(Wake::Disk, id);
        };
        disk.may_read_ahead = !disk.asked.is_empty();
        disk.assign(Waiting::Connection(id));
        let wake = if disk.may_read_ahead || disk.has_backlog() {
            Wake::Tick
        } else {
            Wake::Disk
        };
        self.wait(wake, id);
    }

    /// Whether that connection should [read ahead](Self::read_ahead). If it has asked for nothing new, it has done so before.
    #[inline]
    pub(crate) fn take_read_ahead(&mut self) -> bool {
        self.disk
            .as_mut()
            .is_some_and(|disk| std::mem::take(&mut disk.may_read_ahead))
    }

    pub(crate) fn assign_reads(&mut self, waiting: Waiting) {
        self.disk.iter_mut().for_each(|disk| disk.assign(waiting));
    }
}

impl HeldShards<'_, '_> {
    /// Frees the buffers of flash between two time slices, since nobody else gets the shards. Only `paused` keeps its strings.
    pub(crate) fn trim_flash(&mut self, paused: Option<&Fiber<'_>>) {
        let Some(flash) = &self.publisher.process.flash else {
            return;
        };
        let (mut kept, mut now) = (Vec::new(), Time(0));
        if let Some(fiber) = paused {
            self.database = fiber.database;
            (kept, now) = (
                self.stubs_of(fiber.spec, &fiber.args.args()),
                fiber.now.time,
            );
        }
        self.tokens
            .for_each(|shard| flash.tier.trim_held(shard, &kept, now));
    }

    /// Fetches what a queued command lacks by now: those before it may have needed the memory, or given its keys other values.
    pub(crate) fn fetch_missing(
        &mut self,
        spec: &CommandSpec,
        args: &[&[u8]],
        now: Time,
    ) -> Fetched {
        let Some(flash) = &self.publisher.process.flash else {
            return Fetched::All;
        };
        let mut stubs = self.stubs_of(spec, args);
        stubs.retain(|(shard, key)| {
            self.tokens
                .shard(*shard)
                .cache()
                .peek_any(key, now)
                .is_some_and(|item| !item.is_ready())
        });
        flash.tier.fetch_late(&stubs, self, now)
    }

    /// Those keys of a command whose strings it may read from flash.
    pub(crate) fn stubs_of<'k>(
        &mut self,
        spec: &CommandSpec,
        args: &[&'k [u8]],
    ) -> Vec<(ShardIndex, Key<'k>)> {
        read_keys(
            spec,
            args,
            (self.database, &self.placement),
            self.publisher.process,
        )
        .filter(|key| is_stub(key, self.tokens))
        .collect()
    }
}
