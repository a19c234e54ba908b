//! A RESP connection: decodes commands, queues them in transactions, and executes the others.
//!
//! A command that can't be executed yet is kept in `pending`, and nothing behind it is decoded, so that
//! commands take effect in their order.

mod answer;
mod durations;
mod exec_split;
mod remote;
mod rights;
mod sliced;
mod stateful;
mod streamed;
mod tracked;
mod transactions;
mod wait;

use std::sync::Arc;

use fulmar_cluster::{Range, ShardIndex};
use fulmar_commands::server::ConnectionCommand;
use fulmar_commands::table::{CommandSpec, Flags, Scope, long_argument, lookup};
use fulmar_commands::{Leftovers, Route, SlicedCommand, Transaction, route};
use fulmar_engine::{Database, Key, Rooms, Time};
use fulmar_protocol::ReplySink;
use fulmar_protocol::command::{Argv, CommandError};
use fulmar_protocol::resp::{Decoded, Decoder, Encoder, Slices, WireError};
use fulmar_shard::{Now, StagedChain};

use super::clients::Registration;
use super::lookahead::Lookahead;
use super::stop::{COMMANDS_PER_TURN, Served, Stop, UNPROVEN_OUTPUT_BYTES_MAX, stop_for};
use crate::admin::{ClientState, Endpoint, Tracking, is_queued};
use crate::connection::output::Output;
use crate::connection::service::Service;
use crate::forward::gather::Gather;
use crate::host::{ConnectionId, Socket};
use crate::process::view::{Owner, View};
use crate::push::pushes::Mailbox;
use crate::request::pending::Pending;
use crate::request::writes::Writes;
use crate::request::{Call, Command, Context};
use crate::shards::dispatch::{Cleanup, Dispatcher, Outcome};
use crate::shards::message::ReplyForm;
use streamed::Streamed;

/// The state of a RESP connection.
pub(crate) struct RespSession {
    decoder: Decoder,
    client: Box<ClientState>,
    registration: Registration,
    transaction: Transaction,
    streamed: Streamed,
    pending: Option<Box<Pending>>,
    /// A command on many keys that is executed in slices.
    sliced: Option<Box<SlicedCommand>>,
    /// The time that its slices have taken so far.
    slices_us: u64,
    /// A command that several nodes execute in parts.
    gather: Option<Box<Gather>>,
    /// The current WAIT.
    waiting: Option<Box<wait::Waiting>>,
    /// The connection's writes, in a cluster.
    writes: Option<Box<Writes>>,
    /// The number of requests that its WAITs have sent to other nodes.
    requests_count: usize,
    /// The node that has the keys of the queued commands.
    queue_owner: Option<Owner>,
    /// The keys of the queue are on several nodes.
    is_queue_split: bool,
    /// Since when its EXEC has been waiting for keys that are moving.
    exec_since: Option<fulmar_cluster::Time>,
    /// Since when the pending command has been waiting for its redirection.
    redirection_since: Option<fulmar_cluster::Time>,
    /// Since when its client has been waiting for the end of DEBUG SLEEP.
    asleep_since_us: Option<u64>,
    is_quitting: bool,
    /// Its client has closed its sending side.
    pub(super) is_input_over: bool,
    /// The server is full, so only commands about the server are allowed.
    is_operator: bool,
    /// Some commands are not allowed, for that reason or by the rights of its user.
    is_restricted: bool,
    /// Some commands are paused.
    is_paused: bool,
    /// There are clients that use MONITOR.
    is_monitored: bool,
    /// Commands on data must be executed here, while this core holds their shards.
    holds_shards: bool,
    /// Keys that its client tracks and has read at other nodes, and whose replies have not come yet.
    foreign_keys: Vec<Box<[u8]>>,
    /// The version of the users when its client's was last looked up.
    users_generation: u64,
}

impl RespSession {
    pub(crate) fn new(socket: &dyn Socket, service: Service, dispatcher: &Dispatcher<'_>) -> Self {
        let process = dispatcher.process();
        let users_generation = process.access.generation();
        let user = Arc::clone(process.access.users().default_user());
        let (mut client, registration) =
            (process.clients).register(socket.address(), user, dispatcher.now());
        if service == Service::Replica {
            client.endpoint = Endpoint::Replica;
        }
        client.is_cluster_client = service == Service::ClusterClient;
        let is_operator = service == Service::Operator;
        Self {
            decoder: match client.is_authenticated {
                true => Decoder::new(dispatcher.process().config.value_bytes_max, long_argument),
                false => Decoder::guarded(),
            },
            // Commands may be paused when the client connects.
            is_restricted: true,
            is_paused: true,
            is_monitored: dispatcher.process().monitors.are_some(),
            holds_shards: false,
            foreign_keys: Vec::new(),
            users_generation,
            client: Box::new(client),
            registration,
            transaction: Transaction::default(),
            streamed: Streamed::default(),
            pending: None,
            sliced: None,
            slices_us: 0,
            gather: None,
            waiting: None,
            writes: None,
            requests_count: 0,
            queue_owner: None,
            is_queue_split: false,
            exec_since: None,
            redirection_since: None,
            asleep_since_us: None,
            is_quitting: false,
            is_input_over: false,
            is_operator,
        }
    }

    pub(crate) fn set_place(&self, id: ConnectionId, dispatcher: &Dispatcher<'_>) {
        let pushes = &dispatcher.process().pushes;
        pushes.place(&self.registration.mailbox, dispatcher.core(), id);
    }

    /// Appends messages for the client to the replies, unless one of these is incomplete.
    #[inline]
    pub(crate) fn take_pushes(&self, output: &mut Output) {
        let mailbox = &self.registration.mailbox;
        if mailbox.has_some() && self.sliced.is_none() {
            output.push(|out| mailbox.empty(out, self.client.version()));
        }
    }

    pub(crate) fn mailbox(&self) -> &Mailbox {
        &self.registration.mailbox
    }

    /// The connection uses TLS.
    pub(crate) fn set_encrypted(&mut self) {
        self.client.is_encrypted = true;
    }

    pub(crate) fn mark_active(&self, now: Now) {
        self.registration.mark_active(now, None);
    }

    pub(crate) fn set_buffered_bytes(&self, input_bytes: usize, output_bytes: usize) {
        self.registration
            .set_buffered_bytes(input_bytes, output_bytes);
    }

    #[inline]
    fn publish_transaction(&self) {
        let open = self.transaction.is_open();
        let queued = open.then(|| self.transaction.commands_count());
        let watched_keys = self.transaction.watches_count();
        self.registration.publish_transaction(queued, watched_keys);
    }

    /// `None` for a subscriber or a monitor, which wait for messages.
    pub(crate) fn last_active(&self) -> Option<Time> {
        let waits = self.client.is_subscriber() || self.client.is_monitor;
        (!waits).then(|| self.registration.last_active())
    }

    /// Whether its client has not authenticated itself for this long.
    pub(crate) fn is_unproven_for(&self, ms: u64, now: Time) -> bool {
        !self.client.is_authenticated && now.0 > self.client.created.0 + ms
    }

    pub(crate) fn is_silent(&self) -> bool {
        self.client.last_command.is_none()
    }

    pub(crate) fn has_pending(&self) -> bool {
        self.pending.is_some()
            || self.streamed.is_waiting()
            || self.sliced.is_some()
            || self.gather.is_some()
            || self.waiting.is_some()
            || !self.foreign_keys.is_empty()
    }

    #[inline]
    pub(crate) fn buffered_bytes(&self) -> usize {
        self.decoder.buffered_bytes()
            + self.client.subscriptions.bytes
            + self.streamed.heap_bytes()
            + self.transaction.heap_bytes()
            + self
                .pending
                .as_ref()
                .map_or(0, |pending| pending.heap_bytes())
            + self.sliced.as_ref().map_or(0, |sliced| sliced.heap_bytes())
            + self.gather.as_ref().map_or(0, |gather| gather.heap_bytes())
            + self.waiting.as_ref().map_or(0, |one| one.heap_bytes())
            + self.writes.as_ref().map_or(0, |_| size_of::<Writes>())
    }

    pub(crate) fn serve(&mut self, input: &[u8], context: &mut Context<'_, '_>) -> Served {
        let is_deleted = context.dispatcher.process().access.generation() != self.users_generation
            && !self.renew_user(context.dispatcher);
        if is_deleted
            || context.output.bytes() > UNPROVEN_OUTPUT_BYTES_MAX && !self.client.is_authenticated
        {
            return Served {
                consumed: 0,
                stop: Stop::Close,
            };
        }
        self.take_pushes(context.output);
        context.dispatcher.set_previous_end(None);
        let was_sliced = self.sliced.is_some();
        let mut consumed = 0;
        let waits = (!self.finish_gather(context))
            .then_some(Stop::Wait)
            .or_else(|| self.run_wait(context))
            .or_else(|| self.run_slice(context))
            .or_else(|| self.run_pending(context));
        let stop = match waits {
            Some(stop) => stop,
            None => self.decode(input, &mut consumed, context),
        };
        if was_sliced {
            self.take_pushes(context.output);
        }
        if !self.foreign_keys.is_empty() {
            self.invalidate_foreign_keys(context);
        }
        self.registration
            .mark_active(context.dispatcher.now(), self.client.last_command);
        self.publish_transaction();
        Served { consumed, stop }
    }

    /// The missing bytes of a long value.
    #[inline]
    pub(crate) fn value_bytes_left(&self) -> usize {
        self.decoder.value_bytes_left()
    }

    /// Calls `fill` to write its next part directly into the engine's memory, if that is possible now.
    pub(crate) fn fill_value(
        &mut self,
        context: &mut Context<'_, '_>,
        fill: impl FnOnce(Rooms<'_>) -> usize,
    ) {
        let bytes_left = self.decoder.value_bytes_left();
        let count = self.streamed.fill(bytes_left, context, fill);
        self.decoder.skip_value(count);
    }

    /// Executes the commands that are waiting; `None` if there are none any more.
    fn run_pending(&mut self, context: &mut Context<'_, '_>) -> Option<Stop> {
        let mut pending = self.pending.take()?;
        let mut chains = std::mem::take(&mut pending.chains);
        let outcome = pending.with_argv(|argv| self.run(argv, None, &mut chains, context));
        let Some(stop) = stop_for(outcome, context) else {
            self.redirection_since = None;
            return self.stop_after_command();
        };
        if self.pending.is_none() {
            pending.chains = chains;
            self.pending = Some(pending);
        }
        Some(stop)
    }

    /// Decodes and executes the commands in `input`, from `consumed` on.
    fn decode(
        &mut self,
        input: &[u8],
        consumed: &mut usize,
        context: &mut Context<'_, '_>,
    ) -> Stop {
        let mut slices = Slices::new();
        let mut lookahead = Lookahead::new();
        // The frames borrow from the decoder while the other fields are used to execute them.
        let mut decoder = std::mem::replace(&mut self.decoder, Decoder::guarded());
        let mut decoder_slices = (&mut decoder, &mut slices);
        let stop = self.decode_with(
            &mut decoder_slices,
            &mut lookahead,
            input,
            consumed,
            context,
        );
        self.decoder = decoder;
        stop
    }

    fn decode_with<'i>(
        &mut self,
        (decoder, slices): &mut (&mut Decoder, &mut Slices<'i>),
        lookahead: &mut Lookahead<'i>,
        input: &'i [u8],
        consumed: &mut usize,
        context: &mut Context<'_, '_>,
    ) -> Stop {
        for _ in 0..COMMANDS_PER_TURN {
            if context.output.is_full() {
                return Stop::Wait;
            }
            if !self.streamed.is_ready(context) {
                return Stop::Again;
            }
            if decoder.is_guarded() && self.client.is_authenticated {
                decoder.trust(
                    context.dispatcher.process().config.value_bytes_max,
                    long_argument,
                );
            }
            match decoder.decode(&input[*consumed..], slices) {
                Decoded::Need => return Stop::NeedInput,
                Decoded::Skip { consumed: used } => *consumed += used,
                Decoded::Command {
                    frame,
                    consumed: used,
                } => {
                    // A single command has nothing to overlap with.
                    if lookahead.is_used_up() && *consumed + used < input.len() {
                        lookahead.prefetch(
                            &input[*consumed..],
                            self.client.database,
                            context.dispatcher,
                            context.tokens,
                            context.output,
                        );
                    }
                    *consumed += used;
                    let argv = frame.argv();
                    let known = argv.args.get(1).and_then(|key| lookahead.known(key));
                    lookahead.step();
                    if let Some(stop) = self.run_or_keep(&argv, known, context) {
                        return stop;
                    }
                }
                Decoded::StagedBegin {
                    key,
                    staged,
                    consumed: used,
                    ..
                } => {
                    *consumed += used;
                    let shard = context.dispatcher.placement().shard_of(key);
                    self.streamed.begin(shard, staged.bytes_count);
                }
                Decoded::StagedPart {
                    bytes,
                    consumed: used,
                } => {
                    *consumed += used;
                    self.streamed.push(bytes, context);
                }
                Decoded::Refused {
                    error,
                    consumed: used,
                } => {
                    *consumed += used;
                    free_chains(self.streamed.take(), context);
                    self.transaction.abort();
                    self.end_choice(None);
                    self.encoder(context.output).error(&error);
                }
                Decoded::Error(error) => {
                    free_chains(self.streamed.take(), context);
                    if error == WireError::Tls {
                        let client = &self.client.address;
                        tracing::info!(%client, "disconnected: the client uses TLS on a plaintext port");
                    }
                    error.write_to(context.output.writer());
                    return Stop::Close;
                }
            }
        }
        Stop::Again
    }

    /// Executes a command, or keeps it for later. If this must stop, returns why.
    #[inline]
    fn run_or_keep(
        &mut self,
        argv: &Argv<'_>,
        known: Option<(ShardIndex, Key<'_>)>,
        context: &mut Context<'_, '_>,
    ) -> Option<Stop> {
        let mut chains = self.streamed.take();
        let is_shown = self.is_restricted && self.is_monitored;
        if is_shown {
            self.show(argv, false, context);
        }
        let outcome = self.run(argv, known, &mut chains, context);
        if is_shown {
            self.show(argv, true, context);
        }
        let Some(stop) = stop_for(outcome, context) else {
            return self.stop_after_command();
        };
        // If values were taken out of the shards, it has already been kept with them.
        if self.pending.is_none() {
            self.pending = Some(Box::new(Pending::new(argv, chains)));
        }
        Some(stop)
    }

    /// Whether nothing may be decoded after a command that is not finished, and why.
    #[inline]
    fn stop_after_command(&self) -> Option<Stop> {
        if self.sliced.is_some() || self.gather.is_some() || self.waiting.is_some() {
            return Some(Stop::Again);
        }
        self.is_quitting.then_some(Stop::Close)
    }

    /// Sends a command to the clients that use MONITOR, after it was executed, or before. A script is sent
    /// before the commands that it calls.
    #[cold]
    fn show(&self, argv: &Argv<'_>, is_over: bool, context: &Context<'_, '_>) {
        let Ok(spec) = lookup(argv.args) else {
            return;
        };
        let is_queued = self.transaction.is_open() && is_queued(spec.id);
        let is_allowed = self.client.is_authenticated
            && self.client.user.check(spec, argv.args).is_ok()
            && self.check_mode(spec).is_ok();
        let is_now = is_over != (spec.scope == Scope::Script);
        if is_now && !is_queued && (is_allowed || spec.flags.contains(Flags::NO_AUTH)) {
            let process = context.dispatcher.process();
            let from = &self.client.address;
            let from = (self.client.database, from as _);
            process
                .monitors
                .show(&process.pushes, &*process.host, from, spec, argv);
        }
    }

    // --- running a command ---

    #[inline]
    fn run(
        &mut self,
        argv: &Argv<'_>,
        known: Option<(ShardIndex, Key<'_>)>,
        chains: &mut Vec<Option<StagedChain>>,
        context: &mut Context<'_, '_>,
    ) -> Outcome {
        let outcome = self.run_unmeasured(argv, known, chains, context);
        if let Some(measured) = context.dispatcher.take_measured() {
            self.record_duration(argv, measured, outcome, context);
        }
        outcome
    }

    #[inline]
    fn run_unmeasured(
        &mut self,
        argv: &Argv<'_>,
        known: Option<(ShardIndex, Key<'_>)>,
        chains: &mut Vec<Option<StagedChain>>,
        context: &mut Context<'_, '_>,
    ) -> Outcome {
        let spec = match lookup(argv.args) {
            Ok(spec) => spec,
            Err(error) => return self.reject(None, &error, chains, context),
        };
        self.client.last_command = Some(spec.id);
        if self.is_restricted {
            if let Err(error) = self.permit(spec, argv.args, context) {
                return self.reject(Some(spec), &error, chains, context);
            }
            if self.is_paused && self.waits_with(spec, context.dispatcher) {
                return Outcome::Later;
            }
        }
        let is_in_cluster = context.dispatcher.nodes().is_some();
        if self.transaction.is_open() && is_queued(spec.id) {
            if is_in_cluster {
                match self.place_queued(spec, argv.args, context) {
                    Ok(()) => {}
                    Err(CommandError::TryAgain) => {
                        return self.await_redirection(spec, chains, context);
                    }
                    Err(error) => return self.reject(Some(spec), &error, chains, context),
                }
                // If another node may execute the queue, values that are in a shard of this one must be taken out.
                // Clients that do not know the map may still queue keys of other nodes.
                let may_be_sent =
                    !self.client_mode().is_cluster_aware || self.queue_owner != Some(Owner::Own);
                if !chains.is_empty() && may_be_sent {
                    return self.queue_unstaged(spec, argv, chains, context);
                }
            }
            return self.queue(spec, argv, chains, context);
        }
        context.dispatcher.measure(spec);
        let command = match Command::parse(spec, *argv) {
            Ok(command) => command,
            Err(error) => return self.reject(Some(spec), &error, chains, context),
        };
        if is_in_cluster {
            let outcome = match self.client.tracking.is_on {
                true => self.run_remote_tracked(spec, &command, argv, chains, context),
                false => self.run_remote(spec, &command, argv, chains, context),
            };
            if let Some(outcome) = outcome {
                return outcome;
            }
        }
        if let Some(sliced) = SlicedCommand::begin(spec, argv.args) {
            if context.output.pending_count() > 0 {
                return Outcome::Wait;
            }
            if is_in_cluster && spec.is_write() {
                self.record_writes(spec, argv.args, context);
            }
            self.sliced = Some(sliced);
            return Outcome::Done;
        }
        let mut route = match (known, &command) {
            (Some((shard, key)), _) if spec.has_one_key => Route::One(shard, key),
            (_, Command::Data) => Call {
                spec,
                args: argv.args,
                allows_stale: false,
                client: None,
            }
            .route(context.dispatcher),
            _ => route(spec, argv.args, &context.dispatcher.placement()),
        };
        let mut is_simple = chains.is_empty() && !self.holds_shards;
        if self.client.database != Database::FIRST {
            route = route.in_database(self.client.database);
            is_simple &= matches!(route, Route::One(..));
        }
        if let (Command::Data, true) = (&command, is_simple) {
            if is_in_cluster && spec.is_write() {
                match route {
                    Route::One(_, key) if spec.has_one_key => {
                        let range = Range::from_index(key.range());
                        range
                            .into_iter()
                            .for_each(|range| self.record_write(range, context));
                    }
                    _ => self.record_writes(spec, argv.args, context),
                }
            }
            let form = ReplyForm::Resp(self.client.version());
            return self.call(spec, argv.args).run(&route, form, context);
        }
        self.run_stateful(spec, (&command, argv), &route, chains, context)
    }

    /// A command of this client.
    #[inline]
    fn call<'a>(&'a self, spec: &'static CommandSpec, args: &'a [&'a [u8]]) -> Call<'a> {
        Call {
            spec,
            args,
            allows_stale: self.client_mode().reads_replicas,
            client: self.limited_client(),
        }
    }

    fn queue(
        &mut self,
        spec: &'static CommandSpec,
        argv: &Argv<'_>,
        chains: &mut Vec<Option<StagedChain>>,
        context: &mut Context<'_, '_>,
    ) -> Outcome {
        let placement = context.dispatcher.placement();
        let queued = self.transaction.queue(spec, argv, chains, &placement);
        free_chains(std::mem::take(chains), context);
        let mut reply = self.encoder(context.output);
        match queued {
            Ok(()) => reply.status("QUEUED"),
            Err(error) => reply.error(&error),
        }
        Outcome::Done
    }

    #[cold]
    fn reject(
        &mut self,
        spec: Option<&'static CommandSpec>,
        error: &CommandError,
        chains: &mut Vec<Option<StagedChain>>,
        context: &mut Context<'_, '_>,
    ) -> Outcome {
        free_chains(std::mem::take(chains), context);
        release(self.transaction.reject(error), context.dispatcher);
        self.end_choice(spec);
        self.encoder(context.output).error(error);
        if let Some(spec) = spec {
            context.dispatcher.count_rejected(spec.id);
        }
        Outcome::Done
    }

    // --- the end ---

    /// Releases what it has in shards.
    pub(crate) fn close(&mut self, dispatcher: &mut Dispatcher<'_>) {
        release(self.transaction.abandon(), dispatcher);
        let pending = self
            .pending
            .take()
            .map(|pending| pending.chains)
            .unwrap_or_default();
        for staged in { self.streamed.take() }
            .into_iter()
            .chain(pending)
            .flatten()
        {
            dispatcher.cleanups.add(Cleanup::FreeChain(staged));
        }
        if self.client.is_subscriber() {
            dispatcher.cleanups.end_subscriptions(&self.registration);
        }
        if self.client.is_monitor {
            dispatcher.process().monitors.remove(&self.registration);
            dispatcher.process().access.renew();
        }
        if self.client.tracking.is_on {
            let tracking = &dispatcher.process().tracking;
            tracking.set(&self.registration, &Tracking::default(), None);
        }
        self.registration.mailbox.close();
        dispatcher.process().clients.unregister(self.client.id);
    }

    fn encoder<'o>(&self, output: &'o mut Output) -> Encoder<'o> {
        Encoder::new(output.writer(), self.client.version())
    }
}

/// The latest view of the cluster.
fn current_view(dispatcher: &Dispatcher<'_>) -> Option<Arc<View>> {
    dispatcher.nodes()?.shared().views.current()
}

fn release(leftovers: Leftovers, dispatcher: &mut Dispatcher<'_>) {
    for staged in leftovers.chains {
        dispatcher.cleanups.add(Cleanup::FreeChain(staged));
    }
    for token in leftovers.tokens {
        dispatcher.cleanups.add(Cleanup::Unwatch(token));
    }
}

fn free_chains(chains: Vec<Option<StagedChain>>, context: &mut Context<'_, '_>) {
    for staged in chains.into_iter().flatten() {
        context.dispatcher.cleanups.add(Cleanup::FreeChain(staged));
    }
}

fn has_password(command: &ConnectionCommand<'_>) -> bool {
    matches!(
        command,
        ConnectionCommand::Auth { .. } | ConnectionCommand::Hello { auth: Some(_), .. }
    )
}
