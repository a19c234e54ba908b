//! Keeps the commands of a transaction, and executes them at EXEC.

use std::sync::Arc;

use fulmar_commands::Replay;
use fulmar_commands::server::ConnectionCommand;
use fulmar_commands::table::Scope;
use fulmar_commands::table::{CommandId, CommandSpec, Flags};
use fulmar_protocol::command::Argv;
use fulmar_protocol::{CommandError, ReplySink};
use fulmar_shard::Fetched;
use fulmar_shard::{Bug, Now, Outcome, ShardSet, UNASKED_BYTES_MAX, ValueSink};
use fulmar_shard::{Shard, StagedChain};

use super::admit::permit_queued;
use super::answer::answer_on_node;
use super::jobs::long_queue::LongQueue;
use super::jobs::news::News;
use super::{Client, Context, Request};
use crate::client::registry::Registration;
use crate::client::state::ClientState;
use crate::dispatch::fiber::Fiber;
use crate::dispatch::halt::Attempt;
use crate::dispatch::held_shards::HeldShards;
use crate::dispatch::long_commands::Rest;
use crate::dispatch::long_commands::Rights;
use crate::dispatch::prepare::Ready;
use crate::dispatch::{Dispatcher, RestOfQueue};
use crate::wire::form::{ReplyForm, with_sink};
use crate::wire::pending::Pending;

impl Client {
    #[cold]
    #[inline(never)]
    pub(super) fn queue(
        &mut self,
        request: &mut Request<'_, '_>,
        context: &mut Context<'_, '_>,
    ) -> Attempt {
        if request.spec.flags.contains(Flags::NO_MULTI) {
            return Err(
                CommandError::script("ERR Command not allowed inside a transaction").into(),
            );
        }
        if let (true, Some(nodes)) = (request.spec.is_on_data(), context.dispatcher.nodes()) {
            self.place_queued(request.spec, request.argv.args, nodes)?;
        }
        if self.arriving_bytes() > UNASKED_BYTES_MAX && !self.transaction.is_aborted() {
            self.make_room(request.argv.args.iter().map(|arg| arg.len()).sum(), context)?;
        }
        if !context.dispatcher.memory.can_keep_command() {
            return Err(CommandError::OutOfMemory.into());
        }
        let placement = context.dispatcher.placement();
        (self.transaction).queue(request.spec, &request.argv, request.chains, placement)?;
        context.dispatcher.cleanups.free(request.chains);
        with_sink(request.form, context.output.replies(), |sink| {
            sink.status("QUEUED");
        });
        Ok(())
    }

    pub(super) fn execute_queue(
        &mut self,
        _: Ready,
        form: ReplyForm,
        context: &mut Context<'_, '_>,
    ) -> Outcome {
        let (now, limited) = (context.dispatcher.now(), self.limited().cloned());
        let holds_writes = context.dispatcher.nodes().is_some() && self.may_queue_pause(context);
        if holds_writes {
            context.tokens.for_each(Shard::hold_writes);
        }
        let mut shards = context.dispatcher.shards(context.tokens, limited.as_ref());
        shards.select(self.state.database);
        shards.allows_stale = self.queue_mode().reads_replicas;
        shards.endpoint = self.endpoint();
        shards.is_plain = !self.mode().is_cluster_aware;
        let rights = match (self.origin.is_resp(), context.aside) {
            (true, None) => Rights::Unchecked,
            (true, Some(_)) => Rights::CheckedOnData,
            (false, _) => Rights::Checked,
        };
        // Another node's frames need the whole reply.
        let is_unframed = matches!(form, ReplyForm::Node { .. })
            && (self.transaction.has_script()
                || self.transaction.may_take_long()
                || context.dispatcher.disk.is_some());
        let mut replay = Replayer {
            state: &mut self.state,
            registration: &self.registration,
            news: &mut self.news,
            dispatcher: context.dispatcher,
            rights,
            counts_errors: matches!(form, ReplyForm::Resp(_)),
        };

        let start = context.output.writer().len();
        let outcome = with_sink(
            if is_unframed { form.unframed() } else { form },
            context.output.replies(),
            |sink| {
                self.transaction
                    .execute(&mut shards, now, &mut replay, sink)
            },
        );
        self.was_long = Some(shards.suspended.is_some() && self.origin.can_wait());
        if let Some(present) = shards.suspended.take() {
            let long_command = present.fiber().map(|fiber| (fiber.spec.id, now.time));
            let needs_client = self.origin.is_resp() && self.transaction.has_stateful_rest();
            if needs_client && context.aside.is_none() {
                self.begin(Box::new(LongQueue), ReplyForm::Silent);
            }
            let rest = RestOfQueue {
                needs_client,
                transaction: std::mem::take(&mut self.transaction),
                database: shards.database,
                state: (*self.state).clone(),
                registration: self.registration.clone(),
                rights,
            };
            let (needed, begun) = (
                rest.transaction.shards_needed(shards.count()),
                context.output.replies().split_off(start),
            );
            let client = shards.limited().cloned();
            let mut long =
                context.detach(present, &needed, self, (CommandId::EXEC, &[b"EXEC"], form));
            (long.reply, long.rest, long.client) = (begun, Some(Box::new(rest)), client);
            context.dispatcher.begin_long(long);
            let last = &mut context.dispatcher.long_commands.last_in_transaction;
            *last = long_command.or(*last);
        } else if is_unframed {
            let reply = form.frame(
                context.output.replies().split_off(start),
                &context.dispatcher.process().budget,
            );
            context.output.replies().append_all(reply);
        }
        if self.state.is_no_touch {
            context
                .tokens
                .for_each(|shard| shard.leave_untouched(false));
        }
        if holds_writes {
            context.tokens.for_each(|shard| shard.log_held_writes(now));
        }
        if self.origin.is_resp() {
            self.restrict(context.dispatcher);
            self.state.is_closing |= !self.renew(context.dispatcher);
        }
        outcome
    }

    /// Whether its queue is likely to give its shards back in the middle. The writes before that must not reach a replica alone.
    fn may_queue_pause(&self, context: &mut Context<'_, '_>) -> bool {
        let (dispatcher, queue) = (&*context.dispatcher, &self.transaction);
        if !queue.writes() || queue.has_whole_shards() || !queue.may_take_long() {
            return false;
        }
        let mut count_of = |key| {
            let (shard, key) = dispatcher.placement().place(key);
            Some(
                context
                    .tokens
                    .shard(shard)
                    .cache()
                    .peek(&key.in_database(self.state.database), dispatcher.now().time)?
                    .collection()?
                    .len(),
            )
        };
        // Any command can make a key large for a later one.
        let count: usize = queue
            .commands()
            .map(|(spec, args)| {
                args.len() + spec.keys_in(&args).filter_map(&mut count_of).sum::<usize>()
            })
            .sum();
        count > dispatcher.host().brief_work_max() / 8
    }
}

/// Executes the commands that are left of a queue behind a long one, up to the next.
pub(super) fn continue_queue<'n>(
    (rest, client): (&mut RestOfQueue, Option<&mut Client>),
    shards: &mut HeldShards<'_, 'n>,
    (now, form): (Now, ReplyForm),
    dispatcher: &mut Dispatcher<'n>,
    sink: &mut dyn ValueSink,
) {
    shards.select(rest.database);
    let mut news = Vec::new();
    let mut replay = Replayer {
        state: &mut rest.state,
        registration: &rest.registration,
        news: &mut news,
        dispatcher,
        rights: rest.rights,
        counts_errors: matches!(form, ReplyForm::Resp(_)),
    };
    rest.transaction.execute(shards, now, &mut replay, sink);
    rest.database = shards.database;
    if let Some(client) = client.filter(|_| rest.needs_client) {
        client.news.append(&mut news);
        client.adopt(&rest.state, dispatcher);
    }
}

/// What a queue needs of its client and the node.
struct Replayer<'a, 'n> {
    state: &'a mut ClientState,
    registration: &'a Registration,
    news: &'a mut Vec<News>,
    dispatcher: &'a mut Dispatcher<'n>,
    rights: Rights,
    /// Its reply goes straight to a client.
    counts_errors: bool,
}

impl<'n> Replay<HeldShards<'_, 'n>> for Replayer<'_, 'n> {
    fn permit(&mut self, spec: &CommandSpec, args: &[&[u8]]) -> Result<(), CommandError> {
        match self.rights {
            Rights::Checked => Ok(()),
            Rights::CheckedOnData if spec.is_on_data() => Ok(()),
            _ => permit_queued((spec, args), self.state, self.dispatcher),
        }
    }

    fn answer(
        &mut self,
        command: &ConnectionCommand<'_>,
        shards: &mut HeldShards<'_, 'n>,
        reply: &mut dyn ReplySink,
    ) -> Outcome {
        if *command == ConnectionCommand::Monitor {
            reply.error(&CommandError::script(
                "ERR MONITOR isn't allowed for DENY BLOCKING client",
            ));
            return Outcome::Failed;
        }
        // This command may turn it off.
        if self.state.is_no_touch {
            shards.tokens.for_each(|shard| shard.leave_untouched(false));
        }
        let user = Arc::clone(&self.state.user);
        let client = (&mut *self.state, self.registration, &mut *self.news);
        let outcome = answer_on_node(
            command,
            client,
            (self.dispatcher, Some(shards.tokens)),
            reply,
        );
        if matches!(command, ConnectionCommand::Acl(_))
            && let Some(renewed) = self
                .registration
                .renewed(&user, &self.dispatcher.process().access.users())
        {
            self.state.user = Arc::clone(renewed);
        }
        if self.rights != Rights::Checked && !Arc::ptr_eq(&user, &self.state.user) {
            shards.changed_client = Some(Box::new(self.state.clone()));
        }
        let is_noted = self.state.tracking.is_next_noted() && !Bug::IgnoresCachingInMulti.is_on();
        (self.dispatcher.process().tracking.executors)
            .set_keeps_values(self.dispatcher.core(), is_noted);
        outcome
    }

    fn execute_long(
        &mut self,
        command: (&'static CommandSpec, Argv<'_>, &mut [Option<StagedChain>]),
        may_suspend: bool,
        shards: &mut HeldShards<'_, 'n>,
        now: Now,
        reply: &mut dyn ValueSink,
    ) -> Outcome {
        if !may_suspend {
            return shards.execute_at_once(command, now, reply);
        }
        let (spec, argv, chains) = command;
        let args = Pending::new(&argv, chains.iter_mut().map(Option::take).collect());
        shards.suspended = Some(Rest::Handler(Fiber::new(spec, args, shards.database, now)));
        Outcome::Done
    }

    /// A script fetches its strings by itself.
    fn prepare(
        &mut self,
        spec: &CommandSpec,
        args: &[&[u8]],
        shards: &mut HeldShards<'_, '_>,
        now: Now,
    ) -> bool {
        if self.state.is_no_touch {
            shards
                .tokens
                .for_each(|shard| shard.leave_untouched(spec.id != CommandId::TOUCH));
        }
        self.dispatcher.process().budget.repay_bursts(shards);
        spec.scope == Scope::Script || shards.fetch_missing(spec, args, now.time) == Fetched::All
    }

    fn note_executed(&mut self, spec: &CommandSpec, args: &[&[u8]]) {
        (self.dispatcher.process().tracking).track_read(self.dispatcher.core(), spec, args);
    }

    fn count(&mut self, id: CommandId, outcome: Outcome, reply: &dyn ValueSink) {
        self.dispatcher.count(id, outcome);
        if outcome == Outcome::Failed && self.counts_errors {
            self.dispatcher.count_error(reply.written());
        }
    }
}
