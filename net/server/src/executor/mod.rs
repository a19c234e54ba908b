//! Executes all commands: from clients that use RESP or HTTP, from other nodes, and from transactions.
//!
//! ```text
//! admission   may this node execute it now?
//! route       by this node, another one, or several?         (cluster/route.rs)
//! remote      by another node: forward it, wait for the reply
//! local       here: find the shards, take them, execute, reply
//! ```
//!
//! Sessions decode commands and choose the form of the reply. They also keep what belongs to one connection:
//! its transaction, its watched keys, and what it is waiting for.

mod admission;
mod local;
mod queue;
mod remote;
mod script;

use fulmar_protocol::command::DataCommand;
use fulmar_protocol::command::table::CommandSpec;
use fulmar_shard::session::ClientState;

use crate::backend::ConnectionId;
use crate::cluster::{ClientMode, ClusterRoute, route_in_cluster};
use crate::dispatch::{Dispatcher, Outcome, with_sink};
use crate::message::ReplyForm;
use crate::output::Output;
use crate::token::Tokens;

pub(crate) use admission::{Admission, admit};
pub(crate) use local::{refusal, route_data, take_shards};
pub(crate) use queue::{execute_queue, forwarded_client, take_for_queue};
pub(crate) use remote::{
    Returned, execute_returned, forward, is_scan_local, scan_cluster, scan_local, try_again,
};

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

/// Executes a command on one key, for a client that may use any node.
pub(crate) fn run(call: &Call<'_>, form: ReplyForm, context: &mut Context<'_, '_>) -> Outcome {
    if let Some(nodes) = context.dispatcher.nodes() {
        match admit(nodes, call.spec.is_write()) {
            Admission::Now => {}
            Admission::Later => return Outcome::Park,
            Admission::Refused(error) => {
                with_sink(form, context.output.replies(), |sink| sink.error(&error));
                return Outcome::Done;
            }
        }
        let view = nodes.view();
        let cluster_route =
            view.map(|view| route_in_cluster(call.spec, call.args, view, ClientMode::default()));
        if let Some(ClusterRoute::Forward(node)) = cluster_route {
            return forward(call, node, true, form, context);
        }
    }
    call.run(&call.route(context.dispatcher), form, context)
}
