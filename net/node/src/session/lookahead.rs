//! Prefetches the items of the next commands in a pipeline, or of single commands of several connections.
//!
//! A single command waits for memory several times: for its bucket of the index, its entry, and its item. The
//! waits of several commands in one pipeline can overlap. So the keys of the next few commands are hashed and
//! their items prefetched, and the hashes are kept until the commands are executed. This has no other effect:
//! an argument that is not a key only causes a useless load.

use fulmar_cluster::ShardIndex;
use fulmar_engine::{Database, Key};
use fulmar_protocol::resp::{Slices, peek};
use fulmar_shard::{PREFETCH_KEYS_MAX, PrefetchBatch};

use crate::connection::output::Output;
use crate::shards::dispatch::Dispatcher;
use crate::shards::token::Tokens;

/// The keys of the next commands. A command without a key has an empty entry.
pub(super) struct Lookahead<'i> {
    batch: PrefetchBatch<'i>,
    next: usize,
}

impl<'i> Lookahead<'i> {
    pub(super) fn new() -> Self {
        Self {
            batch: PrefetchBatch::new(),
            next: 0,
        }
    }

    /// Whether all prefetched commands have been executed.
    #[inline]
    pub(super) fn is_used_up(&self) -> bool {
        self.next == self.batch.count()
    }

    /// Reads the commands at the front of `input`, and prefetches their items in shards whose tokens are
    /// free. It assumes the client's current database, since the client may select another one before a
    /// command is executed.
    pub(super) fn prefetch(
        &mut self,
        input: &'i [u8],
        database: Database,
        dispatcher: &Dispatcher<'_>,
        tokens: &mut Tokens<'_>,
        output: &Output,
    ) {
        let placement = dispatcher.placement();
        let mut slices = Slices::new();
        let mut at = 0;
        self.next = 0;
        self.batch.clear();
        while self.batch.count() < PREFETCH_KEYS_MAX
            && let Some(bytes_count) = peek(&input[at..], &mut slices)
        {
            at += bytes_count;
            let key = first_key(slices.as_slice());
            self.batch.push(key.map(|key| placement.place(key)));
        }
        let moved;
        let batch = match database {
            Database::FIRST => &self.batch,
            _ => {
                moved = self.batch.in_database(database);
                &moved
            }
        };
        batch.for_each_shard(|shard| {
            if dispatcher.runs_in_place(shard, output) && tokens.try_take(shard) {
                let cache = &tokens.shard(shard).cache;
                cache.prefetch(batch.of(shard));
            }
        });
    }

    /// What is known about `key`, the first key of the next command.
    #[inline]
    pub(super) fn known(&self, key: &[u8]) -> Option<(ShardIndex, Key<'i>)> {
        let (shard, known) = self.batch.get(self.next)?;
        std::ptr::eq(known.bytes(), key).then_some((*shard, *known))
    }

    /// The next command has been executed.
    #[inline]
    pub(super) fn step(&mut self) {
        self.next = (self.next + 1).min(self.batch.count());
    }
}

/// Prefetches for those of up to [`PREFETCH_KEYS_MAX`] inputs that are exactly one command. It assumes the first
/// database.
pub(crate) fn prefetch_single_commands<'i>(
    inputs: impl Iterator<Item = &'i [u8]>,
    dispatcher: &Dispatcher<'_>,
) {
    let placement = dispatcher.placement();
    let (mut batch, mut slices) = (PrefetchBatch::new(), Slices::new());
    for input in inputs {
        if peek(input, &mut slices) == Some(input.len()) {
            batch.push(first_key(slices.as_slice()).map(|key| placement.place(key)));
        }
    }
    batch.for_each_shard(|shard| {
        let mut tokens = Tokens::new(&dispatcher.process().shards);
        if dispatcher.may_use(shard) && tokens.try_take(shard) {
            tokens.shard(shard).cache.prefetch(batch.of(shard));
        }
    });
}

/// The argument that is the key, in most commands.
#[inline]
fn first_key<'i>(args: &[&'i [u8]]) -> Option<&'i [u8]> {
    match *args {
        // Behind a script and the number of its keys.
        [name, _, _, key, ..] if is_script(name) => Some(key),
        _ => args.get(1).copied(),
    }
}

/// Whether a command's name is EVAL or begins so.
fn is_script(name: &[u8]) -> bool {
    name.first_chunk::<4>()
        .is_some_and(|first| first.eq_ignore_ascii_case(b"EVAL"))
}
