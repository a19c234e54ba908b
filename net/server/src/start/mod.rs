//! Starts and stops a server.

mod cluster;
pub(crate) mod error;
mod listeners;
pub(crate) mod prepare;
pub(crate) mod threads;

use std::fs::File;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::panic::resume_unwind;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use fulmar_cluster::replication::Unsaved;
use fulmar_cluster::{NodeId, ShardIndex};
use fulmar_engine::Eviction;
use fulmar_node::host::Clocks;
use fulmar_node::{
    Boot, Config, Dispatch, Io, MemcachedConfig, Node, SnapshotConfig, Tuner, reserve_clients,
};
use fulmar_shard::Shard;

pub use self::error::StartError;
use self::listeners::Listeners;
use self::threads::{RunningCore, Threads, Work};
use crate::disk::snapshots::claim_directory;
use crate::io::unix_socket::SocketFile;
use crate::machine;
use crate::machine::{numa, populate};
use crate::system::System;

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
    /// Where clients of memcached connect.
    pub memcached: MemcachedConfig,
    /// The address for other nodes, if this is one of a cluster.
    pub cluster: Option<SocketAddr>,
}

/// A running server.
pub struct Server {
    node: Arc<Node>,
    system: Arc<System>,
    cores: Vec<RunningCore>,
    summary: Summary,
    /// The file is removed with the server.
    _unix_sockets: Vec<SocketFile>,
    /// It is locked while the server runs.
    _snapshot_directory: Option<File>,
}

/// What a server has lost by stopping.
#[derive(Clone, Copy, Debug, Default)]
pub struct Losses {
    /// What a drain could not hand over, if anything.
    pub drain: Option<Unsaved>,
    /// Whether its last snapshot could not be written.
    pub has_failed_to_save: bool,
    /// Whether another process has taken its place in the cluster.
    pub is_superseded: bool,
}

/// Stops a server, from any thread.
#[derive(Clone)]
pub struct Shutdown {
    node: Arc<Node>,
}

impl Shutdown {
    /// Begins to stop. In a cluster, other nodes first take over this node's ranges, for which it waits up to
    /// its drain time-out. Then it accepts no more connections, answers all commands that have arrived, and
    /// ends all cores.
    pub fn begin(&self) {
        self.node.leave();
    }

    /// Waits neither for the cluster nor for a snapshot.
    pub fn hurry(&self) {
        self.node.abort();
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
        let fresh = NodeId(getrandom::u64().map_err(StartError::Random)?);
        config.clients_max = reserve_clients(&config, &System::default(), config.clients_max);
        let threads = Threads::start(config.io, &cpus_of_threads(&config))?;
        let system = Arc::new(System::new(threads.io == Io::Uring, config.cpus.clone()));
        let mut listeners = Listeners::new(&config)?;
        let ports = listeners.add_for_clients(&config)?;
        let unix_sockets = listeners.add_unix_sockets(&config)?;
        let prepare = |cluster| {
            cluster::prepare(
                (&config, cluster),
                ports.resp,
                &mut listeners,
                fresh,
                system.unix_ms(),
            )
        };
        let member = config.cluster.as_ref().map(prepare).transpose()?;
        let claim = |snapshots: &SnapshotConfig| {
            claim_directory(&snapshots.directory)
                .map_err(|_| StartError::SnapshotsInUse(snapshots.directory.clone()))
        };
        let snapshot_directory = config.snapshots.as_ref().map(claim).transpose()?;
        let own = member.as_ref().map(|member| member.state.node);
        let boot = Boot::new(config.clone(), ports, own, Arc::clone(&system) as _)?;
        let mut shards = new_shards(&config, &boot)?;
        populate::start(&mut shards, &config.cpus).map_err(StartError::Thread)?;
        if let Some(ms) = config.return_after_ms {
            machine::allocator::trim_every(Duration::from_millis(ms))
                .map_err(StartError::Thread)?;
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
            memcached: config.memcached.clone(),
            cluster: member
                .as_ref()
                .map(|member| SocketAddr::new(config.bind.first().ip(), member.cluster_port)),
            addresses: listeners.places.iter().map(|place| place.ip).collect(),
        };
        let node = Arc::new(boot.finish(shards, threads.io, member)?);
        let works = (listeners.by_core.into_iter())
            .chain([listeners.for_control])
            .enumerate();
        let cores = threads.serve(works.map(|(index, listeners)| Work {
            node: Arc::clone(&node),
            index,
            listeners,
        }));
        Ok(Self {
            node,
            system,
            cores,
            summary,
            _unix_sockets: unix_sockets,
            _snapshot_directory: snapshot_directory.flatten(),
        })
    }

    /// The settings that are in use.
    pub fn summary(&self) -> &Summary {
        &self.summary
    }

    /// A handle to stop this server.
    pub fn shutdown(&self) -> Shutdown {
        Shutdown {
            node: Arc::clone(&self.node),
        }
    }

    /// A handle to change this server's settings.
    pub fn tuner(&self) -> Tuner {
        Tuner::new(Arc::clone(&self.node))
    }

    /// Waits until the server begins to stop, by a [`Shutdown`] or a client's command.
    pub fn wait_for_drain(&self) {
        self.system.wait_for_stopping();
    }

    /// See [`Node::wanted_shards`].
    pub fn wanted_shards(&self) -> Option<u16> {
        self.node.wanted_shards()
    }

    /// Waits until all cores have ended.
    ///
    /// # Errors
    /// The first core's failure.
    pub fn join(self) -> io::Result<Losses> {
        let mut outcome = Ok(());
        for core in self.cores {
            let ended = core.join();
            outcome = outcome.and(ended);
        }
        outcome.map(|()| Losses {
            drain: self.node.report_drain(),
            has_failed_to_save: self.node.has_failed_to_save(),
            is_superseded: self.node.is_superseded(),
        })
    }
}

/// The memory that a process with this many shards may need beside the memory limit, in bytes.
pub fn base_bytes_max(shards: u16) -> u64 {
    BASE_BYTES_MAX + u64::from(shards) * BASE_BYTES_MAX_PER_SHARD
}

/// The CPUs on which each thread may run. The control thread may use those of all cores.
fn cpus_of_threads(config: &Config) -> Vec<Vec<usize>> {
    let count = usize::from(config.shards);
    let mut cpus = match config.are_pinned {
        true => { config.cpus.iter().cycle().take(count) }
            .map(|&cpu| vec![cpu])
            .collect(),
        false => numa::cpus_beside_shards(count, &config.cpus),
    };
    cpus.resize(config.threads_count(), config.cpus.clone());
    cpus
}

/// Creates each shard on the socket of its core, since its tables are allocated close to the CPU that uses
/// them first.
fn new_shards(config: &Config, boot: &Boot) -> Result<Vec<Shard>, StartError> {
    let cpus = numa::cpus_beside_shards(usize::from(config.shards), &config.cpus);
    let make = || {
        let indices = (0..config.shards).map(ShardIndex);
        let shards = indices.zip(&cpus).map(|(index, cpus)| {
            machine::pin_to(cpus);
            Ok(boot.shard(index)?)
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
