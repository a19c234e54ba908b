//! Commands that need the connection's state, so that no other core can execute them: those on the connection
//! itself, and those on data with streamed values, tracking or NO-TOUCH.

use fulmar_cluster::{Range, SLOTS_PER_RANGE};
use fulmar_commands::server::{ClientCommand, ClusterCommand, ConnectionCommand};
use fulmar_commands::table::{CommandId, CommandSpec};
use fulmar_commands::{Route, execute};
use fulmar_protocol::command::CommandError;
use fulmar_protocol::command::number::parse_i64;
use fulmar_shard::{ShardMask, ShardSet, StagedChain};

use super::RespSession;
use crate::host::Bug;
use crate::request::{Call, Command, Context, refusal, take_for_queue, take_shards};
use crate::shards::dispatch::Outcome;
use crate::shards::message::ReplyForm;
use crate::shards::token::Tokens;

impl RespSession {
    /// Takes the shards of such a command, and executes it.
    pub(super) fn run_stateful(
        &mut self,
        spec: &'static CommandSpec,
        (command, argv): (&Command<'_>, &fulmar_protocol::command::Argv<'_>),
        route: &Route<'_>,
        chains: &mut Vec<Option<StagedChain>>,
        context: &mut Context<'_, '_>,
    ) -> Outcome {
        let args = argv.args;
        let shards_count = context.tokens.shards_count();
        let is_exec = spec.id == CommandId::EXEC;
        let mut mask = match route {
            Route::Connection if is_exec => self.transaction.shards_needed(shards_count),
            Route::Connection => shards_for_connection(command, context),
            route => route.shards(shards_count),
        };
        let staged = chains.iter().flatten();
        staged.for_each(|staged| mask.insert(staged.shard));
        // A message may announce the writes before it, so it must not overtake them.
        let may_publish =
            is_exec || spec.is_publish() && !context.dispatcher.has_bug(Bug::PublishOvertakes);
        if context.output.pending_count() > 0 && (may_publish || !mask.is_empty()) {
            return Outcome::Wait;
        }
        if !mask.is_empty() {
            let stale = self.client_mode().reads_replicas;
            let taken = match is_exec {
                true => take_for_queue(&self.transaction, context),
                false => take_shards(
                    (spec, args, stale),
                    &mask,
                    context.tokens,
                    context.dispatcher,
                ),
            };
            if let Err(why) = taken {
                return self.wait_or_refuse(why, spec, &mask, chains, context);
            }
            if (is_exec || spec.is_write()) && context.dispatcher.nodes().is_some() {
                self.record_writes(spec, args, context);
            }
        }
        let tracking = &context.dispatcher.process().tracking;
        let executing = tracking.begin(
            &self.client,
            context.dispatcher.core(),
            &mask,
            context.tokens,
        );
        match *command {
            Command::Data => {
                let outcome = self.execute(&self.call(spec, args), *argv, &mask, chains, context);
                if outcome != Outcome::Done {
                    return outcome;
                }
            }
            Command::Connection(ConnectionCommand::Sleep { us })
                if self.is_asleep(us, args, context) =>
            {
                return Outcome::Later;
            }
            Command::Connection(ref command) => {
                let executed = self.answer(command, context);
                context.dispatcher.count(spec.id, executed);
            }
        }
        if executing.is_some() {
            self.end_tracked(spec, context);
        } else if is_exec && self.client.tracking.is_on {
            // Tracking began in the transaction, so it has missed the reads after that.
            tracking.invalidate(self.client.id, None);
        }
        Outcome::Done
    }

    /// Handles a command that could not take its shards.
    fn wait_or_refuse(
        &mut self,
        why: Outcome,
        spec: &'static CommandSpec,
        mask: &ShardMask,
        chains: &mut Vec<Option<StagedChain>>,
        context: &mut Context<'_, '_>,
    ) -> Outcome {
        let is_exec = spec.id == CommandId::EXEC;
        let error = match why {
            // A pipelined transaction would run unguarded after a refusal.
            Outcome::Busy
                if spec.id == CommandId::WATCH
                    && !context.dispatcher.has_bug(Bug::RefusesWatch) =>
            {
                None
            }
            Outcome::Park if is_exec && self.has_queue_moved(context.dispatcher) => {
                (!self.follow_queue(context)).then_some(CommandError::TryAgain)
            }
            _ => refusal(why, mask, context.tokens, context.dispatcher),
        };
        match error {
            None => why,
            Some(error) if is_exec => self.refuse_queue(&error, context),
            Some(error) => self.reject(Some(spec), &error, chains, context),
        }
    }

    /// Executes a command on data with the client's settings, on shards that are held.
    fn execute(
        &self,
        call: &Call<'_>,
        argv: fulmar_protocol::command::Argv<'_>,
        mask: &ShardMask,
        chains: &mut Vec<Option<StagedChain>>,
        context: &mut Context<'_, '_>,
    ) -> Outcome {
        let is_untouched = self.client.is_no_touch && call.spec.id != CommandId::TOUCH;
        let leave_untouched = |tokens: &mut Tokens<'_>, is_on| {
            // A long script takes its shards along.
            for shard in mask.iter().filter(|_| is_untouched) {
                if tokens.holds(shard) {
                    tokens.shard(shard).cache.leave_untouched(is_on);
                }
            }
        };
        leave_untouched(context.tokens, true);
        let (version, database) = (self.client.version(), self.client.database);
        let outcome = if let Some(eval) = &call.eval() {
            call.start_script(eval, (mask, database), ReplyForm::Resp(version), context)
        } else {
            let dispatcher = &mut *context.dispatcher;
            let mut reply = context.output.replies().sink(version);
            let mut shards = dispatcher.shards(context.tokens, call.client);
            shards.select(database);
            let executed = execute(
                call.spec,
                argv,
                chains,
                &mut shards,
                dispatcher.now(),
                &mut reply,
            );
            (dispatcher.process().tracking).track_read(dispatcher.core(), call.spec, call.args);
            chains.clear();
            dispatcher.count(call.spec.id, executed);
            Outcome::Done
        };
        leave_untouched(context.tokens, false);
        outcome
    }
}

/// The shards that a command on the connection needs: that of a slot, all for a broadcast, or mostly none.
fn shards_for_connection(command: &Command<'_>, context: &Context<'_, '_>) -> ShardMask {
    if let Command::Connection(ConnectionCommand::Client(ClientCommand::Tracking {
        options, ..
    })) = command
        && options
            .iter()
            .any(|option| option.eq_ignore_ascii_case(b"BCAST"))
    {
        return ShardMask::first(context.tokens.shards_count());
    }
    let mut mask = ShardMask::EMPTY;
    if let Command::Connection(ConnectionCommand::Cluster(
        ClusterCommand::CountKeysInSlot { slot } | ClusterCommand::GetKeysInSlot { slot, .. },
    )) = command
        && let Some(slot) = parse_i64(slot).and_then(|slot| u16::try_from(slot).ok())
        && let Some(range) = Range::from_index(slot / SLOTS_PER_RANGE)
    {
        mask.insert(context.dispatcher.placement().homes.home(range));
    }
    mask
}
