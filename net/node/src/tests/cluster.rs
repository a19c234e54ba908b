//! A cluster node's replies to clients. Their formats match redis-server 7.0.15 with `--cluster-enabled yes`.

use std::sync::Arc;

use fulmar_cluster::{
    ClusterId, Copies, Epoch, FormatLevel, Incarnation, Member, NodeId, Range, Topology, Zone,
};
use fulmar_commands::server::ClusterMap;
use fulmar_protocol::resp::RespVersion;
use fulmar_shard::FollowerLag;

use super::rig::{Server, UNIX_MS};
use crate::admin::cluster::SLOT_KEYS_MAX;
use crate::client::service::Port;
use crate::cluster::map::endpoint::{Endpoint, EndpointId, MemberPorts, MemberView};
use crate::cluster::map::view::{ClusterStatus, ClusterView};
use crate::cluster::operator_requests::AdminRequest;
use crate::cluster::serving::Serving;
use crate::cluster::shared::Shared;
use crate::cluster::view::View;
use crate::report::collect::{node_config, node_facts};
use crate::report::info::{Report, render_info};

mod operate;

const CLUSTER: ClusterId = ClusterId(0xc1);

/// Members 1, 2 and 3, with at most two replicas per range. Node 1 is primary of ranges 0 to 3 and 8, node 2 of the
/// rest up to 2,047. Node 3 is a replica of ranges 2 to 8 and a learner of range 9.
fn topology() -> Topology {
    let member = |id| Member {
        id: NodeId(id),
        incarnation: Incarnation(1),
        cores: 2,
        weight: 1,
        zone: Zone::default(),
        memory_mib: None,
    };
    let mut parts = Topology::founded(CLUSTER, member(1), 2).to_parts();
    parts.epoch = Epoch(7);
    parts.members = [1, 2, 3].map(member).into();
    for (index, copies) in parts.table.iter_mut().enumerate() {
        *copies = match index {
            0..4 => Copies::alone(NodeId(1), Epoch(3)),
            8 => Copies::alone(NodeId(1), Epoch(5)),
            _ => Copies::alone(NodeId(2), Epoch(6)),
        };
        if (2..=8).contains(&index) {
            copies.replicas.push(NodeId(3));
        }
        if index == 9 {
            copies.learners.push(NodeId(3));
        }
    }
    Topology::new(parts).expect("consistent")
}

fn member(number: u16, is_heard: bool) -> MemberView {
    let ports = MemberPorts {
        resp: 7_000 + 10 * number,
        replaced_resp: None,
        cluster_clients: None,
        cores_count: 0,
        tls: None,
        replica: 7_001 + 10 * number,
        http: None,
        cluster: 7_002 + 10 * number,
    };
    MemberView::new(format!("10.0.0.{number}").into(), ports, is_heard)
}

fn view(heard: [bool; 3]) -> ClusterView {
    let members = (1..)
        .zip(heard)
        .map(|(number, is_heard)| member(number, is_heard));
    let status = ClusterStatus {
        is_serving: true,
        is_ready: true,
        ..ClusterStatus::default()
    };
    ClusterView::new(
        Arc::new(topology()),
        (NodeId(1), member(1, true)),
        members.collect(),
        status,
    )
}

/// A node that has installed this view.
fn member_with(view: ClusterView) -> Server {
    install(Server::start(2, UNIX_MS, Some(view.own())), view)
}

fn install(server: Server, view: ClusterView) -> Server {
    server.each_shard(|shard| shard.install(view.topology(), server.now()));
    shared(&server).lease.renew(server.now().cluster_time());
    shared(&server).lease.set(Serving::Everything);
    shared(&server)
        .views
        .publish(Arc::new(View::new(view, None)));
    server
}

/// A node that has all ranges.
fn only_member(unix_ms: i64) -> Server {
    let topology = Topology::founded(CLUSTER, topology().members()[0].clone(), 1);
    let view = view_of(1, topology.with_format_level(FormatLevel::NEWEST));
    install(Server::start(1, unix_ms, Some(NodeId(1))), view)
}

/// The view of node `own`, which hears all members.
fn view_of(own: u16, topology: Topology) -> ClusterView {
    let members = (1..)
        .take(topology.members().len())
        .map(|number| member(number, true))
        .collect();
    ClusterView::new(
        Arc::new(topology),
        (NodeId(own.into()), member(own, true)),
        members,
        ClusterStatus::default(),
    )
}

fn shared(server: &Server) -> &Shared {
    server.node.process.cluster.as_ref().expect("a member")
}

/// What commands have left for the control thread.
fn requests(server: &Server) -> Vec<AdminRequest> {
    std::iter::from_fn(|| shared(server).admin.take()).collect()
}

fn id(node: u64, role: u8) -> String {
    format!("00000000000000c1{node:016x}{role:08x}")
}

#[test]
fn slots_lists_both_endpoints_in_runs_of_the_same_holders() {
    let endpoint = |node: u64, role: u8, metadata: &str| {
        let port = 7_000 + 10 * node + u64::from(role);
        format!(
            "*4\r\n$8\r\n10.0.0.{node}\r\n:{port}\r\n$40\r\n{}\r\n{metadata}",
            id(node, role)
        )
    };
    for (version, metadata) in [
        (RespVersion::Resp2, "*0\r\n"),
        (RespVersion::Resp3, "%0\r\n"),
    ] {
        let run = |first: u16, last: u16, primary: u64, is_replicated: bool| {
            let count = 3 + u8::from(is_replicated);
            let primary = endpoint(primary, 0, metadata);
            let replica = if is_replicated {
                endpoint(3, 1, metadata)
            } else {
                String::new()
            };
            format!("*{count}\r\n:{first}\r\n:{last}\r\n{primary}{replica}")
        };
        let expected = [
            run(0, 15, 1, false),
            run(16, 31, 1, true),
            run(32, 63, 2, true),
            run(64, 71, 1, true),
            run(72, 16_383, 2, false),
        ];
        let rendered = view([true; 3]).render(ClusterMap::Slots, version);
        let rendered = String::from_utf8(rendered).expect("text");
        assert_eq!(rendered, format!("*5\r\n{}", expected.concat()));
        // An unreachable replica is omitted, and adjacent slot runs merge.
        let rendered = view([true, true, false]).render(ClusterMap::Slots, version);
        let expected = [
            run(0, 31, 1, false),
            run(32, 63, 2, false),
            run(64, 71, 1, false),
            run(72, 16_383, 2, false),
        ];
        let rendered = String::from_utf8(rendered).expect("text");
        assert_eq!(rendered, format!("*4\r\n{}", expected.concat()));
    }
}

#[test]
fn nodes_has_a_line_for_each_endpoint() {
    let server = member_with(view([true, false, true]));
    let (mut rig, client) = server.open();
    let reply = rig.ask(client, "CLUSTER NODES");
    let lines = format!(
        "{} 10.0.0.1:7010@7012 myself,master - 0 0 5 connected 0-31 64-71\n\
         {} 10.0.0.2:7020@7022 master,fail? - 0 0 6 disconnected 32-63 72-16383\n\
         {} 10.0.0.3:7030@7032 master - 0 0 0 connected\n\
         {} 10.0.0.3:7031@7032 slave {} 0 0 5 connected\n",
        id(1, 0),
        id(2, 0),
        id(3, 0),
        id(3, 1),
        id(1, 0),
    );
    assert_eq!(reply, format!("${}\r\n{lines}\r\n", lines.len()));
    let rendered = server
        .node
        .cluster()
        .expect("there is one")
        .render(ClusterMap::Nodes, RespVersion::Resp3);
    let length = lines.len() + 4;
    assert_eq!(
        rendered,
        format!("={length}\r\ntxt:{lines}\r\n").into_bytes()
    );
}

#[test]
fn who_is_no_member_yet_lists_itself() {
    let view = view_of(9, topology());
    let server = member_with(view);
    let (mut rig, client) = server.open();
    let reply = rig.ask(client, "CLUSTER NODES");
    let line = format!(
        "{} 10.0.0.9:7090@7092 myself,master - 0 0 0 connected\n",
        id(9, 0)
    );
    assert!(reply.ends_with(&format!("{line}\r\n")), "{reply}");
    assert_eq!(reply.matches("myself").count(), 1);
    assert!(
        rig.ask(client, "CLUSTER INFO")
            .contains("cluster_state:fail\r\n")
    );
    assert!(
        rig.ask(client, "INFO replication")
            .contains("connected_slaves:0\r\n")
    );
}

#[test]
fn shards_lists_primaries_with_their_slots() {
    let rendered = view([true, true, false]).render(ClusterMap::Shards, RespVersion::Resp3);
    let shard = |slots: &[u16], node: u64, health: &str| {
        let slots: String = slots.iter().map(|slot| format!(":{slot}\r\n")).collect();
        let count = slots.matches(':').count();
        format!(
            "%2\r\n$5\r\nslots\r\n*{count}\r\n{slots}$5\r\nnodes\r\n*1\r\n%7\r\n$2\r\nid\r\n\
             $40\r\n{}\r\n$4\r\nport\r\n:70{node}0\r\n$2\r\nip\r\n$8\r\n10.0.0.{node}\r\n\
             $8\r\nendpoint\r\n$8\r\n10.0.0.{node}\r\n$4\r\nrole\r\n$6\r\nmaster\r\n\
             $18\r\nreplication-offset\r\n:0\r\n$6\r\nhealth\r\n${}\r\n{health}\r\n",
            id(node, 0),
            health.len()
        )
    };
    let expected = [
        shard(&[0, 31, 64, 71], 1, "online"),
        shard(&[32, 63, 72, 16_383], 2, "online"),
        shard(&[], 3, "fail"),
    ];
    let rendered = String::from_utf8(rendered).expect("text");
    assert_eq!(rendered, format!("*3\r\n{}", expected.concat()));
}

#[test]
fn a_replica_endpoint_is_itself_in_nodes() {
    let view = view_of(3, topology());
    let server = member_with(view);
    let (mut rig, _) = server.open();
    for (port, role, flags) in [
        (Port::Resp, 0, "myself,master"),
        (Port::Replica, 1, "myself,slave"),
    ] {
        let client = rig.client_at(port);
        let reply = rig.ask(client, "CLUSTER NODES");
        let mut lines = reply.lines();
        let own = lines.find(|line| line.contains("myself"));
        let own = own.expect("a line is its own");
        assert!(
            own.starts_with(&id(3, role)) && own.contains(flags),
            "{own}"
        );
        assert!(lines.all(|line| !line.contains("myself")));
    }
}

/// Copies are spread over all nodes and each endpoint is listed once, yet a client finds a replica for every key.
#[test]
fn each_primary_has_a_replica() {
    for count in 2..=9 {
        let mut parts = topology().to_parts();
        parts.members = (1..=count)
            .map(|id| Member {
                id: NodeId(id),
                ..parts.members[0].clone()
            })
            .collect();
        for (index, copies) in (0..).zip(&mut parts.table) {
            let primary = index % count;
            *copies = Copies::alone(NodeId(1 + primary), Epoch(1));
            let other = (primary + 1 + index / count % (count - 1)) % count;
            copies.replicas.push(NodeId(1 + other));
        }
        let view = view_of(1, Topology::new(parts).expect("consistent"));
        let server = member_with(view);
        let (mut rig, client) = server.open();
        for primary in 1..=count {
            let line = format!("CLUSTER REPLICAS {}", id(primary, 0));
            let reply = rig.ask(client, &line);
            let expected = format!("slave {} ", id(primary, 0));
            assert_eq!(reply.matches(&expected).count(), 1, "{reply}");
            assert!(
                !reply.contains(&id(primary, 1)),
                "it follows itself: {reply}"
            );
        }
    }
}

/// Clusters founded by older releases have arbitrary ids and keep their old ports.
#[test]
fn the_name_tells_whether_clients_have_ports_of_their_own() {
    let with_port = |number, is_heard| {
        let ports = MemberPorts {
            replaced_resp: None,
            cluster_clients: Some(9_000 + number),
            tls: None,
            ..member(number, is_heard).ports()
        };
        MemberView::new(format!("10.0.0.{number}").into(), ports, is_heard)
    };
    for (cluster, port) in [(ClusterId::founded(7), 9_002), (CLUSTER, 7_020)] {
        let mut parts = topology().to_parts();
        parts.cluster = cluster;
        let topology = Arc::new(Topology::new(parts).expect("consistent"));
        let members = (1..=3).map(|number| with_port(number, true)).collect();
        let own = (NodeId(1), with_port(1, true));
        let view = ClusterView::new(topology, own, members, ClusterStatus::default());
        assert_eq!(
            view.moved(40).to_string(),
            format!("MOVED 40 10.0.0.2:{port}")
        );
        for map in [ClusterMap::Slots, ClusterMap::Nodes, ClusterMap::Shards] {
            let map = String::from_utf8(view.render(map, RespVersion::Resp2)).expect("text");
            assert!(map.contains(&format!(":{port}")), "{map}");
        }
    }
}

/// The largest possible map: no two adjacent ranges are on the same nodes.
#[test]
fn a_map_has_at_most_an_entry_for_each_range() {
    let mut parts = topology().to_parts();
    for (index, copies) in (0..).zip(&mut parts.table) {
        *copies = Copies::alone(NodeId(1 + index % 3), Epoch(1));
    }
    let view = view_of(1, Topology::new(parts).expect("consistent"));
    let rendered = view.render(ClusterMap::Slots, RespVersion::Resp2);
    assert!(rendered.starts_with(b"*2048\r\n"));
}

#[test]
fn whoever_looks_hears_itself() {
    let server = member_with(view([false, true, true]));
    let (mut rig, client) = server.open();
    let reply = rig.ask(client, "CLUSTER INFO");
    assert!(reply.contains("cluster_slots_ok:16384\r\n"), "{reply}");
    let reply = rig.ask(client, "CLUSTER SHARDS");
    assert!(!reply.contains("fail"), "{reply}");
}

#[test]
fn moved_names_the_primary_of_a_slot() {
    let view = view([true; 3]);
    for (slot, address) in [
        (0, "1:7010"),
        (40, "2:7020"),
        (71, "1:7010"),
        (16_383, "2:7020"),
    ] {
        let expected = format!("MOVED {slot} 10.0.0.{address}");
        assert_eq!(view.moved(slot).to_string(), expected);
    }
}

#[test]
fn info_tells_what_is_served_and_heard() {
    let server = member_with(view([true, false, true]));
    let (mut rig, client) = server.open();
    let info = rig.ask(client, "CLUSTER INFO");
    let expected = "cluster_state:ok\r\ncluster_slots_assigned:16384\r\ncluster_slots_ok:40\r\n\
                    cluster_slots_pfail:16344\r\ncluster_slots_fail:0\r\ncluster_known_nodes:3\r\n\
                    cluster_size:2\r\ncluster_current_epoch:7\r\ncluster_my_epoch:5\r\n\
                    cluster_provisional:0\r\n";
    assert_eq!(info, format!("${}\r\n{expected}\r\n", expected.len()));
    let info = rig.ask(client, "INFO server replication cluster");
    for field in [
        "redis_mode:cluster\r\n",
        "role:master\r\nconnected_slaves:0\r\nslave0:ip=10.0.0.3,port=7031,state=sync,ranges=3,",
        "# Cluster\r\ncluster_enabled:1\r\ncluster_id:00000000000000c1\r\n",
        "cluster_node_id:0000000000000001\r\n",
        "cluster_epoch:7\r\ncluster_layout:spread\r\ncluster_ready:1\r\n",
        "cluster_my_epoch:5\r\ncluster_provisional:0\r\n",
        "cluster_members:3\r\ncluster_members_heard:2\r\n",
        "cluster_ranges_primary:5\r\ncluster_ranges_replica:0\r\n",
        "cluster_replica_port:7011\r\ncluster_port:7012\r\n",
    ] {
        assert!(info.contains(field), "{field} in {info}");
    }
    let reply = rig.ask(client, "CONFIG GET cluster-enabled");
    assert_eq!(reply, "*2\r\n$15\r\ncluster-enabled\r\n$3\r\nyes\r\n");
    assert_eq!(rig.ask(client, "CONFIG SET cluster-enabled yes"), "+OK\r\n");
    let refused = rig.ask(client, "CONFIG SET cluster-enabled no");
    assert!(refused.starts_with("-ERR CONFIG SET failed"));
}

#[test]
fn info_tells_what_a_failover_would_lose() {
    let server = member_with(view([true; 3]));
    let (process, now, mut stats) = (&server.node.process, server.now(), server.node.stats());
    let lag = |number, incomplete, entries| FollowerLag {
        node: NodeId(number),
        is_connected: true,
        ranges: 5,
        incomplete,
        entries,
        bytes: entries * 100,
        ms: entries * 3,
    };
    stats.shards.replication.followers = vec![lag(3, 0, 7), lag(2, 1, 2)];
    stats.shards.replication.counts.divergent_keys = 4;
    stats.cluster.forwards_sent = 11;
    stats.cluster.lost_ranges = 12;
    let report = Report {
        role: crate::report::replication::ShownRole::default(),
        is_cluster_client: false,
        sentinel: None,
        facts: node_facts(process, now),
        config: node_config(process),
        stats,
        cluster: server.node.cluster(),
        now,
    };
    let info = render_info(&[b"replication", b"cluster"], &report);
    for field in [
        "connected_slaves:0\r\nslave0:ip=10.0.0.2,port=7021,state=sync,ranges=5,incomplete=1,",
        "lag_entries=2,lag_bytes=200,lag_ms=6,offset=0,lag=0\r\nslave1:ip=10.0.0.3,port=7031,state=online,",
        "lag_entries=7,lag_bytes=700,lag_ms=21,offset=0,lag=0\r\nmaster_repl_offset:1\r\nreplication_lag_entries:9\r\n",
        "replication_lag_bytes:900\r\nreplication_lag_ms:21\r\n",
        "replication_divergent_keys:4\r\n",
        "cluster_forwards_sent:11\r\n",
        "cluster_lost_ranges:12\r\n",
    ] {
        assert!(info.contains(field), "{field} in {info}");
    }
}

#[test]
fn a_minority_that_refuses_writes_says_so() {
    let members = (1..=3).map(|number| member(number, number == 1)).collect();
    let status = ClusterStatus {
        is_serving: true,
        is_ready: true,
        is_provisional: true,
        refuses_writes: true,
    };
    let own = (NodeId(1), member(1, true));
    let view = ClusterView::new(Arc::new(topology()), own, members, status);
    let server = member_with(view);
    let (mut rig, client) = server.open();
    let info = rig.ask(client, "CLUSTER INFO");
    assert!(info.contains("cluster_state:fail\r\n"));
    assert!(info.contains("cluster_provisional:1\r\n"));
    let info = rig.ask(client, "INFO cluster");
    assert!(info.contains("cluster_provisional:1\r\n"));
}

#[test]
fn endpoints_have_names_and_roles_of_their_own() {
    let server = member_with(view([true; 3]));
    let (mut rig, primary) = server.open();
    let replica = rig.client_at(Port::Replica);
    let name = |role| format!("$40\r\n{}\r\n", id(1, role));
    assert_eq!(rig.ask(primary, "CLUSTER MYID"), name(0));
    assert_eq!(rig.ask(replica, "CLUSTER MYID"), name(1));
    let hello = rig.ask(primary, "HELLO");
    assert!(hello.contains("mode\r\n$7\r\ncluster\r\n$4\r\nrole\r\n$6\r\nmaster\r\n"));
    let hello = rig.ask(replica, "HELLO");
    assert!(hello.contains("role\r\n$7\r\nreplica\r\n"));
    let named = EndpointId {
        cluster: CLUSTER,
        node: NodeId(1),
        endpoint: Endpoint::Replica,
    };
    assert_eq!(named.to_string(), id(1, 1));
}

#[test]
fn nodes_are_asked_for_by_their_ids() {
    let server = member_with(view([true, false, true]));
    let (mut rig, client) = server.open();
    let mut ask = |line: String| rig.ask(client, &line);
    let line = format!(
        "{} 10.0.0.3:7031@7032 slave {} 0 0 5 connected",
        id(3, 1),
        id(1, 0)
    );
    assert_eq!(
        ask(format!("CLUSTER REPLICAS {}", id(1, 0))),
        format!("*1\r\n${}\r\n{line}\r\n", line.len())
    );
    assert_eq!(
        ask(format!("CLUSTER SLAVES {}", id(2, 0).to_uppercase())),
        "*0\r\n"
    );
    let refused = ask(format!("CLUSTER REPLICAS {}", id(1, 1)));
    assert_eq!(refused, "-ERR The specified node is not a master\r\n");
    let reports = |role| format!("CLUSTER COUNT-FAILURE-REPORTS {}", id(role, 0));
    assert_eq!(ask(reports(1)), ":0\r\n");
    assert_eq!(ask(reports(2)), ":1\r\n");
    let other_cluster = id(1, 0).replace("c1", "c2");
    for unknown in ["abc", &id(4, 0), &id(1, 2), &other_cluster, &"+".repeat(40)] {
        let reply = ask(format!("CLUSTER REPLICAS {unknown}"));
        assert_eq!(reply, format!("-ERR Unknown node {unknown}\r\n"));
    }
}

#[test]
fn fields_that_expired_while_a_node_did_not_serve_go_at_its_next_tick() {
    let server = only_member(UNIX_MS);
    let (mut rig, client) = server.open();
    assert_eq!(rig.ask(client, "HSETEX hash PX 50 FIELDS 1 f v"), ":1\r\n");
    for serving in [Serving::Outside, Serving::Everything] {
        shared(&server).lease.set(serving);
        rig.tick();
    }
    assert_eq!(rig.ask(client, "EXISTS hash"), ":0\r\n");
}

#[test]
fn keys_of_a_slot_are_counted_and_listed() {
    let server = only_member(UNIX_MS);
    let (mut rig, client) = server.open();
    let keys_count = SLOT_KEYS_MAX + 5;
    // A key in the same range as `foo`, but in another slot.
    let neighbour = (0..100_000)
        .map(|number| format!("n{number}"))
        .find(|key| Range::of(key.as_bytes()) == Range::of(b"foo") && slot(key) != slot("foo"))
        .expect("there is one");
    let keys = (0..keys_count).map(|number| format!("{{foo}}{number}"));
    for key in keys.chain([neighbour]) {
        rig.ask(client, &format!("SET {key} v"));
    }
    let mut ask = |line: &str| rig.ask(client, line);
    let slot = slot("foo");
    assert_eq!(ask("CLUSTER KEYSLOT {foo}1"), format!(":{slot}\r\n"));
    assert_eq!(
        ask(&format!("CLUSTER COUNTKEYSINSLOT {slot}")),
        format!(":{keys_count}\r\n")
    );
    assert_eq!(ask("CLUSTER COUNTKEYSINSLOT 3"), ":0\r\n");
    let some = ask(&format!("CLUSTER GETKEYSINSLOT {slot} 3"));
    assert!(
        some.starts_with("*3\r\n") && some.matches("{foo}").count() == 3,
        "{some}"
    );
    let all = ask(&format!("CLUSTER GETKEYSINSLOT {slot} 1000000"));
    assert!(all.starts_with(&format!("*{SLOT_KEYS_MAX}\r\n")));
    assert_eq!(ask(&format!("CLUSTER GETKEYSINSLOT {slot} 0")), "*0\r\n");
    for (line, error) in [
        (
            "COUNTKEYSINSLOT x",
            "value is not an integer or out of range",
        ),
        ("COUNTKEYSINSLOT -1", "Invalid slot"),
        ("COUNTKEYSINSLOT 16384", "Invalid slot"),
        (
            "GETKEYSINSLOT x 1",
            "value is not an integer or out of range",
        ),
        (
            "GETKEYSINSLOT 1 x",
            "value is not an integer or out of range",
        ),
        ("GETKEYSINSLOT 16384 1", "Invalid slot or number of keys"),
        ("GETKEYSINSLOT 5 -1", "Invalid slot or number of keys"),
    ] {
        assert_eq!(
            ask(&format!("CLUSTER {line}")),
            format!("-ERR {error}\r\n"),
            "{line}"
        );
    }
}

fn slot(key: &str) -> u16 {
    fulmar_cluster::Slot::of(key.as_bytes()).number()
}

#[test]
fn failover_is_asked_of_a_replica() {
    let server = member_with(view_of(3, topology()));
    let (mut rig, primary) = server.open();
    let replica = rig.client_at(Port::Replica);
    let not_here = "-ERR You should send CLUSTER FAILOVER to a replica\r\n";
    assert_eq!(rig.ask(primary, "CLUSTER FAILOVER"), not_here);
    assert_eq!(rig.ask(primary, "CLUSTER FAILOVER FORCE"), not_here);
    assert_eq!(
        rig.ask(primary, "CLUSTER FAILOVER X"),
        "-ERR syntax error\r\n"
    );
    assert_eq!(
        rig.ask(primary, "CLUSTER failover FORCE X"),
        "-ERR unknown subcommand or wrong number of arguments for 'failover'. Try CLUSTER HELP.\r\n"
    );
    assert_eq!(requests(&server), []);
    for line in [
        "CLUSTER FAILOVER",
        "CLUSTER FAILOVER force",
        "CLUSTER FAILOVER TAKEOVER",
    ] {
        assert_eq!(rig.ask(replica, line), "+OK\r\n");
    }
    assert_eq!(requests(&server), [AdminRequest::FailOver; 3]);
}

#[test]
fn a_client_shows_that_it_knows_of_the_cluster() {
    let server = member_with(view([true; 3]));
    let (mut rig, client) = server.open();
    for line in [
        "CLUSTER SLOTS",
        "CLUSTER SHARDS",
        "CLUSTER NODES",
        "READONLY",
    ] {
        let client = rig.client();
        rig.ask(client, line);
        assert!(
            rig.ask(client, "MGET a b").starts_with("-CROSSSLOT"),
            "{line}"
        );
    }
    for line in [
        "CLUSTER INFO",
        "CLUSTER MYID",
        "CLUSTER KEYSLOT a",
        "ASKING",
        "READWRITE",
    ] {
        rig.ask(client, line);
    }
    assert!(
        server
            .node
            .process
            .clients
            .get(1)
            .expect("connected")
            .is_plain()
    );
    assert_eq!(rig.ask(client, "READONLY"), "+OK\r\n");

    assert!(rig.ask(client, "CLIENT INFO").contains(" flags=r "));
    assert_eq!(rig.ask(client, "READWRITE"), "+OK\r\n");
    assert!(rig.ask(client, "CLIENT INFO").contains(" flags=N "));
    assert_eq!(rig.ask(client, "ASKING"), "+OK\r\n");
    assert_eq!(rig.ask(client, "WAIT 1 0"), ":0\r\n");

    assert!(rig.ask(client, "CLUSTER HELP").contains("+KEYSLOT key\r\n"));
}

#[test]
fn without_a_cluster_redis_refuses_whatever_is_asked_of_it() {
    let server = Server::new(1);
    let (mut rig, client) = server.open();
    for line in [
        "CLUSTER SLOTS",
        "CLUSTER MYID",
        "CLUSTER HELP",
        "CLUSTER COUNTKEYSINSLOT x",
        "CLUSTER FAILOVER A B",
        "READONLY",
        "READWRITE",
        "ASKING",
    ] {
        let disabled = "-ERR This instance has cluster support disabled\r\n";
        assert_eq!(rig.ask(client, line), disabled, "{line}");
    }
    assert!(
        server
            .node
            .process
            .clients
            .get(1)
            .expect("connected")
            .is_plain()
    );
    assert_eq!(rig.ask(client, "WAIT 5 1000"), ":0\r\n");
    assert_eq!(
        rig.ask(client, "INFO cluster"),
        "$30\r\n# Cluster\r\ncluster_enabled:0\r\n\r\n"
    );
}
