//! Checks whether a client may send a command now: by its user's rights and rates, its subscriptions, loading and CLIENT PAUSE.

use fulmar_cluster::Time;
use fulmar_commands::table::lookup;
use fulmar_commands::table::{CommandId, CommandSpec, Flags, Group, Scope};
use fulmar_protocol::CommandError;
use fulmar_protocol::command::Argv;

use super::{Client, Context, Origin, Request};
use crate::admin::{is_queued, permit, sentinel};
use crate::client::state::ClientState;
use crate::dispatch::Dispatcher;
use crate::dispatch::halt::{Attempt, Event, Halt};
use crate::dispatch::waits::Wake;
use crate::wire::form::ReplyForm;

/// A longer transaction is not searched for SELECT again with each command.
const SEARCHED_QUEUE_MAX: usize = 64;

impl Client {
    #[cold]
    pub(super) fn admit(
        &mut self,
        spec: &CommandSpec,
        args: &[&[u8]],
        context: &mut Context<'_, '_>,
    ) -> Attempt {
        if self.checks.has_rates {
            self.delay(spec.blocks.is_some(), context)?;
        }
        if self.origin.is_resp() {
            self.permit(spec, args, context.dispatcher)?;
        }
        if context.dispatcher.process().snapshots.is_loading()
            && !spec.flags.contains(Flags::LOADING)
        {
            let process = context.dispatcher.process();
            let early = process.snapshots.early.get().ok_or(CommandError::Loading)?;
            // It could be refused halfway.
            if spec.scope == Scope::Script && context.dispatcher.scripts.may_write(spec, args) {
                return Err(CommandError::Loading.into());
            }
            let may_select = self.transaction.commands_count() > SEARCHED_QUEUE_MAX
                || self
                    .transaction
                    .any_queued(|spec, _| spec.id == CommandId::SELECT);
            let database = (!may_select).then_some(self.state.database);
            early.admit((spec, args), database, context.dispatcher.placement())?;
        }
        if self.checks.has_lost_database && (spec.is_on_data() || spec.id == CommandId::EXEC) {
            return Err(CommandError::DatabaseClosed.into());
        }
        let is_held = self.checks.is_paused && self.is_held_up(spec, args, context.dispatcher);
        if is_held && self.has_closed {
            self.give_up_pops();
        }
        let has = |is_such: fn(&CommandSpec, &[&[u8]]) -> bool| {
            is_such(spec, args) || self.transaction.any_queued(is_such)
        };
        if self.checks.has_given_up
            && has(|spec, _| spec.is_write())
            && has(CommandSpec::replies_with_stored)
        {
            return Err(closed_while_waiting().into());
        }
        match is_held {
            true => Err(Event::Tick.into()),
            false => Ok(()),
        }
    }

    /// It has closed its connection while a command was waiting. A worker that has given up must not get a job later.
    pub(crate) fn give_up_pops(&mut self) {
        (self.checks.has_given_up, self.checks.is_restricted) = (true, true);
    }

    fn permit(
        &mut self,
        spec: &CommandSpec,
        args: &[&[u8]],
        dispatcher: &Dispatcher<'_>,
    ) -> Result<(), CommandError> {
        if !self.state.is_authenticated() {
            if sentinel::is_open_to(&self.state, spec, args) {
                return self.check_mode(spec);
            }
            let goes = spec.flags.contains(Flags::NO_AUTH);
            return goes.then_some(()).ok_or(CommandError::AuthRequired);
        }
        self.state.activity.queued_commands =
            (self.transaction.is_open()).then(|| self.transaction.commands_count());
        permit(
            spec,
            args,
            &self.state,
            dispatcher.process(),
            dispatcher.now(),
        )
        .map_err(|denied| CommandError::from((denied, spec.name)))?;
        self.check_mode(spec)?;
        if self.origin == Origin::Operator && !is_about_the_server(spec) {
            self.state.is_closing = true;
            return Err(CommandError::TooManyClients);
        }
        Ok(())
    }

    /// A replica refuses writes, but runs a script until that writes.
    #[cold]
    pub(super) fn attempt_read_only(
        &mut self,
        request: &mut Request<'_, '_>,
        context: &mut Context<'_, '_>,
    ) -> Attempt {
        let (spec, args) = (request.spec, request.argv.args);
        let declares_writes = || {
            (spec.name == "fcall" || args[1].starts_with(b"#!"))
                && context.dispatcher.scripts.may_write(spec, args)
        };
        if spec.scope != Scope::Script || declares_writes() {
            return Err(CommandError::ReadOnly.into());
        }
        let name = [spec.name, "_ro"].concat();
        let args = &[&[name.as_bytes()], &args[1..]].concat();
        let argv = Argv {
            args,
            ..request.argv
        };
        self.attempt_admitted(
            &mut Request::new(lookup(args)?, argv, request.chains, request.form),
            context,
        )
    }

    /// Checks the command of a subscriber or a monitor.
    fn check_mode(&self, spec: &CommandSpec) -> Result<(), CommandError> {
        if self.state.is_only_subscriber() && !is_for_subscribers(spec) {
            return Err(CommandError::NotForSubscribers(spec.name));
        }
        if self.state.is_monitor && (spec.scope != Scope::Connection || spec.is_publish()) {
            let text = "ERR Replica can't interact with the keyspace";
            return Err(CommandError::script(text));
        }
        Ok(())
    }

    /// Whether CLIENT PAUSE applies to this command. If so, the core wakes its clients when the pause ends.
    fn is_held_up(
        &mut self,
        spec: &CommandSpec,
        args: &[&[u8]],
        dispatcher: &mut Dispatcher<'_>,
    ) -> bool {
        let Some((until, only_writes)) = dispatcher.process().clients.paused(dispatcher.now())
        else {
            self.restrict(dispatcher);
            return false;
        };
        // Else nobody could end the pause.
        let is_exempt = spec.name.starts_with("client") || spec.flags.contains(Flags::NO_AUTH);
        let is_write = |spec: &CommandSpec, args: &[&[u8]]| pauses_as_write(spec, args, dispatcher);
        let is_exec = spec.id == CommandId::EXEC;
        let writes = is_write(spec, args) || is_exec && self.transaction.any_queued(is_write);
        // A Sentinel answers while its master is paused.
        let is_for_sentinel = !(writes || is_exec || spec.is_on_data())
            && sentinel::is_sentinel_for(&self.state, dispatcher.process());
        let is_paused = !is_exempt && !is_for_sentinel && (!only_writes || writes);
        if is_paused {
            dispatcher.waits.wake_by(Wake::Tick, Time(until.0));
        }
        is_paused
    }

    /// The first attempt of a request that must be admitted.
    #[cold]
    pub(super) fn attempt_restricted(
        &mut self,
        request: &mut Request<'_, '_>,
        context: &mut Context<'_, '_>,
    ) -> Attempt {
        if self.checks.has_rates {
            context.output.is_metered = true;
            self.charge_request(request, context.dispatcher);
        }
        match self.checks.is_monitored {
            true => self.attempt_monitored(request, context),
            false => self.attempt(request, context),
        }
    }

    /// Attempts a request, and shows it to the clients that use MONITOR: a script before the commands that it calls,
    /// and others when they have been executed.
    #[cold]
    fn attempt_monitored(
        &mut self,
        request: &mut Request<'_, '_>,
        context: &mut Context<'_, '_>,
    ) -> Attempt {
        let (spec, args) = (request.spec, request.argv.args);
        let show_if_allowed = |client: &Self, dispatcher: &Dispatcher<'_>| {
            let state = &client.state;
            let is_allowed = state.is_authenticated()
                && state.user.check(spec, args).is_ok()
                && client.check_mode(spec).is_ok();
            let is_queued = client.transaction.is_open() && is_queued(spec.id);
            if !is_queued && (is_allowed || spec.flags.contains(Flags::NO_AUTH)) {
                show(spec, args, state, dispatcher);
            }
        };
        if spec.scope == Scope::Script {
            show_if_allowed(self, context.dispatcher);
        }
        let attempt = self.attempt(request, context);
        if spec.scope != Scope::Script {
            show_if_allowed(self, context.dispatcher);
        }
        attempt
    }
}

/// Shows a client's queued command to MONITOR, and checks that the client may still execute it.
pub(super) fn permit_queued(
    (spec, args): (&CommandSpec, &[&[u8]]),
    state: &ClientState,
    dispatcher: &Dispatcher<'_>,
) -> Result<(), CommandError> {
    show(spec, args, state, dispatcher);
    if state.user.may_do_everything() {
        return Ok(());
    }
    permit(spec, args, state, dispatcher.process(), dispatcher.now())
        .map_err(CommandError::NoLongerPermitted)
}

fn show(spec: &CommandSpec, args: &[&[u8]], state: &ClientState, dispatcher: &Dispatcher<'_>) {
    let process = dispatcher.process();
    if process.monitors.are_some() {
        let (from, argv) = (
            (state.database, &state.address as _),
            Argv { args, staged: &[] },
        );
        (process.monitors).show(&process.pushes, &*process.host, from, spec, &argv);
    }
}

/// Whether an operator may send this to a full server. PING is not allowed, so that ordinary clients are
/// refused.
fn is_about_the_server(spec: &CommandSpec) -> bool {
    match spec.group {
        Group::Server | Group::Cluster => true,
        Group::Connection => !matches!(spec.id, CommandId::PING | CommandId::ECHO),
        Group::Generic
        | Group::String
        | Group::Hash
        | Group::Set
        | Group::SortedSet
        | Group::List
        | Group::Stream
        | Group::HyperLogLog
        | Group::Geo
        | Group::Bitmap
        | Group::Transactions
        | Group::Scripting
        | Group::PubSub => false,
    }
}

/// Whether a subscriber may send this in RESP2, where messages look like replies.
fn is_for_subscribers(spec: &CommandSpec) -> bool {
    let is_subscription = spec.group == Group::PubSub && spec.flags.contains(Flags::NO_SCRIPT);
    is_subscription
        || matches!(
            spec.id,
            CommandId::PING | CommandId::QUIT | CommandId::RESET
        )
}

/// Whether CLIENT PAUSE WRITE applies to a command.
pub(crate) fn pauses_as_write(
    spec: &CommandSpec,
    args: &[&[u8]],
    dispatcher: &Dispatcher<'_>,
) -> bool {
    match spec.scope {
        Scope::Script => dispatcher.scripts.may_write(spec, args),
        _ => spec.is_write() || spec.is_publish(),
    }
}

/// A request that gets no reply waits for the snapshot to load. If it were refused, the old value would come back unnoticed.
pub(super) fn wait_if_unanswered(halt: Halt, form: ReplyForm, dispatcher: &Dispatcher<'_>) -> Halt {
    match (halt, form) {
        (Halt::Refuse(CommandError::Loading), ReplyForm::Memcached(form))
            if form.is_silent() && !dispatcher.process().is_stopping() =>
        {
            Event::Tick.into()
        }
        (halt, _) => halt,
    }
}

/// The reply to a pop whose client has gone.
pub(crate) fn closed_while_waiting() -> CommandError {
    CommandError::script("ERR the connection was closed while its commands were waiting")
}
