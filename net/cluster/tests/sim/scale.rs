//! Measures the traffic and convergence times of large clusters:
//! `cargo test --release -p fulmar-cluster --test sim scale -- --nocapture`. The results are under "Many nodes" in
//! docs/internals/benchmarks.md.

use fulmar_cluster::coordinator::Serving;

use crate::world::{Options, World};

/// The default cluster sizes; `FULMAR_SIM_NODES` overrides them.
const NODES: &str = "10,50";
/// The time allowed for all nodes to join, and for the rebalancing that follows.
const FORMED_MS_MAX: u64 = 30_000;
const QUIET_MS: u64 = 21_000;
/// How long the cluster is partitioned in half.
const HALVED_MS: u64 = 10_000;

struct Cluster {
    world: World,
    running: Vec<usize>,
}

impl Cluster {
    /// Runs until all running nodes report that they are the only members; returns the time taken.
    fn settle(&mut self) -> u64 {
        let since = self.world.now_ms();
        while !self.is_settled() {
            let now = self.world.now_ms();
            assert!(now < since + FORMED_MS_MAX, "{} nodes", self.running.len());
            self.world.run_until(now + 10);
        }
        self.world.now_ms() - since
    }

    fn is_settled(&mut self) -> bool {
        let count = self.running.len();
        let running = self.running.clone();
        running.into_iter().all(|slot| {
            self.world.call(slot, |coordinator, now| {
                let members = coordinator.decided().map(|one| one.members().len());
                members == Some(count) && coordinator.serves(now) == Serving::Decided
            })
        })
    }

    fn kill(&mut self, count: usize) -> u64 {
        for _ in 0..count {
            let place = self.running.len() / 2;
            self.world.crash(self.running.remove(place));
        }
        self.settle()
    }
}

#[test]
fn scale() {
    let counts = std::env::var("FULMAR_SIM_NODES").unwrap_or_else(|_| NODES.to_owned());
    println!(
        "nodes, s to form, datagrams and bytes a second for each node, s to replace one and ten (a third at most), s to heal halves"
    );
    for count in counts.split(',') {
        let nodes: u16 = count.parse().expect("numbers of nodes");
        let options = Options {
            is_calm: true,
            slots: nodes,
            ..Options::default()
        };
        let mut world = World::new(u64::from(nodes), options);
        let running: Vec<usize> = (0..usize::from(nodes)).collect();
        for &slot in &running {
            world.restart(slot);
        }
        let mut cluster = Cluster { world, running };
        let formed_ms = cluster.settle();
        cluster.world.run_until(QUIET_MS);
        let before = cluster.world.datagrams();
        cluster.world.run_until(QUIET_MS + 5_000);
        let after = cluster.world.datagrams();
        let rate = |before: u64, after: u64| (after - before) as f64 / 5.0 / f64::from(nodes);
        let (count, bytes) = (rate(before.0, after.0), rate(before.1, after.1));
        let one_ms = cluster.kill(1);
        let now = cluster.world.now_ms();
        cluster.world.run_until(now + 5_000);
        let ten_ms = cluster.kill(usize::from(nodes / 3).min(10));
        cluster.world.halve(HALVED_MS);
        let healed_ms = cluster.settle();
        println!(
            "{nodes:4} {:6.2} {count:6.1} {bytes:7.0} {:6.2} {:6.2} {:6.2}",
            formed_ms as f64 / 1e3,
            one_ms as f64 / 1e3,
            ten_ms as f64 / 1e3,
            healed_ms as f64 / 1e3,
        );
        // Neither a node's traffic nor the failover time grows with the cluster, except by one byte per member.
        assert!(count < 50.0, "{nodes} nodes: {count}");
        assert!(one_ms < 1_500 && ten_ms < 2_500, "{nodes} nodes");
    }
}
