//! Transactions: the queue of MULTI, the keys of WATCH, and their execution by EXEC.
//!
//! ```text
//! WATCH* -> MULTI -> queue* ---> EXEC:    hold shards_needed(), execute()
//!                     | abort    DISCARD: discard() -> Leftovers, given back when held
//!                     +------->  close:   abandon() -> Leftovers
//! ```
//!
//! Pure: the connection decides when to execute, takes the tokens, and replies `QUEUED`. The arguments of
//! queued commands are kept in one buffer, and parsed again when they are executed.
//!
//! Invariants:
//! 1. Chains and watch tokens belong to shards. They leave a transaction when it is executed, or as
//!    [`Leftovers`] that the connection gives back; none are lost when a client disconnects.
//! 2. `shards_needed` includes the shards of all queued keys, chains and watched keys.
//! 3. The queue is bounded by [`QUEUE_BYTES_MAX`] and [`QUEUE_COMMANDS_MAX`], the watched keys by
//!    [`WATCHES_MAX`].

use std::ops::Range;

use fulmar_protocol::command::{Argv, StagedArgument};
use fulmar_protocol::{CommandError, ReplySink};
use fulmar_shard::{
    Account, Bug, Charge, Claim, Database, Keyspace, LEASED_BYTES_MIN, Now, Outcome, Placement,
    ShardMask, ShardSet, StagedChain, ValueSink, WatchToken,
};

use crate::guards::{self, WatchedKey, is_guard};
use crate::server::ConnectionCommand;
use crate::table::{CommandId, CommandSpec, Handler, Scope, lookup};
use crate::{Route, execute, route};

mod admission;
mod reply_room;

use reply_room::ReplyRoom;

/// The most bytes for the queued commands of one transaction: arguments, streamed values, and their
/// descriptions.
pub const QUEUE_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Most commands that one transaction queues.
pub const QUEUE_COMMANDS_MAX: usize = 1024 * 1024;
/// Most keys that one client watches.
pub const WATCHES_MAX: usize = 4_096;
/// A queue begins with this much room. It keeps none for the next, since thousands of clients may be idle.
const USUAL_QUEUE_BYTES: usize = 256;
const USUAL_ARGS_COUNT: usize = 16;

/// What EXEC needs from the connection.
pub trait Replay<Shards> {
    /// Checks whether the client may still execute a queued command.
    ///
    /// # Errors
    /// The reply.
    fn permit(&mut self, spec: &CommandSpec, args: &[&[u8]]) -> Result<(), CommandError>;

    /// Answers a queued command that needs no shard, such as PING, ECHO, TIME and INFO.
    fn answer(
        &mut self,
        command: &ConnectionCommand<'_>,
        shards: &mut Shards,
        reply: &mut dyn ReplySink,
    ) -> Outcome;

    /// Takes a command that [takes long](Outcome::TakesLong) or is not ready. It suspends the transaction if it `may`, or else
    /// executes the command at once.
    fn execute_long(
        &mut self,
        command: (&'static CommandSpec, Argv<'_>, &mut [Option<StagedChain>]),
        may: bool,
        shards: &mut Shards,
        now: Now,
        reply: &mut dyn ValueSink,
    ) -> Outcome;

    /// Prepares the shards for a queued command on data; true if it can be executed without waiting.
    fn prepare(
        &mut self,
        spec: &CommandSpec,
        args: &[&[u8]],
        shards: &mut Shards,
        now: Now,
    ) -> bool;

    /// Is called after a queued command on data was executed, while its shards are still held.
    fn note_executed(&mut self, spec: &CommandSpec, args: &[&[u8]]) {
        let _ = (spec, args);
    }

    /// Counts a queued command that was executed. Its reply is the last in `reply`.
    fn count(&mut self, id: CommandId, outcome: Outcome, reply: &dyn ValueSink);
}

/// One client's transaction: open between MULTI and EXEC or DISCARD.
#[derive(Debug, Default)]
pub struct Transaction {
    is_open: bool,
    is_aborted: bool,
    needs_all: bool,
    needed: Option<Box<ShardMask>>,
    queue: Queue,
    /// The number of commands that EXEC has begun.
    executed_count: usize,
    chains: Vec<Option<StagedChain>>,
    tokens: Vec<WatchToken>,
    /// The length of their keys, which the shards keep.
    watched_bytes: usize,
    /// Keys that are watched by their versions, since other nodes have them.
    foreign: Vec<WatchedKey>,
    /// While it is executed, the memory for its writes.
    claim: Option<Claim>,
    /// One of its commands has failed for want of memory.
    has_shortage: bool,
    reply_room: ReplyRoom,
}

/// The queued commands, each of which is a run of arguments.
#[derive(Debug, Default)]
struct Queue {
    bytes: Vec<u8>,
    /// The end of each argument in `bytes`, where the next one begins.
    ends: Vec<usize>,
    staged: Vec<StagedArgument>,
    commands: Vec<Queued>,
    /// Bytes of streamed values.
    staged_bytes: usize,
}

#[derive(Debug)]
struct Queued {
    spec: &'static CommandSpec,
    /// The numbers of arguments and staged arguments up to the end of this command.
    args_end: usize,
    staged_end: usize,
}

/// What an ended transaction still has in shards.
///
/// It must be given back, by [`release`](Self::release) or piece by piece.
#[derive(Debug, Default)]
#[must_use]
pub struct Leftovers {
    /// Streamed values that were not stored: each must be freed in its shard's engine.
    pub chains: Vec<StagedChain>,
    /// Keys that were watched: each token must be given to its shard's `unwatch`.
    pub tokens: Vec<WatchToken>,
}

impl Transaction {
    /// Whether it is between MULTI and EXEC or DISCARD.
    #[inline]
    pub fn is_open(&self) -> bool {
        self.is_open
    }

    /// Whether it is neither open nor watches a key.
    #[inline]
    pub fn is_unused(&self) -> bool {
        !self.is_open && self.watches_count() == 0
    }

    /// Number of commands queued.
    #[inline]
    pub fn commands_count(&self) -> usize {
        self.queue.commands.len()
    }

    /// Number of keys watched.
    #[inline]
    pub fn watches_count(&self) -> usize {
        self.tokens.len() + self.foreign.len()
    }

    /// Whether it watches keys of other nodes.
    #[inline]
    pub fn has_foreign_watches(&self) -> bool {
        !self.foreign.is_empty()
    }

    /// WATCH of other nodes' keys. Returns their places among such keys. Until they get their versions, they count as changed.
    ///
    /// # Errors
    /// [`CommandError::TransactionTooLarge`].
    pub fn watch_foreign(&mut self, keys: &[&[u8]]) -> Result<Range<usize>, CommandError> {
        let (first, room) = (
            self.foreign.len(),
            WATCHES_MAX.saturating_sub(self.watches_count()),
        );
        self.foreign.extend(
            keys.iter()
                .take(room)
                .map(|&key| (key.into(), guards::UNKNOWN_VERSION.into())),
        );
        (keys.len() <= room)
            .then_some(first..self.foreign.len())
            .ok_or(CommandError::TransactionTooLarge)
    }

    /// Gives one of them its version.
    pub fn set_version(&mut self, place: usize, version: &[u8]) {
        self.foreign[place].1 = version.into();
    }

    /// Its watches of keys on this node.
    pub fn watches(&self) -> &[WatchToken] {
        &self.tokens
    }

    /// The shards of the keys that it watches on this node.
    pub fn shards_of_watches(&self) -> ShardMask {
        self.tokens.iter().map(WatchToken::shard).collect()
    }

    /// All watched keys with their versions, for other nodes to check; `None` if one of this node's has changed. Their
    /// shards must be held.
    pub fn take_watched(&mut self, shards: &mut dyn ShardSet, now: Now) -> Option<Vec<WatchedKey>> {
        let mut watched = std::mem::take(&mut self.foreign);
        for token in &self.tokens {
            let shard = shards.at(token.shard().index());
            let (database, key) =
                (!shard.is_dirty(token, now)).then(|| shard.watched_key(token))?;
            let key = Box::from(key);
            let version =
                guards::version_of(database, &key, &mut Keyspace::new(shards, now)).ok()?;
            watched.push((key, version.into_bytes().into()));
        }
        Some(watched)
    }

    /// The owner of its reservations, if its queue begins with guards.
    #[inline]
    pub fn guard_owner(&self) -> Option<u64> {
        (self.queue.commands.first()).filter(|queued| is_guard(queued.spec.id))?;
        guards::owner_of(&self.commands().next()?.1).ok()
    }

    fn guards(&self) -> Vec<Vec<&[u8]>> {
        (self
            .commands()
            .map_while(|(spec, args)| is_guard(spec.id).then_some(args)))
        .collect()
    }

    /// An open one with these commands, none of which has a staged value.
    ///
    /// # Errors
    /// One of them is unknown, or they are too many.
    pub fn of<'a>(
        commands: impl Iterator<Item = &'a [&'a [u8]]>,
        placement: &Placement<'_>,
    ) -> Result<Self, CommandError> {
        let mut transaction = Self::default();
        transaction.begin()?;
        for args in commands {
            transaction.queue(
                lookup(args)?,
                &Argv { args, staged: &[] },
                &mut [],
                placement,
            )?;
        }
        Ok(transaction)
    }

    /// The queued commands. A staged value is empty in them.
    pub fn commands(&self) -> impl Iterator<Item = (&'static CommandSpec, Vec<&[u8]>)> {
        let mut start = 0;
        self.queue.commands.iter().map(move |queued| {
            let mut args = Vec::new();
            let positions = std::mem::replace(&mut start, queued.args_end)..queued.args_end;
            self.queue.collect_args(positions, &mut args);
            (queued.spec, args)
        })
    }

    /// Whether any queued command matches.
    pub fn any_queued(&self, is_such: impl Fn(&CommandSpec, &[&[u8]]) -> bool) -> bool {
        self.commands().any(|(spec, args)| is_such(spec, &args))
    }

    /// Whether a queued command may change data.
    pub fn writes(&self) -> bool {
        self.queue
            .commands
            .iter()
            .any(|queued| queued.spec.is_write())
    }

    /// The shards that have its staged values.
    pub fn shards_of_values(&self) -> ShardMask {
        self.chains
            .iter()
            .flatten()
            .map(|staged| staged.shard)
            .collect()
    }

    /// Makes its staged values ordinary arguments, so that another node can execute it. Their shards must be held.
    ///
    /// # Errors
    /// Memory ran out while one of them arrived. All others are freed.
    pub fn unstage(&mut self, shards: &mut dyn ShardSet) -> Result<(), CommandError> {
        let chains = std::mem::take(&mut self.chains).into_iter();
        let values: Vec<_> = chains
            .map(|one| one.map(|one| shards.at(one.shard.index()).unstage(one)))
            .collect();
        if values.is_empty() {
            return Ok(());
        }
        let (mut queue, mut start) = (Queue::default(), 0);
        for ((spec, mut args), queued) in self.commands().zip(&self.queue.commands) {
            for index in std::mem::replace(&mut start, queued.staged_end)..queued.staged_end {
                args[self.queue.staged[index].position] =
                    values[index].as_ref().ok_or(CommandError::OutOfMemory)?;
            }
            queue.push(
                spec,
                &Argv {
                    args: &args,
                    staged: &[],
                },
            );
        }
        self.queue = queue;
        Ok(())
    }

    /// Whether one of its commands is a script.
    pub fn has_script(&self) -> bool {
        self.needs_all
            && self
                .queue
                .commands
                .iter()
                .any(|queued| queued.spec.scope == Scope::Script)
    }

    /// Whether a command that EXEC has not begun is about the connection or the server.
    pub fn has_stateful_rest(&self) -> bool {
        !self.queue.commands[self.executed_count..]
            .iter()
            .all(|queued| is_stateless(queued.spec))
    }

    /// Whether one of its commands may take long.
    pub fn may_take_long(&self) -> bool {
        self.queue
            .commands
            .iter()
            .any(|queued| queued.spec.may_take_long())
    }

    /// Whether it has a script or a command on all keys.
    pub fn has_whole_shards(&self) -> bool {
        self.queue
            .commands
            .iter()
            .any(|queued| matches!(queued.spec.scope, Scope::AllShards | Scope::Script))
    }

    /// Whether it both writes and replies with stored data. Its writes would stay if such a reply were refused.
    pub fn writes_and_reads(&self) -> bool {
        self.commands()
            .any(|(spec, _)| spec.is_write() && !is_guard(spec.id))
            && self
                .commands()
                .any(|(spec, args)| spec.replies_with_stored(&args))
    }

    /// Whether a command was refused, so that EXEC will fail.
    pub fn is_aborted(&self) -> bool {
        self.is_aborted
    }

    /// Bytes of memory that the queue takes outside of the shards.
    pub fn heap_bytes(&self) -> usize {
        self.queue.bytes.capacity()
            + size_of_val(self.queue.ends.as_slice())
            + size_of_val(self.queue.commands.as_slice())
            + size_of_val(self.tokens.as_slice())
            + self.watched_bytes
            + (self.foreign.iter())
                .map(|one| size_of_val(one) + one.0.len() + one.1.len())
                .sum::<usize>()
    }

    /// The length of all queued arguments.
    pub fn arguments_bytes(&self) -> usize {
        self.queue.bytes.len() + self.queue.staged_bytes
    }

    /// Bytes of its values that are staged in shards.
    pub fn staged_bytes(&self) -> usize {
        self.queue.staged_bytes
    }

    /// MULTI.
    ///
    /// # Errors
    /// [`CommandError::NestedMulti`]; the open transaction continues.
    pub fn begin(&mut self) -> Result<(), CommandError> {
        if self.is_open {
            return Err(CommandError::NestedMulti);
        }
        self.is_open = true;
        Ok(())
    }

    /// Notes that a command could not be queued, so that EXEC will answer EXECABORT. Does nothing without an
    /// open transaction. Returns its streamed values, which must be freed.
    #[must_use]
    pub fn abort(&mut self) -> Vec<Option<StagedChain>> {
        self.is_aborted = self.is_open;
        self.queue = Queue::default();
        std::mem::take(&mut self.chains)
    }

    /// Queues a command whose number of arguments was checked; the connection replies `QUEUED`.
    ///
    /// `staged` has the chains of its staged arguments, which belong to the transaction unless an error is
    /// returned.
    ///
    /// # Errors
    /// [`CommandError::TransactionTooLarge`]; the transaction is then aborted.
    pub fn queue(
        &mut self,
        spec: &'static CommandSpec,
        argv: &Argv<'_>,
        staged: &mut [Option<StagedChain>],
        placement: &Placement<'_>,
    ) -> Result<(), CommandError> {
        debug_assert!(self.is_open);
        debug_assert_eq!(argv.staged.len(), staged.len());
        if self.is_aborted {
            // It will not be executed, so it is not kept. The caller frees its streamed values.
            return Ok(());
        }
        if !self.queue.has_room(argv) {
            self.is_aborted = true;
            return Err(CommandError::TransactionTooLarge);
        }
        match route(spec, argv.args, placement) {
            Route::Connection => {}
            Route::One(shard, _) => self.needed.get_or_insert_default().insert(shard),
            Route::Many(mask) => self.needed.get_or_insert_default().extend(&mask),
            Route::All => self.needs_all = true,
        }
        self.queue.push(spec, argv);
        self.chains.extend(staged.iter_mut().map(Option::take));
        Ok(())
    }

    /// WATCH: remembers the state of `keys`, whose shards must be held. Writes no reply.
    ///
    /// # Errors
    /// [`CommandError::WatchInsideMulti`], [`CommandError::TransactionTooLarge`]; keys before the one that
    /// exceeded the limit stay watched.
    pub fn watch(
        &mut self,
        keys: &[&[u8]],
        shards: &mut dyn ShardSet,
        now: Now,
    ) -> Result<(), CommandError> {
        if self.is_open {
            return Err(CommandError::WatchInsideMulti);
        }
        for key in keys {
            if self.watches_count() >= WATCHES_MAX {
                return Err(CommandError::TransactionTooLarge);
            }
            let (shard, key) = shards.locate(key);
            let token = shard
                .watch(&key, now)
                .map_err(|_full| CommandError::TransactionTooLarge)?;
            if self.tokens.iter().any(|earlier| earlier.covers(&token)) {
                shard.unwatch(token);
            } else {
                self.tokens.push(token);
                self.watched_bytes += key.bytes().len();
            }
        }
        Ok(())
    }

    /// UNWATCH: forgets the watched keys. Inside MULTI it is queued like any command.
    pub fn unwatch(&mut self) -> Leftovers {
        (self.foreign, self.watched_bytes) = (Vec::new(), 0);
        Leftovers {
            chains: Vec::new(),
            tokens: std::mem::take(&mut self.tokens),
        }
    }

    /// DISCARD.
    ///
    /// # Errors
    /// [`CommandError::DiscardWithoutMulti`].
    pub fn discard(&mut self) -> Result<Leftovers, CommandError> {
        if self.is_open {
            Ok(self.abandon())
        } else {
            Err(CommandError::DiscardWithoutMulti)
        }
    }

    /// Ends the transaction and all watches, because the client has disconnected.
    pub fn abandon(&mut self) -> Leftovers {
        let chains = std::mem::take(&mut self.chains)
            .into_iter()
            .flatten()
            .collect();
        let Leftovers { tokens, .. } = self.unwatch();
        self.close();
        Leftovers { chains, tokens }
    }

    /// The shards that [`execute`](Self::execute) needs, of `shards_count` in all.
    pub fn shards_needed(&self, shards_count: usize) -> ShardMask {
        if self.needs_all {
            return ShardMask::first(shards_count);
        }
        let mut mask = self.shards_of_values();
        self.needed.iter().for_each(|needed| mask.extend(needed));
        self.tokens
            .iter()
            .for_each(|token| mask.insert(token.shard()));
        mask
    }

    /// EXEC: checks, executes the queue, replies, and closes the transaction.
    ///
    /// `shards` must have all shards of [`shards_needed`](Self::shards_needed). If it suspends a script or a long command, the
    /// transaction stays open. Once that has replied, another call executes the rest.
    pub fn execute<Shards: ShardSet>(
        &mut self,
        shards: &mut Shards,
        now: Now,
        replay: &mut dyn Replay<Shards>,
        reply: &mut dyn ValueSink,
    ) -> Outcome {
        if !self.is_open {
            reply.error(&CommandError::ExecWithoutMulti);
            return Outcome::Failed;
        }
        let outcome = if self.is_aborted {
            reply.error(&CommandError::ExecAbort);
            Outcome::Failed
        } else if self.executed_count == 0 && self.is_dirty(shards, now) {
            reply.null_array();
            Outcome::Done
        } else if self.executed_count == 0 && !self.claim_memory(shards, now) {
            fail(
                &CommandError::script(format!(
                    "EXECABORT Transaction discarded because of: {}",
                    CommandError::OutOfMemory
                )),
                reply,
            )
        } else {
            self.replay(shards, now, replay, reply);
            Outcome::Done
        };
        if !shards.is_unfinished() {
            self.abandon().release(shards);
        }
        outcome
    }

    /// The command of the script at which [`execute`](Self::execute) has stopped. The caller counts it when it ends.
    pub fn suspended_id(&self) -> CommandId {
        self.queue.commands[self.executed_count - 1].spec.id
    }

    fn is_dirty(&self, shards: &mut dyn ShardSet, now: Now) -> bool {
        let has_changed =
            |token: &WatchToken| shards.at(token.shard().index()).is_dirty(token, now);
        self.tokens.iter().any(has_changed)
            || self.guard_owner().is_some()
                && !guards::pass(&self.guards(), &mut Keyspace::new(shards, now))
    }

    fn replay<Shards: ShardSet>(
        &mut self,
        shards: &mut Shards,
        now: Now,
        replay: &mut dyn Replay<Shards>,
        reply: &mut dyn ValueSink,
    ) {
        let (executed, rest) = self.queue.commands.split_at(self.executed_count);
        if executed.is_empty() {
            reply.array(rest.len());
        }
        let (mut args, bytes_max) = (Vec::new(), shards.reply_bytes_max());
        let (start, mut charge) = (reply.written().len(), None);
        // After a suspension, the buffer holds this transaction's reply alone.
        let reply_start = if executed.is_empty() { start } else { 0 };
        let last = executed.last();
        let (mut args_start, mut staged_start) =
            last.map_or((0, 0), |last| (last.args_end, last.staged_end));
        for queued in rest {
            if shards.is_unfinished() {
                return;
            }
            self.executed_count += 1;
            args.clear();
            self.queue
                .collect_args(args_start..queued.args_end, &mut args);
            let staged = staged_start..queued.staged_end;
            let argv = Argv {
                args: &args,
                staged: &self.queue.staged[staged.clone()],
            };
            let chains = &mut self.chains[staged];
            let written = reply.written().len();
            // The next commands must know of the memory that the replies so far have taken.
            if written - start >= LEASED_BYTES_MIN {
                charge
                    .get_or_insert_with(|| Charge::new(Account::Commands, shards.budget()))
                    .set(written - start);
            }
            let has_room = self.reply_room.allows(written - reply_start, shards);
            self.has_shortage |= shards.take_shortage();
            let is_too_long = written > bytes_max || reply.memory_for(0, 0) == usize::MAX;
            let permitted = if (is_too_long || !has_room) && queued.spec.may_reply_much(&args) {
                self.has_shortage = true;
                Err(match is_too_long {
                    true => CommandError::ReplyTooLong,
                    false => CommandError::OutOfMemory,
                })
            } else if self.has_shortage
                && queued.spec.is_write()
                && !Bug::WritesAfterRefusedRead.is_on()
            {
                // It might remove what the client has not received.
                Err(CommandError::SkippedForMemory)
            } else {
                replay.permit(queued.spec, &args)
            };
            let outcome = match (permitted, queued.spec.handler) {
                (Err(error), _) => fail(&error, reply),
                (Ok(()), Handler::Server(parse)) => match parse(&args) {
                    Ok(command) => {
                        let outcome = replay.answer(&command, shards, reply);
                        if let ConnectionCommand::Select { index } = command
                            && let (Ok(index), Outcome::Done) = (u8::try_from(index), outcome)
                        {
                            shards.select(Database(index));
                        }
                        outcome
                    }
                    Err(error) => fail(&error, reply),
                },
                (Ok(()), _) => {
                    let is_ready = replay.prepare(queued.spec, &args, shards, now);
                    let mut outcome = match is_ready {
                        true => execute(queued.spec, &argv, chains, shards, now, reply),
                        false => Outcome::TakesLong,
                    };
                    if outcome == Outcome::TakesLong {
                        // The caller has prepared only for these suspensions.
                        let may = !is_ready || queued.spec.may_take_long();
                        outcome = replay.execute_long(
                            (queued.spec, argv, chains),
                            may,
                            shards,
                            now,
                            reply,
                        );
                    }
                    replay.note_executed(queued.spec, &args);
                    outcome
                }
            };
            if !shards.is_unfinished() {
                replay.count(queued.spec.id, outcome, reply);
            }
            (args_start, staged_start) = (queued.args_end, queued.staged_end);
        }
    }

    fn close(&mut self) {
        self.is_open = false;
        self.is_aborted = false;
        self.needs_all = false;
        self.needed = None;
        self.executed_count = 0;
        self.claim = None;
        self.has_shortage = false;
        self.reply_room = ReplyRoom::default();
        self.queue = Queue::default();
    }
}

/// Whether a command can be executed without its connection.
fn is_stateless(spec: &CommandSpec) -> bool {
    spec.scope != Scope::Connection
        || matches!(
            spec.id,
            CommandId::ECHO | CommandId::PING | CommandId::PUBLISH | CommandId::TIME
        )
}

fn fail(error: &CommandError, reply: &mut dyn ValueSink) -> Outcome {
    reply.error(error);
    Outcome::Failed
}

impl Queue {
    /// Whether another command stays within the limits.
    fn has_room(&self, argv: &Argv<'_>) -> bool {
        let bytes: usize = argv.args.iter().map(|arg| arg.len()).sum();
        let staged_bytes: usize = argv.staged.iter().map(|staged| staged.bytes_count).sum();
        let args_count = self.ends.len() + argv.args.len();
        let commands_count = self.commands.len() + 1;
        let total = self.bytes.len()
            + bytes
            + self.staged_bytes
            + staged_bytes
            + args_count * size_of::<usize>()
            + commands_count * size_of::<Queued>();
        total <= QUEUE_BYTES_MAX && commands_count <= QUEUE_COMMANDS_MAX
    }

    fn push(&mut self, spec: &'static CommandSpec, argv: &Argv<'_>) {
        if self.commands.is_empty() {
            self.bytes.reserve(USUAL_QUEUE_BYTES);
            self.ends.reserve(USUAL_ARGS_COUNT);
        }
        for arg in argv.args {
            self.bytes.extend_from_slice(arg);
            self.ends.push(self.bytes.len());
        }
        self.staged.extend_from_slice(argv.staged);
        self.staged_bytes += argv
            .staged
            .iter()
            .map(|staged| staged.bytes_count)
            .sum::<usize>();
        let (args_end, staged_end) = (self.ends.len(), self.staged.len());
        self.commands.push(Queued {
            spec,
            args_end,
            staged_end,
        });
    }

    /// Appends the arguments at these positions of the whole queue to `args`.
    fn collect_args<'a>(&'a self, positions: Range<usize>, args: &mut Vec<&'a [u8]>) {
        let mut start = match positions.start {
            0 => 0,
            first => self.ends[first - 1],
        };
        for &end in &self.ends[positions] {
            args.push(&self.bytes[start..end]);
            start = end;
        }
    }
}

impl Leftovers {
    /// The shards that [`release`](Self::release) needs.
    pub fn shards(&self) -> ShardMask {
        let mut mask = ShardMask::EMPTY;
        self.chains
            .iter()
            .for_each(|staged| mask.insert(staged.shard));
        self.tokens
            .iter()
            .for_each(|token| mask.insert(token.shard()));
        mask
    }

    /// Gives everything back to the shards, which must be held.
    pub fn release(self, shards: &mut dyn ShardSet) {
        for staged in self.chains {
            shards.at(staged.shard.index()).free_staged(staged);
        }
        for token in self.tokens {
            shards.at(token.shard().index()).unwatch(token);
        }
    }
}
