//! Commands of another node's clients: assembles them, and passes them to `request`.
//!
//! A command that can't be executed yet waits; see `deferred`. If another node should execute it, the sender
//! gets the reason and tries again.

use fulmar_cluster::replication::WriteId;
use fulmar_cluster::{Epoch, Layout, Time, Topology};
use fulmar_commands::Transaction;
use fulmar_commands::table::{Merge, Scope, lookup};
use fulmar_protocol::command::Argv;
use fulmar_protocol::node::{
    AS_USER, BLOCKED, Encoder, Fence, Forward, ForwardHead, ForwardStatus, Goodbye, MoreArguments,
    OutOfStep, PART_BYTES_MAX, Part, ReplyForm, Status,
};
use fulmar_protocol::resp::{RespVersion, Slices};
use fulmar_shard::Database;
use fulmar_shard::{Bug, CopyReads, Input};

use super::deferred::{
    DeferredCommand, State, is_held_by_pause, is_pause_on, may_take_data, ranges_of,
};
use super::{InboundNodeSession, Phase};
use crate::cluster::serving::Serving;
use crate::dispatch::Dispatcher;
use crate::dispatch::halt::{Attempt, Event, Halt};
use crate::dispatch::waits::Wake;
use crate::forward::forwards::DEFERRED_MS_MAX;
use crate::forward::frames::{Assembly, Refusal, command_bytes_max};
use crate::forward::node_request::NodeRequest;
use crate::forward::remote_nodes::TURN_GAP_MS_MAX;
use crate::forward::transaction_codec::decode_transaction;
use crate::link::connection_generations::ConnectionGeneration;
use crate::report::overview::Overview;
use crate::request::admit::closed_while_waiting;
use crate::request::jobs::key_dump;
use crate::request::jobs::{acks, news, scan};
use crate::request::{Client, Context, Origin, Request, Stage};
use crate::session::stop::{Stop, stop_for};
use crate::shards::contenders::Contender;
use crate::wire::form::with_sink;
use crate::wire::reply_room::{ReplyRoom, RevocationKind};
use crate::wire::translate::append_reply;

/// The most commands that can arrive in several frames at the same time.
const ASSEMBLIES_MAX: usize = 64;
/// Beyond so many open WAITs of one link, further ones are answered after a short time, and their sender asks again.
const BLOCKED_MAX: usize = 4_096;
const CROWDED_WAIT_MS: u64 = 25;
/// How often waiting commands are tried.
const RETRY_MS: u64 = 4;
/// How often their sender is told to go on waiting, while one of them takes steps or clients are paused.
const WORKING_MS: u64 = 500;

/// A command of another node's client, without its arguments.
#[derive(Clone, Copy)]
pub(super) struct ForwardedCommand {
    request: u32,
    head: ForwardHead,
    room: ReplyRoom,
    /// Its sender has less room than it had announced.
    is_revoked: bool,
    /// It has none even for a short reply.
    is_unwanted: bool,
    /// It has taken a step, and may hold locks.
    has_begun: bool,
    /// Its client has gone during CLIENT PAUSE.
    is_withdrawn: bool,
}

impl ForwardedCommand {
    fn form(&self) -> crate::wire::form::ReplyForm {
        crate::wire::form::ReplyForm::Node {
            request: self.request,
            version: match self.head.options.form {
                ReplyForm::Resp2 => RespVersion::Resp2,
                ReplyForm::Resp3 => RespVersion::Resp3,
            },
            room: self.room,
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
            room: self.reply_room,
            is_revoked: false,
            is_unwanted: false,
            has_begun: false,
            is_withdrawn: false,
        };
        let mut slices = Slices::new();
        forward.collect(&mut slices);
        let stop = self.run(forwarded, slices.as_slice(), context);
        if stop.is_none() {
            self.reply_room = ReplyRoom::UNLIMITED;
        }
        stop
    }

    /// A worker that has given up waiting for the end of a pause must not get a job later.
    pub(super) fn handle_withdraw(&mut self, request: u32, dispatcher: &Dispatcher<'_>) {
        if is_pause_on(dispatcher)
            && let Some(command) = self.deferred.find(|head| head.request == request)
            && !command.state.is_busy()
        {
            command.head.is_withdrawn = may_take_data(&command.args.args());
        }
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
        assembly.keep(&forward.arguments, bytes_max(context));
        self.assemblies.push(assembly);
        None
    }

    pub(super) fn handle_arguments(
        &mut self,
        more: &MoreArguments<'_>,
        context: &mut Context<'_, '_>,
    ) -> Option<Stop> {
        self.extend(more.request, context, |assembly, bytes_max| {
            assembly
                .arguments(more)
                .map(|()| assembly.keep(&more.arguments, bytes_max))
        })
    }

    pub(super) fn handle_part(
        &mut self,
        part: &Part<'_>,
        context: &mut Context<'_, '_>,
    ) -> Option<Stop> {
        let stop = self.extend(part.stream, context, |assembly, _| assembly.part(part));
        if stop.is_none() && part.is_aborted {
            self.assemblies
                .retain(|assembly| assembly.request != part.stream);
            self.complete = None;
        }
        stop
    }

    /// Makes room for the next frame of a command, and lets `add` add it.
    fn extend(
        &mut self,
        request: u32,
        context: &mut Context<'_, '_>,
        add: impl FnOnce(&mut Assembly, usize) -> Result<(), OutOfStep>,
    ) -> Option<Stop> {
        let Some(place) = self.place(request) else {
            return self.leave(Goodbye::Protocol, context);
        };
        if self.assemblies[place].refusal.is_none() {
            match self.make_room(context) {
                Ok(()) => {}
                Err(Halt::Wait(event)) => return Some(stop_for(event, context)),
                Err(_) => self.assemblies[place].refuse(Refusal::NoMemory),
            }
        }
        if add(&mut self.assemblies[place], bytes_max(context)).is_err() {
            return self.leave(Goodbye::Protocol, context);
        }
        self.end(place);
        None
    }

    /// Makes room for one frame.
    pub(super) fn make_room(&mut self, context: &mut Context<'_, '_>) -> Attempt {
        context.make_room(Input::NodeData, PART_BYTES_MAX, &mut self.transit)
    }

    fn place(&self, request: u32) -> Option<usize> {
        let mut assemblies = self.assemblies.iter();
        assemblies.position(|assembly| assembly.request == request)
    }

    /// A complete command is the next to be executed.
    fn end(&mut self, place: usize) {
        if self.assemblies[place].is_complete() {
            debug_assert!(
                self.complete.is_none(),
                "the command before it has been executed"
            );
            self.complete = Some(self.assemblies.swap_remove(place));
        }
    }

    /// Executes the complete command. If this must stop, returns why.
    pub(super) fn run_complete(&mut self, context: &mut Context<'_, '_>) -> Option<Stop> {
        let assembly = self.complete.take()?;
        let forwarded = ForwardedCommand {
            request: assembly.request,
            head: assembly.head,
            room: std::mem::replace(&mut self.reply_room, ReplyRoom::UNLIMITED),
            is_revoked: false,
            is_unwanted: false,
            has_begun: false,
            is_withdrawn: false,
        };
        match assembly.refusal {
            Some(Refusal::TooLong) => put_status(
                forwarded.request,
                ForwardStatus::Refused,
                context.dispatcher.epoch(),
                context,
            ),
            Some(Refusal::NoMemory) => {
                with_sink(forwarded.form(), context.output.replies(), |sink| {
                    sink.error(&fulmar_protocol::CommandError::OutOfMemory);
                });
            }
            None => {}
        }
        let stop = assembly
            .refusal
            .is_none()
            .then(|| assembly.with_args(|args| self.run(forwarded, args, context)))?;
        if stop.is_some() {
            (self.complete, self.reply_room) = (Some(assembly), forwarded.room);
        }
        stop
    }

    // --- running ---

    /// Executes a command. If this must stop before it, returns why.
    fn run(
        &mut self,
        mut forwarded: ForwardedCommand,
        args: &[&[u8]],
        context: &mut Context<'_, '_>,
    ) -> Option<Stop> {
        let said = forwarded.head.fence.sender_incarnation;
        if !matches!(&self.phase, Phase::Open(proven) if said == Fence::AS_GREETED || said == proven.incarnation.0)
        {
            return self.leave(Goodbye::Protocol, context);
        }
        let is_next =
            self.deferred.is_empty() || !self.deferred.delays(&ranges_of(args, context.dispatcher));
        let mut state = State::Waiting;
        if is_next || Bug::OvertakesDeferred.is_on() {
            match self.attempt(&mut forwarded, args, context) {
                Ok(Some(begun)) => state = begun,
                answered => return answered.err(),
            }
        }
        let now = context.dispatcher.now().cluster_time();
        let ranges = ranges_of(args, context.dispatcher);
        let contender =
            || Contender::Deferred(context.id, context.dispatcher.contenders.draw_ticket());
        let is_kept = (self.deferred).try_push((forwarded, state), args, ranges, now, contender);
        if !is_pause_on(context.dispatcher) {
            return (!is_kept).then(|| stop_for(Event::Cluster, context));
        }
        if is_kept {
            // From now on its sender looks whether the client is still there.
            let epoch = context.dispatcher.epoch();
            put_status(forwarded.request, ForwardStatus::Working, epoch, context);
        } else {
            // A pause may last for minutes, and the link also carries replication.
            let error = &fulmar_protocol::CommandError::TryAgain;
            (context.dispatcher).refuse(None, error, forwarded.form(), context.output.replies());
        }
        None
    }

    /// Tries the waiting commands, if it is time to. If this must stop, returns why.
    pub(super) fn run_deferred(&mut self, context: &mut Context<'_, '_>) -> Option<Stop> {
        if self.deferred.is_empty() {
            return None;
        }
        let (now, epoch) = (context.now(), context.dispatcher.epoch());
        let (scripted_count, is_busy) = (context.tokens.scripted_count(), self.deferred.is_busy());
        if !is_busy && now.ms_since(self.tried.0) < RETRY_MS && scripted_count == self.tried.1 {
            return None;
        }
        let is_node_busy =
            (context.dispatcher.nodes()).is_some_and(|nodes| nodes.is_slow(nodes.shared().own));
        let (is_paused, mut stop) = (is_pause_on(context.dispatcher), None);
        for mut command in self.deferred.take() {
            let is_delayed = self.deferred.delays(&command.ranges);
            let gap_ms = now.ms_since(std::mem::replace(&mut command.looked_at, now));
            let is_served =
                is_paused || command.state.is_busy() || is_delayed && self.deferred.is_busy();
            if is_served && now.ms_since(command.since) >= WORKING_MS {
                put_status(command.head.request, ForwardStatus::Working, epoch, context);
                command.since = now;
            } else if is_node_busy && !is_served {
                // Its time counts only while nothing else keeps it waiting.
                command.since = now;
            } else if gap_ms >= TURN_GAP_MS_MAX {
                command.since = command.since.plus_ms(gap_ms);
            }
            let answered = match stop {
                _ if now.ms_since(command.since) >= DEFERRED_MS_MAX => {
                    put_status(
                        command.head.request,
                        ForwardStatus::TryAgain,
                        epoch,
                        context,
                    );
                    Ok(true)
                }
                Some(stop) => Err(stop),
                None if is_delayed => Ok(false),
                // It would take its shards in each turn, ahead of the command that it waits for.
                None if is_busy && context.dispatcher.contenders.is_waiting(command.contender) => {
                    Ok(false)
                }
                None if context.output.is_full() => Err(Stop::Wait),
                None if context.dispatcher.is_slice_over() => Err(Stop::Again),
                None => self.resume(&mut command, context),
            };
            stop = stop.or_else(|| answered.err());
            match answered {
                Ok(true) => context.dispatcher.contenders.leave(command.contender),
                _ => self.deferred.push(command),
            }
        }
        self.tried = (stop.map_or(now, |_| Time(0)), scripted_count);
        stop
    }

    /// Takes a deferred command further; true if it has its answer. Fails like `attempt`.
    fn resume(
        &mut self,
        command: &mut DeferredCommand<ForwardedCommand>,
        context: &mut Context<'_, '_>,
    ) -> Result<bool, Stop> {
        if let State::Running(job, event) = &mut command.state {
            let stepped = job.step(&mut self.client, context);
            // One that gives up leaves a job that repeats its command. That must pass the checks below.
            if self.client.take_job().is_none() {
                return Ok(stepped.map_err(|next| *event = next).is_ok());
            }
            command.state = State::Waiting;
        }
        command.head.has_begun |= command.state.is_busy();
        // It runs unsplit. Otherwise a pipeline on the same keys would advance by one command in each pass over the queue.
        self.client.aborts_count = u8::MAX;
        let connection = std::mem::replace(&mut context.contender, command.contender);
        let state =
            (command.args).with_argv(|argv| self.attempt(&mut command.head, argv.args, context));
        context.contender = connection;
        (self.client.reads_at_once, self.client.aborts_count) = (false, 0);
        let Some(state) = state? else {
            return Ok(true);
        };
        command.state = state;
        context.dispatcher.contenders.renew(&mut command.contender);
        Ok(false)
    }

    /// Executes or refuses a command. Returns its state if it has to be deferred.
    ///
    /// # Errors
    /// Why the connection must stop before it.
    fn attempt(
        &mut self,
        forwarded: &mut ForwardedCommand,
        args: &[&[u8]],
        context: &mut Context<'_, '_>,
    ) -> Result<Option<State>, Stop> {
        if !{ self.generation.as_ref() }.is_some_and(ConnectionGeneration::is_current)
            && !Bug::ExecutesLateCommands.is_on()
        {
            return Err(Stop::Close);
        }
        let is_behind_replies = forwarded.room.is_behind_replies();
        let revocation = (forwarded.room).follow(|| self.revoked_at(context.dispatcher.process()));
        forwarded.is_revoked |= revocation.is_some();
        // One short reply for each client is bearable, but not a pipeline of them.
        forwarded.is_unwanted |= is_behind_replies && revocation == Some(RevocationKind::All);
        let (epoch, serving) = (context.dispatcher.epoch(), serving(context));
        let sent_in = Epoch(forwarded.head.fence.epoch);
        match self.dispatch(forwarded, args, context) {
            Ok(()) => match self.client.take_job() {
                Some(running) if running.job.stage() == Stage::Blocked => {
                    self.blocked.push(running);
                }
                running => return Ok(running.map(|job| State::Running(job, Event::Step))),
            },
            Err(Halt::Wait(Event::Step)) => return Ok(Some(State::Working)),
            Err(Halt::Refuse(error)) => (context.dispatcher).refuse(
                None,
                &error,
                forwarded.form(),
                context.output.replies(),
            ),
            Err(Halt::Wait(event @ (Event::Turn | Event::Batch | Event::Reply | Event::Shard)))
                if context.tokens.scripted_count() == 0 =>
            {
                return Err(stop_for(event, context));
            }
            Err(Halt::Wait(Event::Key | Event::Lock)) => {
                // It gets a place of its own, and later commands must not inherit the link's.
                if let link @ Contender::Connection(_) = context.contender {
                    context.dispatcher.contenders.leave(link);
                }
                context.dispatcher.wait(Wake::Keys, context.id);
                return Ok(Some(State::Waiting));
            }
            Err(Halt::Wait(event @ (Event::Disk | Event::Holders))) => {
                stop_for(event, context);
                return Ok(Some(State::Waiting));
            }
            Err(Halt::Wait(_)) => return Ok(Some(State::Waiting)),
            // The sender has a newer topology.
            Err(Halt::Return(ForwardStatus::Moved | ForwardStatus::Down)) if sent_in > epoch => {
                return Ok(Some(State::Waiting));
            }
            // With the command's own epoch this is final.
            Err(Halt::Return(status @ ForwardStatus::Down)) if serving == Serving::Reads => {
                put_status(forwarded.request, status, sent_in, context);
            }
            // The node has just left, and this core does not have that topology yet.
            Err(Halt::Return(ForwardStatus::Down)) if sent_in == epoch => {
                return Ok(Some(State::Waiting));
            }
            Err(Halt::Return(status)) => put_status(forwarded.request, status, epoch, context),
        }
        Ok(None)
    }

    /// Tells the commands of clients from those that only nodes send.
    fn dispatch(
        &mut self,
        forwarded: &ForwardedCommand,
        args: &[&[u8]],
        context: &mut Context<'_, '_>,
    ) -> Attempt {
        let own = context
            .dispatcher
            .nodes()
            .map(|nodes| nodes.shared().incarnation.0);
        let target = forwarded.head.fence.target_incarnation;
        if target != Fence::AS_GREETED && own != Some(target) {
            return Err(Halt::Return(ForwardStatus::OtherIncarnation));
        }
        match NodeRequest::decode(args).ok_or(Halt::Return(ForwardStatus::Refused))? {
            NodeRequest::News { kind, text } => {
                if let Phase::Open(proven) = &self.phase {
                    news::apply(kind, text, proven.node, context);
                }
                let reply = news::reply_to(kind, text, context.dispatcher);
                with_sink(
                    forwarded.form(),
                    context.output.replies(),
                    |sink| match &reply {
                        Some(Ok(text)) => sink.bulk(text),
                        Some(Err(error)) => sink.error(error),
                        None => sink.ok(),
                    },
                );
                Ok(())
            }
            NodeRequest::Overview => {
                let text = Overview::of(context.dispatcher.process()).encode();
                with_sink(forwarded.form(), context.output.replies(), |sink| {
                    sink.bulk(&text);
                });
                Ok(())
            }
            NodeRequest::Acks(mut request) => {
                require_serving(context)?;
                if self.blocked.len() >= BLOCKED_MAX {
                    request.ms = request.ms.min(CROWDED_WAIT_MS);
                }
                acks::begin(request, context).map(|job| self.client.begin(job, forwarded.form()))
            }
            NodeRequest::Scan(request) => {
                require_serving(context)?;
                scan::execute(request, context)
                    .map(|reply| append_reply(&reply, forwarded.form(), context.output.replies()))
            }
            NodeRequest::Dump(request) => {
                require_serving(context)?;
                key_dump::execute(request, context)
                    .map(|reply| append_reply(&reply, forwarded.form(), context.output.replies()))
            }
            NodeRequest::Await { ticket, ms } => {
                self.tickets.ask((ticket, ms), forwarded.form(), context);
                Ok(())
            }
            NodeRequest::Blocking {
                ticket,
                keys_max,
                args,
            } => {
                self.client
                    .waiter
                    .insert(self.tickets.waiter(ticket, context))
                    .limit_keys(keys_max.unwrap_or(usize::MAX));
                self.run_blocking(ticket, forwarded, args, context)
            }
            NodeRequest::HotKeys { ms, keys } => {
                context.dispatcher.handle_offer(ms, keys);
                with_sink(forwarded.form(), context.output.replies(), |sink| sink.ok());
                Ok(())
            }
            NodeRequest::Lease {
                database,
                key,
                reads_count: count,
                reads_bytes: bytes,
            } => self.grant_lease(
                (database, key),
                &CopyReads {
                    count,
                    bytes,
                    ..CopyReads::default()
                },
                forwarded,
                context,
            ),
            NodeRequest::Revoke { range } => {
                context
                    .dispatcher
                    .process()
                    .hot_board
                    .revoke(range, context.dispatcher.now().time);
                with_sink(forwarded.form(), context.output.replies(), |sink| sink.ok());
                Ok(())
            }
            NodeRequest::Command(args) => self.run_command(forwarded, args, context),
        }
    }

    fn grant_lease(
        &self,
        (database, name): (u8, &[u8]),
        reads: &CopyReads,
        forwarded: &ForwardedCommand,
        context: &mut Context<'_, '_>,
    ) -> Attempt {
        let (shard, key) = context.dispatcher.placement().place(name);
        let is_possible = database < context.dispatcher.process().databases().count
            && !context.tokens.is_held_long(shard);
        let (Phase::Open(holder), true) = (&self.phase, is_possible) else {
            with_sink(forwarded.form(), context.output.replies(), |sink| {
                sink.null();
            });
            return Ok(());
        };
        context.take_patiently(&shard.into())?;
        with_sink(forwarded.form(), context.output.replies(), |sink| {
            context.dispatcher.grant_lease(
                holder.node,
                (shard, &key.in_database(Database(database))),
                reads,
                context.tokens,
                sink,
            );
        });
        Ok(())
    }

    fn run_blocking(
        &mut self,
        ticket: u64,
        forwarded: &ForwardedCommand,
        args: &[&[u8]],
        context: &mut Context<'_, '_>,
    ) -> Attempt {
        match (
            self.run_command(forwarded, args, context),
            self.client.waiter.take(),
        ) {
            (Err(Halt::Wait(Event::Element)), Some(waiter)) => {
                let text = [BLOCKED, &std::mem::take(&mut self.client.resolved)].join(" ");
                with_sink(forwarded.form(), context.output.replies(), |sink| {
                    sink.status(&text);
                });
                self.tickets.keep(ticket, waiter, context);
            }
            (Ok(()), _) => self.tickets.end(ticket, context),
            (halted, _) => return halted,
        }
        Ok(())
    }

    /// The epoch that has removed a command's sender, if the command was sent before it.
    fn removal_of_sender(
        &self,
        forwarded: &ForwardedCommand,
        context: &Context<'_, '_>,
    ) -> Option<Epoch> {
        let (view, sent_in) = (
            context.dispatcher.view()?,
            Epoch(forwarded.head.fence.epoch),
        );
        match &self.phase {
            Phase::Open(sender) if sent_in < view.topology().epoch() => {
                view.removal_after(sender.node, sent_in)
            }
            _ => None,
        }
    }

    fn run_command(
        &mut self,
        forwarded: &ForwardedCommand,
        args: &[&[u8]],
        context: &mut Context<'_, '_>,
    ) -> Attempt {
        // A node that was cut off may since have answered the command from its own branch.
        if let Some(epoch) = self.removal_of_sender(forwarded, context) {
            put_status(forwarded.request, ForwardStatus::Moved, epoch, context);
            return Ok(());
        }
        if forwarded.is_withdrawn {
            return Err(closed_while_waiting().into());
        }
        // An earlier script of the same client may yet come to this command's keys.
        if context.output.has_delayed() && context.dispatcher.process().scripts.roaming.is_on() {
            return Err(Event::Cluster.into());
        }
        if context.output.has_delayed()
            && context
                .dispatcher
                .has_returned(context.id, || ranges_of(args, context.dispatcher))
        {
            return Err(Event::Lock.into());
        }
        let (user, args) = match *args {
            [AS_USER, name, ref args @ ..] if !args.is_empty() => {
                // A node that has missed a new user learns it within seconds.
                let users = context.dispatcher.process().access.users();
                (Some(users.get(name).cloned().ok_or(Event::Cluster)?), args)
            }
            _ => (None, args),
        };
        if is_pause_on(context.dispatcher) && is_held_by_pause(args, context.dispatcher) {
            // A blocking pop waits at its own node, which sees whether its client is still there.
            return Err(match self.client.waiter {
                Some(_) => Halt::Return(ForwardStatus::TryAgain),
                None => Event::Cluster.into(),
            });
        }
        debug_assert!(self.is_authenticated());
        debug_assert!(
            !self.client.transaction.is_open(),
            "nothing is left of another client's command"
        );
        let ForwardHead {
            fence,
            options,
            write_id,
            ..
        } = forwarded.head;
        let write_id = write_id.map(|(slot, sequence)| WriteId { slot, sequence });
        let (epoch, is_local, chains) = (Epoch(fence.epoch), options.is_local, &mut Vec::new());
        let mut origin = Origin::Node { epoch, is_local };
        // Its sender may take this node for the sole primary already.
        let is_ahead = |topology: &Topology| {
            epoch > topology.epoch()
                && (topology.layout() == Layout::Whole || forwarded.head.database != 0)
                && !topology.is_whole()
        };
        if context
            .dispatcher
            .view()
            .is_some_and(|view| is_ahead(view.topology()))
        {
            return Err(Event::Cluster.into());
        }
        let database = match forwarded.head.database {
            0 => Database::FIRST,
            number => context
                .dispatcher
                .process()
                .databases()
                .find(number.into(), "SELECT")?,
        };
        if let Some(commands) = decode_transaction(args) {
            let transaction =
                Transaction::of(commands.into_iter(), context.dispatcher.placement())?;
            if (forwarded.is_revoked || forwarded.room.is_empty()) && transaction.writes_and_reads()
            {
                return Err(fulmar_protocol::CommandError::OutOfMemory.into());
            }
            // An earlier release also sends commands that change their client.
            let mut client = Client::unlisted(origin, context.dispatcher);
            client.stand_in(origin, false, user);
            (client.state.write_id, client.state.database) = (write_id, database);
            client.state.is_no_touch = options.is_untouched;
            client.transaction = transaction;
            return client.attempt(&mut Request::exec(chains, forwarded.form()), context);
        }
        if forwarded.is_unwanted && !forwarded.has_begun {
            return Err(fulmar_protocol::CommandError::OutOfMemory.into());
        }
        let known = context.dispatcher.prefetched.zip(args.get(1));
        let first = known.and_then(|(known, arg)| known.is(arg).then(|| known.placed(arg)));
        let request = &mut Request::new(
            lookup(args)?,
            Argv { args, staged: &[] },
            chains,
            forwarded.form(),
        );
        request.first = first.as_ref();
        let spec = request.spec;
        let is_for_sole_primary =
            spec.scope == Scope::AllShards && !is_local && !context.dispatcher.is_whole();
        if !spec.is_on_data() || is_for_sole_primary && epoch == context.dispatcher.epoch() {
            return Err(Halt::Return(ForwardStatus::Refused));
        }
        if is_for_sole_primary {
            // The layout has changed since it was sent, and mostly no range has moved yet.
            if spec.merge() == Some(Merge::Cursor) {
                return scan::reply_empty_page(args, forwarded.form(), context);
            }
            if !context.dispatcher.view().is_some_and(|view| {
                view.topology()
                    .ranges()
                    .all(|(_, copies)| copies.primary == view.own())
            }) {
                return Err(fulmar_protocol::CommandError::TryAgain.into());
            }
            origin = Origin::Node {
                epoch: context.dispatcher.epoch(),
                is_local: true,
            };
        }
        self.client.stand_in(origin, options.may_read_replica, user);
        (self.client.state.write_id, self.client.state.database) = (write_id, database);
        self.client.state.is_no_touch = options.is_untouched;
        self.client.attempt(request, context)
    }
}

fn bytes_max(context: &Context<'_, '_>) -> usize {
    command_bytes_max(context.dispatcher.process().config.value_bytes_max)
}

fn put_status(request: u32, status: ForwardStatus, epoch: Epoch, context: &mut Context<'_, '_>) {
    let epoch = epoch.0;
    Encoder::new(context.output.writer()).status(&Status {
        request,
        status,
        epoch,
    });
}

fn require_serving(context: &Context<'_, '_>) -> Attempt {
    match serving(context) {
        Serving::Unconfirmed => Err(Event::Cluster.into()),
        Serving::Outside => Err(Halt::Return(ForwardStatus::Down)),
        _ => Ok(()),
    }
}

fn serving(context: &Context<'_, '_>) -> Serving {
    let nodes = context.dispatcher.nodes();
    nodes.map_or(Serving::Outside, |nodes| nodes.shared().serving())
}
