//! Commands whose keys are not all on this node: they are forwarded, split, or redirected.

use fulmar_cluster::Slot;
use fulmar_commands::server::ConnectionCommand;
use fulmar_commands::table::{CommandId, CommandSpec, lookup};
use fulmar_protocol::ReplySink;
use fulmar_protocol::command::{Argv, CommandError};
use fulmar_protocol::resp::{Encoder, RespVersion};
use fulmar_shard::{Outcome as Executed, ShardMask, StagedChain};

use super::RespSession;
use crate::admin::Endpoint;
use crate::forward::forwards::{
    Destination, FORWARD_MS_MAX, Failure, Forward, Redirection, Reply, Target,
};
use crate::forward::gather::{Gather, MergedReply, SubCommand};
use crate::host::Bug;
use crate::process::cluster::Serving;
use crate::process::view::{Owner, View};
use crate::request::pending::Pending;
use crate::request::route::{ClientMode, ClusterRoute, route_in_cluster, route_keys_in_cluster};
use crate::request::{Admission, Call, Command, Context, admit, forward, refusal, scan_cluster};
use crate::shards::dispatch::Outcome;
use crate::shards::message::ReplyForm;

impl RespSession {
    /// Handles a command that this node does not execute alone; `None` if it does.
    pub(super) fn run_remote(
        &mut self,
        spec: &'static CommandSpec,
        command: &Command<'_>,
        argv: &Argv<'_>,
        chains: &mut Vec<Option<StagedChain>>,
        context: &mut Context<'_, '_>,
    ) -> Option<Outcome> {
        context.dispatcher.nodes()?;
        match command {
            Command::Data => {}
            Command::Connection(ConnectionCommand::Exec) => {
                if !self.transaction.is_open() || self.transaction.is_aborted() {
                    return None;
                }
                let refused = self.refuse_for_now(spec, argv.args, chains, context);
                return refused.or_else(|| self.exec_remote(context));
            }
            Command::Connection(ConnectionCommand::Wait {
                replicas,
                timeout_ms,
            }) => return Some(self.begin_wait(*replicas, *timeout_ms, context)),
            Command::Connection(ConnectionCommand::Multi | ConnectionCommand::Discard) => {
                // A nested MULTI is an error and changes nothing.
                if !self.transaction.is_open() {
                    (self.queue_owner, self.exec_since) = (None, None);
                    self.is_queue_split = false;
                }
                return None;
            }
            Command::Connection(ConnectionCommand::Watch { .. }) => {
                let refused = self.refuse_for_now(spec, argv.args, chains, context);
                return refused.or_else(|| self.watch_remote(spec, argv, chains, context));
            }
            Command::Connection(ConnectionCommand::PubSub(_)) if spec.has_shard_channels() => {
                let error = self.refuse_shard_channels(spec, argv.args, context)?;
                return Some(self.reject(Some(spec), &error, chains, context));
            }
            Command::Connection(_) => return None,
        };
        if let Some(outcome) = self.refuse_for_now(spec, argv.args, chains, context) {
            return Some(outcome);
        }
        let form = ReplyForm::Resp(self.client.version());
        let mode = self.client_mode();
        let view = context.dispatcher.nodes()?.view()?;
        let route = match route_in_cluster(spec, argv.args, view, mode) {
            ClusterRoute::Moved(_, node)
                if context.dispatcher.has_bug(Bug::ForwardsClusterWrites) =>
            {
                ClusterRoute::Forward(node)
            }
            route => route,
        };
        if let ClusterRoute::Forward(_) = route
            && let Some((name, text)) = context.dispatcher.process().scripts.spelled_out(argv.args)
        {
            let args = [&[name, &text], &argv.args[2..]].concat();
            let argv = Argv {
                args: &args,
                staged: &[],
            };
            let spec = lookup(&args).ok()?;
            let command = Command::parse(spec, argv).ok()?;
            return self.run_remote(spec, &command, &argv, chains, context);
        }
        match route {
            ClusterRoute::Local => None,
            ClusterRoute::Moved(slot, _) => {
                let error = self.moved(slot.number(), view);
                Some(self.reject(Some(spec), &error, chains, context))
            }
            ClusterRoute::Forward(_)
                if mode.is_cluster_aware
                    && spec.is_write()
                    && !context.dispatcher.has_bug(Bug::ForwardsClusterWrites) =>
            {
                Some(self.await_redirection(spec, chains, context))
            }
            ClusterRoute::CrossSlot => {
                let error = CommandError::CrossSlot;
                Some(self.reject(Some(spec), &error, chains, context))
            }
            ClusterRoute::Forward(_) | ClusterRoute::Split | ClusterRoute::Broadcast
                if !chains.is_empty() =>
            {
                self.unstage_and_run(spec, argv, chains, context)
            }
            ClusterRoute::Sequential => {
                Some(scan_cluster(&self.call(spec, argv.args), form, context))
            }
            ClusterRoute::Forward(node) => {
                self.record_writes(spec, argv.args, context);
                let accepts_hot_copies = !mode.is_cluster_aware && !self.client.tracking.is_on;
                let call = self.call(spec, argv.args);
                Some(forward(&call, node, accepts_hot_copies, form, context))
            }
            ClusterRoute::Split | ClusterRoute::Broadcast => {
                let view = view.clone();
                self.record_writes(spec, argv.args, context);
                Some(self.begin_gather(spec, argv, &view, chains, context))
            }
        }
    }

    /// The error for a client that knows the map, if another node has the slot of the channels. Other clients
    /// can use such channels at any node.
    fn refuse_shard_channels(
        &self,
        spec: &CommandSpec,
        args: &[&[u8]],
        context: &Context<'_, '_>,
    ) -> Option<CommandError> {
        let view = context.dispatcher.nodes()?.view()?;
        let channels = spec.channels.positions(args.len());
        let mut slots = channels.map(|position| Slot::of(args[position]));
        let first = slots.next()?;
        // Channels can be left at any node.
        if !self.client_mode().is_cluster_aware || spec.id == CommandId::SUNSUBSCRIBE {
            return None;
        }
        if slots.any(|slot| slot != first) {
            return Some(CommandError::CrossSlot);
        }
        let (range, mode) = (first.range(), self.client_mode());
        let is_here =
            view.owner(range) == Owner::Own || mode.reads_replicas && view.is_replica(range);
        (!is_here && view.is_owner_informed(range)).then(|| self.moved(first.number(), view))
    }

    /// Lets a cluster client's command wait until the new owner has the topology, and would not send the client
    /// back. A write is not forwarded meanwhile: the client may give up on this node and send the write to the new
    /// owner, then newer ones, which a forwarded copy could undo. For the same reason it is refused once the client
    /// has hung up, since the range may come back to this node.
    pub(super) fn await_redirection(
        &mut self,
        spec: &'static CommandSpec,
        chains: &mut Vec<Option<StagedChain>>,
        context: &mut Context<'_, '_>,
    ) -> Outcome {
        let now = context.dispatcher.now().cluster_time();
        let since = *(self.redirection_since).get_or_insert_with(|| context.waits_since());
        if now.ms_since(since) < FORWARD_MS_MAX && !self.is_input_over {
            return Outcome::Park;
        }
        self.reject(Some(spec), &CommandError::TryAgain, chains, context)
    }

    /// How its client is redirected; `None` if its commands are forwarded.
    pub(crate) fn redirection(&self) -> Option<Redirection> {
        let ports = self.client.map_ports();
        self.client_mode()
            .is_cluster_aware
            .then_some(Redirection { ports })
    }

    /// Whether other nodes still have to answer parts of a command.
    pub(crate) fn has_parts_in_flight(&self) -> bool {
        self.gather.as_ref().is_some_and(|one| !one.is_complete())
    }

    /// The redirection to the node that has a slot.
    pub(super) fn moved(&self, slot: u16, view: &View) -> CommandError {
        view.cluster_for(self.client.map_ports()).moved(slot)
    }

    /// Handles WATCH if some keys are on other nodes; `None` if none are.
    fn watch_remote(
        &mut self,
        spec: &'static CommandSpec,
        argv: &Argv<'_>,
        chains: &mut Vec<Option<StagedChain>>,
        context: &mut Context<'_, '_>,
    ) -> Option<Outcome> {
        let view = context.dispatcher.nodes()?.view()?;
        let mode = ClientMode {
            reads_replicas: false,
            ..self.client_mode()
        };
        let error = match route_keys_in_cluster(spec, argv.args, view, mode) {
            ClusterRoute::Local => return None,
            ClusterRoute::Moved(slot, _) => self.moved(slot.number(), view),
            ClusterRoute::CrossSlot if mode.is_cluster_aware => CommandError::CrossSlot,
            _ if mode.is_cluster_aware => {
                return Some(self.await_redirection(spec, chains, context));
            }
            ClusterRoute::Forward(_) => {
                let first = spec
                    .keys_in(argv.args)
                    .next()
                    .map_or(0, |key| Slot::of(key).number());
                self.moved(first, view)
            }
            _ => CommandError::WatchOnOtherNode,
        };
        Some(self.reject(Some(spec), &error, chains, context))
    }

    /// What to do with a command or a queue that this node can't execute now; `None` if it can.
    fn refuse_for_now(
        &mut self,
        spec: &'static CommandSpec,
        args: &[&[u8]],
        chains: &mut Vec<Option<StagedChain>>,
        context: &mut Context<'_, '_>,
    ) -> Option<Outcome> {
        let nodes = context.dispatcher.nodes()?;
        let is_exec = spec.id == CommandId::EXEC;
        let writes = spec.is_write() || (is_exec && self.queue_writes());
        let route = |view: &View| route_in_cluster(spec, args, view, self.client_mode());
        let error = match admit(nodes, writes, route) {
            Admission::Now => return None,
            Admission::Later => return Some(Outcome::Park),
            Admission::Refused(error) => error,
        };
        Some(if is_exec {
            self.refuse_queue(&error, context)
        } else {
            self.reject(Some(spec), &error, chains, context)
        })
    }

    pub(super) fn client_mode(&self) -> ClientMode {
        let at_replica = self.client.endpoint == Endpoint::Replica;
        ClientMode {
            is_cluster_aware: self.client.is_cluster_client || at_replica,
            reads_replicas: self.client.is_readonly || at_replica,
            is_at_replica: at_replica,
        }
    }

    /// Takes values that were streamed to a shard of this node, but belong to a key of another one, out of
    /// the shard, and executes the command with ordinary arguments.
    fn unstage_and_run(
        &mut self,
        spec: &'static CommandSpec,
        argv: &Argv<'_>,
        chains: &mut Vec<Option<StagedChain>>,
        context: &mut Context<'_, '_>,
    ) -> Option<Outcome> {
        let values = match self.unstage(spec, chains, context) {
            Ok(values) => values,
            Err(outcome) => return Some(outcome),
        };
        let args = &with_values(argv, &values);
        let argv = Argv { args, staged: &[] };
        let command = Command::parse(spec, argv).ok()?;
        let outcome = self.run_remote(spec, &command, &argv, chains, context)?;
        if outcome != Outcome::Done {
            self.pending = Some(Box::new(Pending::new(&argv, Vec::new())));
        }
        Some(outcome)
    }

    /// Takes streamed values out of their shards.
    ///
    /// # Errors
    /// The outcome: refused if there is no memory for them, or busy if a token is taken.
    pub(super) fn unstage(
        &mut self,
        spec: &'static CommandSpec,
        chains: &mut Vec<Option<StagedChain>>,
        context: &mut Context<'_, '_>,
    ) -> Result<Vec<Vec<u8>>, Outcome> {
        if chains.iter().any(Option::is_none) {
            return Err(self.reject(Some(spec), &CommandError::OutOfMemory, chains, context));
        }
        let mut mask = ShardMask::EMPTY;
        let staged = chains.iter().flatten();
        staged.for_each(|staged| mask.insert(staged.shard));
        if !context.dispatcher.try_take_all(context.tokens, &mask) {
            return Err(Outcome::Busy);
        }
        let staged = chains.drain(..).flatten();
        Ok(staged
            .map(|staged| context.tokens.shard(staged.shard).unstage(staged))
            .collect())
    }

    // --- commands on several nodes ---

    fn begin_gather(
        &mut self,
        spec: &'static CommandSpec,
        argv: &Argv<'_>,
        view: &View,
        chains: &mut Vec<Option<StagedChain>>,
        context: &mut Context<'_, '_>,
    ) -> Outcome {
        if context.output.pending_count() > 0 {
            return Outcome::Wait;
        }
        let nodes = context.dispatcher.nodes_mut();
        let most = view.topology().members().len();
        if !nodes.is_some_and(|nodes| nodes.has_room(most, context.id)) {
            return Outcome::Wait;
        }
        let now = context.dispatcher.now().cluster_time();
        let mut gather = Gather::new(spec.id, context.waits_since());
        let parts = gather.split(spec, argv.args, view, now);
        // This node's part is first: if it can't be executed now, nothing has been sent to the others.
        let own = parts.iter().find(|part| part.owner == Owner::Own);
        if let Some(own) = own {
            match execute_part(spec, &own.args, context) {
                Ok(reply) => gather.fill(own.part, Reply::Bytes(reply)),
                Err((why, None)) => return why,
                Err((_, Some(error))) => return self.reject(Some(spec), &error, chains, context),
            };
        }
        send_parts(spec, &gather, &parts, context);
        self.gather = Some(Box::new(gather));
        Outcome::Done
    }

    /// Handles the reply to one part of a command.
    pub(crate) fn fill_part(&mut self, part: usize, reply: Reply) {
        self.fill_wait(part, &reply);
        if let Some(gather) = &mut self.gather {
            gather.fill(part, reply);
        }
    }

    /// Writes the merged reply when all parts have one. True if no such command is left.
    pub(super) fn finish_gather(&mut self, context: &mut Context<'_, '_>) -> bool {
        let Some(gather) = &self.gather else {
            return true;
        };
        if !gather.is_complete() {
            return false;
        }
        if self.gather_again(context) {
            return self.gather.is_none();
        }
        let Some(gather) = self.gather.take() else {
            return true;
        };
        let out = context.output.writer();
        let start = out.len();
        let is_random = gather.id() == CommandId::RANDOMKEY;
        let random = if is_random {
            context.dispatcher.host().random()
        } else {
            0
        };
        let whole = gather.reply(random, &mut Encoder::new(out, self.client.version()));
        let mut outcome = Executed::Failed;
        match whole {
            MergedReply::Replied => outcome = Executed::Done,
            MergedReply::Bytes(reply) => {
                out.extend_from_slice(&reply);
                outcome = Executed::Done;
            }
            MergedReply::Error(text) => {
                out.truncate(start);
                out.push(b'-');
                out.extend_from_slice(&text);
                out.extend_from_slice(b"\r\n");
            }
            MergedReply::Failed(mut failure) => {
                if gather.id() == CommandId::MSET
                    && context.dispatcher.has_bug(Bug::HidesPartialWrites)
                {
                    failure = Failure::NotExecuted;
                }
                out.truncate(start);
                Encoder::new(out, self.client.version()).error(&failure.into());
            }
        }
        if gather.id() == CommandId::EXEC {
            self.end_queue(context);
            self.end_choice(None);
        }
        context.dispatcher.count(gather.id(), outcome);
        true
    }

    /// Executes the parts again that were not executed, now or after a pause. True if there were any.
    fn gather_again(&mut self, context: &mut Context<'_, '_>) -> bool {
        let now = context.dispatcher.now().cluster_time();
        let Some(nodes) = context.dispatcher.nodes_mut() else {
            return false;
        };
        let (Some(view), Some(gather)) = (nodes.view().cloned(), &mut self.gather) else {
            return false;
        };
        if gather.unexecuted_count() > 0 {
            nodes.note_returned(context.id, gather.deadline());
        }
        let Some(is_time) = gather.wants_again(view.topology().epoch(), now) else {
            return false;
        };
        let spec = gather.id().spec();
        let serving = nodes.shared().serving();
        let may_serve = serving == Serving::Outside || serving.executes(spec.is_write());
        if !is_time || !may_serve {
            nodes.park(context.id);
            return true;
        }
        if gather.is_queue_split() {
            self.exec_parts_again(&view, context);
            return true;
        }
        if gather.id() == CommandId::EXEC {
            self.exec_again(&view);
            return true;
        }
        // A part may be split over all members.
        let most = gather.unexecuted_count() * view.topology().members().len();
        if !nodes.has_room(most, context.id) {
            return true;
        }
        gather.split_again(spec, &view, now, |gather, parts| {
            for own in parts.iter().filter(|part| part.owner == Owner::Own) {
                match execute_part(spec, &own.args, context) {
                    Ok(reply) => {
                        gather.fill(own.part, Reply::Bytes(reply));
                    }
                    Err(_) => gather.put_unexecuted(own.part, pending(&own.args)),
                }
            }
            send_parts(spec, gather, &parts, context);
        });
        if gather.is_complete()
            && let Some(nodes) = context.dispatcher.nodes_mut()
        {
            nodes.park(context.id);
        }
        true
    }
}

/// Sends the parts of other nodes to them.
fn send_parts(
    spec: &CommandSpec,
    gather: &Gather,
    parts: &[SubCommand<'_>],
    context: &mut Context<'_, '_>,
) {
    let now = context.dispatcher.now().cluster_time();
    let connection = context.id;
    let Some(nodes) = context.dispatcher.nodes_mut() else {
        return;
    };
    for part in parts {
        let Owner::Node(node) = part.owner else {
            continue;
        };
        let destination = Destination {
            connection,
            target: Target::Part(part.part),
            form: ReplyForm::Resp(RespVersion::Resp2),
        };
        let is_idempotent = !spec.is_write() || spec.id == CommandId::MSET;
        let args = pending(&part.args);
        let forward = Forward::new(destination, spec.id, args, is_idempotent, node, None, now);
        nodes.forward(forward.due_by(gather.deadline()));
    }
}

fn pending(args: &[&[u8]]) -> Pending {
    Pending::new(&Argv { args, staged: &[] }, Vec::new())
}

/// The arguments, with streamed values that were taken out of the shards in their places.
pub(super) fn with_values<'a>(argv: &Argv<'a>, values: &'a [Vec<u8>]) -> Vec<&'a [u8]> {
    let mut args = argv.args.to_vec();
    for (staged, value) in argv.staged.iter().zip(values) {
        args[staged.position] = value;
    }
    args
}

/// Executes this node's part of a command, and returns its reply in RESP2.
///
/// # Errors
/// Why it can't be executed now, with the error for the client if it should not wait any longer.
fn execute_part(
    spec: &'static CommandSpec,
    args: &[&[u8]],
    context: &mut Context<'_, '_>,
) -> Result<Vec<u8>, (Outcome, Option<CommandError>)> {
    let call = Call {
        spec,
        args,
        allows_stale: false,
        client: None,
    };
    let (tokens, dispatcher) = (&mut *context.tokens, &mut *context.dispatcher);
    let shards = call.route(dispatcher).shards(tokens.shards_count());
    call.take(&shards, tokens, dispatcher)
        .map_err(|why| (why, refusal(why, &shards, tokens, dispatcher)))?;
    let mut reply = Vec::new();
    let mut sink = Encoder::new(&mut reply, RespVersion::Resp2);
    call.execute(tokens, dispatcher, &mut sink);
    Ok(reply)
}
