//! Decodes, looks up and routes the next commands of a connection together, and prefetches their items.
//!
//! A single command waits for memory several times: for its bucket of the index, its item, and that item's neighbours.
//! The waits of several commands can overlap, whether they are of one connection or of several.

use arrayvec::ArrayVec;
use fulmar_cluster::{Range, ShardIndex};
use fulmar_commands::table::{CommandSpec, Scope, lookup};
use fulmar_engine::{Database, Key};
use fulmar_protocol::node::pass_command;
use fulmar_protocol::resp::split_short;
use fulmar_shard::{PREFETCH_KEYS_MAX, Placement, PrefetchBatch};

use crate::cluster::view::Owner;
use crate::dispatch::flash::READ_AHEAD_COMMANDS;
use crate::dispatch::{Dispatcher, Prefetched};
use crate::flash::Waiting;
use crate::request::Context;

/// The most arguments of all commands together.
const ARGS_MAX: usize = 128;

/// The whole, known commands at the front of some input.
#[derive(Default)]
pub(super) struct Pipeline<'i> {
    args: ArrayVec<&'i [u8], ARGS_MAX>,
    commands: ArrayVec<Command, PREFETCH_KEYS_MAX>,
    keys: PrefetchBatch<'i>,
}

pub(super) struct Command {
    pub(super) spec: &'static CommandSpec,
    /// The length of the input behind it.
    pub(super) bytes_left: usize,
    /// The positions of its arguments and of its first key in the pipeline.
    args: (usize, usize),
    key: usize,
}

impl<'i> Pipeline<'i> {
    /// Reads commands until one is incomplete, long or wrong.
    #[inline(never)]
    pub(super) fn read(&mut self, mut input: &'i [u8]) {
        while !input.is_empty() && !self.commands.is_full() {
            let start = self.args.len();
            let Some(rest) = split_short(input, |arg| self.args.try_push(arg).is_ok()) else {
                return;
            };
            let Ok(spec) = lookup(&self.args[start..]) else {
                return;
            };
            input = rest;
            self.commands.push(Command {
                spec,
                bytes_left: rest.len(),
                args: (start, self.args.len()),
                key: usize::MAX,
            });
        }
    }

    /// Finds the shard and the hash of each command's first key.
    #[inline(always)]
    pub(super) fn route(&mut self, dispatcher: &mut Dispatcher<'_>) {
        match (
            dispatcher.prefetched.take(),
            &mut self.commands[..],
            &self.args[..],
        ) {
            (Some(known), [only], &[_, bytes, ..]) if known.is(bytes) => {
                only.key = 0;
                self.keys.push(known.placed(bytes));
            }
            _ => self.route_all(dispatcher.placement()),
        }
    }

    #[inline(never)]
    fn route_all(&mut self, placement: &Placement<'_>) {
        for command in &mut self.commands {
            let (start, end) = command.args;
            let position = match command.spec.scope {
                _ if command.spec.has_one_key => start + 1,
                Scope::Keys => start + 1,
                // Behind a script and the number of its keys.
                Scope::Script => start + 3,
                Scope::Connection | Scope::AllShards => continue,
            };
            if position < end {
                command.key = self.keys.keys().len();
                self.keys.push(placement.place_inline(self.args[position]));
            }
        }
    }

    /// Prefetches in the shards whose tokens are free. It assumes that no command selects another database.
    #[inline(always)]
    pub(super) fn prefetch(&self, database: Database, context: &mut Context<'_, '_>) {
        match (self.keys.keys().len(), database) {
            (0 | 1, _) => {}
            (_, Database::FIRST) => prefetch(&self.keys, context),
            _ => prefetch(&self.keys.in_database(database), context),
        }
    }

    #[inline(never)]
    pub(super) fn may_take_data(&self) -> bool {
        (self.commands.iter()).any(|command| command.spec.may_take_data(self.args(command)))
    }

    /// The shard of its last key.
    #[inline]
    pub(super) fn last_shard(&self) -> Option<ShardIndex> {
        self.keys.keys().last().map(|&(shard, _)| shard)
    }

    #[inline]
    pub(super) fn commands(&self) -> &[Command] {
        &self.commands
    }

    #[inline]
    pub(super) fn args(&self, command: &Command) -> &[&'i [u8]] {
        &self.args[command.args.0..command.args.1]
    }

    #[inline]
    pub(super) fn first_key(&self, command: &Command) -> Option<&(ShardIndex, Key<'i>)> {
        self.keys.keys().get(command.key)
    }
}

#[inline(never)]
pub(super) fn prefetch(keys: &PrefetchBatch<'_>, context: &mut Context<'_, '_>) {
    let Some(view) = context.dispatcher.view() else {
        return prefetch_own(keys, context);
    };
    let mut own = PrefetchBatch::default();
    for &(shard, key) in keys.keys() {
        if Range::from_index(key.plain_range())
            .is_some_and(|range| view.is_whole_replica || view.owner(range) == Owner::Own)
        {
            own.push((shard, key));
        }
    }
    prefetch_own(&own, context);
}

/// Prefetches for the next commands of another node. Returns their first keys, the last command's first.
pub(super) fn prefetch_forwarded(
    mut input: &[u8],
    context: &mut Context<'_, '_>,
) -> ArrayVec<Prefetched, PREFETCH_KEYS_MAX> {
    let (mut keys, databases_count) = (
        PrefetchBatch::default(),
        context.dispatcher.process().databases().count,
    );
    while keys.keys().len() < PREFETCH_KEYS_MAX
        && let Some((database, name)) = pass_command(&mut input)
        && database < databases_count
    {
        let (shard, key) = context.dispatcher.placement().place_inline(name);
        keys.push((shard, key.in_database(Database(database))));
    }
    if keys.keys().len() > 1 {
        prefetch_own(&keys, context);
    }
    keys.keys().iter().rev().map(Prefetched::of).collect()
}

#[inline(never)]
fn prefetch_own(keys: &PrefetchBatch<'_>, context: &mut Context<'_, '_>) {
    keys.for_each_shard(|shard| {
        if context
            .dispatcher
            .runs_in_place(shard, context.tokens, context.output)
            && context.tokens.try_take(shard)
        {
            context.tokens.shard(shard).prefetch(keys.of(shard));
        }
    });
}

/// Has the strings of the next commands read from flash, while the one before them waits for its own.
#[cold]
pub(super) fn read_ahead(mut input: &[u8], database: Database, context: &mut Context<'_, '_>) {
    for _ in 0..READ_AHEAD_COMMANDS / PREFETCH_KEYS_MAX {
        let mut pipeline = Pipeline::default();
        pipeline.read(input);
        for command in pipeline.commands() {
            context.dispatcher.read_ahead(
                (command.spec, pipeline.args(command)),
                database,
                context.tokens,
            );
            input = &input[input.len() - command.bytes_left..];
        }
    }
    context
        .dispatcher
        .assign_reads(Waiting::Connection(context.id));
}

/// Prefetches for those of up to [`PREFETCH_KEYS_MAX`] inputs that are exactly one command, in the first database.
/// Each input comes with a place for its key, which stays valid as long as the input does. An argument that is no key
/// only causes a useless load.
pub(crate) fn prefetch_single_commands<'i>(
    inputs: impl Iterator<Item = (&'i [u8], &'i mut Option<Prefetched>)>,
    dispatcher: &Dispatcher<'_>,
) {
    let (placement, mut keys) = (dispatcher.placement(), PrefetchBatch::default());
    for (input, prefetched) in inputs {
        let (mut count, mut first) = (0, None);
        let rest = split_short(input, |arg| {
            count += 1;
            first = if count == 2 { Some(arg) } else { first };
            true
        });
        if let (Some([]), Some(bytes)) = (rest, first) {
            let (shard, key) = placement.place_inline(bytes);
            keys.push((shard, key));
            *prefetched = Some(Prefetched::of(&(shard, key)));
        }
    }
    keys.for_each_shard(|shard| {
        let mut tokens = dispatcher.tokens();
        if dispatcher.may_use(shard) && tokens.try_take(shard) {
            tokens.shard(shard).prefetch(keys.of(shard));
        }
    });
}
