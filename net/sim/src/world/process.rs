//! A node's process: how it is started, and how its cores turn.

use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use fulmar_cluster::{FormatLevel, NodeId, ShardIndex, Zone};
use fulmar_engine::flash::Location;
use fulmar_node::FlashConfig;
use fulmar_node::host::Clocks;
use fulmar_node::status::ClusterView;
use fulmar_node::{
    Boot, ClusterConfig, Config, ConfigChange, Core, Endpoint, Io, Listener, MemberParts, Node,
    Pause, Port, Ports, SnapshotConfig, State, TakenShard,
};
use fulmar_shard::Bug;

use crate::checkers::snapshots::Snapshots;
use crate::clients::port_number;
use crate::clients::shares::tenant_rule;
use crate::kernel::thread::{self, BUSY_US_MIN, Break, Thread};
use crate::kernel::{
    CLUSTER_NAME, CoreId, Due, Kernel, MS, SimBackend, SimDatagrams, SimDisk, SimHost, SimListener,
};
use crate::plan::Disk;
use crate::plan::{Compression, DRAIN_MS_MAX, REPLICA_LAG_MS_MAX, Setup};

/// A core that finds no news waits twice as long each time before its next turn, up to this.
const IDLE_POLL_US_MAX: u64 = 2 * MS;

/// One start of a node.
pub(crate) struct Process {
    pub(crate) node: Rc<Node>,
    pub(super) name: Option<NodeId>,
    pub(crate) memory_bytes_max: u64,
    pub(super) has_flash: bool,
    machine: (Kernel, usize),
    /// What its clock has shown at the start of the run.
    pub(crate) boot_ms: u64,
    /// It was asked to leave.
    pub(crate) is_draining: bool,
    /// The last view that the checkers were shown.
    pub(super) view: Option<Arc<ClusterView>>,
    pub(super) snapshots: Snapshots,
    /// Since when its replicas lack room.
    pub(crate) lacks_room_since: Option<u64>,
    first_core: CoreId,
    shards_count: usize,
    bug: Option<Bug>,
    /// The cores and the control thread; `None` for those that have ended.
    threads: Vec<Option<Thread>>,
    stalled_until: Vec<u64>,
}

/// What differs between the nodes of a setup.
pub(super) struct Launch {
    pub(super) machine: usize,
    pub(super) cores: u16,
    pub(super) is_restart: bool,
    /// The address of a running node, if there is one. Nodes that join later use the cluster's name.
    pub(super) seed: Option<SocketAddr>,
    pub(super) bug: Option<Bug>,
}

impl Process {
    pub(super) fn start(kernel: &Kernel, setup: &Setup, launch: &Launch) -> Self {
        let Launch {
            machine,
            cores,
            bug,
            ..
        } = *launch;
        let ids: Vec<CoreId> = (0..cores + u16::from(setup.is_cluster))
            .map(|_| kernel.lock().add_core(machine))
            .collect();
        let ip = {
            let machine = &mut kernel.lock().machines[machine];
            (machine.has_power, machine.control) = (true, ids.last().copied());
            machine.ip
        };
        let config = config(setup, launch, SocketAddr::new(ip, 0));
        let (memory_bytes_max, has_flash) = (config.memory_bytes_max, config.flash.is_some());
        kernel.lock().machines[machine].flash.is_faulty = setup.flash == Some(Disk::Faulty);
        let ports = Ports {
            resp: config.port,
            http: config.http_port,
            ..Ports::default()
        };
        Bug::put_back(bug);
        let host = Arc::new(SimHost::new(kernel, machine, ids[0], setup));
        let member = setup
            .is_cluster
            .then(|| member(kernel, machine, host.unix_ms()));
        let own = member.as_ref().map(|member| member.state.node);
        let boot = Boot::new(config, ports, own, host).expect("there are no certificates");
        let shards = (0..cores).map(|index| boot.shard(ShardIndex(index)).expect("address space"));
        let shards = shards.collect();
        let node = Rc::new(
            boot.finish(shards, Io::Uring, member)
                .expect("its files are its own"),
        );
        let threads = (0..).zip(&ids).map(|(index, &id)| {
            let listeners = listeners(kernel, setup, ip, (index < cores).then_some(index));
            let (node, kernel) = (Rc::clone(&node), kernel.clone());
            kernel.lock().after(0, Due::Turn(id));
            let takes_any = !setup.times_holds && cores > 1 && index < cores;
            let mut thread = Thread::new(setup.element_us, move || {
                let core = node.core(index.into(), SimBackend::new(&kernel, id), listeners);
                // All cores are open before the first one turns.
                thread::give_way(Break::Idle(0));
                run_core(core, &kernel, id, || {
                    let rng = &mut kernel.lock().rng;
                    let shard = ShardIndex(if rng.bool() { index } else { rng.u16(..cores) });
                    (takes_any && rng.bool()).then(|| node.take_shard(shard))?
                });
            });
            thread.resume();
            Some(thread)
        });
        Self {
            threads: threads.collect(),
            stalled_until: vec![0; ids.len()],
            node,
            name: own,
            boot_ms: kernel.lock().machines[machine].boot_ms,
            memory_bytes_max,
            has_flash,
            machine: (kernel.clone(), machine),
            is_draining: false,
            view: None,
            snapshots: Snapshots::default(),
            lacks_room_since: None,
            first_core: ids[0],
            shards_count: cores.into(),
            bug,
        }
    }

    pub(crate) fn read_flash(&self, location: &Location) -> Option<Vec<u8>> {
        self.machine.0.lock().machines[self.machine.1]
            .flash
            .string_at(location)
    }

    pub(crate) fn shards(&self) -> impl Iterator<Item = ShardIndex> + use<> {
        (0..).map(ShardIndex).take(self.shards_count)
    }

    pub(super) fn has_ended(&self) -> bool {
        self.threads.iter().all(Option::is_none)
    }

    /// Keeps one core, or all its threads, from running.
    pub(super) fn stall(&mut self, core: Option<usize>, until: u64) {
        for (index, stalled_until) in self.stalled_until.iter_mut().enumerate() {
            if core.is_none_or(|core| core % self.shards_count == index) {
                *stalled_until = until.max(*stalled_until);
            }
        }
    }

    /// Runs a thread up to its next break; `None` if it has ended.
    pub(super) fn resume(&mut self, kernel: &Kernel, id: CoreId) -> Option<Break> {
        let index = id.0 - self.first_core.0;
        if let Some(us @ 1..) = self.stalled_until[index].checked_sub(kernel.now()) {
            return Some(Break::Idle(us + kernel.lock().jitter(100)));
        }
        Bug::put_back(self.bug);
        let why = self.threads[index].as_mut()?.resume();
        self.threads[index].take_if(|_| why.is_none());
        why
    }
}

/// A short turn has all its effects at once. For the time that it takes, `any_token` stands for the tokens that it has used.
fn run_core<'n>(
    mut core: Core<'n, SimBackend>,
    kernel: &Kernel,
    id: CoreId,
    any_token: impl Fn() -> Option<TakenShard<'n>>,
) {
    let mut poll_us = 1;
    loop {
        let (has_news, start) = (kernel.lock().has_news(id), kernel.now());
        core.turn();
        let (token, work_us) = (any_token(), thread::take_owed_us());
        let is_busy = kernel.now() - start + work_us >= BUSY_US_MIN;
        poll_us = if has_news || is_busy {
            10
        } else {
            IDLE_POLL_US_MAX.min(2 * poll_us)
        };
        let us = work_us + kernel.lock().jitter(30);
        thread::give_way(if is_busy {
            Break::Work(us)
        } else {
            Break::Idle(us)
        });
        drop(token);
        if core.is_over() {
            return core.close();
        }
        thread::give_way(match core.pause() {
            Pause::Poll => Break::Idle(poll_us),
            Pause::Sleep => Break::Sleep,
        });
    }
}

/// The listeners of a core, or else of the control thread.
fn listeners(kernel: &Kernel, setup: &Setup, ip: IpAddr, core: Option<u16>) -> Vec<Listener> {
    let listen = |port, offset| {
        Listener::new(
            Box::new(SimListener::new(
                kernel,
                SocketAddr::new(ip, port_number(port) + offset),
            )),
            port,
        )
    };
    let Some(core) = core else {
        return vec![listen(Port::Node, 0)];
    };
    let mut ports = vec![Port::Resp, Port::Http, Port::Memcached];
    if setup.is_cluster {
        ports.extend([Port::Replica, Port::ClusterClient]);
    }
    let own = setup.has_core_ports.then(|| listen(Port::Core, core));
    ports
        .into_iter()
        .map(|port| listen(port, 0))
        .chain(own)
        .collect()
}

fn config(setup: &Setup, launch: &Launch, address: SocketAddr) -> Config {
    let events = ConfigChange::parse(
        "notify-keyspace-events",
        if setup.has_key_events { "K$" } else { "" },
    );
    let busy = ConfigChange::parse("busy-reply-threshold", &setup.busy_ms.to_string());
    Config {
        bind: address.ip().into(),
        port: port_number(Port::Resp),
        unix_socket: None,
        http_port: Some(port_number(Port::Http)),
        memcached: Default::default(),
        http_hosts: Vec::new(),
        password: None,
        users_file: None,
        tls: None,
        are_metrics_open: false,
        is_protected: false,
        shards: launch.cores,
        cpus: vec![0],
        are_pinned: setup.is_crowded,
        databases: if setup.is_cluster { 1 } else { 3 },
        memory_bytes_max: setup.shard_bytes(launch.is_restart) * u64::from(launch.cores),
        return_after_ms: Some(1_000),
        value_bytes_max: 1 << 20,
        eviction: setup.eviction,
        compression_exempt: Vec::new(),
        flash: setup
            .flash
            .filter(|_| launch.machine % 3 != 1)
            .map(|disk| FlashConfig {
                directory: "flash".into(),
                // It is written many times over, and a restart makes it larger or smaller.
                bytes_max: match disk {
                    Disk::Sound if launch.is_restart == (launch.machine == 0) => 40 << 20,
                    Disk::Sound => 32 << 20,
                    Disk::Faulty => 16 << 20,
                },
                write_limit: None,
            }),
        shares: (setup
            .tenant_policy
            .map(|policy| tenant_rule("", policy, setup))
            .into_iter())
        .chain(setup.has_confirmed_share.then(|| {
            format!(
                "sure PREFIX {} CONFIRM replicas",
                crate::checkers::confirmed::SURE
            )
        }))
        .map(|rule| rule.parse().expect("a valid rule"))
        .collect(),
        prefix_separators: Some(":".to_owned()),
        hot_key_rps: 10,
        hot_copy_ms: setup.hot_copy_ms,
        client_buffer_bytes_max: 16 << 20,
        clients_max: 2_000,
        dispatch: setup.dispatch,
        io: None,
        cluster: setup
            .is_cluster
            .then(|| cluster_config(setup, launch, address)),
        parameters: vec![
            busy.expect("a number"),
            events.expect("known classes"),
            ConfigChange::Compression(setup.compression != Compression::Off),
        ],
        file: None,
        log: None,
        sentinel_port: None,
        is_sentinel_open: false,
        has_redis_roles: false,
        sentinel_names: Vec::new(),
        snapshots: setup
            .snapshot_ms
            .map(|every_ms| snapshot_config(setup, every_ms)),
        has_tcp: true,
    }
}

pub(super) fn snapshot_config(setup: &Setup, every_ms: u64) -> SnapshotConfig {
    SnapshotConfig {
        serves_while_loading: false,
        may_restart: false,
        directory: "snapshots".into(),
        every: (every_ms > 0).then(|| Duration::from_millis(every_ms)),
        has_default_age: setup.restores_protected_keys(),
        age_max: if setup.loads_after_crash {
            Duration::MAX
        } else {
            Duration::ZERO
        },
    }
}

fn cluster_config(setup: &Setup, launch: &Launch, address: SocketAddr) -> ClusterConfig {
    let port = port_number(Port::Node);
    let name: Endpoint = format!("{CLUSTER_NAME}:{port}")
        .parse()
        .expect("a host and a port");
    let founders = u16::try_from(setup.cores.len()).expect("a few nodes");
    let is_founder = launch.machine < setup.cores.len();
    ClusterConfig {
        port,
        announce_host: address.ip().to_string(),
        announce_port: None,
        client_port: None,
        has_core_ports: setup.has_core_ports,
        join: match launch.seed {
            Some(seed) if !setup.has_name && is_founder => vec![seed.into()],
            None if !setup.has_name && is_founder => Vec::new(),
            _ => vec![name],
        },
        bootstrap_expect: (setup.has_name && is_founder).then_some(founders),
        replicas: setup.replicas,
        layout: setup.layout,
        zone: Zone::default(),
        weight: 1,
        directory: "node".into(),
        minority: setup.minority,
        rebuild_delay: Duration::from_secs(2),
        repeats_writes: false,
        is_vote_only: setup.voter == Some(launch.machine),
        drain_timeout: Duration::from_millis(DRAIN_MS_MAX),
        has_default_drain_timeout: false,
        hang_timeout: Duration::from_secs(60),
        replica_lag_ms_max: REPLICA_LAG_MS_MAX,
        format_level: if setup.is_upgraded && is_founder && !launch.is_restart {
            FormatLevel::FIRST
        } else {
            FormatLevel::NEWEST
        },
        secret: b"secret".to_vec(),
    }
}

fn member(kernel: &Kernel, index: usize, unix_ms: u64) -> MemberParts {
    let mut guard = kernel.lock();
    let fresh = NodeId(guard.rng.u64(..));
    let machine = &mut guard.machines[index];
    let state =
        State::for_start(machine.state.as_deref(), fresh, unix_ms).expect("it has written it");
    machine.state = Some(state.encode());
    MemberParts {
        state,
        remembered: machine.members.clone(),
        cluster_port: port_number(Port::Node),
        replica_port: port_number(Port::Replica),
        client_port: Some(port_number(Port::ClusterClient)),
        udp: Box::new(SimDatagrams(kernel.clone(), index)),
        disk: Box::new(SimDisk(kernel.clone(), index)),
    }
}
