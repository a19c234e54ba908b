//! Executes commands on this node's shards.

use fulmar_commands::table::CommandSpec;
use fulmar_commands::{Route, execute, route};
use fulmar_engine::Database;
use fulmar_protocol::CommandError;
use fulmar_protocol::command::Argv;
use fulmar_shard::{Outcome as Executed, ShardMask, ValueSink};

use super::call::{Call, Context};
use crate::shards::dispatch::{Dispatcher, Outcome, Routed, with_sink};
use crate::shards::message::ReplyForm;
use crate::shards::token::Tokens;

impl<'a> Call<'a> {
    pub(crate) fn argv(&self) -> Argv<'a> {
        Argv {
            args: self.args,
            staged: &[],
        }
    }

    /// The shards that it needs.
    pub(crate) fn route(&self, dispatcher: &Dispatcher<'_>) -> Route<'a> {
        let placement = dispatcher.placement();
        match self.eval() {
            Some(eval) => dispatcher.scripts.route(&eval, &placement),
            None => route(self.spec, self.args, &placement),
        }
    }

    /// Executes a command on the shards that it needs. If that is a single one, another core may execute it,
    /// and it uses the database of its key. Otherwise it uses the first database.
    #[inline]
    pub(crate) fn run(
        &self,
        route: &Route<'_>,
        form: ReplyForm,
        context: &mut Context<'_, '_>,
    ) -> Outcome {
        let Route::One(shard, key) = *route else {
            return self.run_on_many(route, form, context);
        };
        let routed = Routed {
            id: self.spec.id,
            shard,
            key,
            access: self.spec.access(self.allows_stale),
            form,
            connection: context.id,
        };
        let (tokens, output) = (&mut *context.tokens, &mut *context.output);
        context.dispatcher.run(&routed, self.args, tokens, output)
    }

    fn run_on_many(
        &self,
        route: &Route<'_>,
        form: ReplyForm,
        context: &mut Context<'_, '_>,
    ) -> Outcome {
        if context.output.pending_count() > 0 {
            return Outcome::Wait;
        }
        let (tokens, dispatcher) = (&mut *context.tokens, &mut *context.dispatcher);
        let shards = route.shards(tokens.shards_count());
        if let Err(why) = self.take(&shards, tokens, dispatcher) {
            let Some(error) = refusal(why, &shards, tokens, dispatcher) else {
                return why;
            };
            dispatcher.refuse(self.spec.id, &error, form, context.output.replies());
            return Outcome::Done;
        }
        if let Some(eval) = &self.eval() {
            return self.start_script(eval, (&shards, Database::FIRST), form, context);
        }
        let executed = with_sink(form, context.output.replies(), |sink| {
            self.execute(tokens, dispatcher, sink)
        });
        dispatcher.count(self.spec.id, executed);
        Outcome::Done
    }

    /// [`take_shards`] for this command.
    pub(crate) fn take<'n>(
        &self,
        shards: &ShardMask,
        tokens: &mut Tokens<'n>,
        dispatcher: &mut Dispatcher<'n>,
    ) -> Result<(), Outcome> {
        take_shards(
            (self.spec, self.args, self.allows_stale),
            shards,
            tokens,
            dispatcher,
        )
    }

    /// Executes it on shards that were taken for it.
    pub(crate) fn execute<'n>(
        &self,
        tokens: &mut Tokens<'n>,
        dispatcher: &Dispatcher<'n>,
        sink: &mut dyn ValueSink,
    ) -> Executed {
        let mut shards = dispatcher.shards(tokens, self.client);
        shards.allows_stale = self.allows_stale;
        execute(
            self.spec,
            self.argv(),
            &mut [],
            &mut shards,
            dispatcher.now(),
            sink,
        )
    }
}

/// Takes the shards that a command needs.
///
/// # Errors
/// Why it can't be executed now: `Busy` if another core has a shard, `Park` if keys are moving to another
/// node.
pub(crate) fn take_shards<'n>(
    (spec, args, allows_stale): (&CommandSpec, &[&[u8]], bool),
    shards: &ShardMask,
    tokens: &mut Tokens<'n>,
    dispatcher: &mut Dispatcher<'n>,
) -> Result<(), Outcome> {
    if !dispatcher.try_take_all(tokens, shards) {
        return Err(Outcome::Busy);
    }
    match dispatcher.may_execute(spec, args, allows_stale, tokens) {
        true => Ok(()),
        false => Err(Outcome::Park),
    }
}

/// The error for a command that could not take its `shards`, if it should not wait for them any longer.
pub(crate) fn refusal<'n>(
    why: Outcome,
    shards: &ShardMask,
    tokens: &mut Tokens<'n>,
    dispatcher: &Dispatcher<'n>,
) -> Option<CommandError> {
    if why == Outcome::Park && dispatcher.are_writes_paused_too_long(tokens) {
        return Some(CommandError::TryAgain);
    }
    let is_blocked = shards.iter().any(|shard| tokens.is_blocked(shard));
    is_blocked.then_some(CommandError::Busy)
}
