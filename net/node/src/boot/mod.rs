//! Puts a node together from its configuration and from what its host has opened.

pub(crate) mod member;
mod weak_ports;

use std::sync::Arc;

use fulmar_cluster::replication::Replication;
use fulmar_cluster::{HomeTable, NodeId, ShardIndex};
use fulmar_engine::{ConfigError, KeyHasher};
use fulmar_shard::Shard;

use self::member::MemberParts;
use crate::cluster::shared::Shared;
use crate::config::memory_limit::{replication_limits, shard_bytes_max};
use crate::config::{Config, Io};
use crate::flash::OpenedFlash;
use crate::host::Host;
use crate::host::clock::Clock;
use crate::node::Node;
use crate::process::{Parts, Process};
use crate::shares::ShareRules;
use crate::snapshots::Found;
use crate::tls::{TlsError, TlsSettings};
use crate::users::access::Access;

/// A node before its start. The caller makes its [`shard`](Self::shard)s, then calls [`finish`](Self::finish).
pub struct Boot {
    config: Config,
    host: Arc<dyn Host>,
    ports: Ports,
    hasher: KeyHasher,
    tls: Option<TlsSettings>,
    shares: ShareRules,
    snapshot: Found,
    flash: Option<OpenedFlash>,
}

/// The ports on which a node listens for clients.
#[derive(Clone, Copy, Debug, Default)]
pub struct Ports {
    /// RESP.
    pub resp: u16,
    /// HTTP.
    pub http: Option<u16>,
    /// RESP over TLS; the same as `resp` if that accepts both.
    pub tls: Option<u16>,
    /// The same for HTTP.
    pub tls_http: Option<u16>,
}

/// Why a node can't start. Each message says what to do.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BootError {
    /// The file of users can't be used.
    #[error("--aclfile {0}")]
    Users(String),
    /// The saved rules of shares can't be used.
    #[error("{0}")]
    Shares(String),
    /// The flash file can't be used.
    #[error("--flash-dir: {0}")]
    Flash(String),
    /// The certificates or keys can't be used.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// There is no address space for a shard.
    #[error("cannot reserve the shards' memory: {0}; lower --max-memory")]
    Memory(#[from] ConfigError),
    /// Gossip can't carry the announced name.
    #[error("--announce: the host name must be at most 253 bytes")]
    HostName,
}

impl Boot {
    /// Reads the certificates, the rules of shares and the summary of the snapshot, if there are any. `own` is the node's id in its cluster.
    ///
    /// # Errors
    /// The certificates, the rules or the flash file can't be used.
    pub fn new(
        mut config: Config,
        ports: Ports,
        own: Option<NodeId>,
        host: Arc<dyn Host>,
    ) -> Result<Self, BootError> {
        if let Some(tls) = &mut config.tls {
            tls.is_resp_encrypted = ports.tls == Some(ports.resp);
        }
        let tls = config.tls.clone().map(|tls| TlsSettings::new(tls, &*host));
        let (tls, shares) = (
            tls.transpose()?,
            ShareRules::open(&config, own, &host).map_err(BootError::Shares)?,
        );
        let snapshot = Found::examine(&config, &shares.policies(config.eviction), own, &*host);
        Ok(Self {
            tls,
            shares,
            hasher: KeyHasher::new(snapshot.seeds),
            flash: OpenedFlash::open(&config, snapshot.flash(), &*host)
                .map_err(BootError::Flash)?,
            snapshot,
            config,
            host,
            ports,
        })
    }

    /// Makes a shard. Its tables are allocated close to the CPU of the caller.
    ///
    /// # Errors
    /// Its memory can't be reserved.
    pub fn shard(&self, index: ShardIndex) -> Result<Shard, BootError> {
        let (config, host) = (&self.config, &*self.host);
        let even_bytes = config.memory_bytes_max / u64::from(config.shards);
        let engine = fulmar_engine::Config {
            elements_max: fulmar_engine::limits::ELEMENTS_MAX,
            memory_bytes_max: usize::try_from(even_bytes).unwrap_or(usize::MAX),
            growth_bytes_max: usize::try_from(shard_bytes_max(config, host)).unwrap_or(usize::MAX),
            return_after_ms: config.return_after_ms,
            value_bytes_max: config.value_bytes_max,
            eviction: config.eviction,
            databases_count: config.databases_count(),
            ranges_count: fulmar_cluster::RANGES_COUNT,
            hasher: self.hasher,
            range_of: config.range_of().for_engine(),
            // There is room above it for more versions than will ever be needed.
            first_version: fulmar_engine::Version(host.random() >> 2),
        };
        let mut shard = Shard::new(index, engine, host.random())?;
        shard.start_clock(fulmar_engine::Time(host.boot_ms()));
        shard.detect_hot_keys(config.hot_key_rps);
        shard.pace = fulmar_shard::Pace::Brief(host.brief_work_max());
        if let Some(separators) = &config.prefix_separators {
            shard.begin_survey(separators.as_bytes());
        }
        Ok(shard)
    }

    /// Makes the node from all its shards. `io` is what INFO shows; `member` is needed in a cluster.
    ///
    /// # Errors
    /// The users or the announced name can't be used.
    pub fn finish(
        mut self,
        mut shards: Vec<Shard>,
        io: Io,
        member: Option<MemberParts>,
    ) -> Result<Node, BootError> {
        let (config, host) = (self.config, self.host);
        self.snapshot.primaries = member
            .iter()
            .flat_map(MemberParts::last_primaries)
            .collect();
        let member = member.zip(config.cluster.as_ref());
        let member = member.map(|(parts, cluster)| {
            parts.assemble(
                (&config, cluster),
                self.ports,
                self.snapshot.is_expected,
                &host,
            )
        });
        let (cluster, control) = member.transpose()?.unzip();
        let own = cluster
            .as_ref()
            .map(|shared| (shared.own, &*shared.config.directory));
        let users_file = config.users_file.as_deref();
        let access = Access::open(Arc::clone(&host), users_file, config.password, own);
        if let Some(shared) = &cluster {
            replicate(&mut shards, &config, self.hasher, shared);
        }
        self.snapshot
            .prepare(&mut shards, self.flash.as_ref().map(OpenedFlash::id));
        let run_id = [host.random(), host.random(), host.random() >> 32];
        let process = Process::new(Parts {
            access: access.map_err(BootError::Users)?,
            shares: self.shares,
            flash: self.flash,
            tls: self.tls,
            hasher: self.hasher,
            shards,
            snapshot: self.snapshot,
            port: self.ports.resp,
            http_port: self.ports.http,
            tls_port: self.ports.tls,
            io,
            started: Clock::new(&*host).now(),
            run_id: format!("{:016x}{:016x}{:08x}", run_id[0], run_id[1], run_id[2]),
            cluster,
            config,
            host,
        });
        let has_password = !process.access.users().default_user().is_open();
        for warning in weak_ports::warnings(&process.config, self.ports, has_password) {
            tracing::warn!("{warning}");
        }
        process.apply_policies();
        process.apply_parameters();
        Ok(Node::new(process, control))
    }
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
