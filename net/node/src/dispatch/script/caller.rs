//! Executes the commands that a script calls.

use fulmar_cluster::{Range, ShardIndex};
use fulmar_commands::acl::Denied;
use fulmar_commands::server::ConnectionCommand;
use fulmar_commands::table::{
    CommandId, CommandSpec, Flags, Handler, Scope, lookup, reply_command, reply_help,
};
use fulmar_commands::{execute, listed_pattern};
use fulmar_engine::{Key, Time};
use fulmar_protocol::command::Argv;
use fulmar_protocol::resp::ARGUMENT_BYTES_MAX;
use fulmar_protocol::{CommandError, ReplySink};
use fulmar_script::Host;
use fulmar_shard::Outcome;
use fulmar_shard::{Bug, Fetched, Now, ShardMask, ShardSet, Single, ValueSink};

use super::long_call::{self, LongCall};
use super::memory::ScriptMemory;
use crate::client::state::refusal;
use crate::cluster::map::endpoint::Endpoint;
use crate::cluster::view::Owner;
use crate::dispatch::confirmations::{ConfirmedRanges, add_confirmed, admit_confirmed};
use crate::dispatch::fiber::Fiber;
use crate::dispatch::held_shards::{HeldShards, serves};
use crate::dispatch::leases::for_each_written;
use crate::dispatch::prepare::Command;
use crate::dispatch::room::{bytes_of, stores};
use crate::host::Clocks;
use crate::report::collect::report;
use crate::report::info::render_info;
use crate::script::roaming::take_shard;
use crate::script::watchdog::{KILLED, KillSwitch};
use crate::users::acl_log::{Refusal, RefusedIn};
use crate::wire::pending::Pending;

/// The shortest time slice: less than a sleeping core needs to wake up.
pub(crate) const SLICE_US_MIN: u64 = 10;
/// The first time slice of a script, and the longest.
pub(crate) const SLICE_US_MAX: u64 = 1_000;

/// A key whose holders have made a script wait with all its shards gets no more of them for so long.
const LOCAL_LEASES_MS: u64 = 60_000;

const FOREIGN_KEYS: &str = "A script sees only its own node, and other nodes may have keys that match. Begin the pattern with \
                            the hash tag of the script's keys, or use SCAN or DELMATCH outside of a script";
const FOREIGN_FLUSH: &str = "A script sees only its own node, so it can't delete the keys of other nodes. Send FLUSHALL or \
                             FLUSHDB outside of a script";

/// The script, and the shards that are held for it.
pub(super) struct Caller<'a, 't, 'n> {
    pub(super) shards: &'a mut HeldShards<'t, 'n>,

    pub(super) now: Now,
    pub(super) memory: &'a mut ScriptMemory,
    pub(super) switch: &'a KillSwitch,
    pub(super) slice: TimeSlice,
    pub(super) long_call: Option<LongCall<'n>>,
}

/// Why a script's command is not executed.
enum Stop {
    Refuse(CommandError),
    /// For a shard, for the disk, for room, for the holders of copies, or for its own end.
    Wait,
}

impl From<CommandError> for Stop {
    fn from(error: CommandError) -> Self {
        Self::Refuse(error)
    }
}

/// How long a script runs before it is suspended.
pub(super) struct TimeSlice {
    us: u64,
    /// It begins with the first check. Most scripts end before that, and never read the clock.
    pub(super) since_us: Option<u64>,
}

impl TimeSlice {
    pub(super) fn new(us: u64) -> Self {
        Self { us, since_us: None }
    }
}

impl Host for Caller<'_, '_, '_> {
    fn call(&mut self, args: &[&[u8]], may_write: bool, reply: &mut dyn ValueSink) -> bool {
        if let Some(LongCall::Replied(bytes)) = self.long_call.take() {
            long_call::replay(&bytes, reply);
            return true;
        }
        match self.try_call(args, may_write, reply) {
            Ok(()) => {}
            Err(Stop::Refuse(error)) => reply.error(&error),
            Err(Stop::Wait) => {
                // Its time limits count from now at the latest.
                self.is_time_up();
                return false;
            }
        }
        true
    }

    fn may_call(&mut self, args: &[&[u8]]) -> Option<bool> {
        let spec = match lookup(args) {
            Ok(spec) => spec,
            Err(CommandError::WrongArity(name)) => CommandId::named(name).spec(),
            Err(_) => return None,
        };
        Some(
            self.shards
                .limited()
                .is_none_or(|client| client.user.check(spec, args).is_ok()),
        )
    }

    fn reserve(&mut self, bytes: usize, received_bytes: usize) -> bool {
        self.memory.reserve(bytes, received_bytes, self.shards)
    }

    fn hold(&mut self, bytes: usize, received_bytes: usize) -> usize {
        self.memory.undo.hold(bytes, received_bytes)
    }

    fn can_undo(&self) -> bool {
        !self.memory.undo.is_incomplete
    }

    fn end(&mut self, is_out_of_memory: bool) {
        if let Some(LongCall::Running(_, Some(only))) = self.long_call.take() {
            self.memory.undo.end_write(only, self.shards);
        }
        if is_out_of_memory && !Bug::SkipsUndo.is_on() {
            self.memory.release();
            self.memory.undo.roll_back(self.shards, self.now);
            self.shards.note_shortage();
        } else {
            self.memory.undo.commit(self.shards);
        }
    }

    fn cpu_time(&mut self) -> std::time::Duration {
        self.shards.scripts.host.cpu_time()
    }

    fn is_time_up(&mut self) -> bool {
        let now_us = self.shards.scripts.host.clock_us();
        now_us >= *self.slice.since_us.get_or_insert(now_us) + self.slice.us
    }

    fn log(&mut self, level: i64, text: &str) {
        match level {
            0 | 1 => tracing::debug!("script: {text}"),
            2 => tracing::info!("script: {text}"),
            _ => tracing::warn!("script: {text}"),
        }
    }
}

impl Caller<'_, '_, '_> {
    fn try_call(
        &mut self,
        args: &[&[u8]],
        may_write: bool,
        reply: &mut dyn ValueSink,
    ) -> Result<(), Stop> {
        let refuse = |text: &str| Err(CommandError::script(text).into());
        let spec = match lookup(args) {
            Ok(spec) => spec,
            Err(CommandError::WrongArity(_)) => {
                return refuse("ERR Wrong number of args calling Redis command from script");
            }
            Err(_) => return refuse("ERR Unknown Redis command called from script"),
        };
        if spec.flags.contains(Flags::NO_SCRIPT) {
            return refuse("ERR This Redis command is not allowed from script");
        }
        if self.shards.endpoint == Endpoint::Replica && spec.is_write() {
            return Err(CommandError::ReadOnly.into());
        }
        if (spec.is_write() || spec.is_publish()) && !may_write {
            return refuse("ERR Write commands are not allowed from read-only scripts.");
        }
        let process = self.shards.publisher.process;
        if let Some(client) = self.shards.limited()
            && let Err(denied) = client.user.check(spec, args)
        {
            let refusal = Refusal {
                place: RefusedIn::Script,
                ..refusal(denied, spec, args, client, self.now)
            };
            process.access.log().add(refusal, self.now.time);
            return refuse(match denied {
                Denied::Command => {
                    "ERR The user executing the script can't run this command or subcommand"
                }
                Denied::Channel(_) => {
                    "ERR The user executing the script can't publish to the channel mentioned in the command"
                }
                Denied::Key(_) => {
                    "ERR The user executing the script can't access at least one of the keys mentioned in the \
                     command arguments"
                }
            });
        }
        if spec.keys_in(args).any(|key| key.len() > ARGUMENT_BYTES_MAX) {
            return Err(CommandError::KeyTooLong.into());
        }
        if let Some(early) = process.snapshots.early().filter(|_| spec.is_on_data()) {
            early.admit(
                (spec, args),
                Some(self.shards.database),
                &self.shards.placement,
            )?;
        }
        // Most commands have one key, which is hashed only once.
        let only = spec.has_one_key.then(|| args.get(1)).flatten();
        let only = only.map(|key| self.shards.place(key));
        match only {
            Some((shard, _)) => self.require(shard)?,
            None => self.require_all(spec, args)?,
        }
        let (command, key) = ((spec, args), only.as_ref().map(|(_, key)| key));
        if let Some(shares) = process.confirmed_shares() {
            self.use_confirmed(command, &shares)?;
        }
        let may_be_leased =
            only.is_none_or(|(shard, key)| self.shards.tokens.shard(shard).may_have_lease(&key));
        if may_be_leased && spec.is_write() && !self.revoke_leases(spec, args) {
            return Err(Stop::Wait);
        }
        if stores(&command)
            && !self
                .memory
                .room
                .admits(key, bytes_of(&command), self.shards, self.now)
        {
            return Err(Stop::Wait);
        }
        process.budget.repay_bursts(self.shards);
        if let Some(flash) = &process.flash {
            match flash.tier.fetch_late(
                &self.shards.stubs_of(spec, args),
                self.shards,
                self.now.time,
            ) {
                Fetched::All => {}
                Fetched::Later => return Err(Stop::Wait),
                Fetched::TooLong => return Err(CommandError::OutOfMemory.into()),
            }
        }
        if process.monitors.are_some() {
            let argv = Argv { args, staged: &[] };
            let from = (self.shards.database, &"lua" as _);
            process
                .monitors
                .show(&process.pushes, &*process.host, from, spec, &argv);
        }
        if spec.is_write() {
            self.memory.begin_write(spec, args, self.shards)?;
        }
        if spec.is_write() && !self.switch.begin_write() {
            return refuse(KILLED);
        }
        let Handler::Server(parse) = spec.handler else {
            if !self.execute(spec, args, only, reply) {
                return refuse("ERR Script attempted to access a non local key in a cluster node");
            }
            process
                .tracking
                .track_read(self.shards.publisher.core, spec, args);
            return self.long_call.as_ref().map_or(Ok(()), |_| Err(Stop::Wait));
        };
        match parse(args)? {
            ConnectionCommand::Select { index } => {
                let database = self.shards.databases.find(index, "SELECT")?;
                self.shards.select(database);
                reply.ok();
                Ok(())
            }
            ConnectionCommand::PubSub(command) => {
                Ok((self.shards.publisher).answer(&command, Endpoint::Primary, reply)?)
            }
            ConnectionCommand::Info { sections } => {
                let tokens = &mut *self.shards.tokens;
                for shard in tokens.held().collect::<Vec<_>>() {
                    process.cores[shard.index()].publish(tokens.shard(shard).stats(self.now));
                }
                reply.verbatim(&render_info(sections, &report(process, self.now)));
                Ok(())
            }
            ConnectionCommand::LastSave => {
                reply.integer(process.snapshots.stats().saved_unix_seconds());
                Ok(())
            }
            command => Ok(answer(&command, &*process.host, reply)?),
        }
    }

    /// Makes the script's reply wait for the replicas, if this command's would.
    #[inline(never)]
    fn use_confirmed(
        &mut self,
        command @ (spec, args): Command<'_>,
        shares: &fulmar_engine::Shares,
    ) -> Result<(), CommandError> {
        let (process, mut ranges) = (self.shards.publisher.process, ConfirmedRanges::new());
        for database in spec.used_databases(args, self.shards.database, self.shards.databases) {
            add_confirmed(command, database, shares, &mut ranges);
        }
        // Clients would take the bare error to mean that nothing of the script was executed.
        admit_confirmed(
            &mut ranges,
            command.0.is_write(),
            self.shards.tokens,
            process,
        )
        .map_err(|error| {
            CommandError::script(format!(
                "ERR Script can't use a key of a share with CONFIRM: {error}"
            ))
        })?;
        let keys = command.0.stored_keys_in(command.1);
        self.memory.ask_replicas(keys, shares, self.shards);
        for (range, _) in ranges {
            let used = &mut self
                .shards
                .tokens
                .shard(process.homes.home(range))
                .scripted_ranges;
            if !used.contains(&range) {
                used.push(range);
            }
        }
        Ok(())
    }

    /// False while other nodes have copies of keys that the script has not declared.
    #[inline(never)]
    fn revoke_leases(&mut self, spec: &CommandSpec, args: &[&[u8]]) -> bool {
        let host = self.shards.scripts.host;
        for_each_written(
            (spec, args),
            &self.shards.placement,
            self.shards.tokens,
            |shard, written| {
                // The script's own time stands still.
                let now = Time(host.boot_ms());
                let is_free = shard.revoke_leases(written, now);
                if !is_free {
                    shard.keep_leases_local(written, Time(now.0 + LOCAL_LEASES_MS));
                }
                is_free
            },
        )
    }

    /// Executes a command on data. False if this node may not serve its keys.
    fn execute(
        &mut self,
        spec: &'static CommandSpec,
        args: &[&[u8]],
        only: Option<(ShardIndex, Key<'_>)>,
        reply: &mut dyn ValueSink,
    ) -> bool {
        let (placement, access) = (self.shards.placement, spec.access(self.shards.allows_stale));
        let first = only.map(|(shard, key)| (shard, key.plain_range()));
        if !serves(
            self.shards.tokens,
            &placement,
            (spec, args),
            first,
            (access, None),
            |_| {},
        ) {
            return false;
        }
        let shard = only.map(|(shard, _)| shard);
        let is_recorded =
            (self.memory.undo).begin_command((spec, args), only.as_ref(), self.shards, self.now);
        let shards: &mut dyn ShardSet = match &only {
            Some((shard, key)) => {
                &mut Single::new(self.shards.tokens.shard(*shard), Some(key), &placement)
            }
            None => self.shards,
        };
        let argv = Argv { args, staged: &[] };
        if execute(spec, &argv, &mut [], shards, self.now, reply) == Outcome::TakesLong {
            // Most of the time of these goes into making Lua's values, and a pop must know that the script has room for them.
            let only_copies =
                spec.returns_data(args) && (spec.may_take_steps || spec.only_drains());
            // A long call replies in RESP2. SORT's reply has no pairs, and its patterns may wait for flash.
            if spec.has_other_keys(args) || !only_copies && !reply.nests_pairs() {
                let fiber = Fiber::new(spec, Pending::of(args), self.shards.database, self.now);
                self.long_call = Some(LongCall::Running(fiber, is_recorded.then_some(shard)));
                return true;
            }
            self.shards
                .execute_at_once((spec, argv, &mut []), self.now, reply);
        }
        if is_recorded {
            self.memory.undo.end_write(shard, self.shards);
        }
        true
    }

    /// Makes sure that a shard is held. A script that does not roam has all, unless it was proven to need fewer.
    #[inline]
    fn require(&mut self, shard: ShardIndex) -> Result<(), Stop> {
        if self.shards.tokens.holds(shard) {
            return Ok(());
        }
        if self.shards.permit.is_none() {
            let text = "ERR Script attempted to access a key that it did not declare";
            return Err(CommandError::script(text).into());
        }
        let HeldShards {
            tokens,
            scripts,
            placement,
            ..
        } = self.shards;
        take_shard(shard, (tokens, &scripts.contenders), placement, self.now)
            .then(|| self.memory.include(shard))
            .ok_or(Stop::Wait)
    }

    /// Why a command on all keys is refused, if it would miss those of other nodes.
    fn foreign_keys_error(&self, spec: &CommandSpec, args: &[&[u8]]) -> Option<&'static str> {
        let cluster = self.shards.publisher.process.cluster.as_ref()?;
        let view = cluster.views.current().filter(|_| !cluster.is_whole())?;
        let has_others = *view.key_holders != [view.own()];
        if matches!(spec.name, "flushall" | "flushdb" | "mcflush") {
            return has_others.then_some(FOREIGN_FLUSH);
        }
        let pattern = listed_pattern(spec, args)?;
        let prefix = pattern
            .split(|byte| b"*?[\\".contains(byte))
            .next()
            .unwrap_or_default();
        let behind_brace = prefix
            .splitn(2, |&byte| byte == b'{')
            .nth(1)
            .unwrap_or_default();
        let has_tag = behind_brace.iter().position(|&byte| byte == b'}') > Some(0);
        let may_miss = match has_tag || prefix == pattern {
            true => view.owner(Range::of(prefix)) != Owner::Own,
            false => has_others,
        };
        may_miss.then_some(FOREIGN_KEYS)
    }

    /// Like [`require`](Self::require), for all shards that a command needs.
    fn require_all(&mut self, spec: &CommandSpec, args: &[&[u8]]) -> Result<(), Stop> {
        if spec.scope != Scope::AllShards && !spec.has_other_keys(args) {
            return (spec.keys_in(args)).try_for_each(|key| self.require(self.shards.place(key).0));
        }
        if self.shards.is_plain
            && let Some(text) = self.foreign_keys_error(spec, args)
        {
            return Err(CommandError::Other(text).into());
        }
        for shard in ShardMask::first(self.shards.count()).iter() {
            self.require(shard)?;
            if spec.is_write() && !self.shards.tokens.shard(shard).can_write_all() {
                return Err(CommandError::TryAgain.into());
            }
        }
        Ok(())
    }
}

/// Answers commands that need no key and don't depend on the client.
fn answer(
    command: &ConnectionCommand<'_>,
    clocks: &dyn Clocks,
    reply: &mut dyn ReplySink,
) -> Result<(), CommandError> {
    match *command {
        ConnectionCommand::Ping { message: None } => reply.status("PONG"),
        ConnectionCommand::Ping {
            message: Some(message),
        }
        | ConnectionCommand::Echo { message } => reply.bulk(message),
        ConnectionCommand::Command(ref command) => reply_command(command, reply),
        // A script can't wait, and no replica has its writes yet.
        ConnectionCommand::Wait { .. } => reply.integer(0),
        ConnectionCommand::Help(name) => reply_help(name, reply),
        ConnectionCommand::Time => {
            // Unlike the time for deadlines, this continues while a script runs.
            let now = clocks.unix_time();
            reply.array(2);
            reply.bulk(now.as_secs().to_string().as_bytes());
            reply.bulk(now.subsec_micros().to_string().as_bytes());
        }
        _ => {
            let text = "ERR This Redis command is not allowed from script";
            return Err(CommandError::script(text));
        }
    }
    Ok(())
}
