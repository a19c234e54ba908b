//! A command for the executor, and what it is executed with.

use fulmar_protocol::command::DataCommand;
use fulmar_protocol::command::table::CommandSpec;
use fulmar_shard::session::ClientState;

use crate::backend::ConnectionId;
use crate::dispatch::Dispatcher;
use crate::output::Output;
use crate::token::Tokens;

/// What is needed to execute commands.
pub(crate) struct Context<'c, 'n> {
    pub(crate) id: ConnectionId,
    pub(crate) tokens: &'c mut Tokens<'n>,
    pub(crate) output: &'c mut Output,
    pub(crate) dispatcher: &'c mut Dispatcher<'n>,
}

/// A command on data.
#[derive(Clone, Copy)]
pub(crate) struct Call<'a> {
    pub(crate) spec: &'static CommandSpec,
    pub(crate) command: &'a DataCommand<'a>,
    pub(crate) args: &'a [&'a [u8]],
    /// It accepts a replica's value, which may be stale.
    pub(crate) allows_stale: bool,
    /// The client, if its user may not do everything.
    pub(crate) client: Option<&'a ClientState>,
}
