//! Executes all commands: from clients that use RESP or HTTP, from other nodes, and from transactions.
//!
//! ```text
//! admission   may this node execute it now?
//! route       by this node, another one, or several?
//! remote      by another node: forward it, wait for the reply
//! local       here: find the shards, take them, execute, reply
//! ```
//!
//! Sessions decode commands and choose the form of the reply. They also keep what belongs to one connection:
//! its transaction, its watched keys, and what it is waiting for.

pub(crate) mod acknowledgements;
mod admission;
mod call;
mod local;
pub(crate) mod pending;
mod queue;
mod remote;
pub(crate) mod route;
mod script;
pub(crate) mod writes;

use self::route::{ClientMode, ClusterRoute, route_in_cluster};
use crate::process::view::View;
use crate::shards::dispatch::{Outcome, with_sink};
use crate::shards::message::ReplyForm;

pub(crate) use admission::{Admission, admit};
pub(crate) use call::{Call, Command, Context};
pub(crate) use local::{refusal, take_shards};
pub(crate) use queue::{
    detach_queue, execute_queue, forwarded_client, permit_queued, start_queue, take_for_queue,
};
pub(crate) use remote::{
    Returned, execute_returned, forward, is_scan_local, scan_cluster, scan_local, try_again,
};
pub(crate) use script::{Ended, resume_script};

/// Executes a command on one key, for a client that may use any node.
pub(crate) fn run(call: &Call<'_>, form: ReplyForm, context: &mut Context<'_, '_>) -> Outcome {
    if let Some(nodes) = context.dispatcher.nodes() {
        let route =
            |view: &View| route_in_cluster(call.spec, call.args, view, ClientMode::default());
        match admit(nodes, call.spec.is_write(), route) {
            Admission::Now => {}
            Admission::Later => return Outcome::Park,
            Admission::Refused(error) => {
                with_sink(form, context.output.replies(), |sink| sink.error(&error));
                return Outcome::Done;
            }
        }
        if let Some(ClusterRoute::Forward(node)) = nodes.view().map(|view| route(view)) {
            return forward(call, node, true, form, context);
        }
    }
    call.run(&call.route(context.dispatcher), form, context)
}
