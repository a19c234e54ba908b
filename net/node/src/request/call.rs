//! A command on data, and what it is executed with.

use fulmar_cluster::Time;
use fulmar_commands::table::{CommandId, CommandSpec};
use fulmar_protocol::command::Argv;
use fulmar_shard::ShardMask;

use super::pending::Pending;
use crate::admin::ClientState;
use crate::connection::output::Output;
use crate::connection::replies::Replies;
use crate::host::ConnectionId;
use crate::script::Suspended;
use crate::shards::dispatch::{Dispatcher, LongScript, Origin};
use crate::shards::message::ReplyForm;
use crate::shards::token::Tokens;

/// What is needed to execute commands.
pub(crate) struct Context<'c, 'n> {
    pub(crate) id: ConnectionId,
    pub(crate) tokens: &'c mut Tokens<'n>,
    pub(crate) output: &'c mut Output,
    pub(crate) dispatcher: &'c mut Dispatcher<'n>,
}

impl<'n> Context<'_, 'n> {
    /// The time from which the deadline of the client's present command counts.
    pub(crate) fn waits_since(&self) -> Time {
        let now = self.dispatcher.now().cluster_time();
        self.dispatcher
            .nodes()
            .map_or(now, |nodes| nodes.waits_since(self.id))
    }

    /// Gives a suspended script its shards, and the place of its command's reply. `client` limits its rights.
    pub(super) fn detach(
        &mut self,
        script: Box<Suspended>,
        shards: &ShardMask,
        client: Option<&ClientState>,
        (id, args, form): (CommandId, &[&[u8]], ReplyForm),
    ) -> LongScript<'n> {
        let reply_id = self.output.reserve();
        self.output.mark_delayed(reply_id);
        LongScript {
            script,
            tokens: self.tokens.split_off(shards.iter()),
            client: client.cloned(),
            origin: Origin {
                id,
                args: Pending::new(&Argv { args, staged: &[] }, Vec::new()),
                connection: self.id,
                reply_id,
                form,
            },
            reply: Replies::default(),
            rest: None,
            rests_until_us: 0,
        }
    }
}

/// A command on data.
#[derive(Clone, Copy)]
pub(crate) struct Call<'a> {
    pub(crate) spec: &'static CommandSpec,
    pub(crate) args: &'a [&'a [u8]],
    /// It accepts a replica's value, which may be stale.
    pub(crate) allows_stale: bool,
    /// The client, if its user may not do everything.
    pub(crate) client: Option<&'a ClientState>,
}

/// A command whose arguments were read, if the node answers it.
#[derive(Clone, Copy)]
pub(crate) enum Command<'a> {
    Connection(fulmar_commands::server::ConnectionCommand<'a>),
    Data,
}

impl<'a> Command<'a> {
    #[inline]
    pub(crate) fn parse(
        spec: &CommandSpec,
        argv: Argv<'a>,
    ) -> Result<Self, fulmar_protocol::CommandError> {
        use fulmar_commands::table::Handler;
        match spec.handler {
            Handler::Server(parse) => parse(argv.args).map(Self::Connection),
            Handler::Script => {
                fulmar_commands::server::parse_eval(spec, argv.args).map(|_| Self::Data)
            }
            Handler::Data(_) if spec.id == CommandId::MSET && argv.args.len().is_multiple_of(2) => {
                Err(fulmar_protocol::CommandError::WrongArity(spec.name))
            }
            Handler::Data(_) => Ok(Self::Data),
        }
    }
}

impl<'a> Call<'a> {
    /// Its script, if it runs one.
    pub(crate) fn eval(&self) -> Option<fulmar_protocol::command::Eval<'a>> {
        let is_script = self.spec.scope == fulmar_commands::table::Scope::Script;
        is_script
            .then(|| fulmar_commands::server::parse_eval(self.spec, self.args).ok())
            .flatten()
    }
}
