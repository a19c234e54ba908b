//! EXEC of a queue whose keys are on several nodes, for clients that do not know the map. Each node executes
//! its commands as a transaction, all at the same time.

use std::sync::Arc;

use fulmar_commands::Transaction;
use fulmar_commands::acl::User;
use fulmar_commands::table::{CommandId, lookup};
use fulmar_protocol::CommandError;
use fulmar_protocol::command::Argv;
use fulmar_protocol::resp::{Encoder, RespVersion};

use super::{Context, RespSession};
use crate::forward::forwards::{Destination, FORWARD_MS_MAX, Forward, Reply, Target};
use crate::forward::gather::{Gather, LAST_TRY_MS, QueuePart};
use crate::forward::transaction_codec::{decode_transaction, take_command};
use crate::process::view::{Owner, View};
use crate::request::pending::Pending;
use crate::request::{execute_queue, forwarded_client, take_for_queue};
use crate::shards::dispatch::Outcome;
use crate::shards::message::ReplyForm;

impl RespSession {
    pub(super) fn exec_split(&mut self, context: &mut Context<'_, '_>) -> Option<Outcome> {
        if context.output.pending_count() > 0 {
            return Some(Outcome::Wait);
        }
        let nodes = context.dispatcher.nodes_mut()?;
        let view = nodes.view()?.clone();
        if !nodes.has_room(view.topology().members().len(), context.id) {
            return Some(Outcome::Wait);
        }
        self.record_writes(CommandId::EXEC.spec(), &[], context);
        let now = context.dispatcher.now().cluster_time();
        let since = *self.exec_since.get_or_insert_with(|| context.waits_since());
        if now.ms_since(since) + LAST_TRY_MS > FORWARD_MS_MAX {
            return Some(self.refuse_queue(&CommandError::TryAgain, context));
        }
        let mut gather = Gather::new(CommandId::EXEC, since);
        let split = |queue: &[Vec<&[u8]>]| gather.split_queue(queue, &view, now);
        let Some(parts) = self.with_portable_queue(context.dispatcher, split) else {
            return Some(self.refuse_queue(&CommandError::TransactionTooLarge, context));
        };
        let (version, user) = (self.client.version(), self.script_user());
        // This node's part is first: if it can't be executed now, nothing has been sent to the others.
        let (own, others): (Vec<_>, Vec<_>) = parts.into_iter().partition(QueuePart::is_own);
        for part in own {
            let reply = match execute_part(&part.encoded, version, user.as_ref(), context) {
                Ok(reply) => reply,
                Err(why) => return Some(why),
            };
            gather.fill(part.part, Reply::Bytes(reply));
        }
        send_parts(others, &mut gather, version, user.as_ref(), context);
        self.gather = Some(Box::new(gather));
        Some(Outcome::Done)
    }

    /// Executes the parts again that were not executed because their keys were moving.
    pub(super) fn exec_parts_again(&mut self, view: &View, context: &mut Context<'_, '_>) {
        let user = self.script_user();
        let Some(gather) = &mut self.gather else {
            return;
        };
        let most = gather.unexecuted_count() * view.topology().members().len();
        let Some(nodes) = context.dispatcher.nodes_mut() else {
            return;
        };
        if !nodes.has_room(most, context.id) {
            return;
        }
        let now = context.dispatcher.now().cluster_time();
        let parts = gather.split_queue_again(view, now);
        send_parts(parts, gather, self.client.version(), user.as_ref(), context);
        if gather.is_complete()
            && let Some(nodes) = context.dispatcher.nodes_mut()
        {
            nodes.park(context.id);
        }
    }
}

/// Sends each part to its node. A part of this node that can't be executed now waits for the next attempt.
fn send_parts(
    parts: Vec<QueuePart>,
    gather: &mut Gather,
    version: RespVersion,
    user: Option<&Arc<User>>,
    context: &mut Context<'_, '_>,
) {
    let now = context.dispatcher.now().cluster_time();
    for QueuePart {
        part,
        owner,
        encoded,
    } in parts
    {
        let Owner::Node(node) = owner else {
            match execute_part(&encoded, version, user, context) {
                Ok(reply) => drop(gather.fill(part, Reply::Bytes(reply))),
                Err(_) => gather.put_unexecuted(part, encoded),
            }
            continue;
        };
        let destination = Destination {
            connection: context.id,
            target: Target::Part(part),
            form: ReplyForm::Resp(version),
        };
        let forward = Forward::new(
            destination,
            CommandId::EXEC,
            encoded,
            false,
            node,
            None,
            now,
        );
        if let Some(nodes) = context.dispatcher.nodes_mut() {
            nodes.forward(forward.by_user(user.cloned()).due_by(gather.deadline()));
        }
    }
}

/// Executes this node's part, and returns its reply, or why it can't be executed now.
fn execute_part(
    encoded: &Pending,
    version: RespVersion,
    user: Option<&Arc<User>>,
    context: &mut Context<'_, '_>,
) -> Result<Vec<u8>, Outcome> {
    let placement = context.dispatcher.placement();
    let mut transaction = Transaction::default();
    let mut is_queued = transaction.begin().is_ok();
    encoded.with_argv(|argv| {
        let mut rest = decode_transaction(argv.args).unwrap_or_default();
        while let Some(args) = take_command(&mut rest) {
            let argv = Argv { args, staged: &[] };
            is_queued &= lookup(args)
                .is_ok_and(|spec| transaction.queue(spec, &argv, &mut [], &placement).is_ok());
        }
    });
    debug_assert!(is_queued, "it was queued before");
    take_for_queue(&transaction, context)?;
    let mut reply = Vec::new();
    let mut sink = Encoder::new(&mut reply, version);
    let client = user.map(|user| forwarded_client(Arc::clone(user), context.dispatcher));
    execute_queue(
        transaction,
        client.as_ref(),
        context.tokens,
        context.dispatcher,
        &mut sink,
    );
    Ok(reply)
}
