use std::sync::Arc;

use fulmar_cluster::{Incarnation, NodeId, Range, ShardIndex, Time};
use fulmar_commands::table::CommandId;
use fulmar_protocol::node::Purpose;
use fulmar_protocol::resp::RespVersion;

use super::RemoteNodes;
use crate::cluster::map::endpoint::{MemberPorts, MemberView};
use crate::cluster::route::tests::view;
use crate::cluster::shared::Shared;
use crate::config::cluster::ClusterConfig;
use crate::forward::forwards::{Destination, Forward, Target};
use crate::host::ConnectionId;
use crate::link::links::{LinkAction, LinkName, Remote};
use crate::wire::form::ReplyForm;
use crate::wire::pending::Pending;

const OTHER: NodeId = NodeId(2);

/// Node 1 of the view that has `foo`; node 2 has `bar`.
fn shared() -> Shared {
    let ports = MemberPorts {
        resp: 1,
        replaced_resp: None,
        cluster_clients: None,
        cores_count: 0,
        tls: None,
        replica: 2,
        http: None,
        cluster: 3,
    };
    let member_view = MemberView::new("host".into(), ports, true);
    let shared = Shared::new(
        ClusterConfig::for_tests(),
        NodeId(1),
        Incarnation(1),
        member_view,
    );
    shared.views.publish(Arc::new(view()));
    shared
}

fn set_bar(now: Time) -> Forward {
    let destination = Destination {
        connection: ConnectionId::new(1, 0),
        target: Target::Part(0),
        form: ReplyForm::Resp(RespVersion::Resp2),
    };
    let (args, range) = (
        Pending::of(&[b"SET", b"bar", b"w"]),
        Some(Range::of(b"bar")),
    );
    Forward::new(
        destination,
        CommandId::named("set"),
        args,
        true,
        OTHER,
        range,
        now,
    )
}

#[test]
fn a_former_node_at_the_same_address_does_not_decide_on_tls() {
    let (shared, address) = (shared(), ([10, 0, 0, 2], 16_379).into());
    shared.set_addresses(vec![
        (NodeId(2), address, false),
        (NodeId(3), address, true),
    ]);
    let understands = |node| shared.understands_tls(Remote::Node(NodeId(node)), address);
    assert_eq!([2, 3].map(understands), [false, true]);
}

#[test]
fn a_replaced_detour_loses_no_reply() {
    for is_command in [true, false] {
        let shared = shared();
        let budget = fulmar_shard::Budget::new(64 << 20, 1, fulmar_engine::Eviction::Never);
        let mut nodes =
            RemoteNodes::new(&shared, &budget, ShardIndex(0), 1, (1 << 20, 64 << 20), 0);
        let open = |nodes: &mut RemoteNodes<'_>, index, relay| {
            let name = LinkName {
                relay,
                ..Remote::Node(OTHER).link_for(Purpose::Forward)
            };
            nodes.link_connected(name, ConnectionId::new(index, 0));
            nodes.link_opened(name, ConnectionId::new(index, 0), Incarnation(1));
        };
        nodes.start_turn(Time(0));
        open(&mut nodes, 2, Some(NodeId(3)));
        let mut forward = set_bar(Time(0));
        forward.id = forward.id.filter(|_| is_command);
        nodes.forward(Box::new(forward));
        nodes.flush_links(|_, frames| {
            frames.clear();
            0
        });
        open(&mut nodes, 3, None);
        nodes.note_pong(
            LinkName {
                relay: Some(NodeId(3)),
                ..Remote::Node(OTHER).link_for(Purpose::Forward)
            },
            Time(1_000),
        );
        nodes.start_turn(Time(2_000));
        let is_closed = nodes
            .tick()
            .iter()
            .any(|(_, action)| *action == LinkAction::Leave);
        // A client's command keeps the detour open, and a node's request is sent again.
        assert_eq!([is_closed, nodes.forwards.has_waiting()], [!is_command; 2]);
    }
}

#[test]
fn a_detour_that_never_opened_does_not_end_replication() {
    let shared = shared();
    let budget = fulmar_shard::Budget::new(64 << 20, 1, fulmar_engine::Eviction::Never);
    let mut nodes = RemoteNodes::new(&shared, &budget, ShardIndex(0), 1, (1 << 20, 64 << 20), 0);
    let direct = Remote::Node(OTHER).link_for(Purpose::Replicate);
    let by_three = LinkName {
        relay: Some(NodeId(3)),
        ..direct
    };
    for (index, name) in (0..).zip([by_three, direct]) {
        let id = ConnectionId::new(index, 0);
        nodes.links.want(name, Time(0));
        assert_eq!(nodes.take_wanted_links(), [name]);
        nodes.link_connected(name, id);
        nodes.link_ended(id, false);
        assert_eq!(nodes.broken.has(OTHER), name == direct, "{name:?}");
    }
}
