//! Runs a command's handler on a stack of its own, so that it can pause in the middle of its work.
//!
//! The tokens move into the fiber and out again. A handler needs all of its `Keyspace` to pause, so it has borrowed nothing of a
//! shard then.

use std::mem;
use std::rc::Rc;
use std::sync::Arc;

use corosensei::stack::DefaultStack;
use corosensei::{Coroutine, CoroutineResult, Yielder};
use fulmar_cluster::HomeTable;
use fulmar_commands::execute;
use fulmar_commands::table::CommandSpec;
use fulmar_engine::{Cache, Database, Key};
use fulmar_protocol::CommandError;
use fulmar_shard::Fetched;
use fulmar_shard::StagedChain;
use fulmar_shard::{Budget, Held, Now, Outcome, Pace, Placement, Shard, ShardIndex, ShardSet};

use super::held_shards::HeldShards;
use super::room::WAIT_MS_MAX;
use crate::process::Process;
use crate::shards::token::Tokens;
use crate::wire::form::{ReplyForm, with_sink};
use crate::wire::pending::Pending;
use crate::wire::replies::Replies;

/// Handlers don't recurse. Only pages that are used take memory.
const STACK_BYTES: usize = 1 << 20;

/// A step is this fraction of the work that a brief command may do.
const STEP_DIVISOR: usize = 8;

/// A command that [takes long](Outcome::TakesLong).
pub(crate) struct Fiber<'n> {
    pub(crate) spec: &'static CommandSpec,
    pub(crate) args: Rc<Pending>,
    chains: Vec<Option<StagedChain>>,
    pub(crate) database: Database,
    pub(crate) now: Now,
    /// `None` before its first time slice, and after its end.
    coroutine: Option<Coroutine<Slice<'n>, Tokens<'n>, End<'n>>>,
    /// Where its reply begins among those of its transaction.
    reply_start: usize,
}

struct Slice<'n> {
    tokens: Tokens<'n>,
    /// `None`: the command is interrupted.
    until_us: Option<u64>,
}

struct End<'n> {
    tokens: Tokens<'n>,
    outcome: Outcome,
    reply: Replies,
    has_shortage: bool,
}

impl<'n> Fiber<'n> {
    pub(crate) fn new(
        spec: &'static CommandSpec,
        mut args: Pending,
        database: Database,
        now: Now,
    ) -> Box<Self> {
        Box::new(Self {
            spec,
            chains: mem::take(&mut args.chains),
            args: Rc::new(args),
            database,
            now,
            coroutine: None,
            reply_start: 0,
        })
    }

    /// Runs it for about `slice_us`. It takes `reply` until it ends, and appends its own.
    pub(crate) fn resume(
        &mut self,
        slice_us: u64,
        shards: &mut HeldShards<'_, 'n>,
        form: ReplyForm,
        reply: &mut Replies,
    ) -> Option<Outcome> {
        if self.coroutine.is_none() {
            shards.select(self.database);
            let stack = match shards.fetch_missing(self.spec, &self.args.args(), self.now.time) {
                Fetched::All => DefaultStack::new(STACK_BYTES).ok(),
                Fetched::Later => return None,
                Fetched::TooLong => None,
            };
            let Some(stack) = stack else {
                self.interrupt(shards, reply);
                with_sink(form, reply, |sink| sink.error(&CommandError::OutOfMemory));
                shards.note_shortage();
                return Some(Outcome::Failed);
            };
            shards.tokens.for_each(Shard::hold_writes);
            self.begin(stack, shards, form, mem::take(reply));
        }
        self.switch(
            Some(shards.publisher.process.host.clock_us() + slice_us),
            shards,
            reply,
        )
    }

    /// Ends it without a reply.
    pub(crate) fn interrupt(&mut self, shards: &mut HeldShards<'_, 'n>, reply: &mut Replies) {
        for staged in self.chains.drain(..).flatten() {
            shards.tokens.shard(staged.shard).free_staged(staged);
        }
        let had_shortage = shards.has_shortage;
        if self.switch(None, shards, reply).is_some() {
            reply.bytes.truncate(self.reply_start);
            shards.has_shortage = had_shortage;
        }
    }

    /// Whether it works on the values of its keys. One with a streamed value only replaces its key, and OBJECT must not count as a use.
    pub(crate) fn needs_values(&self) -> bool {
        self.args.with_argv(|argv| argv.staged.is_empty()) && !self.spec.name.starts_with("object")
    }

    fn begin(
        &mut self,
        stack: DefaultStack,
        shards: &HeldShards<'_, 'n>,
        form: ReplyForm,
        mut reply: Replies,
    ) {
        let Self {
            spec,
            database,
            now,
            ..
        } = *self;
        let (process, placement) = (shards.publisher.process, shards.placement);
        let (args, mut chains) = (Rc::clone(&self.args), mem::take(&mut self.chains));
        self.reply_start = reply.bytes.len();
        let body = move |yielder: &Yielder<_, _>, slice| {
            let mut shards = PausingShards {
                slice,
                yielder,
                process,
                placement,
                database,
                has_shortage: false,
                lacks_room_since_ms: None,
            };
            let outcome = args.with_argv(|&argv| {
                with_sink(form, &mut reply, |sink| {
                    execute(spec, &argv, &mut chains, &mut shards, now, sink)
                })
            });
            End {
                tokens: shards.slice.tokens,
                outcome,
                reply,
                has_shortage: shards.has_shortage,
            }
        };
        // SAFETY: the body borrows only the process. The coroutine's type has that lifetime, so it is dropped before.
        self.coroutine = Some(unsafe { Coroutine::with_stack_unchecked(stack, body) });
    }

    fn switch(
        &mut self,
        until_us: Option<u64>,
        shards: &mut HeldShards<'_, 'n>,
        reply: &mut Replies,
    ) -> Option<Outcome> {
        match self.coroutine.as_mut()?.resume(Slice {
            tokens: shards.tokens.take(),
            until_us,
        }) {
            CoroutineResult::Yield(tokens) => {
                *shards.tokens = tokens;
                None
            }
            CoroutineResult::Return(end) => {
                (*shards.tokens, *reply, self.coroutine) = (end.tokens, end.reply, None);
                shards.has_shortage |= end.has_shortage;
                Some(end.outcome)
            }
        }
    }
}

/// The shards, as the handler in a fiber sees them.
struct PausingShards<'y, 'n> {
    slice: Slice<'n>,
    yielder: &'y Yielder<Slice<'n>, Tokens<'n>>,
    process: &'n Process,
    placement: Placement<'n>,
    database: Database,
    has_shortage: bool,
    /// Its steps share one wait for a disk that hangs.
    lacks_room_since_ms: Option<u64>,
}

impl PausingShards<'_, '_> {
    fn awaits_flash(&mut self) -> bool {
        let budget = &self.process.budget;
        if self.process.flash.is_none() || budget.has_spare_memory() {
            return false;
        }
        for place in 0..self.count() {
            if let Some(cache) = self.engine(place) {
                cache.trim_segments();
            }
        }
        budget.awaits_flash(self)
    }
}

impl Held for PausingShards<'_, '_> {
    fn engine(&mut self, place: usize) -> Option<&mut Cache> {
        self.slice.tokens.engine(place)
    }
}

impl ShardSet for PausingShards<'_, '_> {
    fn pace(&self) -> Pace {
        Pace::InSteps(1 + self.process.host.brief_work_max() / STEP_DIVISOR)
    }

    fn pause(&mut self) -> Result<(), CommandError> {
        if self
            .slice
            .until_us
            .is_some_and(|us| self.process.host.clock_us() >= us)
        {
            self.slice = self.yielder.suspend(self.slice.tokens.take());
        }
        self.slice
            .until_us
            .map(drop)
            .ok_or(CommandError::Interrupted)
    }

    fn await_room(&mut self) -> Result<(), CommandError> {
        self.pause()?;
        while self.awaits_flash() {
            let now_ms = self.process.host.boot_ms();
            if now_ms >= *self.lacks_room_since_ms.get_or_insert(now_ms) + WAIT_MS_MAX {
                return Ok(());
            }
            // The time slice ends now.
            self.slice.until_us = Some(0);
            self.pause()?;
        }
        self.lacks_room_since_ms = None;
        Ok(())
    }

    fn budget(&self) -> Option<&Arc<Budget>> {
        Some(&self.process.budget)
    }

    fn note_shortage(&mut self) {
        self.has_shortage = true;
    }

    fn database(&self) -> Database {
        self.database
    }

    fn place<'k>(&self, key: &'k [u8]) -> (ShardIndex, Key<'k>) {
        let (shard, key) = self.placement.place(key);
        (shard, key.in_database(self.database))
    }

    fn homes(&self) -> &HomeTable {
        self.placement.homes
    }

    fn count(&self) -> usize {
        self.slice.tokens.shards_count()
    }

    fn at(&mut self, index: usize) -> &mut Shard {
        self.slice.tokens.shard(ShardIndex(
            u16::try_from(index).expect("at most 1,024 shards"),
        ))
    }
}
