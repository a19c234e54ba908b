//! Commands that have come back in a batch, behind one that is long or waits for a lock, the disk or a pause, or behind many long replies.
//!
//! In the batch they would all have waited, whoever sent them. Here this core executes them one by one, and each waits only for
//! those of its own client.

use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;

use fulmar_cluster::RangeSet;
use fulmar_protocol::CommandError;
use fulmar_shard::ShardIndex;

use super::fiber::Fiber;
use super::long_commands::Rest;
use super::receipts::DueReceipt;
use super::waits::Wake;
use super::{CommandOrigin, Dispatcher, HeldReply, LongCommand};
use crate::forward::forwards::{Destination, Target};
use crate::host::ConnectionId;
use crate::shards::contenders::Contender;
use crate::shards::message::{Attempt, BATCH_BYTES_MAX, Batch, Request};
use crate::shards::token::Tokens;
use crate::wire::form::ReplyForm;
use crate::wire::pending::Pending;
use crate::wire::replies::Replies;

#[derive(Default)]
pub(super) struct Returned {
    /// By connection, each in its order. Their number is bounded like that of its pending replies.
    commands: BTreeMap<ConnectionId, VecDeque<Command>>,
    /// Some core gets no batches.
    is_on: bool,
    /// Of the replies that have yet to be delivered.
    reply_bytes: usize,
    pub(super) need_turn: bool,
}

struct Command {
    request: Request,
    args: Pending,
    home: ShardIndex,
    contender: Contender,
    is_read_ahead: bool,
}

/// What has become of such a command.
pub(crate) enum Settled {
    Replied(HeldReply),
    /// Its keys have moved to another node.
    NotOwned(Request, Pending),
}

impl Command {
    fn destination(&self) -> Destination {
        Destination {
            connection: self.request.connection,
            target: Target::Reply(self.request.reply_id),
            form: self.request.form,
        }
    }

    fn ranges(&self) -> RangeSet {
        self.args.with_argv(|argv| {
            self.request
                .id
                .spec()
                .keys_in(argv.args)
                .map(fulmar_cluster::Range::of)
                .collect()
        })
    }
}

impl<'n> Dispatcher<'n> {
    pub(crate) fn keep_returned(&mut self, batch: &Batch) {
        let home = ShardIndex(u16::try_from(batch.home).expect("at most 1,024 shards"));
        for (request, args) in batch.copy_remaining() {
            self.returned
                .commands
                .entry(request.connection)
                .or_default()
                .push_back(Command {
                    contender: Contender::Returned(self.contenders.draw_ticket()),
                    is_read_ahead: self.disk.is_none(),
                    request,
                    args,
                    home,
                });
        }
        self.outboxes.close(batch.home);
        (self.returned.is_on, self.returned.need_turn) = (true, true);
    }

    #[inline]
    pub(crate) fn has_returned_batches(&self) -> bool {
        self.returned.is_on
    }

    /// Whether another node's link has such commands on these ranges.
    pub(crate) fn has_returned(
        &self,
        link: ConnectionId,
        ranges: impl FnOnce() -> RangeSet,
    ) -> bool {
        self.returned.commands.get(&link).is_some_and(|all| {
            let ranges = ranges();
            all.iter().any(|one| one.ranges().intersects(&ranges))
        })
    }

    /// Whether [`execute_returned`](Self::execute_returned) has stopped so that its replies can be delivered.
    pub(crate) fn has_paused_returned(&self) -> bool {
        self.returned.reply_bytes >= BATCH_BYTES_MAX
    }

    /// Executes those that need not wait. `may_reply` is asked for each, and may shrink the room for its reply.
    pub(crate) fn execute_returned(
        &mut self,
        mut may_reply: impl FnMut(ConnectionId, &mut ReplyForm) -> bool,
    ) -> Vec<Settled> {
        let (mut commands, mut settled) = (std::mem::take(&mut self.returned.commands), Vec::new());
        (self.returned.need_turn, self.returned.reply_bytes) = (false, 0);
        commands.retain(|_, queue| {
            let (mut index, mut waiting) = (0, RangeSet::EMPTY);
            while let Some(command) = queue.get_mut(index)
                && !self.has_paused_returned()
            {
                if (index == 0 || !waiting.intersects(&command.ranges()))
                    && !self.contenders.is_waiting(command.contender)
                    && may_reply(command.request.connection, &mut command.request.form)
                    && self.attempt_returned(command, &mut settled)
                {
                    self.contenders.leave(command.contender);
                    queue.remove(index);
                } else if matches!(command.request.form, ReplyForm::Node { .. }) {
                    // A link has the commands of many clients, which keep their order by range.
                    waiting.insert_all(&command.ranges());
                    index += 1;
                } else {
                    break;
                }
            }
            for command in queue.iter_mut().rev().take_while(|one| !one.is_read_ahead) {
                let (request, tokens) = (command.request, &mut self.tokens());
                command.args.with_argv(|argv| {
                    self.read_ahead(
                        (request.id.spec(), argv.args),
                        request.key(b"").database(),
                        tokens,
                    );
                });
                command.is_read_ahead = true;
            }
            !queue.is_empty()
        });
        self.returned.is_on = !self.outboxes.reopen(|home| {
            commands
                .values()
                .flatten()
                .any(|one| one.home.index() == home)
        });
        self.returned.commands = commands;
        self.returned.need_turn |= self.returned.is_on && self.has_paused_returned();
        self.wait(Wake::Keys, ConnectionId::NOBODY);
        settled
    }

    /// False if it has to wait.
    fn attempt_returned(&mut self, command: &mut Command, settled: &mut Vec<Settled>) -> bool {
        let (request, home) = (command.request, command.home);
        if self.is_any_paused(&[request]) {
            return false;
        }
        let (mut tokens, mut reply) = (self.tokens(), Replies::default());
        let attempt = if tokens.is_blocked(home) {
            self.refuse(
                Some(request.id),
                &CommandError::Busy,
                request.form,
                &mut reply,
            );
            Attempt::Done
        } else if !self.is_slice_over()
            && self
                .take_all(&home.into(), command.contender, &mut tokens)
                .is_ok()
        {
            command.args.with_argv(|argv| {
                self.execute_one(&request, argv.args, home, &mut tokens, &mut reply)
            })
        } else {
            self.returned.need_turn |= self.is_slice_over();
            return false;
        };
        self.returned.reply_bytes += reply.len();
        match attempt {
            Attempt::Done => settled.push(Settled::Replied(HeldReply {
                destination: command.destination(),
                reply,
                writes: tokens.take_large_writes(),
            })),
            Attempt::NotOwned => settled.push(Settled::NotOwned(
                request,
                std::mem::take(&mut command.args),
            )),
            Attempt::TakesLong => return self.begin_returned(command, tokens).is_ok(),
            Attempt::WaitsForLock => {
                self.contenders.park(
                    command.contender,
                    &home.into(),
                    !request.id.spec().has_one_key,
                );
                return false;
            }
            Attempt::Paused
            | Attempt::WaitsForKey
            | Attempt::WaitsForDisk
            | Attempt::WaitsForReader => {
                self.contenders.renew(&mut command.contender);
                return false;
            }
        }
        true
    }

    fn begin_returned(
        &mut self,
        command: &mut Command,
        mut tokens: Tokens<'n>,
    ) -> super::halt::Attempt {
        let (request, shards) = (command.request, tokens.held().collect());
        self.admit_long(command.contender, &shards, &mut tokens)?;
        let write_id = request.write_id.filter(|_| request.id.spec().is_write());
        let receipt = write_id
            .map(|id| {
                DueReceipt::begin(
                    id,
                    &[(request.id.spec(), &command.args.args())],
                    (&shards, &mut tokens),
                    self,
                )
            })
            .transpose()?;
        let fiber = Fiber::new(
            request.id.spec(),
            std::mem::take(&mut command.args),
            request.key(b"").database(),
            self.now(),
        );
        let origin = CommandOrigin {
            id: request.id,
            args: Rc::clone(&fiber.args),
            destination: command.destination(),
        };
        self.begin_long(LongCommand {
            receipt,
            ..LongCommand::new(Rest::Handler(fiber), tokens, origin, self)
        });
        Ok(())
    }
}
