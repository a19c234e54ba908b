//! Checks whether this node can execute a command at this moment.

use fulmar_protocol::CommandError;

use super::route::ClusterRoute;
use crate::forward::remote_nodes::RemoteNodes;
use crate::host::Bug;
use crate::process::cluster::Serving;
use crate::process::view::View;

/// The result of this check.
pub(crate) enum Admission {
    Now,
    /// Try again when the node knows the state of the cluster.
    Later,
    Refused(CommandError),
}

/// Checks a client's command, on keys of this node or of others. A node outside of the cluster has no keys, and
/// forwards all commands. Once it is down, it only takes those whose `route` leads to a node that it hears.
pub(crate) fn admit(
    nodes: &RemoteNodes<'_>,
    is_write: bool,
    route: impl FnOnce(&View) -> ClusterRoute,
) -> Admission {
    let shared = nodes.shared();
    let is_admitted = match (shared.serving(), nodes.view()) {
        (Serving::Everything, _) => true,
        (Serving::Reads, _) if is_write => {
            return Admission::Refused(CommandError::ClusterDownReadsOnly);
        }
        // No failover will come, so waiting for a silent node would only hold up the commands behind this one.
        (Serving::Reads, view) => view.is_none_or(|view| !needs_silent_node(route(view), view)),
        (Serving::Unconfirmed, _) if !shared.is_down() => return Admission::Later,
        (Serving::Unconfirmed, _) | (Serving::Outside, None) => false,
        (Serving::Outside, Some(view)) => {
            !shared.is_down()
                || shared.sabotage.has(Bug::WaitsForQuorumForEver)
                || leads_to_heard_node(route(view), view)
        }
    };
    match is_admitted {
        true => Admission::Now,
        false => Admission::Refused(CommandError::ClusterDown),
    }
}

#[cold]
fn leads_to_heard_node(route: ClusterRoute, view: &View) -> bool {
    let (ClusterRoute::Forward(node) | ClusterRoute::Moved(_, node)) = route else {
        return false;
    };
    view.is_heard(node)
}

#[cold]
fn needs_silent_node(route: ClusterRoute, view: &View) -> bool {
    match route {
        ClusterRoute::Forward(_) => !leads_to_heard_node(route, view),
        ClusterRoute::Broadcast => view.cluster.silent_members().next().is_some(),
        _ => false,
    }
}
