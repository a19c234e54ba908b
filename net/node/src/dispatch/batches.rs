//! Commands for the shards of other cores.
//!
//! They are collected in batches while a core serves its connections, and executed at the end of its turn: by
//! this core if it can take the shard's token, otherwise by the shard's own core. So the memory of a shard
//! moves to another core's cache once for many commands, and their waits for memory overlap.

use std::collections::VecDeque;

use fulmar_cluster::{Range, ShardIndex};
use fulmar_commands::execute;
use fulmar_engine::Key;
use fulmar_protocol::CommandError;
use fulmar_protocol::command::Argv;
use fulmar_protocol::node::{Encoder as NodeEncoder, ForwardStatus, Status};
use fulmar_shard::{Outcome, PREFETCH_KEYS_MAX, Shard, Single};

use super::halt::{Event, Halt};
use super::waits::Wake;
use super::{BLOCKED_BYTES_MAX, Call, Dispatcher, PENDING_REPLIES_MAX, Sender};
use crate::cluster::serving::Serving;
use crate::config::Dispatch;
use crate::flash::Waiting;
use crate::host::ConnectionId;
use crate::process::Process;
use crate::shards::message::{Attempt, BATCHES_IN_FLIGHT_MAX, Batch, Message, Request};
use crate::shards::token::Tokens;
use crate::wire::form::ReplyForm;
use crate::wire::output::{OUTPUT_BYTES_MAX, Output};
use crate::wire::replies::Replies;

/// With this many commands in batches, they are executed before the end of the turn.
const BATCHED_MAX: usize = 128;
/// What a core keeps of used batches, however many cores there are.
const SPARE_BYTES_MAX: usize = 1 << 20;

/// Batches that are neither executed nor sent yet.
pub(super) struct Outboxes {
    by_core: Vec<Outbox>,
    /// The number of commands in them.
    batched: usize,
    #[expect(
        clippy::vec_box,
        reason = "they travel in boxes, which keeps the inboxes small"
    )]
    spare: Vec<Box<Batch>>,
    spare_bytes: usize,
}

/// The batch for one core, and how many more can be sent to it.
struct Outbox {
    batch: Option<Box<Batch>>,
    credits: usize,
    /// That core has returned a batch, so it gets none until all those commands are executed.
    is_closed: bool,
    /// The series of the batches for that core, and the last series from it that this core has returned.
    series: u64,
    returned_series: u64,
}

impl Outboxes {
    pub(super) fn new(cores_count: usize) -> Self {
        let outbox = || Outbox {
            batch: None,
            credits: BATCHES_IN_FLIGHT_MAX,
            is_closed: false,
            series: 1,
            returned_series: 0,
        };
        Self {
            by_core: (0..cores_count).map(|_| outbox()).collect(),
            batched: 0,
            spare: Vec::new(),
            spare_bytes: 0,
        }
    }

    /// Whether commands for this shard wait for the end of the turn.
    #[inline]
    pub(super) fn is_collecting(&self, shard: ShardIndex) -> bool {
        self.by_core[shard.index()].batch.is_some()
    }

    pub(super) fn close(&mut self, home: usize) {
        self.by_core[home].is_closed = true;
    }

    /// Opens those whose batches are all back, unless `has_returned` says that their commands still wait. True if all are open.
    pub(super) fn reopen(&mut self, has_returned: impl Fn(usize) -> bool) -> bool {
        for (home, outbox) in self.by_core.iter_mut().enumerate() {
            if outbox.is_closed && outbox.credits == BATCHES_IN_FLIGHT_MAX && !has_returned(home) {
                (outbox.is_closed, outbox.series) = (false, outbox.series + 1);
            }
        }
        !self.by_core.iter().any(|outbox| outbox.is_closed)
    }
}

impl<'n> Dispatcher<'n> {
    /// Sends the batches for which there are credits. Adds the cores that must be woken to `doorbells`.
    pub(crate) fn flush(&mut self, doorbells: &mut Vec<u32>) {
        if self.outboxes.batched == 0 {
            return;
        }
        for (index, outbox) in self.outboxes.by_core.iter_mut().enumerate() {
            if outbox.credits == 0 || outbox.is_closed {
                self.returned.need_turn |=
                    outbox.credits == BATCHES_IN_FLIGHT_MAX && outbox.batch.is_some();
                continue;
            }
            if let Some(mut batch) = outbox.batch.take() {
                (batch.waits_for_key, batch.series) = (false, outbox.series);
                outbox.credits -= 1;
                self.outboxes.batched -= batch.remaining().len();
                let counters = &self.process.cores[self.own.index()].counters;
                counters.messages.add(1);
                counters.commands_by_message.add(batch.len() as u64);
                send(self.process, index, Message::Requests(batch), doorbells);
            }
        }
    }

    /// Whether commands of this core are on their way to a shard, or have come back from it.
    pub(crate) fn has_batches_for(&self, shard: ShardIndex) -> bool {
        let outbox = &self.outboxes.by_core[shard.index()];
        outbox.batch.is_some() || outbox.credits < BATCHES_IN_FLIGHT_MAX || outbox.is_closed
    }

    /// Whether the batches have so many commands that they should be executed before the end of the turn.
    #[inline]
    pub(crate) fn has_many_batched(&self) -> bool {
        self.outboxes.batched >= BATCHED_MAX
    }

    /// Executes the batch for the next of these shards, if there is one that its own core does not use now.
    pub(crate) fn execute_batched(
        &mut self,
        shards: &mut std::ops::Range<u16>,
    ) -> Option<Box<Batch>> {
        if self.outboxes.batched == 0 {
            return None;
        }
        for shard in shards.map(ShardIndex) {
            let outbox = &mut self.outboxes.by_core[shard.index()];
            // It must not overtake a batch that was sent before.
            let may_borrow = outbox.batch.is_some()
                && outbox.credits == BATCHES_IN_FLIGHT_MAX
                && (outbox.is_closed
                    || self.process.config.dispatch == Dispatch::Borrow
                        && self.process.cores[shard.index()].is_in_kernel());
            let Some(mut batch) = outbox.batch.take_if(|_| may_borrow) else {
                continue;
            };
            batch.is_returned = outbox.is_closed;
            let count = batch.remaining().len();
            let mut tokens = self.tokens();
            while !batch.is_returned
                && tokens.try_take(shard)
                && self.execute_some(&mut batch, &mut tokens)
            {
                tokens.release_all();
                if batch.remaining().is_empty() {
                    break;
                }
            }
            let executed = count - batch.remaining().len();
            self.outboxes.batched -= executed;
            self.counters().borrows.add(executed as u64);
            if batch.remaining().is_empty() || batch.is_returned {
                self.outboxes.batched -= batch.remaining().len();
                self.outboxes.by_core[shard.index()].credits -= 1;
                return Some(batch);
            }
            self.counters().borrows_failed.add(1);
            self.outboxes.by_core[shard.index()].batch = Some(batch);
        }
        None
    }

    /// Adds a command to the batch for another core's shard.
    #[inline(never)]
    pub(super) fn add_to_batch(
        &mut self,
        &call: &Call<'_>,
        (shard, key): (ShardIndex, &Key<'_>),
        connection: ConnectionId,
        output: &mut Output,
    ) -> Result<(), Event> {
        if output.pending_count() >= PENDING_REPLIES_MAX
            || output.blocked_bytes() >= BLOCKED_BYTES_MAX
        {
            return Err(Event::Reply);
        }
        debug_assert_ne!(shard, self.own, "a core sends itself no batch");
        let core = self.own.index();
        let outbox = &mut self.outboxes.by_core[shard.index()];
        let batch = outbox.batch.get_or_insert_with(|| {
            let spare = self
                .outboxes
                .spare
                .pop()
                .inspect(|batch| self.outboxes.spare_bytes -= batch.heap_bytes());
            spare.unwrap_or_else(|| Box::new(Batch::new(core)))
        });
        batch.home = shard.index();
        if batch.is_full() {
            let is_stuck =
                outbox.credits == 0 || outbox.is_closed && outbox.credits < BATCHES_IN_FLIGHT_MAX;
            return Err(if is_stuck { Event::Batch } else { Event::Turn });
        }
        let request = Request {
            id: call.spec.id,
            connection,
            reply_id: output.reserve(),
            form: *call.form,
            access: call.access(),
            write_id: call.write_id(),
            range: key.range(),
            hash: key.hash(),
            args_count: u32::try_from(call.argv.args.len()).expect("at most a million"),
        };
        batch.push(request, call.argv.args);
        self.outboxes.batched += 1;
        Ok(())
    }

    /// Executes at most `count` batches of other cores on this core's shard, and sends them back. If one has
    /// to wait, it stays in `backlog` with all later ones of its sender.
    pub(crate) fn execute_batches(
        &mut self,
        backlog: &mut VecDeque<Box<Batch>>,
        count: usize,
        doorbells: &mut Vec<u32>,
    ) {
        let mut waiting: Vec<usize> = Vec::new();
        let mut place = 0;
        for _ in 0..count {
            while backlog
                .get(place)
                .is_some_and(|batch| waiting.contains(&batch.sender))
            {
                place += 1;
            }
            let mut tokens = self.tokens();
            let Some(batch) = backlog.get_mut(place) else {
                return;
            };
            debug_assert_eq!(
                batch.home,
                self.own.index(),
                "a batch goes to its shard's core"
            );
            if !self.take_for_chore(self.own, &mut tokens) {
                if !tokens.is_blocked(self.own) {
                    return;
                }
                batch.execute(usize::MAX, |request, _, replies| {
                    self.refuse(Some(request.id), &CommandError::Busy, request.form, replies);
                    Attempt::Done
                });
            }
            batch.is_returned = batch.series == self.outboxes.by_core[batch.sender].returned_series;
            let mut goes_on = !batch.is_returned;
            while goes_on && !batch.remaining().is_empty() {
                goes_on = self.execute_some(batch, &mut tokens);
            }
            if batch.is_returned {
                self.outboxes.by_core[batch.sender].returned_series = batch.series;
            } else if !goes_on {
                waiting.push(batch.sender);
                continue;
            }
            drop(tokens);
            let batch = backlog.remove(place).expect("it was executed");
            let sender = batch.sender;
            send(self.process, sender, Message::Replies(batch), doorbells);
        }
    }

    /// Executes the next commands of a batch on its shard, whose token must be held. False if one has to
    /// wait.
    fn execute_some(&mut self, batch: &mut Batch, tokens: &mut Tokens<'n>) -> bool {
        if self.is_slice_over() {
            return false;
        }
        if !batch.has_room_for_replies() || self.is_any_paused(batch.remaining()) {
            batch.is_returned = true;
            return false;
        }
        if self.postpones(batch) {
            self.wait_for_replicas(ConnectionId::NOBODY);
            return false;
        }
        // The batch may have been sent after this turn began. With the older time a relative TTL would end
        // early.
        if batch.remaining().len() == batch.len() {
            self.clock.read();
        }
        self.process.budget.settle(&mut ());
        self.memory.is_full = self.process.budget.is_full();
        let home = ShardIndex(u16::try_from(batch.home).expect("at most 1,024 shards"));
        let count_max = batch.count_before_run().min(PREFETCH_KEYS_MAX);
        if count_max == 0 {
            self.execute_run(batch, home, tokens);
            return true;
        }
        let next = batch.remaining().iter().take(count_max);
        if next.len() > 1 {
            let mut keys = [Key::new(b"", 0, 0); PREFETCH_KEYS_MAX];
            let count = next.len();
            for (key, request) in keys.iter_mut().zip(next) {
                *key = request.key(b"");
            }
            tokens.shard(home).prefetch(keys[..count].iter());
        }
        let mut large_writes = Vec::new();
        let goes_on = batch.execute(count_max, |request, args, replies| {
            if self.is_slice_over() {
                return Attempt::Paused;
            }
            // Only the link's core knows whether the other node takes its replies.
            if replies.len() >= OUTPUT_BYTES_MAX && request.form.has_revocable_room() {
                return Attempt::WaitsForReader;
            }
            let attempt = self.execute_one(request, args, home, tokens, replies);
            if self.nodes.is_some()
                && let Some(end) = tokens.shard(home).take_large_write()
            {
                large_writes.push(((request.connection, request.reply_id), vec![(home, end)]));
            }
            attempt
        });
        self.assign_reads(Waiting::Core(batch.sender));
        batch.large_writes.append(&mut large_writes);
        batch.is_slow |= self.detect_slow_client() || self.is_slice_over();
        goes_on
    }

    /// Executes the next increments of a batch as one command, if nothing is in their way.
    #[inline(never)]
    fn execute_run(&mut self, batch: &mut Batch, home: ShardIndex, tokens: &mut Tokens<'n>) {
        let done = batch.execute_run(|first, (spec, args)| {
            (!self.memory.is_full).then_some(())?;
            let (key, mut reply) = (&first.key(args[1]), Replies::default());
            let (_, shard) = self
                .prepare_on_one((spec, args), || first.access, (home, key), tokens)
                .ok()?;
            let shards = &mut Single::new(shard, Some(key), &self.placement);
            let outcome = execute(
                spec,
                &Argv { args, staged: &[] },
                &mut [],
                shards,
                self.now(),
                &mut reply.sink(first.form.version()),
            );
            (outcome == Outcome::Done).then_some(reply.bytes)
        });
        let done = done.unwrap_or_default();
        done.iter()
            .for_each(|request| self.count(request.id, Outcome::Done));
        self.counters().combined_in_batches.add(done.len() as u64);
    }

    /// Whether a CLIENT PAUSE holds up one of these commands. It may have begun after their clients were admitted.
    #[inline]
    pub(super) fn is_any_paused(&self, requests: &[Request]) -> bool {
        let pause = self.process.clients.paused(self.now());
        pause.is_some_and(|(_, only_writes)| {
            requests.iter().any(|one| {
                !matches!(one.form, ReplyForm::Node { .. })
                    && (!only_writes || one.id.spec().is_write())
            })
        })
    }

    /// Whether a batch waits for replication. Its writes have passed the gate, but that may be long ago.
    fn postpones(&self, batch: &Batch) -> bool {
        let gate = &self.process.cores[batch.home].gate;
        let is_held_back = |next: &Request| {
            let range = Range::from_index(next.key(b"").plain_range());
            next.id.spec().is_write() && gate.holds_back(range)
        };
        batch.is_slow && (self.is_resting() || batch.remaining().first().is_some_and(is_held_back))
    }

    /// Whether some sender's first batch can go on.
    #[inline]
    pub(crate) fn can_execute(&self, backlog: &VecDeque<Box<Batch>>) -> bool {
        let waits = |sender| {
            backlog.iter().any(|batch| {
                batch.sender == sender && (batch.waits_for_key || self.postpones(batch))
            })
        };
        backlog.iter().any(|batch| !waits(batch.sender))
    }

    #[inline(always)]
    pub(super) fn execute_one(
        &mut self,
        request: &Request,
        args: &[&[u8]],
        home: ShardIndex,
        tokens: &mut Tokens<'n>,
        replies: &mut Replies,
    ) -> Attempt {
        let spec = request.id.spec();
        let call = Call {
            spec,
            argv: &Argv { args, staged: &[] },
            form: &request.form,
            sender: Sender::OtherCore(request),
        };
        let first = match spec.has_one_key {
            true => args[1],
            false => spec.keys_in(args).next().unwrap_or_default(),
        };
        match self.execute_on_one(call, (home, &request.key(first)), tokens, replies) {
            Ok(()) => Attempt::Done,
            Err(halt) => self.handle_halt(halt, (request, args), tokens.shard(home), replies),
        }
    }

    #[cold]
    fn handle_halt(
        &mut self,
        halt: Halt,
        (request, args): (&Request, &[&[u8]]),
        shard: &Shard,
        replies: &mut Replies,
    ) -> Attempt {
        let (spec, access, form) = (request.id.spec(), request.access, request.form);
        match halt {
            Halt::Wait(Event::Key) => {
                self.wait(Wake::Keys, ConnectionId::NOBODY);
                return Attempt::WaitsForKey;
            }
            Halt::Wait(Event::Lock) => return Attempt::WaitsForLock,
            Halt::Wait(Event::Disk | Event::Holders) => return Attempt::WaitsForDisk,
            Halt::Refuse(error @ CommandError::OutOfMemory) => {
                self.refuse(Some(spec.id), &error, form, replies);
                return Attempt::Done;
            }
            Halt::Wait(Event::Fiber) => return Attempt::TakesLong,
            _ => {}
        }
        if (spec.keys_in(args)).any(|key| shard.is_paused(Range::of(key), access)) {
            let error = match (self.nodes().map(|nodes| nodes.shared().serving()), halt) {
                (Some(Serving::Reads), _) => CommandError::ClusterDownReadsOnly,
                (_, Halt::Refuse(error)) => error,
                _ => {
                    self.wait(Wake::Keys, ConnectionId::NOBODY);
                    return Attempt::WaitsForKey;
                }
            };
            self.refuse(Some(spec.id), &error, form, replies);
            return Attempt::Done;
        }
        // Its keys have moved to another node meanwhile.
        let ReplyForm::Node { request, .. } = form else {
            return Attempt::NotOwned;
        };
        NodeEncoder::new(&mut replies.bytes).status(&Status {
            request,
            status: ForwardStatus::TryAgain,
            epoch: self.epoch().0,
        });
        Attempt::Done
    }

    /// Takes a batch back after its replies have been read.
    pub(crate) fn take_back(&mut self, batch: Box<Batch>) {
        debug_assert_eq!(
            batch.sender,
            self.own.index(),
            "a batch returns to its sender"
        );
        debug_assert!(
            self.outboxes.by_core[batch.home].credits < BATCHES_IN_FLIGHT_MAX,
            "it has taken a credit"
        );
        self.outboxes.by_core[batch.home].credits += 1;
        if self.outboxes.spare_bytes < SPARE_BYTES_MAX {
            self.outboxes.spare_bytes += batch.heap_bytes();
            self.outboxes.spare.push(batch);
        }
    }
}

fn send(process: &Process, core: usize, message: Message, doorbells: &mut Vec<u32>) {
    if process.cores[core].send(message) {
        doorbells.push(u32::try_from(core).expect("at most 1,024 cores"));
    }
}
