//! Executes a command on data.

use std::borrow::Cow;

use fulmar_protocol::CommandError;
use fulmar_protocol::command::{Argv, Value};
use fulmar_shard::{
    Content, Keyspace, LEASED_BYTES_MIN, Now, Outcome, Purpose, ShardSet, StagedChain, ValueSink,
};

use crate::server::parse_eval;
use crate::table::{CommandId, CommandSpec, Flags, Handler};

/// A handler either writes exactly one reply, or returns the error to reply and has written nothing. It checks all
/// conditions before it changes anything.
pub(crate) type Replied = Result<(), CommandError>;

/// What a handler works with.
pub struct Call<'c> {
    /// The command's name in the table.
    pub(crate) name: &'static str,
    /// Their number has been checked. A staged value is empty here: see [`value`](Self::value).
    pub(crate) args: &'c [&'c [u8]],
    pub(crate) values: Values<'c>,
    pub(crate) keys: Keyspace<'c>,
    pub(crate) reply: &'c mut dyn ValueSink,
}

/// The arguments that may be long.
pub(crate) struct Values<'c> {
    pub(crate) argv: &'c Argv<'c>,
    staged: &'c mut [Option<StagedChain>],
}

/// Executes a command on data or a script, and writes its reply.
///
/// The caller holds all `shards` that [`route`](crate::route()) names for it. `staged` has the chain of each
/// staged argument, in order; `None` where memory ran out while the value arrived. When it returns, all of
/// them are stored or freed, unless the command [takes long](Outcome::TakesLong).
///
/// # Panics
/// If it is a command on the connection or the node.
#[inline(always)]
pub fn execute(
    spec: &CommandSpec,
    argv: &Argv<'_>,
    staged: &mut [Option<StagedChain>],
    shards: &mut dyn ShardSet,
    now: Now,
    reply: &mut dyn ValueSink,
) -> Outcome {
    let mut outcome = Outcome::Done;
    let result = match spec.handler {
        Handler::Data(handler) => handler(&mut Call {
            name: spec.name,
            args: argv.args,
            values: Values {
                argv,
                staged: &mut *staged,
            },
            keys: Keyspace::new(shards, now),
            reply: &mut *reply,
        }),
        Handler::Script => run_script(spec, argv.args, shards, now, reply).map(|one| outcome = one),
        Handler::Server(_) => unreachable!("the node answers {}", spec.name),
    };
    if let Err(CommandError::TakesLong) = result {
        return Outcome::TakesLong;
    }
    for unused in staged.iter_mut().filter_map(Option::take) {
        shards.at(unused.shard.index()).free_staged(unused);
    }
    if spec.flags.contains(Flags::WRITE) && shards.may_have_copies() {
        end_write(spec, argv.args, shards, now);
    }
    match result {
        Ok(()) => outcome,
        Err(error) => fail(error, shards, reply),
    }
}

#[cold]
#[inline(never)]
fn fail(error: CommandError, shards: &mut dyn ShardSet, reply: &mut dyn ValueSink) -> Outcome {
    if matches!(error, CommandError::OutOfMemory) {
        shards.note_shortage();
    }
    reply.error(&error);
    match error {
        // Its sender tries again, and no client sees an error.
        CommandError::ReplyNeeds(_) => Outcome::Done,
        _ => Outcome::Failed,
    }
}

#[inline(never)]
fn end_write(spec: &CommandSpec, args: &[&[u8]], shards: &mut dyn ShardSet, now: Now) {
    let end = |key| {
        let (shard, key) = shards.locate(key);
        shard.end_write(&key, now);
    };
    let first = match spec.has_one_key {
        // Their key is only watched.
        _ if matches!(
            spec.id,
            CommandId::CLUSTER_RESERVE | CommandId::CLUSTER_RELEASE
        ) =>
        {
            None
        }
        true => Some(args[1]),
        // These log each of their keys themselves.
        false if matches!(spec.id, CommandId::DEL | CommandId::UNLINK) => None,
        // It was meant to replace each of them.
        false
            if spec.id == const { CommandId::named("msetex") }
                && args.iter().any(|word| word.eq_ignore_ascii_case(b"XX")) =>
        {
            return spec.keys_in(args).for_each(end);
        }
        false => spec.keys_in(args).next(),
    };
    first.into_iter().for_each(end);
}

#[inline(never)]
fn run_script(
    spec: &CommandSpec,
    args: &[&[u8]],
    shards: &mut dyn ShardSet,
    now: Now,
    reply: &mut dyn ValueSink,
) -> Result<Outcome, CommandError> {
    parse_eval(spec, args).map(|eval| shards.run_script(&eval, now, reply))
}

impl<'c> Values<'c> {
    /// The argument at `position`, in a form that can be stored.
    #[inline(always)]
    pub(crate) fn take(&mut self, position: usize) -> Result<Content<'c>, CommandError> {
        match self.argv.value(position).ok_or(CommandError::Syntax)? {
            Value::Bytes(bytes) => Ok(Content::Bytes(bytes)),
            Value::Staged(index) => { self.staged.get_mut(index).and_then(Option::take) }
                .map(Content::Chain)
                .ok_or(CommandError::OutOfMemory),
        }
    }

    /// Whether memory ran out while one of them arrived.
    pub(crate) fn is_one_missing(&self) -> bool {
        self.staged.iter().any(Option::is_none)
    }
}

impl<'c> Call<'c> {
    /// The bytes of the argument at `position`, staged or not.
    pub(crate) fn value(&mut self, position: usize) -> Result<Cow<'c, [u8]>, CommandError> {
        Ok(match self.values.take(position)? {
            Content::Bytes(bytes) => Cow::Borrowed(bytes),
            Content::Chain(staged) => Cow::Owned(self.keys.unstage(staged)?),
        })
    }

    /// Reserves the memory to deliver a reply of about this length from `key`, before anything is removed.
    pub(crate) fn reserve_reply(&mut self, key: &[u8], bytes: usize) -> Replied {
        let needed = match bytes {
            ..LEASED_BYTES_MIN => return Ok(()),
            _ => self.reply.memory_for(bytes, 0),
        };
        self.require_offered_room(bytes)?;
        self.keys.reserve_for(key, needed, Purpose::Reply)
    }

    /// Tells another node the length of a reply for which it has offered too little room. Nothing may have changed yet.
    pub(crate) fn require_offered_room(&self, bytes: usize) -> Replied {
        match self.reply.exceeds_offer(bytes) {
            true => Err(CommandError::ReplyNeeds(bytes)),
            false => Ok(()),
        }
    }

    /// Refuses a reply of this length if its reader has no memory for it: a script, or another node.
    pub(crate) fn require_reader_room(&self, bytes: usize) -> Replied {
        self.reply
            .can_deliver(bytes, 0)
            .then_some(())
            .ok_or(CommandError::OutOfMemory)
    }

    /// Checks a key that stands behind a keyword. Only the first such word counts for the shards and the rights, but
    /// it may be repeated, or be the value of another option.
    pub(crate) fn require_key(&self, key: &[u8]) -> Replied {
        let mut keys = CommandId::named(self.name).spec().keys_in(self.args);
        keys.any(|one| std::ptr::eq(one, key))
            .then_some(())
            .ok_or(CommandError::Syntax)
    }

    pub(crate) fn reply_ok(&mut self) -> Replied {
        self.reply.ok();
        Ok(())
    }

    pub(crate) fn reply_integer(&mut self, number: impl Into<i64>) -> Replied {
        self.reply.integer(number.into());
        Ok(())
    }

    pub(crate) fn reply_count(&mut self, count: usize) -> Replied {
        self.reply_integer(length(count))
    }
}

/// A length or a count as an integer reply.
pub(crate) fn length(count: usize) -> i64 {
    i64::try_from(count).expect("bounded by memory")
}
