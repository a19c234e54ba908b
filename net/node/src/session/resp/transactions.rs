//! Transactions in a cluster: a queue belongs to the node that has its keys, which executes it as a whole.

use std::sync::Arc;

use fulmar_cluster::{Range, Slot};
use fulmar_commands::QUEUE_BYTES_MAX;
use fulmar_commands::acl::User;
use fulmar_commands::table::{CommandId, CommandSpec, Scope, lookup};
use fulmar_protocol::command::{Argv, CommandError};
use fulmar_shard::StagedChain;

use super::remote::with_values;
use super::{Context, RespSession, release};
use crate::forward::forwards::{Destination, FORWARD_MS_MAX, Forward, Target};
use crate::forward::gather::{Gather, LAST_TRY_MS};
use crate::forward::transaction_codec::encode_transaction;
use crate::host::Bug;
use crate::process::view::{Owner, View};
use crate::request::pending::Pending;
use crate::request::route::{ClusterRoute, can_be_shared, route_in_cluster};
use crate::shards::dispatch::{Dispatcher, Outcome};
use crate::shards::message::ReplyForm;

impl RespSession {
    /// Whether a command can be queued together with those in the queue. Determines the node to which the
    /// queue belongs, or returns the error to reply. `TryAgain`: the client can't be redirected yet.
    #[cold]
    pub(super) fn place_queued(
        &mut self,
        spec: &'static CommandSpec,
        args: &[&[u8]],
        context: &Context<'_, '_>,
    ) -> Result<(), CommandError> {
        let view = context.dispatcher.nodes().and_then(|nodes| nodes.view());
        let Some(view) = view else {
            return Err(CommandError::ClusterDown);
        };
        let is_plain =
            !self.client_mode().is_cluster_aware && self.transaction.watches_count() == 0;
        let owner = match route_in_cluster(spec, args, view, self.client_mode()) {
            ClusterRoute::Local if spec.keys_in(args).next().is_none() => return Ok(()),
            ClusterRoute::Local => Owner::Own,
            ClusterRoute::Forward(_) if self.client_mode().is_cluster_aware && spec.is_write() => {
                return Err(CommandError::TryAgain);
            }
            ClusterRoute::Forward(node) => Owner::Node(node),
            ClusterRoute::Moved(slot, _) => return Err(self.moved(slot.number(), view)),
            ClusterRoute::Split => match owner_of_all(spec, args, view) {
                Some(owner) => owner,
                None if is_plain && can_be_shared(spec.id) => {
                    self.is_queue_split = true;
                    return Ok(());
                }
                None => return Err(CommandError::CrossSlot),
            },
            ClusterRoute::CrossSlot | ClusterRoute::Broadcast | ClusterRoute::Sequential => {
                return Err(CommandError::CrossSlot);
            }
        };
        match self.queue_owner {
            Some(other) if other != owner && is_plain => {
                self.is_queue_split = true;
                Ok(())
            }
            Some(other) if other != owner => {
                Err(self.not_beside(spec, args, view, CommandError::CrossSlot))
            }
            // Watched keys are on this node.
            None if owner != Owner::Own && self.transaction.watches_count() > 0 => {
                Err(self.not_beside(spec, args, view, CommandError::WatchOnOtherNode))
            }
            _ => {
                self.queue_owner = Some(owner);
                Ok(())
            }
        }
    }

    /// The error if a command does not match the queued commands or watched keys. If the client knows the
    /// map, it has an outdated one.
    fn not_beside(
        &self,
        spec: &CommandSpec,
        args: &[&[u8]],
        view: &View,
        error: CommandError,
    ) -> CommandError {
        match spec.keys_in(args).next() {
            Some(key) if self.client_mode().is_cluster_aware => {
                let slot = Slot::of(key);
                if view.is_owner_informed(slot.range()) {
                    self.moved(slot.number(), view)
                } else {
                    CommandError::TryAgain
                }
            }
            _ => error,
        }
    }

    /// Takes values that were streamed to a shard of this node, but belong to another node's transaction, out
    /// of the shard, and queues them as ordinary arguments.
    pub(super) fn queue_unstaged(
        &mut self,
        spec: &'static CommandSpec,
        argv: &Argv<'_>,
        chains: &mut Vec<Option<StagedChain>>,
        context: &mut Context<'_, '_>,
    ) -> Outcome {
        let values = match self.unstage(spec, chains, context) {
            Ok(values) => values,
            Err(outcome) => return outcome,
        };
        let args = &with_values(argv, &values);
        let argv = Argv { args, staged: &[] };
        self.queue(spec, &argv, chains, context)
    }

    /// Whether another node has keys of the queue by now.
    pub(super) fn has_queue_moved(&self, dispatcher: &Dispatcher<'_>) -> bool {
        let mut has_moved = false;
        self.transaction.visit_queue(|args| {
            has_moved |= lookup(args).is_ok_and(|spec| !dispatcher.owns_all(spec, args, false));
        });
        has_moved
    }

    /// The client's user, if it may not do everything and has queued a script.
    pub(super) fn script_user(&self) -> Option<Arc<User>> {
        let client = self.limited_client()?;
        let has_script = self.queues(|spec| spec.scope == Scope::Script);
        has_script.then(|| Arc::clone(&client.user))
    }

    /// Calls `encode` with the queued commands as other nodes need them: with the texts of their scripts.
    pub(super) fn with_portable_queue<R>(
        &self,
        dispatcher: &Dispatcher<'_>,
        encode: impl FnOnce(&[Vec<&[u8]>]) -> Option<R>,
    ) -> Option<R> {
        let mut commands = self.transaction.commands();
        let scripts = &dispatcher.process().scripts;
        let spell = |(place, args): (usize, &Vec<&[u8]>)| Some((place, scripts.spelled_out(args)?));
        let texts: Vec<_> = commands.iter().enumerate().filter_map(spell).collect();
        if texts.iter().map(|(_, (_, text))| text.len()).sum::<usize>() > QUEUE_BYTES_MAX {
            return None;
        }
        for (place, (name, text)) in texts
            .iter()
            .filter(|_| !dispatcher.has_bug(Bug::ForwardsDigestOnly))
        {
            commands[*place][..2].copy_from_slice(&[name, text]);
        }
        encode(&commands)
    }

    /// Executes EXEC if the queue belongs to other nodes; `None` if it is executed here.
    pub(super) fn exec_remote(&mut self, context: &mut Context<'_, '_>) -> Option<Outcome> {
        if self.is_queue_split {
            return self.exec_split(context);
        }
        let Some(Owner::Node(node)) = self.queue_owner else {
            return None;
        };
        if self.queues(|spec| matches!(spec.id, CommandId::AUTH | CommandId::HELLO)) {
            let text = "ERR AUTH and HELLO can't be in a transaction on keys of another node";
            return Some(self.refuse_queue(&CommandError::script(text), context));
        }
        if context.output.pending_count() > 0 {
            return Some(Outcome::Wait);
        }
        let now = context.dispatcher.now().cluster_time();
        let since = *self.exec_since.get_or_insert_with(|| context.waits_since());
        let is_late = now.ms_since(since) + LAST_TRY_MS > FORWARD_MS_MAX;
        if is_late || !self.transaction.is_portable() {
            return Some(self.refuse_queue(&CommandError::TryAgain, context));
        }
        if !context.dispatcher.nodes_mut()?.has_room(1, context.id) {
            return Some(Outcome::Wait);
        }
        let Some(args) = self.with_portable_queue(context.dispatcher, encode_transaction) else {
            return Some(self.refuse_queue(&CommandError::TransactionTooLarge, context));
        };
        self.record_writes(CommandId::EXEC.spec(), &[], context);
        let nodes = context.dispatcher.nodes_mut()?;
        let view = nodes.view()?;
        let mut gather = Gather::new(CommandId::EXEC, since);
        let part = gather.assign_to_one(view, now);
        let destination = Destination {
            connection: context.id,
            target: Target::Part(part),
            form: ReplyForm::Resp(self.client.version()),
        };
        let forward = Forward::new(destination, CommandId::EXEC, args, false, node, None, now);
        nodes.forward(
            forward
                .by_user(self.script_user())
                .due_by(gather.deadline()),
        );
        self.gather = Some(Box::new(gather));
        Some(Outcome::Done)
    }

    /// Handles EXEC if keys have moved since they were queued here. True if it will be executed by the node
    /// that has them now. A client that knows the map is redirected instead, and a client that watches keys
    /// or queued long values gets an error.
    pub(super) fn follow_queue(&mut self, context: &mut Context<'_, '_>) -> bool {
        let now = context.dispatcher.now().cluster_time();
        let since = *self.exec_since.get_or_insert_with(|| context.waits_since());
        let is_late = now.ms_since(since) >= FORWARD_MS_MAX;
        if is_late || self.client_mode().is_cluster_aware || !self.transaction.is_portable() {
            return false;
        }
        let Some(nodes) = context.dispatcher.nodes() else {
            return false;
        };
        if let Some(view) = nodes.view() {
            self.place_queue_again(view);
        }
        true
    }

    /// Executes EXEC again, on the node that has the keys now, because they were moving before.
    pub(super) fn exec_again(&mut self, view: &View) {
        self.gather = None;
        self.place_queue_again(view);
        let argv = Argv {
            args: &[b"EXEC"],
            staged: &[],
        };
        self.pending = Some(Box::new(Pending::new(&argv, Vec::new())));
    }

    /// Ends the queue with this error.
    pub(super) fn refuse_queue(
        &mut self,
        error: &CommandError,
        context: &mut Context<'_, '_>,
    ) -> Outcome {
        self.end_queue(context);
        self.reject(
            Some(CommandId::EXEC.spec()),
            error,
            &mut Vec::new(),
            context,
        )
    }

    /// Whether any queued command matches.
    pub(super) fn queues(&self, is_such: impl Fn(&CommandSpec) -> bool) -> bool {
        let mut is_there = false;
        self.transaction.visit_queue(|args| {
            is_there |= lookup(args).is_ok_and(&is_such);
        });
        is_there
    }

    pub(super) fn queue_writes(&self) -> bool {
        self.queues(CommandSpec::is_write)
    }

    /// Finds the nodes that have the keys of the queue now.
    fn place_queue_again(&mut self, view: &View) {
        let (mut owners, mut can_be_split) = (Vec::new(), !self.client_mode().is_cluster_aware);
        self.transaction.visit_queue(|args| {
            if let Ok(spec) = lookup(args) {
                let own = spec.keys_in(args).map(|key| view.owner(Range::of(key)));
                let mut own: Vec<_> = own.collect();
                own.dedup();
                can_be_split &= own.len() <= 1 || can_be_shared(spec.id);
                owners.append(&mut own);
            }
        });
        match the_only(&mut owners) {
            Some(owner) => self.queue_owner = Some(owner),
            None => self.is_queue_split = can_be_split && !owners.is_empty(),
        }
    }

    /// The queue was executed, or never will be.
    pub(super) fn end_queue(&mut self, context: &mut Context<'_, '_>) {
        release(self.transaction.abandon(), context.dispatcher);
        self.queue_owner = None;
        self.is_queue_split = false;
        self.exec_since = None;
    }
}

fn owner_of_all(spec: &CommandSpec, args: &[&[u8]], view: &View) -> Option<Owner> {
    let owners = spec.keys_in(args).map(|key| view.owner(Range::of(key)));
    the_only(&mut owners.collect())
}

fn the_only(owners: &mut Vec<Owner>) -> Option<Owner> {
    owners.dedup();
    match owners[..] {
        [owner] => Some(owner),
        _ => None,
    }
}
