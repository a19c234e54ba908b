//! Forwards commands to other nodes, and executes those that are returned.

use std::sync::Arc;

use fulmar_cluster::{NodeId, Slot, Time};
use fulmar_commands::table::{CommandId, Scope, lookup};
use fulmar_protocol::command::Argv;
use fulmar_shard::{Access, Outcome as Executed, ShardMask};

use super::call::{Call, Context};
use super::pending::Pending;
use super::queue::forwarded_client;
use crate::connection::replies::Replies;
use crate::forward::forwards::{Destination, Forward, Redirection, Target};
use crate::forward::remote_nodes::RemoteNodes;
use crate::forward::scan::{member_at, part_of};
use crate::shards::dispatch::{Dispatcher, Outcome, PENDING_REPLIES_MAX, with_sink};
use crate::shards::message::{ReplyForm, Request};
use crate::shards::token::Tokens;

/// Forwards a command to the node that has its keys, and reserves the place of the reply. A read of a hot key
/// is answered from a copy here, if there is one and the client accepts slightly outdated values.
pub(crate) fn forward(
    call: &Call<'_>,
    node: NodeId,
    accepts_hot_copies: bool,
    form: ReplyForm,
    context: &mut Context<'_, '_>,
) -> Outcome {
    if accepts_hot_copies && answer_from_hot_copy(call, form, context) {
        return Outcome::Done;
    }
    if context.output.pending_count() >= PENDING_REPLIES_MAX {
        return Outcome::Wait;
    }
    let now = context.dispatcher.now().cluster_time();
    let Some(nodes) = context.dispatcher.nodes_mut() else {
        return Outcome::Busy;
    };
    if !nodes.has_room(1, context.id) {
        return Outcome::Wait;
    }
    let destination = Destination {
        connection: context.id,
        target: Target::Reply(context.output.reserve()),
        form,
    };
    nodes.forward(forward_of(call, node, destination, now));
    context.dispatcher.count(call.spec.id, Executed::Done);
    Outcome::Done
}

fn answer_from_hot_copy(call: &Call<'_>, form: ReplyForm, context: &mut Context<'_, '_>) -> bool {
    let (CommandId::GET, [_, key]) = (call.spec.id, call.args) else {
        return false;
    };
    let now = context.dispatcher.now().cluster_time();
    let nodes = context.dispatcher.nodes_mut();
    let Some(value) = nodes.and_then(|nodes| nodes.read_hot_copy(key, context.id, now)) else {
        return false;
    };
    with_sink(form, context.output.replies(), |sink| sink.bulk(value));
    context.dispatcher.count(CommandId::GET, Executed::Done);
    true
}

/// Keeps a command that another core did not execute because its keys were moving. It is executed here,
/// forwarded or redirected once they have moved.
pub(crate) fn try_again(
    request: &Request,
    args: &[&[u8]],
    access: Access,
    redirection: Option<Redirection>,
    dispatcher: &mut Dispatcher<'_>,
) {
    let spec = lookup(args).expect("looked up before it was sent");
    dispatcher.count(spec.id, Executed::Done);
    let now = dispatcher.now().cluster_time();
    let Some(nodes) = dispatcher.nodes_mut() else {
        unreachable!("keys change hands only in a cluster");
    };
    let destination = Destination {
        connection: request.connection,
        target: Target::Reply(request.reply_id),
        form: request.form,
    };
    let call = Call {
        spec,
        args,
        allows_stale: access == Access::ReadStale,
        client: None,
    };
    let mut forward = forward_of(&call, nodes.shared().own, destination, now);
    forward.redirection = redirection.filter(|_| !call.allows_stale);
    nodes.keep(Box::new(forward));
}

fn forward_of(call: &Call<'_>, node: NodeId, destination: Destination, now: Time) -> Forward {
    let key = call.spec.keys_in(call.args).next();
    let mut forward = Forward::new(
        destination,
        call.spec.id,
        Pending::new(&call.argv(), Vec::new()),
        call.spec.may_repeat(call.args),
        node,
        key.map(|key| Slot::of(key).range()),
        now,
    );
    forward.may_read_replica = call.allows_stale;
    let client = call.client.filter(|_| call.spec.scope == Scope::Script);
    forward.by_user(client.map(|client| Arc::clone(&client.user)))
}

/// Executes SCAN of the whole cluster, here or on the member whose part the cursor is in.
pub(crate) fn scan_cluster(
    call: &Call<'_>,
    form: ReplyForm,
    context: &mut Context<'_, '_>,
) -> Outcome {
    let cursor = fulmar_commands::scan_cursor(call.args).unwrap_or(0);
    let Some(view) = context.dispatcher.nodes().and_then(|nodes| nodes.view()) else {
        return Outcome::Busy;
    };
    match member_at(view.topology(), cursor) {
        Some(node) if node == view.own() => scan_local(call.args, form, context),
        Some(node) => forward(call, node, false, form, context),
        None => {
            with_sink(form, context.output.replies(), |sink| {
                sink.array(2);
                sink.bulk(b"0");
                sink.array(0);
            });
            context.dispatcher.count(CommandId::SCAN, Executed::Done);
            Outcome::Done
        }
    }
}

/// Executes SCAN of the whole cluster when the cursor is in this node's part.
pub(crate) fn scan_local(
    args: &[&[u8]],
    form: ReplyForm,
    context: &mut Context<'_, '_>,
) -> Outcome {
    let view = context.dispatcher.nodes().and_then(|nodes| nodes.view());
    let Some(part) = view.and_then(|view| part_of(view.topology(), view.own())) else {
        return Outcome::Busy;
    };
    if context.output.pending_count() > 0 {
        return Outcome::Wait;
    }
    let all = ShardMask::first(context.tokens.shards_count());
    if !context.dispatcher.try_take_all(context.tokens, &all) {
        return Outcome::Busy;
    }
    let now = context.dispatcher.now();
    let mut shards = context.dispatcher.shards(context.tokens, None);
    shards.scan_part = part;
    let executed = with_sink(form, context.output.replies(), |sink| {
        fulmar_commands::execute(
            CommandId::SCAN.spec(),
            Argv { args, staged: &[] },
            &mut [],
            &mut shards,
            now,
            sink,
        )
    });
    context.dispatcher.count(CommandId::SCAN, executed);
    Outcome::Done
}

/// Whether the cursor of a SCAN of the whole cluster is in this node's part.
pub(crate) fn is_scan_local(cursor: u64, context: &Context<'_, '_>) -> bool {
    let view = context.dispatcher.nodes().and_then(|nodes| nodes.view());
    view.is_some_and(|view| member_at(view.topology(), cursor) == Some(view.own()))
}

/// The result of executing a returned command.
pub(crate) enum Returned {
    /// It was executed.
    Done(Replies),
    /// It can't be executed now.
    NotNow,
    /// Some of its keys are on this node, and others are not.
    Split,
}

/// Executes a command that was meant for another node, but whose first key is on this node now.
pub(crate) fn execute_returned(forward: &Forward, dispatcher: &mut Dispatcher<'_>) -> Returned {
    forward.args.with_argv(|argv| {
        let spec = lookup(argv.args).expect("looked up before it was sent");
        let is_serving =
            |nodes: &RemoteNodes<'_>| nodes.shared().serving().executes(spec.is_write());
        if !dispatcher.nodes().is_some_and(is_serving) {
            return Returned::NotNow;
        }
        if !dispatcher.owns_all(spec, argv.args, forward.may_read_replica) {
            return Returned::Split;
        }
        let client = (forward.user.clone()).map(|user| forwarded_client(user, dispatcher));
        let call = Call {
            spec,
            args: argv.args,
            allows_stale: forward.may_read_replica,
            client: client.as_ref(),
        };
        let mut tokens = Tokens::new(&dispatcher.process().shards);
        let shards = call.route(dispatcher).shards(tokens.shards_count());
        if call.take(&shards, &mut tokens, dispatcher).is_err() {
            return Returned::NotNow;
        }
        let mut replies = Replies::default();
        with_sink(forward.destination.form, &mut replies, |sink| {
            call.execute(&mut tokens, dispatcher, sink)
        });
        Returned::Done(replies)
    })
}
