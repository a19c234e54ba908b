//! Executes a request on this node: takes its shards, prepares it, and runs it.

use fulmar_cluster::{Range, SLOTS_PER_RANGE, ShardIndex};
use fulmar_commands::server::{ClientCommand, ClusterCommand, ConnectionCommand, parse_eval};
use fulmar_commands::table::{CommandId, CommandSpec, Handler, Merge, Scope};
use fulmar_commands::{Route, SlicedCommand, route};
use fulmar_engine::{Database, Key};
use fulmar_protocol::command::number::parse_i64;
use fulmar_shard::{Bug, ShardMask, ShardSet, Steps, UNASKED_BYTES_MAX};

use super::jobs::long_reply::LongReply;
use super::jobs::news::sets_key_events;
use super::jobs::slices::Slices;
use super::place::scan_part;
use super::{Client, Context, Origin, Request};
use crate::cluster::route::is_divisible;
use crate::dispatch::fiber::Fiber;
use crate::dispatch::halt::{Attempt, Event, Halt};
use crate::dispatch::long_commands::Rest;
use crate::dispatch::prepare::{Footprint, Ready};
use crate::dispatch::{Call, Dispatcher, Sender};
use crate::script::Permit;
use crate::shards::token::Tokens;
use crate::wire::form::ReplyForm;
use crate::wire::pending::Pending;

impl Client {
    #[inline(always)]
    pub(super) fn execute(
        &mut self,
        request: &mut Request<'_, '_>,
        context: &mut Context<'_, '_>,
    ) -> Attempt {
        match request.first {
            Some((shard, key)) if request.spec.has_one_key && self.is_movable(request, context) => {
                self.execute_on_one(request, (*shard, key), context)
            }
            _ => self.route_and_execute(request, context),
        }
    }

    #[inline(never)]
    fn route_and_execute(
        &mut self,
        request: &mut Request<'_, '_>,
        context: &mut Context<'_, '_>,
    ) -> Attempt {
        let (spec, args) = (request.spec, request.argv.args);
        let command = match spec.handler {
            Handler::Server(parse) => Some(parse(args)?),
            Handler::Data(_) | Handler::Script => None,
        };
        // A part of a gathered command is executed at once. So is a sole primary's write, which no hand-over may divide.
        if self.origin.can_wait()
            && context.aside.is_none()
            && self.state.write_id.is_none()
            && !(spec.is_write() && context.dispatcher.is_whole())
            && let Some(sliced) = SlicedCommand::begin(spec, args)
        {
            context.require_no_pending()?;
            self.begin(Slices::new(sliced, self, context), request.form);
            return Ok(());
        }
        // If only some of its keys leave this node meanwhile, it can't be split once it is in another core's batch.
        let may_be_split = || {
            self.origin.can_wait()
                && context.dispatcher.nodes().is_some()
                && !context.dispatcher.is_whole()
                && is_divisible(spec, args)
        };
        match route_of(request, context.dispatcher) {
            Route::One(shard, key)
                if command.is_none()
                    && !request.is_large_claim(context.dispatcher)
                    && self.is_movable(request, context)
                    && (shard == context.dispatcher.own_shard() || !may_be_split()) =>
            {
                self.execute_on_one(request, (shard, &key), context)
            }
            route => self.execute_on_held(request, command.as_ref(), &route, context),
        }
    }

    /// Whether it has settings that its shards must be told of for each command.
    #[inline(always)]
    pub(super) fn marks_shards(&self) -> bool {
        self.state.tracking.is_on() || self.state.is_no_touch
    }

    /// Whether another core could execute a command on its shard, since that needs nothing of this client.
    #[inline(always)]
    fn is_movable(&self, request: &Request<'_, '_>, context: &Context<'_, '_>) -> bool {
        !self.marks_shards()
            && !self.awaits_long
            && request.chains.is_empty()
            && context.aside.is_none()
            && !self.may_take_steps(request, context)
    }

    #[inline(always)]
    fn execute_on_one(
        &mut self,
        request: &mut Request<'_, '_>,
        (shard, mut key): (ShardIndex, &Key<'_>),
        context: &mut Context<'_, '_>,
    ) -> Attempt {
        // In a batch for that shard's core it could not be returned in time.
        if matches!(self.origin, Origin::Node { .. }) && context.tokens.is_held_long(shard) {
            context.take_patiently(&shard.into())?;
        }
        let moved;
        if self.state.database != Database::FIRST {
            moved = key.in_database(self.state.database);
            key = &moved;
        }
        let call = Call {
            spec: request.spec,
            argv: &request.argv,
            form: &request.form,
            sender: Sender::Client(&self.state),
        };
        match context.dispatcher.run_on_one(
            call,
            (shard, key),
            context.id,
            context.tokens,
            context.output,
        ) {
            Err(Halt::Wait(Event::Fiber)) => {
                self.execute_on_held(request, None, &Route::One(shard, *key), context)
            }
            Err(halt) => Err(context.queue_for_locks(halt, request.spec, &shard.into())),
            Ok(()) => Ok(()),
        }
    }

    /// Executes a request that no other core can execute, since it needs several shards or its client's state.
    #[inline(never)]
    pub(super) fn execute_on_held(
        &mut self,
        request: &mut Request<'_, '_>,
        command: Option<&ConnectionCommand<'_>>,
        route: &Route<'_>,
        context: &mut Context<'_, '_>,
    ) -> Attempt {
        let (spec, shards_count) = (request.spec, context.tokens.shards_count());
        let is_exec = spec.id == CommandId::EXEC;
        let roaming = matches!(route, Route::All)
            .then(|| self.begin_roaming(request, context))
            .flatten();
        let (permit, declared) = roaming.unzip();
        let mut mask = match (route, command) {
            _ if is_exec => self.transaction.shards_needed(shards_count),
            (Route::Connection, Some(command)) => shards_for_connection(command, context),
            _ => declared.unwrap_or_else(|| route.shards(shards_count)),
        };
        (request.chains.iter().flatten()).for_each(|staged| mask.insert(staged.shard));
        // A message may announce the writes before it, so it must not overtake them.
        let is_publish = spec.is_publish() && !Bug::PublishOvertakes.is_on();
        let may_overtake = mask.is_empty() || self.may_overtake(request, context.dispatcher);
        // A pause would hold up its client's earlier commands, and with them its own reply.
        let is_pause = matches!(
            command,
            Some(ConnectionCommand::Client(ClientCommand::Pause { .. }))
        );
        if !may_overtake || is_exec || is_publish || is_pause || spec.scope == Scope::Script {
            context.require_no_pending()?;
        }
        if is_publish && request.bytes_count() > UNASKED_BYTES_MAX {
            // One copy is for the subscribers here, and each link has another.
            let view = context.dispatcher.view();
            let copies = view.map_or(1, |view| 1 + view.topology().members().len());
            self.make_room(copies * request.bytes_count(), context)?;
        } else if spec.scope == Scope::Script || is_exec && self.transaction.has_script() {
            self.admit_script(request, &mask, context)?;
        }
        if self.confirmed.is_none() && self.try_split(request, &mask, context) {
            return Ok(());
        } else if spec.id != CommandId::WATCH || Bug::RefusesWatch.is_on() {
            context.take(&mask)?;
        } else if self.transaction.is_open() {
            // It is only answered with an error.
            mask = ShardMask::EMPTY;
        } else {
            // A pipelined transaction would run unguarded after a refusal.
            context.take_patiently(&mask)?;
        }
        debug_assert!(mask.iter().all(|shard| context.tokens.holds(shard)));
        debug_assert!(
            may_overtake || context.output.pending_count() == 0,
            "it overtakes no earlier command"
        );
        // Each long command that ends wakes all that wait, so these must not repeat their brief attempts.
        let is_suspect = || {
            (context.dispatcher.long_commands)
                .suspects(&self.transaction, context.dispatcher.now().time)
        };
        if is_exec && self.was_long.unwrap_or_else(is_suspect) || self.awaits_long {
            context
                .dispatcher
                .admit_long(context.contender, &mask, context.tokens)?;
            self.awaits_long = false;
        }
        let footprint = self.footprint((spec, request.argv.args), &mask, context.dispatcher);
        let (ready, receipt) = context
            .dispatcher
            .prepare(&footprint, context.tokens)
            .map_err(|halt| context.queue_for_locks(halt, spec, &mask))?;
        if self.confirmed.is_some() {
            self.prepare_confirmed(request, context)?;
        }
        self.receipt = receipt;
        if is_exec
            && context.dispatcher.nodes().is_some()
            && self.transaction.guard_owner().is_some()
        {
            // It ends its reservations.
            context.tokens.unpark();
        }
        let start = context.output.writer().len();
        let tracking = &context.dispatcher.process().tracking;
        let executing = tracking.begin(
            &self.state,
            context.dispatcher.core(),
            &mask,
            context.tokens,
        );
        match command {
            None => self.execute_data(ready, request, (&mask, permit), context)?,
            Some(command) => self.answer(ready, request, command, context)?,
        }
        if let Some(receipt) = self.receipt.take() {
            receipt.file(
                context.output.replies().short_reply_at(start, request.form),
                context.tokens,
                context.dispatcher,
            );
        }
        if context.dispatcher.nodes().is_some()
            && (spec.is_publish() || is_exec || spec.scope == Scope::Script)
        {
            let (pubsub, core) = (
                &context.dispatcher.process().pubsub,
                context.dispatcher.core(),
            );
            self.has_used_links |= pubsub.has_outgoing(core);
        }
        if is_exec && executing.is_none() && self.state.tracking.is_on() {
            // Tracking began in the transaction, so it has missed the reads after that.
            tracking.invalidate(self.state.id, None);
        }
        Ok(())
    }

    pub(super) fn footprint<'a>(
        &'a self,
        (spec, args): (&'static CommandSpec, &'a [&'a [u8]]),
        shards: &'a ShardMask,
        dispatcher: &Dispatcher<'_>,
    ) -> Footprint<'a> {
        let queue = (spec.id == CommandId::EXEC).then_some(&self.transaction);
        Footprint {
            command: (spec, args),
            queue,
            shards,
            database: self.state.database,
            reads_replicas: match queue {
                Some(_) => self.queue_mode().reads_replicas,
                None => spec.is_on_data() && self.mode().reads_replicas,
            },
            needs_all_ranges: self.state.sees_one_server(dispatcher.is_whole()),
            passes_waiters: self.waiter.as_ref().is_some_and(|waiter| {
                let blocking = spec.blocks.and_then(|blocks| blocks(args).ok()?);
                waiter.passes_others(blocking.and_then(|one| one.timeout_ms))
            }),
            is_untouched: self.state.is_no_touch,
            write_id: self.state.write_id,
        }
    }

    /// The permit for a script that need not start with all shards, and the shards of its keys.
    fn begin_roaming(
        &self,
        request: &Request<'_, '_>,
        context: &mut Context<'_, '_>,
    ) -> Option<(Permit, ShardMask)> {
        let (spec, dispatcher) = (request.spec, &*context.dispatcher);
        // These settings, and the order of the parts of a command, apply to the shards that are taken first.
        let is_plain = !self.marks_shards() && context.aside.is_none();
        if spec.scope != Scope::Script || !is_plain || context.tokens.shards_count() == 1 {
            return None;
        }
        let keys = parse_eval(spec, request.argv.args).ok()?.keys;
        // Without keys it is about whatever this node has, so it waits for all ranges that are moving.
        // At a sole primary, neither a cut nor a hand-over may come between two of its shards.
        if keys.is_empty() && dispatcher.nodes().is_some() || dispatcher.is_whole() {
            return None;
        }
        // It would lose its place in their queues.
        let all = ShardMask::first(context.tokens.shards_count());
        dispatcher
            .contenders
            .find(context.contender, &all)
            .is_none()
            .then_some(())?;
        let permit = dispatcher.process().scripts.roaming.try_begin()?;
        // So all that it holds are its own.
        context.tokens.release_all();
        Some((
            permit,
            keys.iter()
                .map(|key| dispatcher.placement().shard_of(key))
                .collect(),
        ))
    }

    /// Waits until a script, or a transaction with one, may start.
    fn admit_script(
        &mut self,
        request: &Request<'_, '_>,
        mask: &ShardMask,
        context: &mut Context<'_, '_>,
    ) -> Attempt {
        let (spec, dispatcher) = (request.spec, &*context.dispatcher);
        let eval = (spec.scope == Scope::Script)
            .then(|| parse_eval(spec, request.argv.args).ok())
            .flatten();
        let (scripts, contender) = (&dispatcher.scripts, context.contender);
        // A transaction holds all shards, so it would have to wait for any long script anyway.
        let may_be_long =
            self.was_long == Some(true) || eval.as_ref().is_none_or(|eval| scripts.was_long(eval));
        if !dispatcher.long_commands.have_room() {
            dispatcher.contenders.park(contender, mask, false);
            return Err(Event::Lock.into());
        }
        if may_be_long
            && !context.tokens.is_any_blocked(mask)
            && !dispatcher.contenders.admit_long(contender, mask)
        {
            return Err(Event::Lock.into());
        }
        match eval.is_some_and(|eval| dispatcher.scripts.was_large(&eval)) {
            true => self.make_room(0, context),
            false => Ok(()),
        }
    }

    /// Runs a command on data or a script, with the client's settings.
    fn execute_data(
        &mut self,
        ready: Ready,
        request: &mut Request<'_, '_>,
        (mask, permit): (&ShardMask, Option<Permit>),
        context: &mut Context<'_, '_>,
    ) -> Attempt {
        let roams = permit.is_some();
        let (argv, form, mode) = (&request.argv, &request.form, self.mode());
        let call = Call {
            spec: request.spec,
            argv,
            form,
            sender: Sender::Client(&self.state),
        };
        let is_untouched = self.state.is_no_touch && call.spec.id != CommandId::TOUCH;
        let leave_untouched = |tokens: &mut Tokens<'_>, is_on| {
            // A long script takes its shards along.
            for shard in mask.iter().filter(|_| is_untouched) {
                if tokens.holds(shard) {
                    tokens.shard(shard).leave_untouched(is_on);
                }
            }
        };
        leave_untouched(context.tokens, true);
        let may_take_steps = self.may_take_steps(request, context);
        let dispatcher = &mut *context.dispatcher;
        let mut shards = dispatcher.shards(context.tokens, self.limited());
        shards.select(self.state.database);
        shards.allows_stale = mode.reads_replicas;
        (shards.endpoint, shards.may_take_steps) = (self.endpoint(), may_take_steps);
        shards.waiter.clone_from(&self.waiter);
        shards.permit = permit;
        shards.is_plain = !mode.is_cluster_aware;
        if call.spec.merge() == Some(Merge::Cursor)
            && !mode.is_cluster_aware
            && let Some(view) = dispatcher.view().filter(|view| view.sole_owner().is_none())
        {
            shards.scan_part = scan_part(view);
        }
        let replied = context.output.writer().len();
        if dispatcher
            .execute(
                ready,
                call,
                request.chains,
                &mut shards,
                context.output.replies(),
            )
            .is_err()
        {
            leave_untouched(shards.tokens, false);
            if let Err(halt) = dispatcher.admit_long(context.contender, mask, shards.tokens) {
                self.awaits_long = self.origin.can_wait();
                return Err(halt);
            }
            let args = Pending::new(argv, std::mem::take(request.chains));
            shards.suspended = Some(Rest::Handler(Fiber::new(
                call.spec,
                args,
                shards.database,
                dispatcher.now(),
            )));
        }
        request.chains.clear();
        (dispatcher.process().tracking).track_read(dispatcher.core(), call.spec, call.argv.args);
        let (steps, suspended) = (shards.steps, shards.suspended);
        debug_assert!(steps.is_none() || may_take_steps, "somebody continues it");
        debug_assert!(
            steps.is_none() || suspended.is_none(),
            "a script takes no steps"
        );
        if steps.is_some() || suspended.is_some() {
            // The reply to another node has a frame even if it is empty.
            context.output.writer().truncate(replied);
        }
        if call.spec.scope == Scope::Script {
            let is_long = suspended.is_some() && self.origin.can_wait();
            // A brief script says nothing about the client's first transaction.
            self.was_long = (is_long || self.was_long.is_some()).then_some(is_long);
        }
        if let Some(rest) = suspended {
            let mask = if roams {
                context.tokens.held().collect()
            } else {
                *mask
            };
            let long = context.detach(rest, &mask, self, (request.spec.id, argv.args, *form));
            context.dispatcher.begin_long(long);
        } else if roams && context.dispatcher.nodes().is_some() {
            (context.tokens.held()).for_each(|shard| context.dispatcher.note_written(shard));
        }
        leave_untouched(context.tokens, false);
        match steps {
            Some(Steps::Again) => return Err(Event::Step.into()),
            Some(Steps::Blocked(resolved)) => {
                self.resolved = resolved.into();
                return Err(Event::Element.into());
            }
            Some(Steps::Read(read)) => {
                let reply = Box::new(LongReply::new(request, read));
                self.begin(reply, request.form);
            }
            None => {}
        }
        Ok(())
    }

    /// Whether a request may be executed in steps. An invalidation must not overtake the reply that it is about.
    #[inline(always)]
    fn may_take_steps(&self, request: &Request<'_, '_>, context: &Context<'_, '_>) -> bool {
        let is_large = || {
            context.dispatcher.process().has_large_collections()
                && self.confirmed.is_none()
                && matches!(request.form, ReplyForm::Resp(_) | ReplyForm::Node { .. })
                && context.aside.is_none()
                && (request.spec.is_write() || !self.state.tracking.is_on() && !self.reads_at_once)
        };
        request.spec.may_take_steps && (self.waiter.is_some() || is_large())
    }
}

/// The shards that a request needs.
#[inline(always)]
pub(super) fn route_of<'a>(request: &Request<'a, '_>, dispatcher: &Dispatcher<'_>) -> Route<'a> {
    let (spec, args, placement) = (request.spec, request.argv.args, dispatcher.placement());
    match spec.scope {
        Scope::Script => parse_eval(spec, args).map_or(Route::Connection, |eval| {
            dispatcher.scripts.route(&eval, placement)
        }),
        _ => route(spec, args, placement),
    }
}

/// The shards that a command on the connection needs: that of a slot, all if they are to report their changes from now
/// on, or mostly none.
fn shards_for_connection(command: &ConnectionCommand<'_>, context: &Context<'_, '_>) -> ShardMask {
    let starts_reports = match command {
        ConnectionCommand::Client(ClientCommand::Tracking { options, .. }) => {
            (options.iter()).any(|option| option.eq_ignore_ascii_case(b"BCAST"))
        }
        ConnectionCommand::ConfigSet { pairs } => sets_key_events(pairs),
        _ => false,
    };
    if starts_reports {
        return ShardMask::first(context.tokens.shards_count());
    }
    let mut mask = ShardMask::EMPTY;
    if let ConnectionCommand::Cluster(
        ClusterCommand::CountKeysInSlot { slot } | ClusterCommand::GetKeysInSlot { slot, .. },
    ) = command
        && let Some(slot) = parse_i64(slot).and_then(|slot| u16::try_from(slot).ok())
        && let Some(range) = Range::from_index(slot / SLOTS_PER_RANGE)
    {
        mask.insert(context.dispatcher.placement().homes.home(range));
    }
    mask
}
