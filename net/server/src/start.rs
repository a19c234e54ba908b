//! Starts and stops a server.

mod cluster;
pub(crate) mod error;
mod listeners;
mod random;

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::panic::resume_unwind;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread;

use fulmar_cluster::replication::{Replication, Unsaved};
use fulmar_cluster::{HomeTable, ShardIndex};
use fulmar_engine::{Eviction, KeyHasher};
use fulmar_shard::Shard;

use self::cluster::ClusterParts;
pub use self::error::StartError;
use self::listeners::Listeners;
use self::random::random;
use crate::access::Access;
use crate::clock::Clock;
use crate::cluster::{ControlParts, Shared, report_drain};
use crate::config::{Config, Dispatch, Io};
use crate::core::{Arrivals, Listener};
use crate::machine::{self, numa};
use crate::memory_limit::{replication_limits, shard_bytes_max};
use crate::populate;
use crate::process::{Parts, Process};
use crate::threads::{RunningCore, Threads, Work};
use crate::tls::TlsSettings;
use crate::tuner::{Tuner, reserve_clients};
use crate::unix_socket::SocketFile;

/// The memory that a process needs beside the memory limit, without data and clients.
const BASE_BYTES_MAX: u64 = 24 << 20;
/// The same for each further shard: its network buffers, executor and buffer pools.
const BASE_BYTES_MAX_PER_SHARD: u64 = 12 << 20;

/// The settings that are really in use.
#[derive(Clone, Debug)]
pub struct Summary {
    /// Number of shards.
    pub shards: u16,
    /// CPUs that the shards' threads run on.
    pub cpus: Vec<usize>,
    /// How a core executes commands on another core's shard.
    pub dispatch: Dispatch,
    /// Which items are evicted.
    pub eviction: Eviction,
    /// The network interface of the cores.
    pub io: Io,
    /// The limit for data and connections, in bytes.
    pub memory_bytes_max: u64,
    /// The memory that the process may need beside this limit, in bytes.
    pub base_bytes_max: u64,
    /// The most clients, which the limit of open files may have lowered.
    pub clients_max: usize,
    /// The addresses on which it listens; optional ones may be missing.
    pub addresses: Vec<IpAddr>,
    /// RESP, at the first address.
    pub resp: SocketAddr,
    /// The Unix socket for RESP, if there is one.
    pub unix_socket: Option<PathBuf>,
    /// HTTP, at the first address, if it is enabled.
    pub http: Option<SocketAddr>,
    /// RESP over TLS, at the first address.
    pub resp_tls: Option<SocketAddr>,
    /// HTTP over TLS, at the first address.
    pub http_tls: Option<SocketAddr>,
    /// The address for other nodes, if this is one of a cluster.
    pub cluster: Option<SocketAddr>,
}

/// A running server.
pub struct Server {
    process: Arc<Process>,
    cores: Vec<RunningCore>,
    summary: Summary,
    /// The file is removed with the server.
    _unix_socket: Option<SocketFile>,
}

/// Stops a server, from any thread.
#[derive(Clone)]
pub struct Shutdown {
    process: Arc<Process>,
}

impl Shutdown {
    /// Begins to stop. In a cluster, other nodes first take over this node's ranges, for which it waits up to
    /// its drain time-out. Then it accepts no more connections, answers all commands that have arrived, and
    /// ends all cores.
    pub fn begin(&self) {
        self.process.leave();
    }

    /// Does not wait for the cluster any longer.
    pub fn hurry(&self) {
        self.process.stop();
    }
}

impl Server {
    /// Checks the machine, opens the listening sockets, and starts one thread per shard. Returns when all of
    /// them serve.
    ///
    /// # Errors
    /// See [`StartError`].
    pub fn start(mut config: Config) -> Result<Self, StartError> {
        machine::allocator::avoid_allocator_pauses();
        config.clients_max = reserve_clients(&config, config.clients_max);
        let threads = Threads::start(config.io, &cpus_of_threads(&config))?;
        let mut listeners = Listeners::new(&config)?;
        let ports = listeners.add_for_clients(&config)?;
        if let Some(tls) = &mut config.tls {
            tls.is_resp_encrypted = ports.tls == Some(ports.resp);
        }
        let tls = config.tls.clone().map(TlsSettings::new).transpose()?;
        let unix_socket = listeners.add_unix_socket(&config)?;
        let cluster = ClusterParts::prepare(&config, ports, &mut listeners)?;
        let own = cluster
            .shared
            .as_ref()
            .map(|shared| (shared.own, &*shared.config.directory));
        let access = Access::open(config.users_file.as_deref(), config.password, own)?;
        let mut seeds = [0u64; 4];
        for seed in &mut seeds {
            *seed = random()?;
        }
        let hasher = KeyHasher::new(seeds);
        let mut shards = new_shards(&config, hasher)?;
        populate::start(&mut shards, &config.cpus).map_err(StartError::Thread)?;
        if let Some(shared) = &cluster.shared {
            replicate(&mut shards, &config, hasher, shared);
        }
        let first = listeners.places[0].ip;
        let address = |port| SocketAddr::new(first, port);
        let summary = Summary {
            shards: config.shards,
            cpus: config.cpus.clone(),
            dispatch: config.dispatch,
            eviction: config.eviction,
            io: threads.io,
            memory_bytes_max: config.memory_bytes_max,
            base_bytes_max: base_bytes_max(config.shards),
            clients_max: config.clients_max,
            resp: address(ports.resp),
            unix_socket: config.unix_socket.as_ref().map(|unix| unix.path.clone()),
            http: ports.http.map(address),
            resp_tls: ports.tls.map(address),
            http_tls: ports.tls_http.map(address),
            cluster: cluster
                .port
                .map(|port| SocketAddr::new(config.bind.first().ip(), port)),
            addresses: listeners.places.iter().map(|place| place.ip).collect(),
        };
        let started = Clock::new().now();
        let port = summary.resp.port();
        let run_id = format!(
            "{:016x}{:016x}{:08x}",
            random()?,
            random()?,
            random()? >> 32
        );
        let parts = Parts {
            config,
            access,
            tls,
            hasher,
            shards,
            port,
            http_port: ports.http,
            tls_port: ports.tls,
            io: threads.io,
            started,
            run_id,
            cluster: cluster.shared,
        };
        let process = Arc::new(Process::new(parts));
        process.apply_parameters();
        let works = works(&process, listeners.by_core, cluster.control);
        let cores = threads.serve(works.into_iter());
        Ok(Self {
            process,
            cores,
            summary,
            _unix_socket: unix_socket,
        })
    }

    /// The settings that are in use.
    pub fn summary(&self) -> &Summary {
        &self.summary
    }

    /// A handle to stop this server.
    pub fn shutdown(&self) -> Shutdown {
        Shutdown {
            process: Arc::clone(&self.process),
        }
    }

    /// A handle to change this server's settings.
    pub fn tuner(&self) -> Tuner {
        Tuner {
            process: Arc::clone(&self.process),
        }
    }

    /// Waits until the server begins to stop, by a [`Shutdown`] or a client's command.
    pub fn wait_for_drain(&self) {
        self.process.wait_for_finish_request();
    }

    /// Waits until all cores have ended. Returns what a drain could not hand over, if anything.
    ///
    /// # Errors
    /// The first core's failure.
    pub fn join(self) -> io::Result<Option<Unsaved>> {
        let mut outcome = Ok(());
        for core in self.cores {
            let ended = core.join();
            outcome = outcome.and(ended);
        }
        outcome.map(|()| report_drain(&self.process))
    }
}

/// The memory that a process with this many shards may need beside the memory limit, in bytes.
pub fn base_bytes_max(shards: u16) -> u64 {
    BASE_BYTES_MAX + u64::from(shards) * BASE_BYTES_MAX_PER_SHARD
}

/// The CPUs on which each shard's thread may run.
fn cpus_of_threads(config: &Config) -> Vec<Vec<usize>> {
    let count = usize::from(config.shards);
    match config.are_pinned {
        true => { config.cpus.iter().cycle().take(count) }
            .map(|&cpu| vec![cpu])
            .collect(),
        false => numa::cpus_beside_shards(count, &config.cpus),
    }
}

/// The shared state of cores whose network the caller provides.
pub(crate) fn process_without_network(config: Config) -> Result<Process, StartError> {
    let hasher = KeyHasher::new([random()?, random()?, random()?, random()?]);
    let parts = Parts {
        access: Access::open(None, None, None)?,
        tls: None,
        hasher,
        shards: new_shards(&config, hasher)?,
        port: 0,
        http_port: None,
        tls_port: None,
        io: Io::Uring,
        started: Clock::new().now(),
        run_id: String::new(),
        cluster: None,
        config,
    };
    Ok(Process::new(parts))
}

/// Creates each shard on the socket of its core, since its tables are allocated close to the CPU that uses
/// them first.
fn new_shards(config: &Config, hasher: KeyHasher) -> Result<Vec<Shard>, StartError> {
    let cpus = numa::cpus_beside_shards(usize::from(config.shards), &config.cpus);
    let make = || {
        let indices = (0..config.shards).map(ShardIndex);
        let shards = indices.zip(&cpus).map(|(index, cpus)| {
            machine::pin_to(cpus);
            new_shard(config, hasher, index)
        });
        shards.collect()
    };
    thread::scope(|scope| {
        // So that the caller's thread is not pinned.
        let maker = thread::Builder::new().spawn_scoped(scope, make);
        let made = maker.map_err(StartError::Thread)?.join();
        made.unwrap_or_else(|panic| resume_unwind(panic))
    })
}

fn new_shard(config: &Config, hasher: KeyHasher, index: ShardIndex) -> Result<Shard, StartError> {
    let even_bytes = config.memory_bytes_max / u64::from(config.shards);
    let engine = fulmar_engine::Config {
        memory_bytes_max: usize::try_from(even_bytes).unwrap_or(usize::MAX),
        growth_bytes_max: usize::try_from(shard_bytes_max(config)).unwrap_or(usize::MAX),
        return_after_ms: config.return_after_ms,
        value_bytes_max: config.value_bytes_max,
        eviction: config.eviction,
        databases_count: config.databases,
        ranges_count: fulmar_cluster::RANGES_COUNT,
        hasher,
        range_of: config.range_of().for_engine(),
        // There is room above it for more versions than will ever be needed.
        first_version: fulmar_engine::Version(random()? >> 2),
    };
    let mut shard = Shard::new(index, engine, random()?)?;
    shard.detect_hot_keys(config.hot_key_rps);
    Ok(shard)
}

/// Starts replication for the shards of a node in a cluster.
fn replicate(shards: &mut [Shard], config: &Config, hasher: KeyHasher, shared: &Shared) {
    let homes = HomeTable::even(config.shards);
    let limits = replication_limits(config);
    for shard in shards {
        let index = shard.index();
        let replication = Replication::new(shared.own, shared.incarnation, index, &homes, limits);
        shard.start_replication(replication, hasher);
    }
}

/// What each core serves.
fn works(
    process: &Arc<Process>,
    listeners: Vec<Vec<Listener>>,
    mut control: Option<ControlParts>,
) -> Vec<Work> {
    let arrivals = Arc::new(Arrivals::new(listeners.len()));
    let works = listeners.into_iter().enumerate();
    let works = works.map(|(index, listeners)| Work {
        process: Arc::clone(process),
        index,
        listeners,
        arrivals: Arc::clone(&arrivals),
        control: control.take(),
    });
    works.collect()
}
