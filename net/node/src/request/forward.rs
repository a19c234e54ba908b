//! Forwards a request to the node that has its keys, and executes one that has come back.

use std::sync::Arc;

use fulmar_cluster::{NodeId, Range};
use fulmar_commands::acl::User;
use fulmar_commands::table::{CommandId, Scope};
use fulmar_protocol::CommandError;
use fulmar_protocol::command::Argv;
use fulmar_protocol::memcached::{self, ItemCommand};
use fulmar_shard::{Access, Outcome, Purpose, SHORT_REPLY_BYTES, UNASKED_BYTES_MAX};

use super::{Client, Context, Origin, Request};
use crate::cluster::route::keys_or_empty;
use crate::dispatch::halt::{Attempt, Event, Halt};
use crate::dispatch::{Dispatcher, PENDING_REPLIES_MAX};
use crate::forward::forwards::{Destination, Failure, Forward, Redirection, Target};
use crate::forward::reply_need::ReplyNeed;
use crate::forward::reply_window::ReplyWindow;
use crate::shards::contenders::Contender;
use crate::shards::message;
use crate::wire::form::ReplyForm;
use crate::wire::output::Output;
use crate::wire::pending::Pending;
use crate::wire::replies::Replies;

impl Client {
    /// Sends the command to another node. If memcached's `set` finds no memory here, its old value must go all the same.
    #[inline(never)]
    pub(super) fn forward(
        &mut self,
        request: &mut Request<'_, '_>,
        node: NodeId,
        context: &mut Context<'_, '_>,
    ) -> Attempt {
        let (sent, args) = (self.send_to(request, node, context), request.argv.args);
        if matches!(sent, Err(Halt::Refuse(CommandError::OutOfMemory)))
            && request.spec.id == CommandId::MCSET
            && memcached::Request::parse(args[2], args[3]).is_some_and(|one| one.is_plain_set())
        {
            let (deletion, chains) = (ItemCommand::silent_deletion(args[1]), &mut Vec::new());
            let form = ReplyForm::Memcached(deletion.form);
            let request = &mut Request::of(CommandId::MCDEL.spec(), deletion.args(), chains, form);
            self.send_to(request, node, context)?;
        }
        sent
    }

    /// Reserves the place of the reply, and sends the command.
    #[inline(always)]
    fn send_to(
        &mut self,
        request: &mut Request<'_, '_>,
        node: NodeId,
        context: &mut Context<'_, '_>,
    ) -> Attempt {
        let (spec, args, mode) = (request.spec, request.argv.args, self.mode());
        let pending_count = context.output.pending_count();
        if pending_count >= PENDING_REPLIES_MAX {
            return Err(Event::Reply.into());
        }
        if spec.may_take_data(args) {
            self.await_reply_room(context)?;
        }
        self.require_room_for_foreign_keys(context.output)?;
        context.require_room_for(1, || request.bytes_count())?;
        if spec.id == CommandId::DUMP {
            // The replies to an export must evict nothing here either.
            context.dispatcher.process().budget.lend_for_parts();
        }
        let mut staged_bytes = 0;
        if request.bytes_count() > UNASKED_BYTES_MAX {
            // It is kept for another attempt, and copied into frames. These take the room that its streamed values leave.
            staged_bytes = request
                .argv
                .staged
                .iter()
                .map(|value| value.bytes_count)
                .sum();
            self.make_room(2 * request.bytes_count() - staged_bytes, context)?;
        }
        let changed = match spec.scope {
            Scope::Script => Some(Box::new(context.dispatcher.scripts.portable(spec, args))),
            _ if request.argv.staged.is_empty() => None,
            _ => Some(Box::new(request.unstaged(context)?)),
        };
        if staged_bytes > 0 {
            let reserved = &mut context.dispatcher.memory.reserved;
            // It is too late to refuse, but the loan for replies comes last.
            _ = (reserved.reserve(staged_bytes, Purpose::Work, context.tokens))
                .or_else(|_| reserved.reserve(staged_bytes, Purpose::OnlyCopy, context.tokens));
        }
        self.note_foreign_keys((spec, args), false, &context.dispatcher.scripts);
        let is_alone = self.is_last_command && pending_count == 0;
        let may_get_offer =
            self.pipelining.will_wait(is_alone) && ReplyNeed::applies_to(spec, args);
        let reply_id = context.output.reserve();
        if may_get_offer {
            // No later command may overtake a second attempt.
            context.output.mark_delayed(reply_id);
        }
        let destination = Destination {
            connection: context.id,
            target: Target::Reply(reply_id),
            form: request.form,
        };
        let range = match request.first {
            Some((_, key)) if spec.has_one_key => Range::from_index(key.range()),
            _ => keys_or_empty(spec, args, context.dispatcher.is_whole())
                .next()
                .map(Range::of),
        };
        let (may_repeat, now) = (spec.may_repeat(args), context.now());
        context.dispatcher.count(spec.id, Outcome::Done);
        let nodes = context
            .dispatcher
            .nodes_mut()
            .expect("only a cluster has other nodes");
        let mut forward = nodes.boxed(Forward::new(
            destination,
            spec.id,
            Pending::default(),
            may_repeat,
            node,
            range,
            now,
        ));
        match changed {
            Some(changed) => forward.args = *changed,
            None => forward.args.fill(args),
        }
        (forward.database, forward.is_untouched) = (self.state.database, self.state.is_no_touch);
        forward.may_read_replica = mode.reads_replicas && !self.is_read_only();
        forward.may_get_offer = may_get_offer;
        forward.is_behind_replies = pending_count > 0 || context.output.has_backlog();
        forward.user = self.script_user().filter(|_| spec.scope == Scope::Script);
        nodes.forward(forward);
        Ok(())
    }

    /// Holds a write back while its reply might not fit beside earlier ones.
    fn await_reply_room(&mut self, context: &Context<'_, '_>) -> Attempt {
        let (budget, pending_count) = (
            &context.dispatcher.process().budget,
            context.output.pending_count(),
        );
        let lacks_room = budget.lacks_reply_room();
        if pending_count > 0 && (lacks_room || !self.reply_window.is_open(pending_count)) {
            return Err(Event::Reply.into());
        }
        context.require_no_flood()?;
        // It would be refused now. But a client that does not read would wait for itself.
        if lacks_room
            && self.reply_window.expected_bytes() > SHORT_REPLY_BYTES
            && !context.output.has_backlog()
        {
            if budget.may_await_reply_room(&mut self.transit, context.dispatcher.now().time) {
                return Err(Event::Memory.into());
            }
            // Its next commands need not wait in vain too.
            self.reply_window = ReplyWindow::default();
        }
        Ok(())
    }

    /// The user whose rights limit its scripts at other nodes, if any do.
    pub(super) fn script_user(&self) -> Option<Arc<User>> {
        self.limited().map(|state| Arc::clone(&state.user))
    }
}

/// Keeps a command that another core did not execute because its keys were moving. It is executed here,
/// forwarded or redirected once they have moved.
pub(crate) fn try_again(
    request: &message::Request,
    args: &[&[u8]],
    redirection: Option<Redirection>,
    dispatcher: &mut Dispatcher<'_>,
) {
    dispatcher.count(request.id, Outcome::Done);
    let destination = Destination {
        connection: request.connection,
        target: Target::Reply(request.reply_id),
        form: request.form,
    };
    let own = dispatcher
        .nodes()
        .expect("keys change hands only in a cluster")
        .shared()
        .own;
    let (spec, now) = (request.id.spec(), dispatcher.now().cluster_time());
    let range = spec.keys_in(args).next().map(Range::of);
    let mut forward = Forward::new(
        destination,
        spec.id,
        Pending::of(args),
        spec.may_repeat(args),
        own,
        range,
        now,
    );
    forward.write_id = request.write_id;
    forward.database = request.key(b"").database();
    forward.may_read_replica = request.access == Access::ReadStale;
    forward.redirection = redirection.filter(|_| !forward.may_read_replica);
    if let Some(nodes) = dispatcher.nodes_mut() {
        nodes.keep(Box::new(forward));
    }
}

/// The result of executing a returned command.
pub(crate) enum Returned {
    /// It was executed.
    Done(Replies),
    /// The same, but its reply waits for confirmation.
    Unconfirmed,
    /// It is a long script, whose reply comes later.
    Detached,
    /// It can't be executed now.
    NotNow,
    /// Only some of its keys are on this node, or it has failed after an attempt whose outcome is unknown.
    Failed(Failure),
}

/// Executes a command that was meant for another node, but whose first key is on this node now.
pub(crate) fn execute_returned(forward: &Forward, dispatcher: &mut Dispatcher<'_>) -> Returned {
    let mut client = Client::unlisted(Origin::Returned, dispatcher);
    client.stand_in(
        Origin::Returned,
        forward.may_read_replica,
        forward.user.clone(),
    );
    (client.state.write_id, client.state.database) = (forward.write_id, forward.database);
    client.state.is_no_touch = forward.is_untouched;
    let Destination {
        connection,
        target,
        form,
    } = forward.destination;
    let (mut tokens, mut output) = (dispatcher.tokens(), Output::default());
    let (held_count, unconfirmed_count) = (
        dispatcher.held_replies.len(),
        dispatcher.confirmations.replies.len(),
    );
    let mut has_failed = false;
    let mut context = Context::new(connection, &mut tokens, &mut output, dispatcher);
    context.contender = Contender::Forwards;
    let attempt = forward.args.with_argv(|&argv| {
        let chains = &mut Vec::new();
        let request = &mut Request::parse(argv, chains, form)?;
        // EVALSHA was spelled out as EVAL, so this may differ from `forward.id`.
        let id = request.spec.id;
        let failed_count = context.dispatcher.commands().failed_count(id);
        let attempt = context.aside(target, |context| client.attempt(request, context));
        has_failed = context.dispatcher.commands().failed_count(id) > failed_count;
        attempt
    });
    let is_split = matches!(attempt, Err(Halt::Refuse(CommandError::CrossSlot)));
    has_failed |= is_split;
    if let Some(held) = context
        .dispatcher
        .confirmations
        .replies
        .get_mut(unconfirmed_count)
    {
        held.is_doubtful = has_failed && forward.stays_unknown_after(&held.reply.bytes);
        return Returned::Unconfirmed;
    }
    let error = attempt.as_ref().map_or(&[][..], |replies| &replies.bytes);
    let is_unknown = has_failed && forward.stays_unknown_after(error);
    match attempt {
        Ok(_) if context.dispatcher.held_replies.len() > held_count => Returned::Detached,
        _ if is_unknown => Returned::Failed(Failure::Unknown),
        Ok(replies)
            if replies.is_empty()
                && !matches!(form, ReplyForm::Silent | ReplyForm::Memcached(_)) =>
        {
            Returned::Detached
        }
        Ok(replies) => Returned::Done(replies),
        Err(_) if is_split => Returned::Failed(Failure::NotExecuted),
        Err(_) => Returned::NotNow,
    }
}

impl Request<'_, '_> {
    /// Copies the arguments for another node. Streamed values are taken out of their shards.
    pub(super) fn unstaged(&mut self, context: &mut Context<'_, '_>) -> Attempt<Pending> {
        let Argv { args, staged } = self.argv;
        if staged.is_empty() {
            return Ok(Pending::of(args));
        }
        if self.chains.iter().any(Option::is_none) {
            return Err(CommandError::OutOfMemory.into());
        }
        context.take(&self.chains.iter().flatten().map(|one| one.shard).collect())?;
        let (mut bytes, mut ends) = (Vec::with_capacity(self.bytes_count()), Vec::new());
        let mut values = staged
            .iter()
            .zip(self.chains.drain(..).flatten())
            .peekable();
        for (position, arg) in args.iter().enumerate() {
            match values.next_if(|(one, _)| one.position == position) {
                Some((_, value)) => context
                    .tokens
                    .shard(value.shard)
                    .unstage_to(value, &mut bytes),
                None => bytes.extend_from_slice(arg),
            }
            ends.push(bytes.len());
        }
        Ok(Pending::joined(bytes, ends))
    }
}
