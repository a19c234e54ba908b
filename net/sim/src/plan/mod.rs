//! What a run consists of. A seed yields a plan, and the plan alone decides the run.

mod faults;
mod shrink;

use std::fmt;

use fastrand::Rng;
use fulmar_engine::Eviction;
use fulmar_node::host::Bug;
use fulmar_node::{Dispatch, Minority};

pub(crate) use self::faults::{Fault, FaultKind};
pub use self::shrink::shrink;
use crate::clients::Workload;

/// All bugs that can be put back.
pub const BUGS: [Bug; 13] = [
    Bug::WaitsForQuorumForEver,
    Bug::WaitsAddUp,
    Bug::ForwardsClusterWrites,
    Bug::ExecutesLateCommands,
    Bug::RepeatsAtNewOwner,
    Bug::RepeatsRefusedWrites,
    Bug::OvertakesDetour,
    Bug::OvertakesDeferred,
    Bug::HidesPartialWrites,
    Bug::PublishOvertakes,
    Bug::ForwardsDigestOnly,
    Bug::RefusesWatch,
    Bug::IgnoresCachingInMulti,
];

/// The nodes, clients and faults of a run. `Display` shows them.
#[derive(Clone, Debug)]
pub struct Plan {
    /// Decides all that is not written down here: delays, splits, and which core turns next.
    pub(crate) seed: u64,
    pub(crate) setup: Setup,
    pub(crate) clients: Vec<Client>,
    /// Times count from when the cluster has formed.
    pub(crate) faults: Vec<Fault>,
    pub(crate) duration_ms: u64,
    /// The bug that the nodes have on purpose.
    pub bug: Option<Bug>,
}

/// How the nodes are configured.
#[derive(Clone, Debug)]
pub(crate) struct Setup {
    /// The cores of each node that is there from the start.
    pub(crate) cores: Vec<u16>,
    /// False for one node that is no cluster.
    pub(crate) is_cluster: bool,
    /// They find each other by one name, and not by a seed's address.
    pub(crate) has_name: bool,
    pub(crate) replicas: u8,
    pub(crate) minority: Minority,
    pub(crate) dispatch: Dispatch,
    /// The policy of nodes whose memory a client keeps full; `None`: there is plenty.
    pub(crate) full_memory: Option<Eviction>,
    pub(crate) hot_copy_ms: u16,
    /// `busy-reply-threshold`.
    pub(crate) busy_ms: u64,
    /// The time between snapshots, 0 for those at a stop alone; `None`: there are none.
    pub(crate) snapshot_ms: Option<u64>,
    /// Snapshots are loaded after a crash as well.
    pub(crate) loads_after_crash: bool,
}

/// One client, with a seed of its own so that it stays the same when others are left out.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Client {
    pub(crate) workload: Workload,
    pub(crate) seed: u64,
    /// The longest pause between two rounds of commands.
    pub(crate) pause_ms: u64,
}

impl Plan {
    /// The plan of a seed.
    pub fn new(seed: u64) -> Self {
        let rng = &mut Rng::with_seed(seed);
        let mut setup = Setup::new(rng);
        let faults = faults::choose(&setup, rng);
        // If no node lived on, old values would come back as documented.
        let is_kill = |fault: &&Fault| matches!(fault.kind, FaultKind::Kill { .. });
        setup.loads_after_crash =
            setup.cores.len() > faults.len() && faults.iter().filter(is_kill).count() == 1;
        let last_ms = faults.iter().map(Fault::end_ms).max();
        Self {
            seed: rng.u64(..),
            clients: choose_clients(&setup, rng),
            duration_ms: last_ms.map_or(3_000, |ms| ms + 1_500),
            setup,
            faults,
            bug: None,
        }
    }

    /// Three nodes of two cores, with a client of each kind and no faults: the measure of the simulator's speed.
    pub fn busy(seed: u64, duration_ms: u64) -> Self {
        let rng = &mut Rng::with_seed(seed);
        let client = |workload| Client {
            workload,
            seed: rng.u64(..),
            pause_ms: 100,
        };
        Self {
            seed,
            clients: Workload::USUAL.map(client).into(),
            setup: Setup {
                cores: vec![2; 3],
                is_cluster: true,
                replicas: 1,
                full_memory: None,
                snapshot_ms: None,
                ..Setup::new(rng)
            },
            faults: Vec::new(),
            duration_ms,
            bug: None,
        }
    }
}

impl Setup {
    fn new(rng: &mut Rng) -> Self {
        let nodes_count = pick(
            rng,
            &[1, 1, 2, 2, 3, 3, 3, 3, 3, 3, 3, 3, 3, 4, 4, 4, 5, 5, 6, 7],
        );
        let cores_max = pick(rng, &[1, 2, 2, 4]);
        let policies = [Eviction::Lru, Eviction::S3Fifo, Eviction::Never];
        Self {
            cores: (0..nodes_count).map(|_| rng.u16(1..=cores_max)).collect(),
            is_cluster: nodes_count > 1 || rng.u8(..3) == 0,
            has_name: rng.bool(),
            replicas: pick(rng, &[0, 1, 1, 1, 1, 1, 2, 2]),
            minority: pick(rng, &[Minority::Serve, Minority::Refuse]),
            dispatch: pick(
                rng,
                &[Dispatch::Borrow, Dispatch::Borrow, Dispatch::Message],
            ),
            full_memory: (rng.u8(..10) == 0).then(|| pick(rng, &policies)),
            hot_copy_ms: pick(rng, &[0, 0, 50, 250]),
            busy_ms: pick(rng, &[50, 5_000, 5_000]),
            snapshot_ms: rng.bool().then(|| pick(rng, &[0, 1, 500])),
            loads_after_crash: false,
        }
    }
}

/// Some kinds of clients, several of each. With all kinds in each run, the disturbing ones would hide the others' bugs.
fn choose_clients(setup: &Setup, rng: &mut Rng) -> Vec<Client> {
    let mut workloads = vec![Workload::Keys];
    for workload in Workload::USUAL {
        let count = pick(rng, &[0, 0, 0, 1, 1, 2]);
        workloads.extend(std::iter::repeat_n(workload, count));
    }
    workloads.extend((rng.u8(..3) == 0).then_some(Workload::LongScripts));
    // One alone has nobody to conflict with.
    workloads.extend(
        workloads
            .contains(&Workload::Transactions)
            .then_some(Workload::Transactions),
    );
    if workloads.contains(&Workload::Producer) {
        workloads.extend([Workload::Consumer; 2]);
    }
    workloads.extend(setup.full_memory.map(|_| Workload::Filler));
    let client = |workload| Client {
        workload,
        seed: rng.u64(..),
        pause_ms: pick(rng, &[10, 50, 50, 200]),
    };
    workloads.into_iter().map(client).collect()
}

/// One of these, each as likely as it is frequent.
pub(crate) fn pick<T: Clone>(rng: &mut Rng, choices: &[T]) -> T {
    choices[rng.usize(..choices.len())].clone()
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{:?}", self.setup)?;
        let workloads: Vec<_> = self.clients.iter().map(|client| client.workload).collect();
        write!(f, "clients for {} ms: {workloads:?}", self.duration_ms)?;
        for Fault {
            at_ms,
            for_ms,
            kind,
        } in &self.faults
        {
            write!(f, "\nat {at_ms} ms, for {for_ms} ms: {kind:?}")?;
        }
        Ok(())
    }
}
