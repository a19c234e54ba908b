//! A node's process: how it is started, and how its cores turn.

use std::cell::OnceCell;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use fulmar_cluster::{FormatLevel, NodeId, ShardIndex, Zone};
use fulmar_engine::Eviction;
use fulmar_node::admin::ConfigChange;
use fulmar_node::host::Bug;
use fulmar_node::{
    Boot, ClusterConfig, Config, Core, Endpoint, Io, Listener, MemberParts, Node, Pause, Port,
    Ports, SnapshotConfig, State, TakenShard,
};

use crate::clients::port_number;
use crate::kernel::{
    CLUSTER_NAME, CoreId, Due, Kernel, MS, SimBackend, SimDatagrams, SimDisk, SimHost, SimListener,
};
use crate::plan::Setup;

/// The memory for each shard, if it is to be full, and otherwise.
const FULL_SHARD_BYTES: u64 = 5 << 20;
const SHARD_BYTES: u64 = 48 << 20;
/// A core that finds no news waits twice as long each time before its next turn, up to this.
const IDLE_POLL_US_MAX: u64 = 2 * MS;

/// One start of a node.
pub(crate) struct Process<'n> {
    pub(crate) node: &'n Node,
    pub(crate) memory_bytes_max: u64,
    /// It was asked to leave.
    pub(crate) is_draining: bool,
    pub(super) stalled_until: u64,
    first_core: CoreId,
    /// `None` for those that have ended.
    cores: Vec<Option<SimCore<'n>>>,
}

struct SimCore<'n> {
    core: Core<'n, SimBackend>,
    /// A turn has all its effects at its start. For the time that it takes, this stands for the tokens that it used.
    token: Option<TakenShard<'n>>,
    poll_us: u64,
}

/// What differs between the nodes of a setup.
pub(super) struct Launch {
    pub(super) machine: usize,
    pub(super) cores: u16,
    /// The address of a running node, if there is one. Nodes that join later use the cluster's name.
    pub(super) seed: Option<SocketAddr>,
    pub(super) bug: Option<Bug>,
}

impl<'n> Process<'n> {
    /// Starts a node, which lives in `place`.
    pub(super) fn start(
        kernel: &Kernel,
        setup: &Setup,
        launch: &Launch,
        place: &'n OnceCell<Node>,
    ) -> Self {
        let Launch {
            machine,
            cores,
            bug,
            ..
        } = *launch;
        let ids: Vec<CoreId> = (0..cores)
            .map(|_| kernel.lock().add_core(machine))
            .collect();
        let ip = {
            let machine = &mut kernel.lock().machines[machine];
            (machine.has_power, machine.first_core) = (true, Some(ids[0]));
            machine.ip
        };
        let config = config(setup, launch, SocketAddr::new(ip, 0));
        let memory_bytes_max = config.memory_bytes_max;
        let ports = Ports {
            resp: config.port,
            http: config.http_port,
            ..Ports::default()
        };
        let host = Arc::new(SimHost::new(kernel, machine, ids[0], bug));
        let member = setup.is_cluster.then(|| member(kernel, machine));
        let own = member.as_ref().map(|member| member.state.node);
        let boot = Boot::new(config, ports, own, host).expect("there are no certificates");
        let shards = (0..cores).map(|index| boot.shard(ShardIndex(index)).expect("address space"));
        let shards = shards.collect();
        let node = place.get_or_init(|| {
            boot.finish(shards, Io::Uring, member)
                .expect("its files are its own")
        });
        let ports = [
            Port::Resp,
            Port::Http,
            Port::Memcached,
            Port::Replica,
            Port::ClusterClient,
            Port::Node,
        ];
        let ports = &ports[..if setup.is_cluster { ports.len() } else { 3 }];
        let cores = ids.iter().enumerate().map(|(index, &id)| {
            let listen = |&port| {
                Listener::new(
                    Box::new(SimListener::new(
                        kernel,
                        SocketAddr::new(ip, port_number(port)),
                    )),
                    port,
                )
            };
            let core = node.core(
                index,
                SimBackend::new(kernel, id),
                ports.iter().map(listen).collect(),
            );
            kernel.lock().after(0, Due::Turn(id));
            Some(SimCore {
                core,
                token: None,
                poll_us: 1,
            })
        });
        Self {
            cores: cores.collect(),
            node,
            memory_bytes_max,
            is_draining: false,
            stalled_until: 0,
            first_core: ids[0],
        }
    }

    pub(crate) fn shards(&self) -> impl Iterator<Item = ShardIndex> + use<> {
        (0..).map(ShardIndex).take(self.cores.len())
    }

    pub(super) fn has_ended(&self) -> bool {
        self.cores.iter().all(Option::is_none)
    }

    pub(super) fn turn(&mut self, kernel: &Kernel, id: CoreId) {
        let (index, count) = (id.0 - self.first_core.0, self.cores.len());
        let Some(own) = &mut self.cores[index] else {
            return;
        };
        let has_news = kernel.lock().has_news(id);
        own.poll_us = if has_news {
            10
        } else {
            IDLE_POLL_US_MAX.min(2 * own.poll_us)
        };
        own.core.turn();
        let mut state = kernel.lock();
        if count > 1 && state.rng.bool() {
            let shard = if state.rng.bool() {
                index
            } else {
                state.rng.usize(..count)
            };
            own.token = self
                .node
                .take_shard(ShardIndex(u16::try_from(shard).expect("a few cores")));
        }
        let us = state.jitter(30);
        state.after(us, Due::TurnEnd(id));
    }

    pub(super) fn end_turn(&mut self, kernel: &Kernel, id: CoreId) {
        let place = &mut self.cores[id.0 - self.first_core.0];
        if let Some(ended) = place.take_if(|own| own.core.is_over()) {
            drop(ended.token);
            return ended.core.close();
        }
        let Some(own) = place else {
            return;
        };
        own.token = None;
        match own.core.pause() {
            Pause::Poll => kernel.lock().after(own.poll_us, Due::Turn(id)),
            Pause::Sleep => kernel.lock().sleep(id),
        }
    }
}

fn config(setup: &Setup, launch: &Launch, address: SocketAddr) -> Config {
    let shard_bytes = setup.full_memory.map_or(SHARD_BYTES, |_| FULL_SHARD_BYTES);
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
        are_pinned: false,
        databases: 1,
        memory_bytes_max: shard_bytes * u64::from(launch.cores),
        return_after_ms: Some(1_000),
        value_bytes_max: 1 << 20,
        eviction: setup.full_memory.unwrap_or(Eviction::Lru),
        prefix_separators: Some(":".to_owned()),
        hot_key_rps: 10,
        hot_copy_ms: setup.hot_copy_ms,
        client_buffer_bytes_max: 16 << 20,
        clients_max: 1_000,
        dispatch: setup.dispatch,
        io: None,
        cluster: setup
            .is_cluster
            .then(|| cluster_config(setup, launch, address)),
        parameters: vec![busy.expect("a number")],
        file: None,
        log: None,
        sentinel_port: None,
        sentinel_names: Vec::new(),
        snapshots: setup
            .snapshot_ms
            .map(|every_ms| snapshot_config(setup, every_ms)),
    }
}

pub(super) fn snapshot_config(setup: &Setup, every_ms: u64) -> SnapshotConfig {
    SnapshotConfig {
        directory: "snapshots".into(),
        every: (every_ms > 0).then(|| Duration::from_millis(every_ms)),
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
        has_core_ports: false,
        join: match launch.seed {
            Some(seed) if !setup.has_name && is_founder => vec![seed.into()],
            None if !setup.has_name && is_founder => Vec::new(),
            _ => vec![name],
        },
        bootstrap_expect: (setup.has_name && is_founder).then_some(founders),
        replicas: setup.replicas,
        zone: Zone::default(),
        weight: 1,
        directory: "node".into(),
        minority: setup.minority,
        rebuild_delay: Duration::from_secs(2),
        repeats_writes: false,
        drain_timeout: Duration::from_secs(10),
        format_level: FormatLevel::NEWEST,
        secret: b"secret".to_vec(),
    }
}

fn member(kernel: &Kernel, index: usize) -> MemberParts {
    let mut guard = kernel.lock();
    let fresh = NodeId(guard.rng.u64(..));
    let machine = &mut guard.machines[index];
    let state = State::for_start(machine.state.as_deref(), fresh).expect("it has written it");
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
