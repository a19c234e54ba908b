//! Takes the shards for the queue of a transaction, and executes it where its client's session does not: for another
//! node, as one part of a queue that is split over several nodes, or after a long script.

use std::net::SocketAddr;
use std::sync::Arc;

use fulmar_commands::acl::User;
use fulmar_commands::server::ConnectionCommand;
use fulmar_commands::table::{CommandId, CommandSpec, lookup};
use fulmar_commands::{Replay, Transaction};
use fulmar_protocol::command::Argv;
use fulmar_protocol::resp::Encoder;
use fulmar_protocol::{CommandError, ReplySink};
use fulmar_shard::{Now, Outcome as Executed, ShardSet, ValueSink};

use super::call::Context;
use crate::admin::info_view::InfoView;
use crate::admin::{ClientAddress, ClientState, execute_connection, permit};
use crate::script::Suspended;
use crate::shards::dispatch::{Dispatcher, Outcome, RestOfQueue};
use crate::shards::held_shards::HeldShards;
use crate::shards::message::ReplyForm;
use crate::shards::token::Tokens;

/// Takes the tokens that a queue needs.
///
/// # Errors
/// `Busy` if one is taken or its script has to wait for others, `Park` if keys are moving to another node.
pub(crate) fn take_for_queue(
    transaction: &Transaction,
    context: &mut Context<'_, '_>,
) -> Result<(), Outcome> {
    if !context.dispatcher.long_scripts.have_room() && transaction.can_be_suspended() {
        return Err(Outcome::Busy);
    }
    let mask = transaction.shards_needed(context.tokens.shards_count());
    if !context.dispatcher.try_take_all(context.tokens, &mask) {
        return Err(Outcome::Busy);
    }
    if context.dispatcher.nodes().is_none() || transaction.is_aborted() {
        return Ok(());
    }
    let mut is_executable = true;
    transaction.visit_queue(|args| {
        if let Ok(spec) = lookup(args) {
            let (dispatcher, tokens) = (&mut *context.dispatcher, &mut *context.tokens);
            is_executable &= dispatcher.may_execute(spec, args, false, tokens);
        }
    });
    is_executable.then_some(()).ok_or(Outcome::Park)
}

/// Executes a queue after [`take_for_queue`], to its end. The rights of `client` limit its scripts.
pub(crate) fn execute_queue<'n>(
    mut transaction: Transaction,
    client: Option<&ClientState>,
    tokens: &mut Tokens<'n>,
    dispatcher: &mut Dispatcher<'n>,
    sink: &mut dyn ValueSink,
) {
    let now = dispatcher.now();
    let mut shards = dispatcher.shards(tokens, client);
    let mut replay = Sessionless {
        dispatcher,
        client: None,
    };
    transaction.execute(&mut shards, now, &mut replay, sink);
}

/// The same for another node's queue that can be suspended. Returns its reply in RESP, unless that comes later.
pub(crate) fn start_queue(
    transaction: Transaction,
    client: Option<&ClientState>,
    form: ReplyForm,
    context: &mut Context<'_, '_>,
) -> Option<Vec<u8>> {
    let dispatcher = &mut *context.dispatcher;
    let mut shards = dispatcher.shards(context.tokens, client);
    let mut rest = RestOfQueue {
        transaction,
        database: shards.database,
        client: None,
    };
    let mut reply = Vec::new();
    let mut sink = Encoder::new(&mut reply, form.version());
    match continue_queue(
        &mut rest,
        &mut shards,
        dispatcher.now(),
        dispatcher,
        &mut sink,
    ) {
        None => return Some(reply),
        Some(script) => detach_queue((script, rest), client, (reply, form), context),
    }
    None
}

/// Leaves a queue whose script is suspended to the core's later turns. `reply` is what is not in the output yet.
pub(crate) fn detach_queue(
    (script, rest): (Box<Suspended>, RestOfQueue),
    client: Option<&ClientState>,
    (reply, form): (Vec<u8>, ReplyForm),
    context: &mut Context<'_, '_>,
) {
    let shards = rest
        .transaction
        .shards_needed(context.tokens.shards_count());
    let mut long = context.detach(script, &shards, client, (CommandId::EXEC, &[b"EXEC"], form));
    (long.reply.bytes, long.rest) = (reply, Some(Box::new(rest)));
    let host = context.dispatcher.host();
    context.dispatcher.long_scripts.push(long, host);
}

/// Executes the commands that are left of a queue. If a script is suspended, stops after it and returns it.
pub(super) fn continue_queue<'n>(
    rest: &mut RestOfQueue,
    shards: &mut HeldShards<'_, 'n>,
    now: Now,
    dispatcher: &mut Dispatcher<'n>,
    sink: &mut dyn ValueSink,
) -> Option<Box<Suspended>> {
    shards.select(rest.database);
    shards.may_suspend = true;
    let client = rest.client.as_ref();
    let mut replay = Sessionless { dispatcher, client };
    rest.transaction.execute(shards, now, &mut replay, sink);
    shards.suspended.take()
}

/// Shows a client's queued command to MONITOR, and checks that the client may still execute it.
pub(crate) fn permit_queued(
    (spec, args): (&CommandSpec, &[&[u8]]),
    client: &ClientState,
    dispatcher: &Dispatcher<'_>,
) -> Result<(), CommandError> {
    let process = dispatcher.process();
    if process.monitors.are_some() {
        let from = (client.database, &client.address as _);
        process.monitors.show(
            &process.pushes,
            &*process.host,
            from,
            spec,
            &Argv { args, staged: &[] },
        );
    }
    if client.user.may_do_everything() {
        return Ok(());
    }
    let mut view = InfoView::new(dispatcher, None);
    permit(spec, args, client, &mut view, dispatcher.now()).map_err(CommandError::NoLongerPermitted)
}

/// The client of a forwarded command, of which only the user is known.
pub(crate) fn forwarded_client(user: Arc<User>, dispatcher: &Dispatcher<'_>) -> ClientState {
    let nobody = SocketAddr::from(([0, 0, 0, 0], 0));
    let address = ClientAddress::Tcp {
        remote: nobody,
        local: nobody,
    };
    ClientState::new(0, address, user, dispatcher.now())
}

/// Replays a queue whose commands don't depend on the state of a connection.
struct Sessionless<'a, 'n> {
    dispatcher: &'a mut Dispatcher<'n>,
    /// `None` if another node has checked its rights.
    client: Option<&'a ClientState>,
}

impl Replay for Sessionless<'_, '_> {
    fn permit(&mut self, spec: &CommandSpec, args: &[&[u8]]) -> Result<(), CommandError> {
        let permit = |client| permit_queued((spec, args), client, self.dispatcher);
        self.client.map_or(Ok(()), permit)
    }

    fn note_executed(&mut self, spec: &CommandSpec, args: &[&[u8]]) {
        if self.client.is_some() {
            self.dispatcher
                .process()
                .tracking
                .track_read(self.dispatcher.core(), spec, args);
        }
    }

    fn answer(&mut self, command: &ConnectionCommand<'_>, reply: &mut dyn ReplySink) -> Executed {
        let now = self.dispatcher.now();
        let users = self.dispatcher.process().access.users();
        let user = Arc::clone(users.default_user());
        let mut client = forwarded_client(user, self.dispatcher);
        let mut view = InfoView::new(self.dispatcher, None);
        execute_connection(command, &mut client, &mut view, now, reply)
    }

    fn count(&mut self, id: CommandId, outcome: Executed) {
        self.dispatcher.count(id, outcome);
    }
}
