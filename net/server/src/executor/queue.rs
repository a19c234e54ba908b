//! Takes the shards for the queue of a transaction. Executes it for another node, or for a session whose queue
//! is split over several nodes.

use std::net::SocketAddr;
use std::sync::Arc;

use fulmar_protocol::acl::User;
use fulmar_protocol::command::ConnectionCommand;
use fulmar_protocol::command::table::{CommandId, CommandSpec, lookup};
use fulmar_protocol::{CommandError, ReplySink};
use fulmar_shard::session::{ClientAddress, ClientState, execute_connection};
use fulmar_shard::{Outcome as Executed, Replay, Transaction, ValueSink};

use super::call::Context;
use crate::dispatch::{Dispatcher, Outcome};
use crate::info_view::InfoView;
use crate::token::Tokens;

/// Takes the tokens that a queue needs.
///
/// # Errors
/// `Busy` if one is taken, `Park` if keys are moving to another node.
pub(crate) fn take_for_queue(
    transaction: &Transaction,
    context: &mut Context<'_, '_>,
) -> Result<(), Outcome> {
    let mask = transaction.shards_needed(context.tokens.shards_count());
    if !context.dispatcher.try_take_all(context.tokens, mask.iter()) {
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

/// Executes a queue after [`take_for_queue`]. The rights of `client` limit its scripts.
pub(crate) fn execute_queue<'n>(
    mut transaction: Transaction,
    client: Option<&ClientState>,
    tokens: &mut Tokens<'n>,
    dispatcher: &mut Dispatcher<'n>,
    sink: &mut dyn ValueSink,
) {
    let now = dispatcher.now();
    let mut shards = dispatcher.shards(tokens, client);
    transaction.execute(&mut shards, now, &mut ForwardedClient { dispatcher }, sink);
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

/// A client of another node. That node has answered all its commands that need no key.
struct ForwardedClient<'a, 'n> {
    dispatcher: &'a mut Dispatcher<'n>,
}

impl Replay for ForwardedClient<'_, '_> {
    /// The node that forwarded the queue has checked the client's rights.
    fn permit(&mut self, _spec: &CommandSpec, _args: &[&[u8]]) -> Result<(), CommandError> {
        Ok(())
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
