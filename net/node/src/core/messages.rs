//! Work for other cores: batches of commands, and doorbells.

use super::Core;
use crate::dispatch::HeldReply;
use crate::dispatch::returned::Settled;
use crate::dispatch::waits::Wake;
use crate::forward::forwards::{Destination, Target};
use crate::host::{Backend, ConnectionId};
use crate::request::try_again;
use crate::shards::message::Request;
use crate::shards::message::{Answer, Batch, Message, REPLY_BYTES_MAX};
use crate::wire::replies::Replies;
use crate::wire::segment::Segment;

/// The most batches of other cores that are executed at a time.
const BATCHES_AT_A_TIME: usize = 16;
/// How often a connection that waits for such a batch continues within one turn.
const BATCH_ROUNDS_PER_TURN: usize = 16;

impl<B: Backend> Core<'_, B> {
    /// Called in the middle of a turn, so that cores don't wait for each other's turns to end.
    pub(super) fn serve_other_cores(&mut self) {
        self.check_signal();
        if self.handle.has_messages() {
            self.handle_messages();
        }
        if self.dispatcher.has_many_batched() {
            self.execute_batched();
            self.dispatcher.flush(&mut self.doorbells);
        }
    }

    /// Executes batches for other cores' shards whose tokens are free. Connections that waited for them
    /// continue.
    pub(super) fn execute_batched(&mut self) {
        for _ in 0..BATCH_ROUNDS_PER_TURN {
            let (ready_count, shards) = (self.ready.len(), &mut (0..self.process.config.shards));
            while let Some(batch) = self.dispatcher.execute_batched(shards) {
                self.handle_replies(batch);
            }
            if self.ready.len() == ready_count {
                return;
            }
            for id in self.ready.split_off(ready_count) {
                self.serve_again(id);
            }
        }
    }

    pub(super) fn handle_messages(&mut self) {
        while let Some(mut message) = self.handle.receive() {
            let (Message::Requests(batch) | Message::Replies(batch)) = &mut message;
            batch.prefetch();
            match message {
                Message::Requests(batch) => self.backlog.push_back(batch),
                Message::Replies(batch) => self.handle_replies(batch),
            }
        }
        if !self.backlog.is_empty() {
            (self.dispatcher).execute_batches(
                &mut self.backlog,
                BATCHES_AT_A_TIME,
                &mut self.doorbells,
            );
        }
    }

    #[cold]
    pub(super) fn execute_returned(&mut self) {
        self.execute_some_returned();
        // By the next turn the first connections would have new commands, and the last ones could starve.
        while self.dispatcher.has_paused_returned() && !self.dispatcher.memory.must_shed {
            self.dispatcher.memory.prepare_writes();
            self.execute_some_returned();
        }
    }

    fn execute_some_returned(&mut self) {
        self.dispatcher.begin_slice();
        let may_reply = |id, form: &mut _| {
            let link = self.connections.get_mut(id);
            link.is_none_or(|link| link.may_reply(form, self.process))
        };
        for settled in self.dispatcher.execute_returned(may_reply) {
            match settled {
                Settled::Replied(held) if held.writes.is_empty() => {
                    self.fill_returned(held.destination, held.reply);
                }
                Settled::Replied(held) => self.dispatcher.held_replies.push(held),
                Settled::NotOwned(request, args) => self.follow_keys(&request, &args.args()),
            }
        }
    }

    /// Copies the reply, as from a batch, so that it can be [sent early](Self::send_early).
    fn fill_returned(&mut self, destination: Destination, reply: Replies) {
        match (
            self.connections.get_mut(destination.connection),
            destination.target,
        ) {
            (Some(connection), Target::Reply(id)) if reply.bytes.len() <= REPLY_BYTES_MAX => {
                let progress = connection.fill_by_copy(id, reply, &mut self.dispatcher);
                self.follow(destination.connection, progress);
            }
            _ => self.fill_late(destination, reply),
        }
    }

    /// Keeps a command whose keys have moved while it was in a batch.
    fn follow_keys(&mut self, request: &Request, args: &[&[u8]]) {
        if let Some(connection) = self.connections.get_mut(request.connection) {
            connection.output.mark_delayed(request.reply_id);
            connection.tie_to_core();
            try_again(
                request,
                args,
                connection.redirection(),
                &mut self.dispatcher,
            );
        }
    }

    fn handle_replies(&mut self, mut batch: Box<Batch>) {
        let mut filled = Vec::with_capacity(batch.len());
        if batch.is_returned {
            self.dispatcher.keep_returned(&batch);
            for request in batch.remaining() {
                if let Some(connection) = self.connections.get_mut(request.connection) {
                    connection.output.mark_delayed(request.reply_id);
                    connection.output.lend(&mut self.pool);
                    filled.push(request.connection);
                }
            }
        }
        let large_writes = std::mem::take(&mut batch.large_writes);
        batch.drain_replies(|request, answer| {
            let id = request.connection;
            let (reply, values) = match answer {
                Answer::Reply(reply, values) => (reply, values),
                Answer::NotExecuted(args) => return self.follow_keys(request, args),
            };
            if let Some((_, writes)) = large_writes
                .iter()
                .find(|(of, _)| *of == (id, request.reply_id))
            {
                let (target, form) = (Target::Reply(request.reply_id), request.form);
                let mut held = HeldReply {
                    destination: Destination {
                        connection: id,
                        target,
                        form,
                    },
                    reply: Replies::default(),
                    writes: writes.clone(),
                };
                held.reply.append(reply, values);
                // It is executed, so the commands behind it need not wait.
                if let Some(connection) = self.connections.get_mut(id) {
                    connection.output.mark_delayed(request.reply_id);
                    connection.output.lend(&mut self.pool);
                    filled.push(id);
                }
                return self.dispatcher.held_replies.push(held);
            }
            let unwanted = match self.connections.get_mut(id) {
                Some(connection) => {
                    if filled.last() != Some(&id) {
                        filled.push(id);
                        connection.output.lend(&mut self.pool);
                    }
                    connection.output.fill(request.reply_id, reply, values)
                }
                None => Err(values),
            };
            if let Err(values) = unwanted {
                let leases = values.into_iter().filter_map(Segment::into_lease);
                self.dispatcher.cleanups.release(leases);
            }
        });
        self.dispatcher.take_back(batch);
        if self.dispatcher.waits.due(Wake::Batch).is_some() {
            self.wake(Wake::Batch);
        }
        filled.into_iter().for_each(|id| self.follow_replies(id));
    }

    /// Does what a connection needs after some of its pending replies were filled in.
    pub(super) fn follow_replies(&mut self, id: ConnectionId) {
        if let Some(connection) = self.connections.get_mut(id) {
            connection.output.give_back_unused(&mut self.pool);
            let progress = connection.resume_after_filling(&mut self.dispatcher);
            self.follow(id, progress);
        }
    }

    pub(super) fn ring_doorbells(&mut self) {
        for core in self.doorbells.drain(..) {
            if let Some(fd) = self.process.thread(core as usize).doorbell() {
                self.handle.counters.doorbells.add(1);
                self.network.ring_doorbell(fd, core);
            }
        }
    }

    /// The other core's completion queue was full, or it has stopped.
    pub(super) fn ring_again(&mut self, core: usize) {
        if self.process.thread(core).doorbell().is_some() {
            self.doorbells
                .push(u32::try_from(core).expect("at most 1,024 cores"));
        }
    }
}
