//! The configuration of a server from flags, environment variables and a file.
//!
//! A flag takes precedence over its environment variable, that over the file, and that over the default.

mod cluster;
pub(crate) mod defaults;
mod file;
mod parameters;
mod password;
mod permissions;
mod reload;
mod snapshots;
mod tls;

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{PathBuf, absolute};
use std::sync::Arc;

use clap::{Args, ValueEnum};
use fulmar_server::machine::{Granted, parse_cpus};
use fulmar_server::{
    Bind, Config, DATABASES_COUNT_MAX, Dispatch, Eviction, HOT_COPY_MS_MAX, Io, MemcachedConfig,
    SHARD_BYTES_MIN, UnixSocket, base_bytes_max,
};
use serde::{Deserialize, Serialize};

use crate::log::{self, Log};
use crate::size::Size;

use cluster::ClusterSettingsError;
use password::Secret;
use permissions::Permissions;
pub(crate) use reload::Reloader;
use reload::Tunable;

const PORT: u16 = 6_379;
const HTTP_PORT: u16 = 8_379;
const SENTINEL_NAME: &str = "mymaster";
const PREFIX_SEPARATORS: &str = ":/|{}";
const HOT_KEY_RPS: u32 = 1_000;
const HOT_COPY_MS: u16 = 250;
/// In seconds.
const RETURN_MEMORY_AFTER: u32 = 10;
const CLIENTS_MAX: usize = 10_000;
const DATABASES: u8 = 16;
const VALUE_BYTES_MAX: usize = 64 << 20;
/// By default, a client that does not read its replies may buffer the memory limit divided by this.
const CLIENT_BUFFER_DIVISOR: u64 = 4;

/// Settings of `fulmar serve`; also the keys of the TOML file, with `_` for `-`.
#[derive(Args, Clone, Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Settings {
    /// Read settings from this TOML file; flags and environment variables override it
    #[arg(long, value_name = "FILE", env = "FULMAR_CONFIG")]
    #[serde(skip)]
    config: Option<PathBuf>,
    /// Addresses to listen on, such as 127.0.0.1,-::1; * means all IPv4 addresses and ::* all IPv6 addresses; an
    /// address prefixed with - is skipped if unavailable [default: 127.0.0.1]
    #[arg(
        long,
        value_name = "IP",
        allow_hyphen_values = true,
        env = "FULMAR_BIND"
    )]
    #[serde(deserialize_with = "file::bind", serialize_with = "file::bind_text")]
    bind: Option<Bind>,
    /// Port for RESP, the Redis protocol; 0 picks a free port or, with --tls-port, disables plaintext RESP
    /// [default: 6379]
    #[arg(long, env = "FULMAR_PORT")]
    port: Option<u16>,
    /// Also serve RESP at this port, where applications expect a Sentinel, such as 26379
    #[arg(long, value_name = "PORT", env = "FULMAR_SENTINEL_PORT")]
    sentinel_port: Option<u16>,
    /// Names by which clients of Sentinel ask for their master [default: mymaster]
    #[arg(
        long,
        value_name = "NAME",
        value_delimiter = ',',
        env = "FULMAR_SENTINEL_NAMES"
    )]
    sentinel_names: Option<Vec<String>>,
    /// Also serve RESP on a Unix socket at this path
    #[arg(long, value_name = "PATH", env = "FULMAR_UNIX_SOCKET")]
    #[serde(serialize_with = "file::path_text")]
    unix_socket: Option<PathBuf>,
    /// Port for clients of memcached, such as 11211 [default: no such port]
    #[arg(long, value_name = "PORT", env = "FULMAR_MEMCACHED_PORT")]
    memcached_port: Option<u16>,
    /// Serve clients of memcached on a Unix socket at this path
    #[arg(long, value_name = "PATH", env = "FULMAR_MEMCACHED_UNIX_SOCKET")]
    #[serde(serialize_with = "file::path_text")]
    memcached_unix_socket: Option<PathBuf>,
    /// Permissions of the Unix sockets in octal, such as 770 [default: set by the umask]
    #[arg(long, value_name = "MODE", env = "FULMAR_UNIX_SOCKET_PERM")]
    unix_socket_perm: Option<Permissions>,
    /// Password that clients must send with AUTH or in the HTTP Authorization header
    #[arg(
        long,
        value_name = "PASSWORD",
        env = "FULMAR_REQUIREPASS",
        hide_env_values = true
    )]
    requirepass: Option<Secret>,
    /// Read the password from this one-line file instead of --requirepass
    #[arg(long, value_name = "FILE", env = "FULMAR_REQUIREPASS_FILE")]
    #[serde(serialize_with = "file::path_text")]
    requirepass_file: Option<PathBuf>,
    /// File of users and their permissions, in Redis ACL format
    #[arg(long, value_name = "FILE", env = "FULMAR_ACLFILE")]
    #[serde(serialize_with = "file::path_text")]
    aclfile: Option<PathBuf>,
    /// Port for RESP over TLS, in addition to --port
    #[arg(long, value_name = "PORT", env = "FULMAR_TLS_PORT")]
    tls_port: Option<u16>,
    /// Port for HTTPS
    #[arg(long, value_name = "PORT", env = "FULMAR_TLS_HTTP_PORT")]
    tls_http_port: Option<u16>,
    /// Port for clients of memcached over TLS
    #[arg(long, value_name = "PORT", env = "FULMAR_TLS_MEMCACHED_PORT")]
    tls_memcached_port: Option<u16>,
    /// Server certificate, followed by any intermediate certificates (PEM)
    #[arg(long, value_name = "FILE", env = "FULMAR_TLS_CERT_FILE")]
    #[serde(serialize_with = "file::path_text")]
    tls_cert_file: Option<PathBuf>,
    /// Private key for --tls-cert-file (PEM, without a passphrase)
    #[arg(long, value_name = "FILE", env = "FULMAR_TLS_KEY_FILE")]
    #[serde(serialize_with = "file::path_text")]
    tls_key_file: Option<PathBuf>,
    /// CA certificates used to verify clients and other nodes (PEM)
    #[arg(long, value_name = "FILE", env = "FULMAR_TLS_CA_CERT_FILE")]
    #[serde(serialize_with = "file::path_text")]
    tls_ca_cert_file: Option<PathBuf>,
    /// Whether TLS clients must present a certificate [default: yes]
    #[arg(long, value_name = "WHEN", env = "FULMAR_TLS_AUTH_CLIENTS")]
    tls_auth_clients: Option<tls::Asked>,
    /// Client certificate field to use as the user name [default: off]
    #[arg(
        long,
        value_name = "FIELD",
        env = "FULMAR_TLS_AUTH_CLIENTS_USER",
        ignore_case = true
    )]
    tls_auth_clients_user: Option<tls::Field>,
    /// Whether to use TLS between cluster nodes [default: no]
    #[arg(long, value_name = "HOW", env = "FULMAR_TLS_CLUSTER")]
    tls_cluster: Option<tls::Nodes>,
    /// Same as --tls-cluster; if both are set, the stricter one applies
    #[arg(long, value_name = "HOW", env = "FULMAR_TLS_REPLICATION")]
    tls_replication: Option<tls::Nodes>,
    /// Refuse clients from other machines while the default user has no password [default: no]
    #[arg(long, value_name = "WHEN", env = "FULMAR_PROTECTED_MODE")]
    protected_mode: Option<Switch>,
    /// Serve /-/metrics without authentication
    #[arg(long, env = "FULMAR_OPEN_METRICS")]
    open_metrics: bool,
    /// Port for HTTP; 0 disables it [default: 8379]
    #[arg(long, env = "FULMAR_HTTP_PORT")]
    http_port: Option<u16>,
    /// Names to accept in the HTTP Host header, in addition to localhost and the bound addresses
    #[arg(
        long,
        value_name = "NAME",
        value_delimiter = ',',
        env = "FULMAR_HTTP_HOSTS"
    )]
    http_hosts: Option<Vec<String>>,
    /// Number of shards, each with its own thread [default: one per available CPU]
    #[arg(long, value_name = "N", env = "FULMAR_SHARDS")]
    shards: Option<u16>,
    /// Pin shard threads round-robin to these dedicated CPUs, such as 0,2-5 [default: threads run on any allowed CPU]
    #[arg(long, value_name = "LIST", env = "FULMAR_CPUS")]
    cpus: Option<String>,
    /// Memory limit for data and connections, such as 512MiB [default: half of the machine's memory or cgroup limit]
    #[arg(long, value_name = "SIZE", env = "FULMAR_MAX_MEMORY")]
    max_memory: Option<Size>,
    /// Number of databases for SELECT, at most 31; a cluster node always has one [default: 16]
    #[arg(long, value_name = "N", env = "FULMAR_DATABASES")]
    databases: Option<u8>,
    /// Maximum size of a value [default: 64MiB]
    #[arg(long, value_name = "SIZE", env = "FULMAR_MAX_VALUE_SIZE")]
    max_value_size: Option<Size>,
    /// Return free memory to the operating system after it has been unused for this long; 0 means never [default: 10]
    #[arg(long, value_name = "SECONDS", env = "FULMAR_RETURN_MEMORY_AFTER")]
    return_memory_after: Option<u32>,
    /// Disconnect a client that does not read its replies once this much is buffered for it
    /// [default: a quarter of --max-memory]
    #[arg(long, value_name = "SIZE", env = "FULMAR_CLIENT_OUTPUT_BUFFER_LIMIT")]
    client_output_buffer_limit: Option<Size>,
    /// Maximum number of connected clients [default: 10000]
    #[arg(long, value_name = "N", env = "FULMAR_MAXCLIENTS")]
    maxclients: Option<usize>,
    /// How a core runs commands on another core's shard [default: borrow]
    #[arg(long, value_name = "MODE", env = "FULMAR_DISPATCH")]
    dispatch: Option<DispatchMode>,
    /// Network I/O backend; auto uses io_uring if available, otherwise epoll [default: auto]
    #[arg(long, value_name = "WAY", env = "FULMAR_IO")]
    io: Option<IoChoice>,
    /// Which keys to evict when memory is full [default: lru]
    #[arg(long, value_name = "POLICY", env = "FULMAR_EVICTION")]
    eviction: Option<EvictionPolicy>,
    /// Directory for a snapshot of all data, which is written at each stop and loaded at each start
    #[arg(long, value_name = "DIR", env = "FULMAR_SNAPSHOT_DIR")]
    #[serde(serialize_with = "file::path_text")]
    snapshot_dir: Option<PathBuf>,
    /// Also write a snapshot this long after the last one; 0 means never [default: 0]
    #[arg(long, value_name = "SECONDS", env = "FULMAR_SNAPSHOT_EVERY")]
    snapshot_every: Option<u32>,
    /// After a crash, load the snapshot only if it is younger than this, since it brings back keys that were deleted
    /// later; 0 means never [default: 300 plus --snapshot-every]
    #[arg(long, value_name = "SECONDS", env = "FULMAR_SNAPSHOT_MAX_AGE")]
    snapshot_max_age: Option<u32>,
    /// Sample keys and requests for PREFIXES and the live page [default: yes]
    #[arg(long, value_name = "WHEN", env = "FULMAR_SAMPLING")]
    sampling: Option<Switch>,
    /// The characters that separate the parts of a key [default: :/|{}]
    #[arg(
        long,
        value_name = "CHARACTERS",
        env = "FULMAR_PREFIX_SEPARATORS",
        allow_hyphen_values = true
    )]
    prefix_separators: Option<String>,
    /// Reads and writes per second at which a key counts as hot; 0 disables detection [default: 1000]
    #[arg(long, value_name = "N", env = "FULMAR_HOT_KEY_RPS")]
    hot_key_rps: Option<u32>,
    /// How long other nodes may serve a copy of a hot key, and thus how stale reads may be; at most 1000, 0 disables
    /// copies [default: 250]
    #[arg(long, value_name = "MS", env = "FULMAR_HOT_COPY_MS")]
    hot_copy_ms: Option<u16>,
    /// Disconnect clients that have been idle this long; 0 means never [default: 0]
    #[arg(long, value_name = "SECONDS", env = "FULMAR_TIMEOUT")]
    timeout: Option<i64>,
    /// Publish keyspace events of these classes, such as Ex, as in Redis [default: no events]
    #[arg(long, value_name = "CLASSES", env = "FULMAR_NOTIFY_KEYSPACE_EVENTS")]
    notify_keyspace_events: Option<String>,
    /// Add commands that take this long to SLOWLOG; -1 disables it [default: 10000]
    #[arg(
        long,
        value_name = "MICROSECONDS",
        env = "FULMAR_SLOWLOG_LOG_SLOWER_THAN",
        allow_negative_numbers = true
    )]
    slowlog_log_slower_than: Option<i64>,
    /// Number of entries in SLOWLOG, at most 10000 [default: 128]
    #[arg(long, value_name = "N", env = "FULMAR_SLOWLOG_MAX_LEN")]
    slowlog_max_len: Option<i64>,
    /// Record events that take this long for LATENCY; 0 disables it [default: 0]
    #[arg(long, value_name = "MS", env = "FULMAR_LATENCY_MONITOR_THRESHOLD")]
    latency_monitor_threshold: Option<i64>,
    /// Answer BUSY once a script has held the needed shards this long; 0 means never [default: 5000]
    #[arg(
        long,
        value_name = "MS",
        env = "FULMAR_BUSY_REPLY_THRESHOLD",
        alias = "lua-time-limit"
    )]
    #[serde(alias = "lua_time_limit")]
    busy_reply_threshold: Option<i64>,
    /// End scripts that run this long; 0 means never [default: 30000]
    #[arg(long, value_name = "MS", env = "FULMAR_SCRIPT_TIME_LIMIT")]
    script_time_limit: Option<i64>,
    /// Number of keys tracked for client-side caching; 0 means no limit [default: 1000000]
    #[arg(long, value_name = "N", env = "FULMAR_TRACKING_TABLE_MAX_KEYS")]
    tracking_table_max_keys: Option<i64>,
    /// Disconnect a subscriber that is HARD behind, or SOFT for SECONDS [default: "32mb 8mb 60"]
    #[arg(
        long,
        value_name = "HARD SOFT SECONDS",
        env = "FULMAR_PUBSUB_OUTPUT_BUFFER_LIMIT"
    )]
    pubsub_output_buffer_limit: Option<String>,
    /// Log format [default: text]
    #[arg(
        long,
        value_name = "FORMAT",
        ignore_case = true,
        env = "FULMAR_LOG_FORMAT"
    )]
    log_format: Option<log::Format>,
    /// Log level; use FULMAR_LOG to set per-module levels [default: info]
    #[arg(
        long,
        value_name = "LEVEL",
        ignore_case = true,
        env = "FULMAR_LOG_LEVEL"
    )]
    log_level: Option<log::Level>,
    /// Run as a cluster node; required by the options below
    #[arg(long, env = "FULMAR_CLUSTER")]
    cluster: bool,
    /// TCP and UDP port for traffic between nodes [default: the RESP port + 10000]
    #[arg(long, value_name = "PORT", env = "FULMAR_CLUSTER_PORT")]
    cluster_port: Option<u16>,
    /// Port advertised to cluster clients; 0 advertises the RESP port [default: the RESP port + 10001]
    #[arg(long, value_name = "PORT", env = "FULMAR_CLUSTER_CLIENT_PORT")]
    cluster_client_port: Option<u16>,
    /// Advertise each core to cluster clients as a primary, at the ports after --cluster-client-port; implies --cluster
    #[arg(long, env = "FULMAR_CORE_PORTS")]
    core_ports: bool,
    /// Nodes to join, by host and cluster port; a name stands for all its addresses. If omitted, a new node creates its
    /// own cluster
    #[arg(
        long,
        value_name = "HOST:PORT",
        value_delimiter = ',',
        env = "FULMAR_JOIN"
    )]
    join: Option<Vec<String>>,
    /// Create the cluster once N nodes have met. The founder is named by the first entry of --join, or is a node whose
    /// --join lists only the others
    #[arg(long, value_name = "N", env = "FULMAR_BOOTSTRAP_EXPECT")]
    bootstrap_expect: Option<u16>,
    /// Replicas per key range, 0 to 3; the founding node's value applies to the whole cluster [default: 1]
    #[arg(long, value_name = "N", env = "FULMAR_REPLICAS")]
    replicas: Option<u8>,
    /// Address to advertise to clients and other nodes [default: the first --bind address]
    #[arg(long, value_name = "HOST[:PORT]", env = "FULMAR_ANNOUNCE")]
    announce: Option<String>,
    /// Failure domain of this node, such as a rack; copies are spread across zones
    #[arg(long, value_name = "NAME", env = "FULMAR_ZONE")]
    zone: Option<String>,
    /// This node's share of the keys, relative to other nodes [default: 1]
    #[arg(long, value_name = "N", env = "FULMAR_WEIGHT")]
    weight: Option<u16>,
    /// Directory for the node's identity and votes; cached data is never stored there [default: fulmar-PORT]
    #[arg(long, value_name = "DIR", env = "FULMAR_NODE_DIR")]
    #[serde(serialize_with = "file::path_text")]
    node_dir: Option<PathBuf>,
    /// What to do when this node cannot reach a quorum [default: serve]
    #[arg(long, value_name = "MODE", env = "FULMAR_MINORITY")]
    minority: Option<MinorityMode>,
    /// What to do with a forwarded write whose node was lost before it answered [default: error]
    #[arg(long, value_name = "MODE", env = "FULMAR_UNANSWERED_WRITES")]
    unanswered_writes: Option<UnansweredWrites>,
    /// Delay before lost copies are rebuilt on other nodes [default: 60]
    #[arg(long, value_name = "SECONDS", env = "FULMAR_REBUILD_DELAY")]
    rebuild_delay: Option<u64>,
    /// How long a stopping node waits for others to take over its keys; if that is not enough, it exits with 4
    /// [default: 20]
    #[arg(long, value_name = "SECONDS", env = "FULMAR_DRAIN_TIMEOUT")]
    drain_timeout: Option<u32>,
    /// Keep the cluster's format level from rising above N; with 1, nodes can still be downgraded to 0.1 [default: 2]
    #[arg(long, value_name = "N", env = "FULMAR_FORMAT_LEVEL")]
    format_level: Option<u8>,
    /// File containing the secret shared by all nodes of the cluster
    #[arg(long, value_name = "FILE", env = "FULMAR_CLUSTER_SECRET_FILE")]
    #[serde(serialize_with = "file::path_text")]
    cluster_secret_file: Option<PathBuf>,
}

/// See [`fulmar_server::Minority`].
#[derive(Clone, Copy, Debug, Deserialize, Serialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
enum MinorityMode {
    /// Keep serving, and take over the ranges of unreachable nodes
    Serve,
    /// Serve reads of local data, and refuse writes
    Refuse,
}

/// See [`fulmar_server::ClusterConfig::repeats_writes`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
enum UnansweredWrites {
    /// Tell the client that the outcome is unknown, so that nothing is executed twice
    Error,
    /// Send it to the new owner, as a client library does after it has reconnected
    Repeat,
}

/// A boolean setting, spelled `yes` or `no` as in Redis.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
enum Switch {
    No,
    Yes,
}

/// See [`Dispatch`].
#[derive(Clone, Copy, Debug, Deserialize, Serialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
enum DispatchMode {
    /// Borrow the shard and run the command on the current core
    Borrow,
    /// Send the command to the shard's home core
    Message,
}

/// See [`Io`].
#[derive(Clone, Copy, Debug, Deserialize, Serialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
enum IoChoice {
    /// Use io_uring if all required features are available and permitted, otherwise epoll
    Auto,
    /// Use io_uring; fail to start if it is unavailable
    Uring,
    /// Use epoll
    Epoll,
}

/// See [`Eviction`].
#[derive(Clone, Copy, Debug, Deserialize, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
enum EvictionPolicy {
    /// Evict the least recently used key of a size class (exact LRU)
    #[serde(alias = "allkeys-lru", alias = "allkeys-random")]
    #[value(aliases = ["allkeys-lru", "allkeys-random"])]
    Lru,
    /// Evict keys that are not reused soon after insertion; popular keys survive scans
    #[serde(rename = "s3-fifo", alias = "allkeys-s3-fifo", alias = "allkeys-lfu")]
    #[value(name = "s3-fifo", aliases = ["allkeys-s3-fifo", "allkeys-lfu"])]
    S3Fifo,
    /// Like lru, but evict only keys with a TTL
    #[serde(alias = "volatile-lfu", alias = "volatile-random")]
    #[value(aliases = ["volatile-lfu", "volatile-random"])]
    VolatileLru,
    /// Evict only keys with a TTL, those closest to expiry first
    VolatileTtl,
    /// Never evict; refuse writes that do not fit
    Noeviction,
}

impl From<EvictionPolicy> for Eviction {
    fn from(policy: EvictionPolicy) -> Self {
        match policy {
            EvictionPolicy::Lru => Self::Lru,
            EvictionPolicy::S3Fifo => Self::S3Fifo,
            EvictionPolicy::VolatileLru => Self::VolatileLru,
            EvictionPolicy::VolatileTtl => Self::VolatileTtl,
            EvictionPolicy::Noeviction => Self::Never,
        }
    }
}

/// Why the settings are invalid. Nothing was started.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub(crate) enum SettingsError {
    #[error("cannot read the configuration file {path}: {error}", path = path.display())]
    File { path: PathBuf, error: io::Error },
    #[error("{path}, line {line}, column {column}: {what}", path = path.display())]
    Toml {
        path: PathBuf,
        line: usize,
        column: usize,
        what: String,
    },
    #[error("--cpus {0}: expected numbers and ranges, such as 0,2-5")]
    CpuList(String),
    #[error("--cpus: CPU {cpu} is not among those this process may use: {allowed:?}")]
    CpuForbidden { cpu: usize, allowed: Vec<usize> },
    #[error("--unix-socket-perm needs --unix-socket or --memcached-unix-socket")]
    NoUnixSocket,
    #[error("--snapshot-every and --snapshot-max-age need --snapshot-dir")]
    NoSnapshotDirectory,
    #[error("--shards {0}: must be from 1 to 1024")]
    ShardsCount(u16),
    #[error(
        "--max-memory {limit}: must be at least {least} for {shards} shards; raise it or lower --shards"
    )]
    MemoryTooSmall {
        limit: Size,
        least: Size,
        shards: u16,
    },
    #[error("--max-memory {limit} is more than {memory}; lower it")]
    MemoryTooLarge { limit: Size, memory: String },
    #[error("--max-value-size {0}: must be from 1 byte to 512MiB")]
    ValueSize(Size),
    #[error("--databases {0}: must be from 1 to {DATABASES_COUNT_MAX}")]
    DatabasesCount(u8),
    #[error("--hot-copy-ms {0}: must be at most {HOT_COPY_MS_MAX}")]
    HotCopyMs(u16),
    #[error("--{flag} {value}: {reason}")]
    Parameter {
        flag: String,
        value: String,
        reason: &'static str,
    },
    #[error("--prefix-separators must be ASCII characters")]
    Separators,
    #[error("--maxclients must be at least 1")]
    NoClients,
    /// The password is missing or invalid.
    #[error("{0}")]
    Password(#[from] password::PasswordError),
    /// TLS can't be used.
    #[error(transparent)]
    Tls(#[from] tls::TlsSettingsError),
    /// An invalid setting of the cluster.
    #[error("{0}")]
    Cluster(#[from] ClusterSettingsError),
}

impl Settings {
    /// Combines these settings with those of the file and the defaults.
    ///
    /// # Errors
    /// See [`SettingsError`].
    pub(crate) fn resolve(&self) -> Result<Config, SettingsError> {
        let settings = self.with_file()?;
        let granted = Granted::read();
        let mut cpus = settings.cpus(&granted)?;
        if settings.cpus.is_none() && granted.cpu_quota.is_some() {
            defaults::begin_anywhere(&mut cpus);
        }
        let shards = settings
            .shards
            .unwrap_or_else(|| defaults::shards(&granted, cpus.len()).0);
        if !(1..=defaults::SHARDS_MAX).contains(&shards) {
            return Err(SettingsError::ShardsCount(shards));
        }
        let Tunable {
            clients_max,
            hot_key_rps,
            hot_copy_ms,
            http_hosts,
            log_level: _,
            password,
            eviction,
            memory_max: _,
            parameters,
        } = settings.tunable()?;
        let value_size = settings
            .max_value_size
            .unwrap_or(Size(VALUE_BYTES_MAX as u64));
        if !(1..=512 << 20).contains(&value_size.0) {
            return Err(SettingsError::ValueSize(value_size));
        }
        let databases = settings.databases.unwrap_or(DATABASES);
        if !(1..=DATABASES_COUNT_MAX).contains(&databases) {
            return Err(SettingsError::DatabasesCount(databases));
        }
        let http_port = settings.http_port.unwrap_or(HTTP_PORT);
        let memory_bytes_max = settings.memory_bytes_max(&granted, shards)?;
        let client_buffer = settings.client_output_buffer_limit;
        let client_buffer = client_buffer.unwrap_or(Size(memory_bytes_max / CLIENT_BUFFER_DIVISOR));
        let return_after = settings.return_memory_after.unwrap_or(RETURN_MEMORY_AFTER);
        Ok(Config {
            bind: settings.bind(),
            port: settings.resp_port(),
            sentinel_port: settings.sentinel_port.filter(|&port| port != 0),
            sentinel_names: (settings.sentinel_names.clone())
                .unwrap_or_else(|| vec![SENTINEL_NAME.to_owned()]),
            unix_socket: settings.socket_at(settings.unix_socket.as_ref())?,
            memcached: MemcachedConfig {
                port: settings.memcached_port.filter(|&port| port != 0),
                tls_port: settings.tls_memcached_port.filter(|&port| port != 0),
                unix_socket: settings.socket_at(settings.memcached_unix_socket.as_ref())?,
            },
            http_port: (http_port != 0).then_some(http_port),
            http_hosts,
            password,
            users_file: settings.aclfile.clone(),
            tls: settings.tls()?,
            are_metrics_open: settings.open_metrics,
            is_protected: settings.protected_mode == Some(Switch::Yes),
            shards,
            cpus,
            are_pinned: settings.cpus.is_some(),
            databases: if settings.is_cluster() { 1 } else { databases },
            memory_bytes_max,
            value_bytes_max: usize::try_from(value_size.0).expect("at most 512 MiB"),
            return_after_ms: (return_after != 0).then(|| u64::from(return_after) * 1_000),
            client_buffer_bytes_max: usize::try_from(client_buffer.0).unwrap_or(usize::MAX),
            clients_max,
            cluster: settings.cluster_config()?,
            snapshots: settings.snapshot_config()?,
            dispatch: match settings.dispatch {
                None | Some(DispatchMode::Borrow) => Dispatch::Borrow,
                Some(DispatchMode::Message) => Dispatch::Message,
            },
            io: match settings.io {
                None | Some(IoChoice::Auto) => None,
                Some(IoChoice::Uring) => Some(Io::Uring),
                Some(IoChoice::Epoll) => Some(Io::Epoll),
            },
            prefix_separators: settings.prefix_separators()?,
            hot_key_rps,
            hot_copy_ms,
            eviction,
            parameters: parameters.into_values().collect(),
            file: None,
            log: None,
        })
    }

    /// The path of the configuration file, absolute.
    ///
    /// # Errors
    /// The working directory can't be determined.
    pub(crate) fn file(&self) -> io::Result<Option<PathBuf>> {
        self.config.as_ref().map(absolute).transpose()
    }

    /// Adds the line number to an error about a setting that came from the configuration file.
    pub(crate) fn locate(&self, error: SettingsError) -> SettingsError {
        match &self.config {
            Some(path) => file::locate(self, path, error),
            None => error,
        }
    }

    /// Starts the log that these settings describe.
    pub(crate) fn start_log(&self) -> Arc<Log> {
        log::start(
            self.log_format.unwrap_or_default(),
            log::level(self.log_level),
        )
    }

    /// The address at which clients on the same machine reach a server with these settings.
    ///
    /// # Errors
    /// The configuration file can't be read.
    pub(crate) fn local_address(&self) -> Result<SocketAddr, SettingsError> {
        let settings = self.with_file()?;
        let ip = match settings.bind().first().ip() {
            IpAddr::V4(ip) if ip.is_unspecified() => IpAddr::V4(Ipv4Addr::LOCALHOST),
            IpAddr::V6(ip) if ip.is_unspecified() => IpAddr::V6(Ipv6Addr::LOCALHOST),
            ip => ip,
        };
        Ok(SocketAddr::new(ip, settings.resp_port()))
    }

    /// The RESP port. As in redis.conf, 0 disables the plaintext port if there is a TLS port.
    fn resp_port(&self) -> u16 {
        match (self.port.unwrap_or(PORT), self.tls_port) {
            (0, Some(tls_port)) => tls_port,
            (port, _) => port,
        }
    }

    /// These settings, with the missing ones taken from the configuration file.
    ///
    /// # Errors
    /// The file is invalid.
    pub(crate) fn with_file(&self) -> Result<Self, SettingsError> {
        let Some(path) = &self.config else {
            return Ok(self.clone());
        };
        let mut settings = self.clone().or(file::read(path)?);
        settings.config = None;
        Ok(settings)
    }

    /// The settings that can change while the server runs.
    fn tunable(&self) -> Result<Tunable, SettingsError> {
        let clients_max = self.maxclients.unwrap_or(CLIENTS_MAX);
        if clients_max == 0 {
            return Err(SettingsError::NoClients);
        }
        let hot_copy_ms = self.hot_copy_ms.unwrap_or(HOT_COPY_MS);
        if hot_copy_ms > HOT_COPY_MS_MAX {
            return Err(SettingsError::HotCopyMs(hot_copy_ms));
        }
        Ok(Tunable {
            clients_max,
            hot_key_rps: self.hot_key_rps.unwrap_or(HOT_KEY_RPS),
            hot_copy_ms,
            http_hosts: self.http_hosts.clone().unwrap_or_default(),
            log_level: log::level(self.log_level),
            password: self.password()?,
            memory_max: self.max_memory,
            parameters: self.parameters()?,
            eviction: self.eviction.map(Eviction::from).unwrap_or_default(),
        })
    }

    fn prefix_separators(&self) -> Result<Option<String>, SettingsError> {
        let separators = self
            .prefix_separators
            .as_deref()
            .unwrap_or(PREFIX_SEPARATORS);
        match separators.is_ascii() {
            true => Ok((self.sampling != Some(Switch::No)).then(|| separators.to_owned())),
            false => Err(SettingsError::Separators),
        }
    }

    fn bind(&self) -> Bind {
        let bind = self.bind.clone();
        bind.unwrap_or_else(|| Ipv4Addr::LOCALHOST.into())
    }

    fn socket_at(&self, path: Option<&PathBuf>) -> Result<Option<UnixSocket>, SettingsError> {
        let mode = self.unix_socket_perm.map(|Permissions(mode)| mode);
        if mode.is_some() && self.unix_socket.is_none() && self.memcached_unix_socket.is_none() {
            return Err(SettingsError::NoUnixSocket);
        }
        Ok(path.cloned().map(|path| UnixSocket { path, mode }))
    }

    fn or(self, file: Self) -> Self {
        Self {
            config: self.config,
            bind: self.bind.or(file.bind),
            port: self.port.or(file.port),
            sentinel_port: self.sentinel_port.or(file.sentinel_port),
            sentinel_names: self.sentinel_names.or(file.sentinel_names),
            unix_socket: self.unix_socket.or(file.unix_socket),
            memcached_port: self.memcached_port.or(file.memcached_port),
            memcached_unix_socket: self.memcached_unix_socket.or(file.memcached_unix_socket),
            unix_socket_perm: self.unix_socket_perm.or(file.unix_socket_perm),
            requirepass: self.requirepass.or(file.requirepass),
            requirepass_file: self.requirepass_file.or(file.requirepass_file),
            aclfile: self.aclfile.or(file.aclfile),
            tls_port: self.tls_port.or(file.tls_port),
            tls_http_port: self.tls_http_port.or(file.tls_http_port),
            tls_memcached_port: self.tls_memcached_port.or(file.tls_memcached_port),
            tls_cert_file: self.tls_cert_file.or(file.tls_cert_file),
            tls_key_file: self.tls_key_file.or(file.tls_key_file),
            tls_ca_cert_file: self.tls_ca_cert_file.or(file.tls_ca_cert_file),
            tls_auth_clients: self.tls_auth_clients.or(file.tls_auth_clients),
            tls_auth_clients_user: self.tls_auth_clients_user.or(file.tls_auth_clients_user),
            tls_cluster: self.tls_cluster.or(file.tls_cluster),
            tls_replication: self.tls_replication.or(file.tls_replication),
            protected_mode: self.protected_mode.or(file.protected_mode),
            open_metrics: self.open_metrics || file.open_metrics,
            http_port: self.http_port.or(file.http_port),
            http_hosts: self.http_hosts.or(file.http_hosts),
            shards: self.shards.or(file.shards),
            cpus: self.cpus.or(file.cpus),
            max_memory: self.max_memory.or(file.max_memory),
            databases: self.databases.or(file.databases),
            max_value_size: self.max_value_size.or(file.max_value_size),
            return_memory_after: self.return_memory_after.or(file.return_memory_after),
            client_output_buffer_limit: self
                .client_output_buffer_limit
                .or(file.client_output_buffer_limit),
            maxclients: self.maxclients.or(file.maxclients),
            dispatch: self.dispatch.or(file.dispatch),
            io: self.io.or(file.io),
            eviction: self.eviction.or(file.eviction),
            snapshot_dir: self.snapshot_dir.or(file.snapshot_dir),
            snapshot_every: self.snapshot_every.or(file.snapshot_every),
            snapshot_max_age: self.snapshot_max_age.or(file.snapshot_max_age),
            sampling: self.sampling.or(file.sampling),
            prefix_separators: self.prefix_separators.or(file.prefix_separators),
            hot_key_rps: self.hot_key_rps.or(file.hot_key_rps),
            hot_copy_ms: self.hot_copy_ms.or(file.hot_copy_ms),
            timeout: self.timeout.or(file.timeout),
            notify_keyspace_events: self.notify_keyspace_events.or(file.notify_keyspace_events),
            slowlog_log_slower_than: self
                .slowlog_log_slower_than
                .or(file.slowlog_log_slower_than),
            slowlog_max_len: self.slowlog_max_len.or(file.slowlog_max_len),
            latency_monitor_threshold: self
                .latency_monitor_threshold
                .or(file.latency_monitor_threshold),
            busy_reply_threshold: self.busy_reply_threshold.or(file.busy_reply_threshold),
            script_time_limit: self.script_time_limit.or(file.script_time_limit),
            tracking_table_max_keys: self
                .tracking_table_max_keys
                .or(file.tracking_table_max_keys),
            pubsub_output_buffer_limit: self
                .pubsub_output_buffer_limit
                .or(file.pubsub_output_buffer_limit),
            log_format: self.log_format.or(file.log_format),
            log_level: self.log_level.or(file.log_level),
            cluster: self.cluster || file.cluster,
            cluster_port: self.cluster_port.or(file.cluster_port),
            cluster_client_port: self.cluster_client_port.or(file.cluster_client_port),
            core_ports: self.core_ports || file.core_ports,
            join: self.join.or(file.join),
            bootstrap_expect: self.bootstrap_expect.or(file.bootstrap_expect),
            replicas: self.replicas.or(file.replicas),
            announce: self.announce.or(file.announce),
            zone: self.zone.or(file.zone),
            weight: self.weight.or(file.weight),
            node_dir: self.node_dir.or(file.node_dir),
            minority: self.minority.or(file.minority),
            unanswered_writes: self.unanswered_writes.or(file.unanswered_writes),
            rebuild_delay: self.rebuild_delay.or(file.rebuild_delay),
            drain_timeout: self.drain_timeout.or(file.drain_timeout),
            format_level: self.format_level.or(file.format_level),
            cluster_secret_file: self.cluster_secret_file.or(file.cluster_secret_file),
        }
    }

    fn cpus(&self, granted: &Granted) -> Result<Vec<usize>, SettingsError> {
        let allowed = granted.cpus.clone();
        let Some(list) = &self.cpus else {
            return Ok(allowed);
        };
        let cpus = parse_cpus(list).ok_or_else(|| SettingsError::CpuList(list.clone()))?;
        match cpus.iter().find(|cpu| !allowed.contains(cpu)) {
            Some(&cpu) => Err(SettingsError::CpuForbidden { cpu, allowed }),
            None => Ok(cpus),
        }
    }

    fn memory_bytes_max(&self, granted: &Granted, shards: u16) -> Result<u64, SettingsError> {
        let limit = self
            .max_memory
            .unwrap_or_else(|| defaults::max_memory(granted, shards).0);
        let least = Size(u64::from(shards) * SHARD_BYTES_MIN);
        if limit.0 < least.0 {
            return Err(SettingsError::MemoryTooSmall {
                limit,
                least,
                shards,
            });
        }
        // Exceeding a cgroup limit is not an error: that limit can be raised later, and the cache may never fill up.
        if limit.0 > granted.memory_bytes && !granted.is_memory_of_group {
            return Err(SettingsError::MemoryTooLarge {
                limit,
                memory: defaults::memory(granted),
            });
        }
        let base = Size(base_bytes_max(shards));
        if limit.0.saturating_add(base.0) > granted.memory_bytes {
            tracing::warn!(
                "a limit of {limit} and the fixed base of {base} are more than {}: the system may kill \
                 this process; grant it more memory, or lower --max-memory",
                defaults::memory(granted)
            );
        }
        Ok(limit.0)
    }
}

#[cfg(test)]
mod tests {
    use clap::{Args, Command, ValueEnum};
    use fulmar_server::{Eviction, eviction_named};

    use super::{DispatchMode, EvictionPolicy, Settings, SettingsError};
    use crate::size::Size;

    #[test]
    fn a_flag_goes_before_the_file() {
        let file: Settings =
            toml::from_str("port = 1\nmax_memory = \"64MiB\"\ndispatch = \"message\"")
                .expect("valid TOML");
        let flags = Settings {
            port: Some(2),
            ..Settings::default()
        };
        let both = flags.or(file);
        assert_eq!(both.port, Some(2));
        assert_eq!(both.max_memory, Some(Size(64 << 20)));
        assert!(matches!(both.dispatch, Some(DispatchMode::Message)));
    }

    #[test]
    fn port_0_beside_one_for_tls_is_that_one() {
        for (port, tls_port, expected) in [
            (None, Some(7), 6379),
            (Some(5), Some(7), 5),
            (Some(0), Some(7), 7),
            (Some(0), None, 0),
        ] {
            let settings = Settings {
                port,
                tls_port,
                ..Settings::default()
            };
            assert_eq!(settings.resp_port(), expected);
        }
    }

    #[test]
    fn a_server_on_all_addresses_is_reached_by_the_loopback() {
        let address = |bind: Option<&str>, port| {
            let settings = Settings {
                bind: bind.map(|ip| ip.parse().expect("an address")),
                port,
                ..Settings::default()
            };
            settings.local_address().expect("no file").to_string()
        };
        assert_eq!(address(None, None), "127.0.0.1:6379");
        assert_eq!(address(Some("0.0.0.0"), Some(7_000)), "127.0.0.1:7000");
        assert_eq!(address(Some("::"), None), "[::1]:6379");
        assert_eq!(address(Some("10.0.0.1"), None), "10.0.0.1:6379");
    }

    /// Flags and the file accept both the engine's names and the names of CONFIG SET.
    #[test]
    fn policies_of_eviction_have_the_same_names_everywhere() {
        let check = |name: &str, expected| {
            let policy = EvictionPolicy::from_str(name, false).expect("a flag's value");
            assert_eq!(Eviction::from(policy), expected, "{name}");
            let text = format!("eviction = \"{name}\"");
            let settings: Settings = toml::from_str(&text).expect("a policy");
            assert_eq!(settings.resolve().expect("valid").eviction, expected);
        };
        for policy in EvictionPolicy::value_variants() {
            let value = policy.to_possible_value().expect("not hidden");
            assert_eq!(value.get_name(), Eviction::from(*policy).name());
            check(value.get_name(), Eviction::from(*policy));
        }
        for scope in ["allkeys", "volatile"] {
            for order in ["lru", "lfu", "random", "ttl", "s3-fifo"] {
                let name = format!("{scope}-{order}");
                if let Some(expected) = eviction_named(name.as_bytes()) {
                    check(&name, expected);
                }
            }
        }
        assert!(toml::from_str::<Settings>("eviction = \"lfu\"").is_err());
        let default = Settings::default().resolve().expect("valid");
        assert_eq!(default.eviction, Eviction::Lru);
    }

    #[test]
    fn the_packaged_file_shows_all_settings_with_their_defaults() {
        let file = include_str!("../packaging/fulmar.toml");
        let active: toml::Table = toml::from_str(file).expect("TOML");
        assert_eq!(active.keys().collect::<Vec<_>>(), ["snapshot_dir"]);
        let settings = file.lines().map(|line| line.trim_start_matches('#'));
        let settings: Vec<&str> = settings.filter(|line| !line.starts_with(' ')).collect();
        let settings = settings.join("\n");
        toml::from_str::<Settings>(&settings).expect("usable as it stands");
        let table: toml::Table = toml::from_str(&settings).expect("TOML");
        for flag in Settings::augment_args(Command::new("serve")).get_arguments() {
            let key = flag.get_id().as_str();
            if key == "config" {
                continue;
            }
            let value = table.get(key).expect(key);
            let help = flag.get_help().expect(key).to_string();
            let default = help.split("[default: ").nth(1).unwrap_or_default();
            // Skips defaults that are described in words instead of a single value.
            if let Some(default) = default.strip_suffix(']')
                && !default.contains([' ', '-'])
            {
                let number = value.as_integer().map(|number| number.to_string());
                let value = value.as_array().map_or(value, |all| &all[0]);
                assert_eq!(value.as_str().or(number.as_deref()), Some(default), "{key}");
            }
        }
    }

    #[test]
    fn an_unknown_key_in_the_file_is_an_error() {
        assert!(toml::from_str::<Settings>("prot = 1").is_err());
    }

    #[test]
    fn limits_that_cannot_work_are_refused() {
        let refuse = |settings: Settings| settings.resolve().expect_err("cannot work");
        let small = Settings {
            max_memory: Some(Size(1)),
            ..Settings::default()
        };
        assert!(matches!(
            refuse(small),
            SettingsError::MemoryTooSmall { .. }
        ));
        let large = Settings {
            max_memory: Some(Size(u64::MAX)),
            ..Settings::default()
        };
        assert!(matches!(
            refuse(large),
            SettingsError::MemoryTooLarge { .. }
        ));
        let none = Settings {
            shards: Some(0),
            ..Settings::default()
        };
        assert!(matches!(refuse(none), SettingsError::ShardsCount(0)));
        let cpu = Settings {
            cpus: Some("4095".into()),
            ..Settings::default()
        };
        assert!(matches!(
            refuse(cpu),
            SettingsError::CpuForbidden { cpu: 4_095, .. }
        ));
    }
}
