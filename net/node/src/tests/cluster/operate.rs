//! Operator commands that Redis does not have.

use fulmar_cluster::message::Moves;
use fulmar_cluster::topology::Branch;
use fulmar_cluster::{NodeId, Topology};

use super::{member_with, only_member, requests, topology, view, view_of};
use crate::cluster::map::status::{NodeLag, Progress};
use crate::cluster::operator_requests::AdminRequest;
use crate::tests::rig::{Server, UNIX_MS};

#[test]
fn status_tells_all_of_the_cluster_in_one_text() {
    let mut progress = Progress {
        is_synced: true,
        ..Progress::default()
    };
    progress.lags.push(NodeLag {
        node: NodeId(3),
        disconnected: 1,
        ranges: 3,
        incomplete: 0,
        entries: 5,
        bytes: 600,
        ms: 40,
    });
    progress.detours.push((NodeId(3), NodeId(2)));
    let text = view([true, true, false]).status_text(&progress);
    for part in [
        r#""cluster":"00000000000000c1","epoch":7,"node":"0000000000000001","#,
        r#""format_level":1,"ready":true,"waiting_for":null"#,
        r#""host":"10.0.0.1","port":7010,"replica_port":7011"#,
        r#""primaries":5,"replicas":0,"learners":0,"heard":true"#,
        r#""primaries":0,"replicas":7,"learners":1,"heard":false,"ready":false"#,
        r#""paused":false,"limit":null,"filling":1,"#,
        r#""lag":[{"node":"0000000000000003","disconnected":1,"ranges":3,"#,
        r#""detours":[{"node":"0000000000000003","relay":"0000000000000002"}]"#,
    ] {
        assert!(text.contains(part), "{part} is not in {text}");
    }
}

#[test]
fn operators_ask_for_what_is_begun_elsewhere() {
    let server = member_with(view([true; 3]));
    let (mut rig, client) = server.open();
    let mut asked = |line: &str| rig.ask(client, line);
    for line in [
        "CLUSTER DRAIN",
        "CLUSTER REBALANCE",
        "cluster rebalance limit 4",
        "CLUSTER REBALANCE cancel",
    ] {
        assert_eq!(asked(line), "+OK\r\n", "{line}");
    }
    let syntax = "-ERR syntax error\r\n";
    assert_eq!(asked("CLUSTER REBALANCE NOW"), syntax);
    assert_eq!(asked("CLUSTER REBALANCE LIMIT"), syntax);
    let number = "-ERR value is not an integer or out of range\r\n";
    for count in ["0", "-1", "x", "65536"] {
        assert_eq!(asked(&format!("CLUSTER REBALANCE LIMIT {count}")), number);
    }
    let adopt = asked("CLUSTER ADOPT");
    assert_eq!(
        adopt,
        "-ERR no branch was founded here, so there is none to adopt\r\n"
    );
    assert_eq!(asked("CLUSTER DIGEST 2048"), "-ERR Invalid range\r\n");
    let steer = |is_paused, count| {
        AdminRequest::Rebalance(Moves {
            is_paused,
            learners_per_node_max: std::num::NonZeroU16::new(count),
        })
    };
    let expected = [
        AdminRequest::Leave,
        steer(false, 0),
        steer(false, 4),
        steer(true, 0),
    ];
    assert_eq!(requests(&server), expected);
}

#[test]
fn a_branch_is_adopted_by_its_founder() {
    let mut parts = topology().to_parts();
    parts.branch = Some(Branch {
        count: 1,
        founder: NodeId(1),
    });
    let view = view_of(1, Topology::new(parts).expect("consistent"));
    let server = member_with(view);
    let (mut rig, client) = server.open();
    assert_eq!(rig.ask(client, "CLUSTER ADOPT"), "+OK\r\n");
    assert_eq!(requests(&server), [AdminRequest::Adopt]);
    let text = rig.ask(client, "CLUSTER STATUS");
    assert!(text.contains(r#""branch_founder":"0000000000000001""#));
}

#[test]
fn without_a_cluster_nothing_is_operated() {
    let server = Server::new(1);
    let (mut rig, client) = server.open();
    for line in [
        "CLUSTER STATUS",
        "CLUSTER DIGEST 0",
        "CLUSTER DIGEST x",
        "CLUSTER DRAIN",
        "CLUSTER ADOPT",
        "CLUSTER REBALANCE x",
    ] {
        let disabled = "-ERR This instance has cluster support disabled\r\n";
        assert_eq!(rig.ask(client, line), disabled, "{line}");
    }
}

#[test]
fn digests_agree_whatever_the_index() {
    let digests = |seed, order: &mut dyn Iterator<Item = usize>| {
        let server = only_member(UNIX_MS + seed);
        let (mut rig, client) = server.open();
        for number in order {
            assert_eq!(
                rig.ask(
                    client,
                    &format!("SET key:{number} {}", "v".repeat(number % 97))
                ),
                "+OK\r\n"
            );
        }
        let turns = || server.node.process.total(|counters| &counters.turns);
        let (before, reply) = (turns(), rig.ask(client, "CLUSTER DIGEST 0-2047"));
        assert!(turns() - before > 1_000, "a range with items ends a slice");
        reply
    };
    let first = digests(1, &mut (0..3_000));
    assert!(first.starts_with("*2048\r\n*6\r\n:0\r\n$7\r\nprimary\r\n:1\r\n"));
    // The positions match because each range had the same number of writes.
    assert_eq!(first, digests(2, &mut (0..3_000).rev()));
    assert_ne!(
        first,
        digests(1, &mut (0..3_000).filter(|&number| number != 17))
    );
}
