//! Commands of another node's clients: assembles them, checks whether this node may execute them, and
//! executes them.
//!
//! A command that can't be executed yet waits; see `deferred`. If another node should execute it, the sender
//! gets the reason and tries again.

use fulmar_cluster::{Epoch, Range};
use fulmar_commands::table::{CommandId, CommandSpec, Scope, lookup};
use fulmar_commands::{Route, Transaction};
use fulmar_protocol::CommandError;
use fulmar_protocol::command::Argv;
use fulmar_protocol::node::{
    AS_USER, Encoder, Forward, ForwardHead, ForwardStatus, Goodbye, MoreArguments, Part, ReplyForm,
    Status,
};
use fulmar_protocol::resp::{RespVersion, Slices};

use super::deferred::ranges_of;
use super::{Context, InboundNodeSession, Phase, Stop};
use crate::admin::ClientState;
use crate::forward::forwards::DEFERRED_MS_MAX;
use crate::forward::frames::{Assembly, command_bytes_max};
use crate::forward::transaction_codec::{decode_transaction, take_command};
use crate::host::Bug;
use crate::link::connection_generations::ConnectionGeneration;
use crate::process::cluster::Serving;
use crate::request::{
    Call, Command, execute_queue, forwarded_client, is_scan_local, scan_local, start_queue,
    take_for_queue,
};
use crate::shards::dispatch::{Outcome, with_sink};
use crate::shards::message;
use crate::shards::message::Keep;

/// The most commands that can arrive in several frames at the same time.
const ASSEMBLIES_MAX: usize = 64;
/// How often waiting commands are tried.
const RETRY_MS: u64 = 4;

/// The result of trying to execute a command.
enum ForwardOutcome {
    /// It was answered.
    Done,
    /// The connection stops before it, mostly for a moment: for a token, or for other cores' replies.
    Stop(Stop),
    /// It can't be executed for a while.
    Later,
    /// This node does not execute it.
    Refused(ForwardStatus),
}

impl From<Outcome> for ForwardOutcome {
    fn from(outcome: Outcome) -> Self {
        match outcome {
            Outcome::Done => Self::Done,
            Outcome::Busy => Self::Stop(Stop::Again),
            Outcome::Wait => Self::Stop(Stop::Wait),
            Outcome::Park | Outcome::Later => Self::Later,
        }
    }
}

/// A command of another node's client, without its arguments.
#[derive(Clone, Copy)]
pub(super) struct ForwardedCommand {
    request: u32,
    head: ForwardHead,
}

impl ForwardedCommand {
    fn form(&self) -> message::ReplyForm {
        self.form_with(Keep::No)
    }

    /// The form of a reply that the other node may reuse, if it asks for that and the key is hot.
    fn keepable_form(&self) -> message::ReplyForm {
        let copy_reads = self.head.copy_reads;
        self.form_with(copy_reads.map_or(Keep::No, |copy_reads| Keep::Asked { copy_reads }))
    }

    fn form_with(&self, keep: Keep) -> message::ReplyForm {
        message::ReplyForm::Node {
            request: self.request,
            version: match self.head.options.form {
                ReplyForm::Resp2 => RespVersion::Resp2,
                ReplyForm::Resp3 => RespVersion::Resp3,
            },
            keep,
        }
    }
}

impl InboundNodeSession {
    /// Handles the beginning of a command, or all of it. If this must stop before it, returns why.
    pub(super) fn handle_forward(
        &mut self,
        forward: &Forward<'_>,
        context: &mut Context<'_, '_>,
    ) -> Option<Stop> {
        if !forward.is_whole {
            return self.begin(forward, context);
        }
        let forwarded = ForwardedCommand {
            request: forward.request,
            head: forward.head,
        };
        let mut slices = Slices::new();
        forward.collect(&mut slices);
        self.run(forwarded, slices.as_slice(), context)
    }

    // --- commands in several frames ---

    fn begin(&mut self, forward: &Forward<'_>, context: &mut Context<'_, '_>) -> Option<Stop> {
        let is_begun = |assembly: &Assembly| assembly.request == forward.request;
        if self.assemblies.iter().any(is_begun) {
            return self.leave(Goodbye::Protocol, context);
        }
        if self.assemblies.len() == ASSEMBLIES_MAX {
            return self.leave(Goodbye::Overloaded, context);
        }
        let mut assembly = Assembly::begin(forward);
        let bytes = Assembly::bytes_of(&forward.arguments);
        let bytes_max = command_bytes_max(context.dispatcher.process().config.value_bytes_max);
        let nodes = context.dispatcher.nodes_mut()?;
        if bytes > bytes_max {
            assembly.refuse();
        } else if nodes.budget.take(bytes) {
            assembly.keep(&forward.arguments, bytes);
        } else if self.assemblies.iter().any(|other| other.reserved() > 0) {
            // A command with reserved memory must not wait for others that have some, too.
            assembly.refuse();
        } else {
            nodes.budget.wait(context.id);
            return Some(Stop::Wait);
        }
        self.assemblies.push(assembly);
        None
    }

    pub(super) fn handle_arguments(
        &mut self,
        more: &MoreArguments<'_>,
        context: &mut Context<'_, '_>,
    ) -> Option<Stop> {
        let bytes_max = command_bytes_max(context.dispatcher.process().config.value_bytes_max);
        let nodes = context.dispatcher.nodes_mut()?;
        let Some(place) = self.place(more.request) else {
            return self.leave(Goodbye::Protocol, context);
        };
        let assembly = &mut self.assemblies[place];
        if assembly.arguments(more).is_err() {
            return self.leave(Goodbye::Protocol, context);
        }
        if !assembly.is_refused() {
            let bytes = Assembly::bytes_of(&more.arguments);
            let is_short = assembly.reserved() + bytes <= bytes_max;
            if is_short && nodes.budget.take(bytes) {
                assembly.keep(&more.arguments, bytes);
            } else {
                let reserved = assembly.refuse();
                nodes.budget.give(reserved);
            }
        }
        self.end(place);
        None
    }

    pub(super) fn handle_part(
        &mut self,
        part: &Part<'_>,
        context: &mut Context<'_, '_>,
    ) -> Option<Stop> {
        let Some(place) = self.place(part.stream) else {
            return self.leave(Goodbye::Protocol, context);
        };
        if self.assemblies[place].part(part).is_err() {
            return self.leave(Goodbye::Protocol, context);
        }
        if part.is_aborted {
            let assembly = self.assemblies.swap_remove(place);
            let nodes = context.dispatcher.nodes_mut()?;
            nodes.budget.give(assembly.reserved());
            return None;
        }
        self.end(place);
        None
    }

    fn place(&self, request: u32) -> Option<usize> {
        let mut assemblies = self.assemblies.iter();
        assemblies.position(|assembly| assembly.request == request)
    }

    /// A complete command is the next to be executed.
    fn end(&mut self, place: usize) {
        if self.assemblies[place].is_complete() {
            self.complete = Some(self.assemblies.swap_remove(place));
        }
    }

    /// Executes the complete command. If this must stop, returns why.
    pub(super) fn run_complete(&mut self, context: &mut Context<'_, '_>) -> Option<Stop> {
        let assembly = self.complete.take()?;
        let forwarded = ForwardedCommand {
            request: assembly.request,
            head: assembly.head,
        };
        let stop = if assembly.is_refused() {
            put_status(forwarded.request, ForwardStatus::Refused, context);
            None
        } else {
            assembly.with_args(|args| self.run(forwarded, args, context))
        };
        if stop.is_some() {
            self.complete = Some(assembly);
        } else if let Some(nodes) = context.dispatcher.nodes_mut() {
            nodes.budget.give(assembly.reserved());
        }
        stop
    }

    // --- running ---

    /// Executes a command. If this must stop before it, returns why.
    fn run(
        &mut self,
        forwarded: ForwardedCommand,
        args: &[&[u8]],
        context: &mut Context<'_, '_>,
    ) -> Option<Stop> {
        let said = forwarded.head.fence.sender_incarnation;
        if !matches!(&self.phase, Phase::Open(proven) if proven.incarnation.0 == said) {
            return self.leave(Goodbye::Protocol, context);
        }
        let is_next =
            self.deferred.is_empty() || !self.deferred.delays(&ranges_of(args, context.dispatcher));
        if is_next || context.dispatcher.has_bug(Bug::OvertakesDeferred) {
            match self.attempt(&forwarded, args, context) {
                Ok(false) => {}
                answered => return answered.err(),
            }
        }
        let now = context.dispatcher.now().cluster_time();
        let ranges = ranges_of(args, context.dispatcher);
        (!self.deferred.try_push(forwarded, args, ranges, now)).then(|| try_later(context))
    }

    /// Tries the waiting commands, if it is time to. If this must stop, returns why.
    pub(super) fn run_deferred(&mut self, context: &mut Context<'_, '_>) -> Option<Stop> {
        if self.deferred.is_empty() {
            return None;
        }
        let now = context.dispatcher.now().cluster_time();
        let scripted_count = context.tokens.scripted_count();
        if now.ms_since(self.tried.0) < RETRY_MS && scripted_count == self.tried.1 {
            return None;
        }
        let mut stop = None;
        for command in self.deferred.take() {
            let answered = match stop {
                _ if now.ms_since(command.since) >= DEFERRED_MS_MAX => {
                    put_status(command.head.request, ForwardStatus::TryAgain, context);
                    continue;
                }
                Some(stop) => Err(stop),
                None if self.deferred.delays(&command.ranges) => Ok(false),
                None if context.output.is_full() => Err(Stop::Wait),
                None => {
                    (command.args).with_argv(|argv| self.attempt(&command.head, argv.args, context))
                }
            };
            stop = answered.err();
            if answered != Ok(true) {
                self.deferred.push(command);
            }
        }
        if stop.is_none() {
            self.tried = (now, scripted_count);
        }
        stop
    }

    /// Executes or refuses a command; false if it has to be deferred.
    ///
    /// # Errors
    /// Why the connection must stop before it.
    fn attempt(
        &mut self,
        forwarded: &ForwardedCommand,
        args: &[&[u8]],
        context: &mut Context<'_, '_>,
    ) -> Result<bool, Stop> {
        if !{ self.generation.as_ref() }.is_some_and(ConnectionGeneration::is_current)
            && !context.dispatcher.has_bug(Bug::ExecutesLateCommands)
        {
            return Err(Stop::Close);
        }
        let outcome = match refuse_misdirected(forwarded, context) {
            Some(outcome) => outcome,
            None if args.first() == Some(&&b"WAIT"[..]) => {
                let Some(outcome) = self.waits.begin(forwarded.form(), &args[1..], context) else {
                    self.leave(Goodbye::Protocol, context);
                    return Err(Stop::Close);
                };
                outcome.into()
            }
            None => run_command(forwarded, args, context),
        };
        match outcome {
            ForwardOutcome::Done => Ok(true),
            ForwardOutcome::Stop(stop) if context.tokens.scripted_count() == 0 => Err(stop),
            ForwardOutcome::Stop(_) | ForwardOutcome::Later => Ok(false),
            ForwardOutcome::Refused(ForwardStatus::Moved | ForwardStatus::Down)
                if is_ahead(forwarded, context) =>
            {
                Ok(false)
            }
            ForwardOutcome::Refused(status) => {
                put_status(forwarded.request, status, context);
                Ok(true)
            }
        }
    }
}

/// Has the connection served again soon. Beside long scripts that is in each turn, so that it does not miss the
/// gap between two of them.
pub(super) fn try_later(context: &mut Context<'_, '_>) -> Stop {
    match context.dispatcher.nodes_mut() {
        Some(nodes) if context.tokens.scripted_count() == 0 => {
            nodes.park(context.id);
            Stop::Wait
        }
        _ => Stop::Again,
    }
}

/// Whether the sender has a newer topology than this node.
fn is_ahead(forwarded: &ForwardedCommand, context: &Context<'_, '_>) -> bool {
    let nodes = context.dispatcher.nodes();
    nodes.is_some_and(|nodes| Epoch(forwarded.head.fence.epoch) > nodes.epoch())
}

/// Why this node does not execute any command of the sender; `None` if it may.
fn refuse_misdirected(
    forwarded: &ForwardedCommand,
    context: &Context<'_, '_>,
) -> Option<ForwardOutcome> {
    let nodes = context.dispatcher.nodes()?;
    let shared = nodes.shared();
    if forwarded.head.fence.target_incarnation != shared.incarnation.0 {
        return Some(ForwardOutcome::Refused(ForwardStatus::OtherIncarnation));
    }
    match shared.serving() {
        Serving::Everything | Serving::Reads => None,
        Serving::Unconfirmed => Some(ForwardOutcome::Later),
        Serving::Outside => Some(ForwardOutcome::Refused(ForwardStatus::Down)),
    }
}

fn put_status(request: u32, status: ForwardStatus, context: &mut Context<'_, '_>) {
    let epoch = context.dispatcher.epoch();
    Encoder::new(context.output.writer()).status(&Status {
        request,
        status,
        epoch: epoch.0,
    });
}

fn put_error(
    forwarded: &ForwardedCommand,
    error: &CommandError,
    context: &mut Context<'_, '_>,
) -> ForwardOutcome {
    with_sink(forwarded.form(), context.output.replies(), |sink| {
        sink.error(error);
    });
    ForwardOutcome::Done
}

fn serving(context: &Context<'_, '_>) -> Option<Serving> {
    let nodes = context.dispatcher.nodes();
    nodes.map(|nodes| nodes.shared().serving())
}

fn run_command(
    forwarded: &ForwardedCommand,
    args: &[&[u8]],
    context: &mut Context<'_, '_>,
) -> ForwardOutcome {
    let (client, args) = match *args {
        [AS_USER, name, ref args @ ..] if !args.is_empty() => {
            let users = context.dispatcher.process().access.users();
            // A new user is known at all nodes within a second.
            let Some(user) = users.get(name).cloned() else {
                return ForwardOutcome::Later;
            };
            (
                Some(Box::new(forwarded_client(user, context.dispatcher))),
                args,
            )
        }
        _ => (None, args),
    };
    let client = client.as_deref();
    if let Some(queue) = decode_transaction(args) {
        return run_transaction(forwarded, client, queue, context);
    }
    let argv = Argv { args, staged: &[] };
    let spec = match lookup(args) {
        Ok(spec) => spec,
        Err(error) => return put_error(forwarded, &error, context),
    };
    match Command::parse(spec, argv) {
        Ok(Command::Data) => {}
        // Nodes answer their own clients' commands that need no key.
        Ok(Command::Connection(_)) => return ForwardOutcome::Refused(ForwardStatus::Refused),
        Err(error) => return put_error(forwarded, &error, context),
    }
    let options = forwarded.head.options;
    if spec.id == CommandId::SCAN {
        let cursor = fulmar_commands::scan_cursor(args).unwrap_or(0);
        if !is_scan_local(cursor, context) {
            return ForwardOutcome::Refused(ForwardStatus::Moved);
        }
        return scan_local(args, forwarded.form(), context).into();
    }
    if spec.scope == Scope::AllShards && !options.is_local {
        return ForwardOutcome::Refused(ForwardStatus::Refused);
    }
    let allows_stale = options.may_read_replica && !spec.is_write();
    if let Some(refusal) = refuse_keys(forwarded, spec, args, allows_stale, context) {
        return refusal;
    }
    let form = match spec.id {
        // Without a quorum the value could be outdated by any amount of time.
        CommandId::GET if !allows_stale && serving(context) == Some(Serving::Everything) => {
            forwarded.keepable_form()
        }
        _ => forwarded.form(),
    };
    let call = Call {
        spec,
        args,
        allows_stale,
        client,
    };
    match call.route(context.dispatcher) {
        // In a batch for that shard's core it could not be refused in time.
        Route::One(shard, _) if context.tokens.is_held_long(shard) => ForwardOutcome::Later,
        route => call.run(&route, form, context).into(),
    }
}

/// Why this node does not execute a command on these keys; `None` if it may.
fn refuse_keys(
    forwarded: &ForwardedCommand,
    spec: &CommandSpec,
    args: &[&[u8]],
    allows_stale: bool,
    context: &mut Context<'_, '_>,
) -> Option<ForwardOutcome> {
    if !context.dispatcher.owns_all(spec, args, allows_stale)
        || is_late(forwarded, spec, args, context)
            && !context.dispatcher.has_bug(Bug::ExecutesLateCommands)
    {
        return Some(ForwardOutcome::Refused(ForwardStatus::Moved));
    }
    if !spec.is_write() || serving(context) != Some(Serving::Reads) {
        return None;
    }
    if is_ahead(forwarded, context) {
        return Some(ForwardOutcome::Later);
    }
    // With the command's own epoch this is final.
    Encoder::new(context.output.writer()).status(&Status {
        request: forwarded.request,
        status: ForwardStatus::Down,
        epoch: forwarded.head.fence.epoch,
    });
    Some(ForwardOutcome::Done)
}

/// Whether a write was sent before this node became the owner of its keys. It was meant for an earlier owner,
/// and has been sent again since.
fn is_late(
    forwarded: &ForwardedCommand,
    spec: &CommandSpec,
    args: &[&[u8]],
    context: &Context<'_, '_>,
) -> bool {
    let sent_at = Epoch(forwarded.head.fence.epoch);
    let nodes = context.dispatcher.nodes();
    let Some(view) = nodes.and_then(|nodes| nodes.view()) else {
        return true;
    };
    let topology = view.topology();
    let is_newer = |key| topology.copies(Range::of(key)).term > sent_at;
    // No term is greater than the epoch, which nearly all senders have.
    spec.is_write() && sent_at < topology.epoch() && spec.keys_in(args).any(is_newer)
}

/// Executes a transaction of another node's client.
fn run_transaction(
    forwarded: &ForwardedCommand,
    client: Option<&ClientState>,
    mut rest: &[&[u8]],
    context: &mut Context<'_, '_>,
) -> ForwardOutcome {
    if context.output.pending_count() > 0 {
        return Outcome::Wait.into();
    }
    let placement = context.dispatcher.placement();
    let mut transaction = Transaction::default();
    if let Err(error) = transaction.begin() {
        return put_error(forwarded, &error, context);
    }
    while !rest.is_empty() {
        let Some(args) = take_command(&mut rest) else {
            return ForwardOutcome::Refused(ForwardStatus::Refused);
        };
        let spec = match lookup(args) {
            Ok(spec) => spec,
            Err(error) => return put_error(forwarded, &error, context),
        };
        if let Some(refusal) = refuse_keys(forwarded, spec, args, false, context) {
            return refusal;
        }
        let argv = Argv { args, staged: &[] };
        if let Err(error) = transaction.queue(spec, &argv, &mut [], &placement) {
            return put_error(forwarded, &error, context);
        }
    }
    if let Err(why) = take_for_queue(&transaction, context) {
        return why.into();
    }
    if transaction.can_be_suspended() {
        if let Some(reply) = start_queue(transaction, client, forwarded.form(), context) {
            Encoder::new(context.output.writer()).whole_reply(forwarded.request, &reply);
        }
        return ForwardOutcome::Done;
    }
    with_sink(forwarded.form(), context.output.replies(), |sink| {
        execute_queue(
            transaction,
            client,
            context.tokens,
            context.dispatcher,
            sink,
        );
    });
    ForwardOutcome::Done
}
