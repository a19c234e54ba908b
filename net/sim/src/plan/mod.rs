//! What a run consists of. A seed yields a plan, and the plan alone decides the run.

mod bugs;
mod crowd;
mod faults;
mod shrink;

use std::fmt;

use fastrand::Rng;
use fulmar_cluster::Layout;
use fulmar_engine::Eviction;
use fulmar_node::{Dispatch, Minority, Port};
use fulmar_shard::Bug;

pub use self::bugs::BUGS;
pub(crate) use self::crowd::CROWD_PER_CORE;
pub(crate) use self::faults::{Fault, FaultKind};
pub use self::shrink::shrink;
use crate::checkers::invalidations::CACHED_COUNT;
use crate::clients::{Role, Workload};
use fulmar_cluster::coordinator::timing::LOADING_WAIT_MS;

/// `--drain-timeout` and `--max-replica-lag-ms`.
pub(crate) const DRAIN_MS_MAX: u64 = 10_000;
pub(crate) const REPLICA_LAG_MS_MAX: u32 = 250;

/// With their longest pauses.
const HOT_CLIENTS: [(Role, Port, u64); 6] = [
    (Role::HotWriter, Port::Resp, 50),
    (Role::HotReader, Port::Resp, 20),
    (Role::HotReader, Port::Resp, 20),
    (Role::HotReader, Port::Http, 50),
    (Role::HotReader, Port::Memcached, 50),
    (Role::HotCounter, Port::Resp, 50),
];

/// Several, since some wait at nodes that are cut off.
const INVALIDATORS_COUNT: usize = 4;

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
    /// The machine whose node only votes.
    pub(crate) voter: Option<usize>,
    pub(crate) replicas: u8,
    pub(crate) layout: Layout,
    /// An operator changes that in the run.
    pub(crate) changes_layout: bool,
    pub(crate) minority: Minority,
    pub(crate) dispatch: Dispatch,
    pub(crate) eviction: Eviction,
    /// That of the tenant's share; `None`: there are no shares.
    pub(crate) tenant_policy: Option<Eviction>,
    pub(crate) has_confirmed_share: bool,
    pub(crate) compression: Compression,
    /// The disk for flash, which two of three nodes have.
    pub(crate) flash: Option<Disk>,
    /// There is little memory, and a client keeps it full.
    pub(crate) is_memory_full: bool,
    /// What reading or writing an element costs. With a high cost, thousands of elements stand for millions.
    pub(crate) element_us: u64,
    /// With little, even commands on small keys are long ones.
    pub(crate) brief_work_max: usize,
    /// A core is interrupted whenever it takes or releases a token, so that others find it taken for as long as it is.
    pub(crate) times_holds: bool,
    /// All cores serve a crowd. The machine has no outliers, and reading its clock is free.
    pub(crate) is_crowded: bool,
    pub(crate) has_core_ports: bool,
    pub(crate) has_key_events: bool,
    /// The first nodes begin at format level 1, and are upgraded when they restart.
    pub(crate) is_upgraded: bool,
    /// Clients send anything, also what flushes the keys or kills other clients.
    pub(crate) is_unruly: bool,
    pub(crate) hot_copy_ms: u16,
    /// `busy-reply-threshold`.
    pub(crate) busy_ms: u64,
    /// The time between snapshots, 0 for those at a stop alone; `None`: there are none.
    pub(crate) snapshot_ms: Option<u64>,
    /// Snapshots are loaded after a crash as well.
    pub(crate) loads_after_crash: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Compression {
    Off,
    /// When memory is short.
    Auto,
    /// As soon as there are values to learn from.
    Early,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Disk {
    /// It loses nothing, and its file never fills.
    Sound,
    /// It fails in all ways, and its file is small.
    Faulty,
}

/// One client, with a seed of its own so that it stays the same when others are left out.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Client {
    pub(crate) workload: Workload,
    pub(crate) seed: u64,
    /// The longest pause between two rounds of commands.
    pub(crate) pause_ms: u64,
}

impl Client {
    /// Makes its keys last, and a run of minutes affordable. Only a few kinds of clients can pause for long.
    fn spread_over(&mut self, duration_ms: u64) {
        if self.workload == Workload::Invalidator {
            self.pause_ms = 2 * duration_ms * INVALIDATORS_COUNT as u64 / CACHED_COUNT as u64;
        } else if duration_ms > LOADING_WAIT_MS {
            (self.workload, self.pause_ms) = (Workload::Keys, 5_000);
        }
    }
}

impl Plan {
    /// The plan of a seed.
    pub fn new(seed: u64) -> Self {
        let rng = &mut Rng::with_seed(seed);
        let mut setup = Setup::new(rng);
        let faults = faults::choose(&setup, rng);
        let is_kill = |fault: &Fault| matches!(fault.kind, FaultKind::Kill { .. });
        setup.loads_after_crash = setup.is_cluster
            && setup.snapshot_ms.is_some()
            && faults.iter().any(is_kill)
            && rng.u8(..5) > 0;
        let last_ms = faults.iter().map(Fault::end_ms).max();
        let (seed, mut clients) = (rng.u64(..), choose_clients(&setup, &faults, rng));
        setup.compression = pick(
            rng,
            &[Compression::Off, Compression::Auto, Compression::Early],
        );
        if setup.compression == Compression::Early && !setup.is_unruly {
            clients.push(Client {
                workload: Workload::Documents,
                seed: rng.u64(..),
                pause_ms: 200,
            });
        }
        // So few strings would save less than their dictionaries take of the reserve.
        if setup.compression == Compression::Early
            && setup.is_memory_full
            && !setup.eviction.may_lose(false)
        {
            setup.compression = Compression::Auto;
        }
        if setup.eviction.may_lose(false) && rng.u8(..4) == 0 {
            setup.eviction = Eviction::Auto;
        }
        if rng.u8(..if setup.is_memory_full { 2 } else { 8 }) == 0
            && !setup.is_upgraded
            && !setup.is_unruly
        {
            setup.tenant_policy = Some(pick(rng, &Eviction::ALL));
            let workloads = [Workload::Tenant, Workload::ShareRules]
                .into_iter()
                .take(rng.usize(1..=3));
            clients.extend(workloads.map(|workload| Client {
                workload,
                seed: rng.u64(..),
                pause_ms: 20,
            }));
        }
        if setup.eviction.may_lose(true) && rng.u8(..3) == 0 {
            setup.flash = Some(pick(rng, &[Disk::Sound, Disk::Faulty]));
        }
        // Large keys in the shortest steps would take too many turns.
        if clients
            .iter()
            .any(|client| client.workload == Workload::Heavy)
        {
            setup.brief_work_max = setup.brief_work_max.max(512);
        }
        if rng.u8(..20) == 0 {
            return Self::any_crowd(rng);
        }
        setup.times_holds = rng.bool();
        let keeps_all = !setup.is_memory_full
            && !setup.is_unruly
            && setup.flash.is_none()
            && (!setup.is_cluster || faults.is_empty());
        if setup.is_one_server() && keeps_all {
            clients.extend((0..4).map(|_| Client {
                workload: Workload::Groups,
                seed: rng.u64(..),
                pause_ms: 100,
            }));
        }
        if setup.hot_copy_ms > 0 && !setup.is_unruly && !setup.is_upgraded {
            clients.extend(HOT_CLIENTS.map(|(role, port, pause_ms)| Client {
                workload: Workload::Hot(role, port),
                seed: rng.u64(..),
                pause_ms,
            }));
        }
        setup.has_confirmed_share = setup.cores.len() > 1
            && setup.replicas > 0
            && !(setup.is_unruly || setup.is_upgraded || setup.is_memory_full)
            && rng.u8(..3) == 0;
        clients.extend(
            (0..6)
                .filter(|_| setup.has_confirmed_share)
                .map(|_| Client {
                    workload: Workload::Confirmed,
                    seed: rng.u64(..),
                    pause_ms: 60,
                }),
        );
        let duration_ms = last_ms.map_or(3_000, |ms| ms + 1_500);
        clients
            .iter_mut()
            .for_each(|client| client.spread_over(duration_ms));
        Self {
            seed,
            clients,
            duration_ms,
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
                voter: None,
                replicas: 1,
                layout: Layout::Spread,
                changes_layout: false,
                is_memory_full: false,
                is_upgraded: false,
                is_unruly: false,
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
            &[
                1, 1, 1, 2, 2, 2, 3, 3, 3, 3, 3, 3, 3, 3, 3, 4, 4, 4, 5, 5, 6, 7,
            ],
        );
        let cores_max = pick(rng, &[1, 2, 2, 4]);
        let (is_cluster, kind) = (nodes_count > 1 || rng.u8(..3) == 0, rng.u8(..16));
        Self {
            cores: (0..nodes_count).map(|_| rng.u16(1..=cores_max)).collect(),
            is_cluster,
            has_name: rng.bool(),
            voter: (nodes_count > 2 && kind > 4 && rng.u8(..6) == 0).then_some(2),
            layout: if is_cluster && kind != 3 && rng.u8(..3) == 0 {
                Layout::Whole
            } else {
                Layout::Spread
            },
            // With full memory the keys would not fit one node.
            changes_layout: is_cluster && kind > 4 && rng.u8(..8) == 0,
            replicas: pick(rng, &[0, 1, 1, 1, 1, 1, 2, 2]),
            minority: pick(rng, &[Minority::Serve, Minority::Refuse]),
            dispatch: pick(
                rng,
                &[Dispatch::Borrow, Dispatch::Borrow, Dispatch::Message],
            ),
            eviction: if rng.u8(..4) == 0 {
                Eviction::Never
            } else {
                pick(rng, &Eviction::ALL)
            },
            tenant_policy: None,
            has_confirmed_share: false,
            times_holds: false,
            is_crowded: false,
            compression: Compression::Auto,
            flash: None,
            is_memory_full: kind < 3 && nodes_count <= 3,
            element_us: pick(rng, &[1, 1, 10, 60]),
            brief_work_max: pick(rng, &[0, 4, 256, 2_048, 1 << 20]),
            has_core_ports: is_cluster && rng.u8(..4) == 0,
            has_key_events: rng.u8(..3) == 0,
            is_upgraded: kind == 3 && is_cluster,
            is_unruly: kind == 4,
            hot_copy_ms: pick(rng, &[0, 0, 50, 250]),
            busy_ms: pick(rng, &[50, 5_000, 5_000]),
            snapshot_ms: rng.bool().then(|| pick(rng, &[0, 1, 500])),
            loads_after_crash: false,
        }
    }

    pub(crate) fn has_faulty_flash(&self) -> bool {
        self.flash == Some(Disk::Faulty)
    }

    /// Whether clients can use it like a single server throughout.
    pub(crate) fn is_one_server(&self) -> bool {
        !self.is_cluster || self.layout == Layout::Whole && !self.changes_layout
    }

    /// Whether a crash leaves the keys without a TTL as they were in the last snapshot.
    pub(crate) fn restores_protected_keys(&self) -> bool {
        !self.is_cluster && self.snapshot_ms.is_some() && !self.eviction.may_lose(false)
    }

    /// The memory for each shard. A full node that can evict comes back with less.
    pub(crate) fn shard_bytes(&self, is_restart: bool) -> u64 {
        // Beside its share, the others' must still hold a page of each size class.
        let for_tenant = self.tenant_policy.map_or(0, |_| 6 << 20);
        for_tenant
            + match self.is_memory_full {
                true if is_restart || self.eviction == Eviction::Never => 5 << 20,
                true => 6 << 20,
                // Where items stay, a share without a size takes half of the memory.
                false if self.has_confirmed_share && !self.eviction.may_lose(false) => 72 << 20,
                false => 48 << 20,
            }
    }
}

/// Some kinds of clients, several of each. With all kinds in each run, the disturbing ones would hide the others' bugs.
fn choose_clients(setup: &Setup, faults: &[Fault], rng: &mut Rng) -> Vec<Client> {
    let mut workloads = vec![Workload::Keys, Workload::Audit];
    for workload in Workload::USUAL {
        let count = pick(rng, &[0, 0, 0, 1, 1, 2]);
        workloads.extend(std::iter::repeat_n(workload, count));
    }
    workloads.extend([Workload::Invalidator; INVALIDATORS_COUNT]);
    workloads.extend((rng.u8(..3) == 0).then_some(Workload::LongScripts));
    // It takes many writers to hit the moment between two faults.
    if matches!(faults, [one, next, ..] if (1..=200).contains(&(next.at_ms - one.at_ms))) {
        workloads.extend([Workload::Keys, Workload::KeysByMap, Workload::KeysByHttp].repeat(4));
    }
    // One alone has nobody to conflict with.
    workloads.extend(
        workloads
            .contains(&Workload::Transactions)
            .then_some(Workload::Transactions),
    );
    if workloads.contains(&Workload::Producer) {
        workloads.extend([Workload::Consumer; 2]);
    }
    workloads.extend((rng.u8(..4) == 0).then_some(Workload::Heavy));
    workloads.extend(
        (rng.u8(..10) == 0 || setup.restores_protected_keys()).then_some(Workload::SlidingTtl),
    );
    if setup.is_cluster {
        workloads.extend(std::iter::repeat_n(
            Workload::Transfers,
            if setup.is_one_server() { 3 } else { 1 },
        ));
    }
    workloads.extend(setup.has_key_events.then_some(Workload::KeyEvents));
    workloads.extend(setup.is_memory_full.then_some(Workload::Filler));
    workloads.retain(|workload| !setup.is_upgraded || workload.works_at_first_level());
    if setup.is_unruly {
        workloads = vec![Workload::Unruly; 5];
    }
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
        writeln!(f, "{} nodes: {:?}", self.setup.cores.len(), self.setup)?;
        let mut workloads: Vec<_> = self.clients.iter().map(|client| client.workload).collect();
        workloads.dedup_by(|one, _| matches!(one, Workload::Crowd { .. }));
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
