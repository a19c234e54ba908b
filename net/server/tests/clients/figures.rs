//! Cluster metrics in INFO and `/-/metrics`.

use std::thread;
use std::time::Duration;

use fulmar_server::{Dispatch, Minority};

use super::support::{Running, settle, three};

#[test]
fn lags_and_counts_are_published() {
    let cluster = three();
    let mut client = cluster.nodes[0].client();
    let sent = |client: &mut super::support::Client| -> u64 {
        client
            .info("cluster_forwards_sent")
            .parse()
            .expect("a number")
    };
    // Counters are published on each 100 ms tick, so an earlier test's may still be pending.
    let mut before = sent(&mut client);
    settle("earlier commands are counted", || {
        thread::sleep(Duration::from_millis(250));
        let now = sent(&mut client);
        std::mem::replace(&mut before, now) == now
    });
    for number in 0..300 {
        assert_eq!(client.run(&format!("SET key:{number} v")), "+OK");
    }
    assert_eq!(client.number("WAIT 1 0"), 1);
    settle("the commands sent on are counted", || {
        (100..300).contains(&(sent(&mut client) - before))
    });
    // On a busy machine, a stalled member may briefly drop out.
    settle("both others follow and have acknowledged all", || {
        client.info("connected_slaves") == "1"
            && ["slave0", "slave1"].iter().all(|follower| {
                let line = client.info(follower);
                line.contains("state=online")
                    && line.contains("lag_entries=0,lag_bytes=0,lag_ms=0,")
            })
    });
    assert_eq!(client.info("replication_lag_entries"), "0");
    for (field, value) in [
        ("cluster_members_heard", "3"),
        ("cluster_provisional", "0"),
        ("cluster_ready", "1"),
        ("cluster_lost_ranges", "0"),
        ("replication_divergent_keys", "0"),
    ] {
        settle(field, || client.info(field) == value);
    }
    assert_ne!(
        client.info("replication_full_syncs"),
        "0",
        "copies were filled"
    );
    let metrics = cluster.nodes[0].http("GET /-/metrics", "");
    let epoch = client.info("cluster_epoch");
    let line = |name: &str| {
        metrics
            .lines()
            .filter(|line| line.starts_with(name))
            .count()
    };
    assert_eq!(
        line(&format!("fulmar_cluster_epoch {epoch}")),
        1,
        "{metrics}"
    );
    assert_eq!(line("fulmar_cluster_members_heard 3"), 1);
    assert_eq!(line("fulmar_cluster_ready 1"), 1);
    assert_eq!(line("fulmar_cluster_shortage_copies 0"), 1);
    assert_eq!(line("fulmar_cluster_shortage_zones 0"), 1);
    assert_eq!(line("fulmar_cluster_replication_lag_entries{follower="), 2);
    assert_eq!(line("fulmar_cluster_forwards_sent_total "), 1);
    let syncs = client.info("replication_full_syncs");
    assert_eq!(line(&format!("fulmar_cluster_full_syncs_total {syncs}")), 1);
}

#[test]
fn copies_that_a_node_alone_cannot_have_are_a_shortage() {
    let node = Running::start(Vec::new(), Minority::Serve, Dispatch::Borrow);
    settle("all ranges lack a copy", || {
        let metrics = node.http("GET /-/metrics", "");
        metrics.contains("\nfulmar_cluster_shortage_copies 2048\n")
    });
}
