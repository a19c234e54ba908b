//! Executes data commands on the engine, with Redis's replies.
//!
//! There is one function per command. It either writes exactly one reply, or returns the error to reply and
//! has written nothing. A command is atomic: the caller holds all shards that it touches, and it checks all
//! conditions before it changes anything.

mod bits;
mod failure;
mod keys;
mod lcs;
mod numbers;
mod set;
mod strings;
mod walk;

use std::borrow::Cow;

use fulmar_engine::Key;
use fulmar_protocol::CommandError;
use fulmar_protocol::command::table::CommandId;
use fulmar_protocol::command::{DataCommand, Value};

use keys::Counted;

use crate::shard::Content;
use crate::{Now, PREFETCH_KEYS_MAX, PrefetchBatch, Shard, ShardSet, StagedChain, ValueSink};

pub use walk::{SCAN_COUNT_MAX, ScanPart, execute_scan};

/// How a command ended, for the counters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The reply was not an error.
    Done,
    /// The reply was an error.
    Failed,
}

/// Executes `command` and writes its reply.
///
/// The caller holds all `shards` that [`route`](crate::route()) names for it. `staged` has the chain of each
/// staged argument, in order; `None` where memory ran out while the value arrived. When it returns, all of
/// them are stored or freed.
///
/// Reads, and writes of values that are not staged, do not allocate. The exceptions are GETSET and SET GET,
/// which copy the old value, SCAN, which copies the keys of its reply, BITFIELD, which collects its results,
/// BITOP, DUMP and RESTORE, which build their value, and LCS, which needs a table.
pub fn execute(
    command: &DataCommand<'_>,
    shards: &mut dyn ShardSet,
    staged: &mut [Option<StagedChain>],
    now: Now,
    reply: &mut dyn ValueSink,
) -> Outcome {
    let mut context = Context {
        shards,
        staged,
        now,
        reply,
    };
    let result = context.dispatch(command);
    context.free_staged();
    result.unwrap_or_else(|error| {
        reply.error(&error);
        Outcome::Failed
    })
}

/// Replies with the values of some keys of an MGET.
pub(crate) fn get_slice(
    keys: &[&[u8]],
    shards: &mut dyn ShardSet,
    now: Now,
    reply: &mut dyn ValueSink,
) {
    Context {
        shards,
        staged: &mut [],
        now,
        reply,
    }
    .get_each(keys);
}

/// Executes DEL, UNLINK, EXISTS or TOUCH on some of its keys; returns its reply for them.
pub(crate) fn count_slice(
    id: CommandId,
    keys: &[&[u8]],
    shards: &mut dyn ShardSet,
    now: Now,
    reply: &mut dyn ValueSink,
) -> i64 {
    let counted = match id {
        CommandId::Exists => Counted::Existing,
        CommandId::Touch => Counted::Touched,
        _ => Counted::Deleted,
    };
    let staged = &mut [];
    Context {
        shards,
        staged,
        now,
        reply,
    }
    .count(counted, keys)
}

/// What all functions for commands share.
struct Context<'c> {
    shards: &'c mut dyn ShardSet,
    staged: &'c mut [Option<StagedChain>],
    now: Now,
    reply: &'c mut dyn ValueSink,
}

impl Context<'_> {
    /// Calls `visit` with each key, its shard and the reply, in the order of the keys.
    fn for_each_key(
        &mut self,
        keys: &[&[u8]],
        mut visit: impl FnMut(&mut Shard, &Key<'_>, &mut dyn ValueSink),
    ) {
        for some in keys.chunks(PREFETCH_KEYS_MAX) {
            for (shard, key) in self.load(some.iter().copied()).keys() {
                visit(self.shards.at(shard.index()), key, self.reply);
            }
        }
    }

    /// Hashes up to `PREFETCH_KEYS_MAX` keys and starts to load the memory that commands on them will read.
    fn load<'k>(&mut self, keys: impl Iterator<Item = &'k [u8]>) -> PrefetchBatch<'k> {
        let mut placed = PrefetchBatch::new();
        for key in keys {
            placed.push(Some(self.shards.place(key)));
        }
        // With a single key there is nothing to overlap.
        if placed.count() > 1 {
            placed.for_each_shard(|shard| {
                let cache = &self.shards.at(shard.index()).cache;
                cache.prefetch(placed.of(shard));
            });
        }
        placed
    }

    #[inline]
    fn dispatch(&mut self, command: &DataCommand<'_>) -> Result<Outcome, CommandError> {
        let result = match *command {
            DataCommand::Get { key } => self.get(key),
            DataCommand::Set(ref set) => self.set(set),
            DataCommand::Eval(ref eval) => {
                return Ok(self.shards.run_script(eval, self.now, self.reply));
            }
            DataCommand::DelIfEqual { key, value } => self.del_if_equal(key, value),
            DataCommand::GetDel { key } => self.get_del(key),
            DataCommand::GetEx { key, expiry } => self.get_ex(key, expiry),
            DataCommand::MGet { keys } => self.mget(keys),
            DataCommand::MSet { pairs } => self.mset(&pairs),
            DataCommand::MSetNx { pairs } => self.mset_nx(&pairs),
            DataCommand::StrLen { key } => self.str_len(key),
            DataCommand::Append { key, value } => self.append(key, value),
            DataCommand::GetRange { key, start, end } => self.get_range(key, start, end),
            DataCommand::SetRange { key, offset, value } => self.set_range(key, offset, value),
            DataCommand::Lcs(ref lcs) => self.lcs(lcs),
            DataCommand::Bits(ref command) => self.bits(command),
            DataCommand::IncrBy { key, delta } => self.incr_by(key, delta),
            DataCommand::IncrByFloat { key, delta } => self.incr_by_float(key, delta),
            DataCommand::Del { keys } => self.reply_count(Counted::Deleted, keys),
            DataCommand::Exists { keys } => self.reply_count(Counted::Existing, keys),
            DataCommand::Touch { keys } => self.reply_count(Counted::Touched, keys),
            DataCommand::Type { key } => self.type_of(key),
            DataCommand::Expire { key, at, condition } => self.expire(key, at, condition),
            DataCommand::Ttl { key, form } => self.ttl(key, form),
            DataCommand::Persist { key } => self.persist(key),
            DataCommand::Move(ref one) => self.move_value(one),
            DataCommand::Dump { key } => self.dump(key),
            DataCommand::Restore(ref restore) => self.restore(restore),
            DataCommand::Inspect { key, property } => self.inspect(key, property),
            DataCommand::RandomKey => self.random_key(),
            DataCommand::Scan {
                cursor,
                pattern,
                count,
                of_type,
            } => self.scan(cursor, pattern, count, of_type),
            DataCommand::Keys { pattern } => self.keys(pattern),
            DataCommand::DbSize => self.db_size(),
            DataCommand::FlushAll => self.flush_all(),
            DataCommand::FlushDb => self.flush_database(),
            DataCommand::SwapDb { indexes } => self.swap_databases(indexes),
        };
        result.map(|()| Outcome::Done)
    }

    /// The value in a form that can be stored. A staged one is taken from `staged`.
    fn content<'a>(&mut self, value: Value<'a>) -> Result<Content<'a>, CommandError> {
        match value {
            Value::Bytes(bytes) => Ok(Content::Bytes(bytes)),
            Value::Staged(position) => self
                .staged
                .get_mut(position)
                .and_then(Option::take)
                .map(Content::Chain)
                .ok_or(CommandError::OutOfMemory),
        }
    }

    /// The bytes of a value, staged or not.
    fn bytes<'a>(&mut self, value: Value<'a>) -> Result<Cow<'a, [u8]>, CommandError> {
        Ok(match self.content(value)? {
            Content::Bytes(bytes) => Cow::Borrowed(bytes),
            Content::Chain(staged) => {
                let shard = self.shards.at(staged.shard.index());
                Cow::Owned(shard.unstage(staged))
            }
        })
    }

    /// Frees staged values that were not stored, because of a condition or an error.
    #[inline]
    fn free_staged(&mut self) {
        for staged in self.staged.iter_mut().filter_map(Option::take) {
            self.shards
                .at(staged.shard.index())
                .cache
                .chain_free(staged.chain);
        }
    }
}
