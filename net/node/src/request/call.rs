//! A command on data, and what it is executed with.

use fulmar_cluster::Time;
use fulmar_protocol::command::table::{CommandId, CommandSpec};
use fulmar_protocol::command::{Argv, DataCommand};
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
    pub(crate) command: &'a DataCommand<'a>,
    pub(crate) args: &'a [&'a [u8]],
    /// It accepts a replica's value, which may be stale.
    pub(crate) allows_stale: bool,
    /// The client, if its user may not do everything.
    pub(crate) client: Option<&'a ClientState>,
}
