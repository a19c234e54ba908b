//! A command on many keys, or a transaction, as commands on one key each. A *part* is those of one shard.
//!
//! ```text
//! first round:  each part leaves intents on its keys, and reads
//! the last one: commits, unless somebody has met an intent and aborted
//! second round: each part writes, unless somebody who has met an intent has done that for it
//! ```
//! The command takes effect at the moment of its commit. Nobody waits for it, and it holds one shard at a time.

use std::ops::Range;
use std::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed, Release, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex, OnceLock};

use fulmar_commands::execute;
use fulmar_commands::table::CommandSpec;
use fulmar_engine::{Database, Key, Time};
use fulmar_protocol::command::Argv;
use fulmar_shard::{
    Claim, IntentOwner, KeyList, Now, Outcome, Pace, Placement, Shard, ShardIndex, ShardMask,
    Single, Writes,
};
use smallvec::SmallVec;

use super::message::LargeWrites;
use crate::host::ConnectionId;
use crate::locks::lock;
use crate::wire::form::ReplyForm;
use crate::wire::replies::Replies;

/// A part gives up its reads when it has copied more.
const PART_BYTES_MAX: usize = 64 << 10;
/// Or when the split commands of its client's core have copied more. This is in a shard's fixed memory.
const CORE_BYTES_MAX: usize = 2 << 20;
/// A write is aborted if one of its keys expires this soon, since that could come between its commit and its parts.
const EXPIRY_MARGIN_MS: u64 = 100;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Decision {
    Open,
    Committed,
    Aborted,
    /// Aborted for a reason that another attempt would meet again.
    GivenUp,
}

pub(crate) struct Split {
    /// The core and the connection of its client.
    pub(crate) origin: (ShardIndex, ConnectionId),
    /// That of its whole reply.
    form: ReplyForm,
    /// Memory for its writes, where they could be refused.
    pub(crate) claim: Option<Claim>,
    pub(crate) is_write: bool,
    args: KeyList,
    commands: Vec<Command>,
    parts: Vec<Part>,
    decision: AtomicU8,
    /// The parts that have yet to end the present round.
    left_count: AtomicUsize,
    /// The replies of all split commands of its core.
    reply_bytes: Arc<AtomicUsize>,
    /// Its own share of them.
    own_reply_bytes: AtomicUsize,
    /// Its parts have seen one moment only if the last is before the first deadline.
    last_part_ms: AtomicU64,
    first_deadline_ms: AtomicU64,
    committed_at: OnceLock<Now>,
    /// The last cut of replication that began before its commit; 0 while that is being read.
    cut: AtomicU64,
    pub(crate) large_writes: Mutex<LargeWrites>,
    pub(crate) us: AtomicU64,
    is_over: AtomicBool,
}

struct Command {
    spec: &'static CommandSpec,
    args: Range<usize>,
    part: usize,
    range: u16,
    hash: u64,
}

struct Part {
    shard: ShardIndex,
    commands: SmallVec<usize, 4>,
    /// The replies, and where each ends.
    output: Mutex<(Replies, SmallVec<usize, 4>)>,
}

impl Split {
    /// One without commands yet, whose keys will be in exactly these shards.
    pub(crate) fn new(
        origin: (ShardIndex, ConnectionId),
        form: ReplyForm,
        shards: &ShardMask,
        reply_bytes: &Arc<AtomicUsize>,
    ) -> Self {
        let part = |shard| Part {
            shard,
            commands: SmallVec::new(),
            output: Mutex::default(),
        };
        Self {
            origin,
            form,
            claim: None,
            is_write: false,
            args: KeyList::default(),
            commands: Vec::new(),
            parts: shards.iter().map(part).collect(),
            decision: AtomicU8::new(Decision::Open as u8),
            left_count: AtomicUsize::new(0),
            reply_bytes: Arc::clone(reply_bytes),
            own_reply_bytes: AtomicUsize::new(0),
            last_part_ms: AtomicU64::new(0),
            first_deadline_ms: AtomicU64::new(u64::MAX),
            committed_at: OnceLock::new(),
            cut: AtomicU64::new(u64::MAX),
            large_writes: Mutex::default(),
            us: AtomicU64::new(0),

            is_over: AtomicBool::new(false),
        }
    }

    /// Adds a command with the arguments behind its name, of which the first is its key.
    pub(crate) fn push(
        &mut self,
        (spec, args): (&'static CommandSpec, &[&[u8]]),
        database: Database,
        placement: &Placement<'_>,
    ) {
        let (shard, key) = placement.place(args[0]);
        let (part, start) = (self.part_of(shard), self.args.count());
        args.iter().for_each(|arg| self.args.push(arg));
        self.is_write |= spec.is_write();
        self.parts[part].commands.push(self.commands.len());
        self.commands.push(Command {
            spec,
            args: start..self.args.count(),
            part,
            range: key.in_database(database).range(),
            hash: key.hash(),
        });
    }

    fn part_of(&self, shard: ShardIndex) -> usize {
        self.parts.partition_point(|part| part.shard < shard)
    }

    pub(crate) fn commands_count(&self) -> usize {
        self.commands.len()
    }

    /// The arguments of all commands, without their names.
    pub(crate) fn args(&self) -> impl Iterator<Item = &[u8]> {
        self.args.iter()
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        self.args.heap_bytes() + size_of_val(&*self.commands) + size_of_val(&*self.parts)
    }

    /// The commands of one part, with their keys.
    pub(crate) fn commands_of(
        &self,
        shard: ShardIndex,
    ) -> impl Iterator<Item = (&'static CommandSpec, SmallVec<&[u8], 6>, Key<'_>)> {
        self.parts[self.part_of(shard)]
            .commands
            .iter()
            .map(|&index| {
                let Command {
                    spec,
                    ref args,
                    range,
                    hash,
                    ..
                } = self.commands[index];
                let all = std::iter::once(spec.name.as_bytes())
                    .chain(args.clone().map(|number| self.args.get(number)));
                (
                    spec,
                    all.collect(),
                    Key::new(self.args.get(args.start), range, hash),
                )
            })
    }

    /// Executes a part that has been prepared. It stops at a read that fails or is too long, and gives up.
    pub(crate) fn execute(&self, shard: &mut Shard, placement: &Placement<'_>, now: Now) {
        let (replies, ends) = &mut *lock(&self.parts[self.part_of(shard.index())].output);
        for (spec, args, key) in self.commands_of(shard.index()) {
            let (argv, shards) = (
                Argv {
                    args: &args,
                    staged: &[],
                },
                &mut Single::new(shard, Some(&key), placement),
            );
            let outcome = execute(
                spec,
                &argv,
                &mut [],
                shards,
                now,
                &mut replies.sink(self.form.version()),
            );
            ends.push(replies.bytes.len());
            if !self.is_write && (outcome != Outcome::Done || replies.bytes.len() > PART_BYTES_MAX)
            {
                self.give_up();
                break;
            }
        }
        if !self.is_write {
            self.count_replies(replies);
        }
    }

    /// Only a client's own reply can have leases. Otherwise it gives up, and returns those of this part.
    pub(crate) fn take_unwanted(&self, shard: ShardIndex) -> Option<Replies> {
        let replies = &mut lock(&self.parts[self.part_of(shard)].output).0;
        (!matches!(self.form, ReplyForm::Resp(_)) && replies.has_leases()).then(|| {
            self.give_up();
            std::mem::take(replies)
        })
    }

    fn count_replies(&self, replies: &mut Replies) {
        let bytes = replies.bytes.capacity();
        if self.reply_bytes.fetch_add(bytes, Relaxed) + bytes <= CORE_BYTES_MAX {
            self.own_reply_bytes.fetch_add(bytes, Relaxed);
        } else {
            self.give_up();
            replies.bytes = Vec::new();
            self.reply_bytes.fetch_sub(bytes, Relaxed);
        }
    }

    /// A part has found keys that last from `now` until `deadline`.
    pub(crate) fn note_times(&self, now: Time, deadline: Time) {
        let margin_ms = if self.is_write { EXPIRY_MARGIN_MS } else { 0 };
        self.last_part_ms.fetch_max(now.0 + margin_ms, Relaxed);
        self.first_deadline_ms.fetch_min(deadline.0, Relaxed);
    }

    // --- rounds ---

    /// Returns the shards of its parts.
    pub(crate) fn begin_round(&self) -> impl Iterator<Item = ShardIndex> {
        self.left_count.store(self.parts.len(), Relaxed);
        self.parts.iter().map(|part| part.shard)
    }

    /// True for the last part of a round.
    pub(crate) fn end_part(&self) -> bool {
        self.left_count.fetch_sub(1, AcqRel) == 1
    }

    /// Commits if it still can. True if another round must follow.
    pub(crate) fn end_round(&self, now: Now, present_cut: impl FnOnce() -> u64) -> bool {
        if self.is_write && self.committed_at.set(now).is_ok() {
            self.cut.store(0, SeqCst);
            self.cut.store(present_cut(), SeqCst);
        }
        let is_of_one_moment =
            self.last_part_ms.load(Relaxed) < self.first_deadline_ms.load(Relaxed);
        let decision = match (is_of_one_moment, self.is_write) {
            (true, _) => Decision::Committed,
            (false, true) => Decision::GivenUp,
            (false, false) => Decision::Aborted,
        };
        let goes_on = self.decide(decision) && is_of_one_moment && self.is_write;
        self.is_over.store(!goes_on, Release);
        goes_on
    }

    pub(crate) fn give_up(&self) {
        self.decide(Decision::GivenUp);
    }

    fn decide(&self, decision: Decision) -> bool {
        self.decision
            .compare_exchange(Decision::Open as u8, decision as u8, AcqRel, Acquire)
            .is_ok()
    }

    pub(crate) fn decision(&self) -> Decision {
        [
            Decision::Open,
            Decision::Committed,
            Decision::Aborted,
            Decision::GivenUp,
        ][usize::from(self.decision.load(Acquire))]
    }

    pub(crate) fn is_over(&self) -> bool {
        self.is_over.load(Acquire)
    }

    // --- the result ---

    /// Visits the commands in their order, each with the place of its reply among those of its part. All must be executed.
    pub(crate) fn for_each_reply(
        &self,
        mut visit: impl FnMut(&CommandSpec, &mut Replies, Range<usize>),
    ) {
        let mut outputs = Vec::from_iter(self.parts.iter().map(|part| (lock(&part.output), 0, 0)));
        for command in &self.commands {
            let (output, count, start) = &mut outputs[command.part];
            let end = output.1[std::mem::replace(count, *count + 1)];
            visit(
                command.spec,
                &mut output.0,
                std::mem::replace(start, end)..end,
            );
        }
    }

    /// What is left of the parts' replies, which may have leases.
    pub(crate) fn take_replies(&self) -> impl Iterator<Item = Replies> {
        self.parts
            .iter()
            .map(|part| std::mem::take(&mut lock(&part.output).0))
    }
}

impl Drop for Split {
    fn drop(&mut self) {
        self.reply_bytes
            .fetch_sub(*self.own_reply_bytes.get_mut(), Relaxed);
    }
}

impl IntentOwner for Split {
    fn abort(&self) {
        self.decide(Decision::Aborted);
    }

    fn is_before(&self, cut: u64) -> bool {
        self.cut.load(SeqCst) < cut
    }

    fn finish(&self, shard: &mut Shard, placement: &Placement<'_>) {
        if self.is_write
            && self.decision() == Decision::Committed
            && let Some(&now) = self.committed_at.get()
            && lock(&self.parts[self.part_of(shard.index())].output)
                .1
                .is_empty()
        {
            let budget = self.claim.as_ref().and_then(|_| shard.budget.clone());
            let _reserve = budget.map(|budget| budget.claim(Writes::Admitted, shard));
            shard.begin_command(now);
            // It can't start again as a long command.
            let pace = std::mem::replace(&mut shard.pace, Pace::AtOnce);
            self.execute(shard, placement, now);
            shard.pace = pace;
            if let Some(end) = shard.take_large_write() {
                lock(&self.large_writes).push((shard.index(), end));
            }
        }
    }
}
