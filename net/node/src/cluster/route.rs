//! Which nodes have a command's keys, for a kind of client. Pure.

use fulmar_cluster::{NodeId, Slot};
use fulmar_commands::table::{CommandSpec, Keys, Merge};

use super::view::{Owner, View};

/// What a client knows about the cluster, and which values it accepts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ClientMode {
    /// It knows the map of the cluster, so it is redirected and its commands are not forwarded.
    pub(crate) is_cluster_aware: bool,
    /// It accepts values of replicas.
    pub(crate) reads_replicas: bool,
    /// It uses the endpoint for replicas, which its map may name for ranges that this node has no copy of.
    pub(crate) is_at_replica: bool,
}

/// Where a command is executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ClusterRoute {
    /// By this node.
    Local,
    /// The client must be redirected to this node.
    Moved(Slot, NodeId),
    /// Refused: a client that knows the map named keys of several slots, or the command can't be split and
    /// its keys are on several nodes.
    CrossSlot,
    /// By that node as a whole.
    Forward(NodeId),
    /// By several nodes, each of which executes a part.
    Split,
    /// By all nodes.
    Broadcast,
    /// By one node after the other, as its cursor says.
    Sequential,
}

/// The route of the command `spec` with these arguments.
pub(crate) fn route_in_cluster(
    spec: &CommandSpec,
    args: &[&[u8]],
    view: &View,
    mode: ClientMode,
) -> ClusterRoute {
    if let Some(owner) = view.sole_owner().filter(|_| !mode.is_cluster_aware) {
        let reads_here = mode.reads_replicas && view.is_whole_replica && !spec.is_write();
        return match owner {
            Owner::Node(node) if !reads_here => ClusterRoute::Forward(node),
            _ => ClusterRoute::Local,
        };
    }
    match spec.keys {
        Keys::All(_) if mode.is_cluster_aware => ClusterRoute::Local,
        Keys::All(Merge::Cursor) => ClusterRoute::Sequential,
        Keys::All(_) if is_alone(view) => ClusterRoute::Local,
        Keys::All(_) => ClusterRoute::Broadcast,
        _ => route_keys_in_cluster(spec, args, view, mode),
    }
}

/// Whether this node is the whole cluster. A node that has not joined yet is not, since it has no ranges.
fn is_alone(view: &View) -> bool {
    *view.key_holders == [view.own()]
}

fn route_keys_in_cluster(
    spec: &CommandSpec,
    args: &[&[u8]],
    view: &View,
    mode: ClientMode,
) -> ClusterRoute {
    let mut slots = spec.keys_in(args).map(Slot::of);
    let Some(first) = slots.next() else {
        return ClusterRoute::Local;
    };
    let reads_here = mode.reads_replicas && !spec.is_write();
    let owner = |slot: Slot| match view.owner(slot.range()) {
        Owner::Node(_) if reads_here && view.is_replica(slot.range()) => Owner::Own,
        owner => owner,
    };
    let first_owner = owner(first);
    if mode.is_cluster_aware {
        return match first_owner {
            _ if slots.any(|slot| slot != first) => ClusterRoute::CrossSlot,
            Owner::Own => ClusterRoute::Local,
            Owner::Node(node) if mode.is_at_replica && !spec.is_write() => {
                ClusterRoute::Forward(node)
            }
            Owner::Node(node) if view.is_owner_informed(first.range()) => {
                ClusterRoute::Moved(first, node)
            }
            // That node would send the client back.
            Owner::Node(node) => ClusterRoute::Forward(node),
        };
    }
    if slots.any(|slot| owner(slot) != first_owner) {
        return if spec.merge().is_some() {
            ClusterRoute::Split
        } else {
            ClusterRoute::CrossSlot
        };
    }
    match first_owner {
        Owner::Own => ClusterRoute::Local,
        // Its keys may move to different nodes before it is executed.
        Owner::Node(_) if is_divisible(spec, args) => ClusterRoute::Split,
        Owner::Node(node) => ClusterRoute::Forward(node),
    }
}

/// The keys of a command. For a sole primary, one without keys is routed and has its receipt as if it had the empty key.
pub(crate) fn keys_or_empty<'k>(
    spec: &CommandSpec,
    args: &[&'k [u8]],
    is_whole: bool,
) -> impl Iterator<Item = &'k [u8]> {
    let has_none = is_whole && spec.is_on_data() && spec.keys_in(args).next().is_none();
    spec.keys_in(args).chain(has_none.then_some(&b""[..]))
}

/// Whether a command may have to be split among nodes, now or after a hand-over.
pub(crate) fn is_divisible(spec: &CommandSpec, args: &[&[u8]]) -> bool {
    let mut ranges = spec.keys_in(args).map(|key| Slot::of(key).range());
    let first = ranges.next();
    spec.merge().is_some() && ranges.any(|range| Some(range) != first)
}

#[cfg(test)]
pub(crate) mod tests {
    use fulmar_cluster::topology::Parts;
    use fulmar_cluster::{
        ClusterId, Copies, Epoch, Incarnation, Member, NodeId, Range, Slot, Topology, Zone,
    };
    use fulmar_commands::table::lookup;

    use super::{ClientMode, ClusterRoute, route_in_cluster};
    use crate::cluster::view::View;
    use crate::cluster::view::tests::{view_behind, view_of};

    const PLAIN: ClientMode = ClientMode {
        is_cluster_aware: false,
        reads_replicas: false,
        is_at_replica: false,
    };
    const CLUSTER: ClientMode = ClientMode {
        is_cluster_aware: true,
        ..PLAIN
    };
    const READER: ClientMode = ClientMode {
        reads_replicas: true,
        ..CLUSTER
    };
    const AT_REPLICA: ClientMode = ClientMode {
        is_at_replica: true,
        ..READER
    };

    /// Node 1, which asks itself, has `foo`; node 2 has all else, and 1 is a replica of `bar`.
    pub(crate) fn view() -> View {
        let member = |id| Member {
            id: NodeId(id),
            incarnation: Incarnation(1),
            cores: 1,
            weight: 1,
            zone: Zone::default(),
            memory_mib: None,
        };
        let founded = Topology::founded(ClusterId(1), member(1), 1);
        let members = vec![member(1), member(2)];
        let mut table = vec![Copies::alone(NodeId(2), Epoch(1)); 2_048];
        table[usize::from(Range::of(b"foo").index())].primary = NodeId(1);
        table[usize::from(Range::of(b"bar").index())]
            .replicas
            .push(NodeId(1));
        let parts = Parts {
            members,
            table,
            ..founded.to_parts()
        };
        view_of(NodeId(1), Topology::new(parts).expect("consistent"))
    }

    fn of(command: &str, mode: ClientMode) -> ClusterRoute {
        let args: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
        route_in_cluster(lookup(&args).expect("a command"), &args, &view(), mode)
    }

    #[test]
    fn plain_clients_are_served_wherever_the_keys_are() {
        assert_eq!(of("get foo", PLAIN), ClusterRoute::Local);
        assert_eq!(of("get bar", PLAIN), ClusterRoute::Forward(NodeId(2)));
        assert_eq!(
            of("mget {bar}1 {bar}2", PLAIN),
            ClusterRoute::Forward(NodeId(2))
        );
        assert_eq!(of("mget bar hello", PLAIN), ClusterRoute::Split);
        assert_eq!(of("mget foo bar", PLAIN), ClusterRoute::Split);
        assert_eq!(of("mset foo 1 bar 2", PLAIN), ClusterRoute::Split);
        assert_eq!(of("msetnx foo 1 bar 2", PLAIN), ClusterRoute::CrossSlot);
        assert_eq!(of("dbsize", PLAIN), ClusterRoute::Broadcast);
        assert_eq!(of("scan 0", PLAIN), ClusterRoute::Sequential);
        assert_eq!(of("ping", PLAIN), ClusterRoute::Local);
    }

    #[test]
    fn only_the_whole_cluster_answers_for_all_keys() {
        let member = Member {
            id: NodeId(1),
            incarnation: Incarnation(1),
            cores: 1,
            weight: 1,
            zone: Zone::default(),
            memory_mib: None,
        };
        let founded = Topology::founded(ClusterId(1), member, 1);
        let args: &[&[u8]] = &[b"dbsize"];
        let spec = lookup(args).expect("a command");
        for (own, expected) in [(1, ClusterRoute::Local), (2, ClusterRoute::Broadcast)] {
            let view = view_of(NodeId(own), founded.clone());
            assert_eq!(route_in_cluster(spec, args, &view, PLAIN), expected);
        }
    }

    #[test]
    fn cluster_aware_clients_are_told_where_to_go() {
        assert_eq!(of("get foo", CLUSTER), ClusterRoute::Local);
        let slot = Slot::of(b"bar");
        assert_eq!(of("get bar", CLUSTER), ClusterRoute::Moved(slot, NodeId(2)));
        assert_eq!(of("mget foo bar", CLUSTER), ClusterRoute::CrossSlot);
        assert_eq!(of("mget {foo}1 {foo}2", CLUSTER), ClusterRoute::Local);
        assert_eq!(of("dbsize", CLUSTER), ClusterRoute::Local);
        assert_eq!(of("scan 0", CLUSTER), ClusterRoute::Local);
    }

    #[test]
    fn nobody_is_sent_to_a_node_that_would_send_them_back() {
        let args: &[&[u8]] = &[b"get", b"bar"];
        let spec = lookup(args).expect("a command");
        let moved = ClusterRoute::Moved(Slot::of(b"bar"), NodeId(2));
        let view = view_behind(None, NodeId(1), view().topology().clone());
        for (informed, expected) in [(1, ClusterRoute::Forward(NodeId(2))), (2, moved)] {
            view.mark_informed(|member| member == NodeId(informed));
            assert_eq!(route_in_cluster(spec, args, &view, CLUSTER), expected);
        }
    }

    #[test]
    fn an_owner_stays_informed_of_what_it_keeps() {
        let args: &[&[u8]] = &[b"get", b"bar"];
        let spec = lookup(args).expect("a command");
        let moved = ClusterRoute::Moved(Slot::of(b"bar"), NodeId(2));
        let before = view();
        // Whether the range gets a new term in the next epoch, and the route until the owner reports that epoch.
        for (is_new, expected) in [(false, moved), (true, ClusterRoute::Forward(NodeId(2)))] {
            let mut parts = before.topology().to_parts();
            parts.epoch = parts.epoch.next();
            if is_new {
                parts.table[usize::from(Range::of(b"bar").index())].term = parts.epoch;
            }
            let topology = Topology::new(parts).expect("consistent");
            let view = view_behind(Some(&before), NodeId(1), topology);
            assert_eq!(route_in_cluster(spec, args, &view, CLUSTER), expected);
            view.mark_informed(|_| true);
            assert_eq!(route_in_cluster(spec, args, &view, CLUSTER), moved);
            // Nor is it known of an owner that showed nothing in time.
            let late = view_behind(None, NodeId(1), view.topology().clone());
            late.note_late();
            assert_eq!(route_in_cluster(spec, args, &late, CLUSTER), moved);
            // By the next topology it may be this node that the owner sends clients to.
            view.mark_superseded();
            assert_eq!(
                route_in_cluster(spec, args, &view, CLUSTER),
                ClusterRoute::Forward(NodeId(2))
            );
        }
    }

    #[test]
    fn readers_of_replicas_read_here_and_write_there() {
        let slot = Slot::of(b"bar");
        assert_eq!(of("get bar", READER), ClusterRoute::Local);
        assert_eq!(
            of("set bar 1", READER),
            ClusterRoute::Moved(slot, NodeId(2))
        );
        let slot = Slot::of(b"hello");
        assert_eq!(
            of("get hello", READER),
            ClusterRoute::Moved(slot, NodeId(2))
        );
        // Some maps name a replica for all slots of its primary.
        assert_eq!(
            of("get hello", AT_REPLICA),
            ClusterRoute::Forward(NodeId(2))
        );
        assert_eq!(
            of("set hello 1", AT_REPLICA),
            ClusterRoute::Moved(slot, NodeId(2))
        );
    }
}
