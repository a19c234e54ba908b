//! The configuration of a server from flags, environment variables and a file.
//!
//! A flag takes precedence over its environment variable, that over the file, and that over the default.

mod choices;
mod cluster;
pub(crate) mod convert;
pub(crate) mod defaults;
mod error;
mod file;
mod flash;
mod merge;
mod parameters;
mod password;
mod permissions;
mod reload;
mod resolve;
mod snapshots;
mod tls;
mod topics;

use std::num::NonZeroU32;
use std::path::PathBuf;

use clap::Args;
use clap::builder::{OsStringValueParser, TypedValueParser};
use fulmar_server::Bind;
use serde::{Deserialize, Serialize};

use crate::log;
use crate::size::Size;

pub(crate) use self::choices::LayoutName;
use choices::{DispatchMode, EvictionPolicy, IoChoice, MinorityMode, Switch, UnansweredWrites};
pub(crate) use error::SettingsError;
use password::Secret;
use permissions::Permissions;
pub(crate) use reload::Reloader;
pub(crate) use resolve::is_pipe;
#[cfg(test)]
pub(crate) use {parameters::config_set_name, reload::is_reloaded};

/// Settings of `fulmar serve`; also the keys of the TOML file, with `_` for `-`.
#[derive(Args, Clone, Debug, Default, Deserialize, Serialize)]
#[command(mut_args = topics::assign())]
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
    /// Port for RESP, the Redis protocol; 0 picks a free port, but with --tls-port, 0 disables plaintext RESP
    /// [default: 6379]
    #[arg(long, env = "FULMAR_PORT")]
    port: Option<u16>,
    /// Port for HTTP; 0 disables it [default: 8379]
    #[arg(long, value_name = "PORT", env = "FULMAR_HTTP_PORT")]
    http_port: Option<u16>,
    /// Names to accept in the HTTP Host header, in addition to localhost, the bound addresses and --announce
    #[arg(
        long,
        value_name = "NAME",
        value_delimiter = ',',
        env = "FULMAR_HTTP_HOSTS"
    )]
    http_hosts: Option<Vec<String>>,
    /// Port for Redis Sentinel clients, such as 26379
    #[arg(long, value_name = "PORT", env = "FULMAR_SENTINEL_PORT")]
    sentinel_port: Option<u16>,
    /// Master names that Sentinel clients may ask for [default: mymaster]
    #[arg(
        long,
        value_name = "NAME",
        value_delimiter = ',',
        env = "FULMAR_SENTINEL_NAMES"
    )]
    sentinel_names: Option<Vec<String>>,
    /// Let clients look up the master at --sentinel-port without a password; data and admin commands still need one
    #[arg(
        long,
        env = "FULMAR_OPEN_SENTINEL",
        num_args = 0,
        default_missing_value = "true"
    )]
    open_sentinel: Option<bool>,
    /// How INFO and ROLE describe replication [default: fulmar]
    #[arg(long, value_name = "STYLE", env = "FULMAR_REPLICATION_INFO")]
    replication_info: Option<choices::ReplicationInfo>,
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
    /// Open no port, and serve only the Unix sockets
    #[arg(
        long,
        env = "FULMAR_NO_TCP",
        num_args = 0,
        default_missing_value = "true"
    )]
    no_tcp: Option<bool>,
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
    /// Refuse clients from other machines while the default user has no password [default: no]
    #[arg(long, value_name = "WHEN", env = "FULMAR_PROTECTED_MODE")]
    protected_mode: Option<Switch>,
    /// Serve /-/metrics without authentication
    #[arg(
        long,
        env = "FULMAR_OPEN_METRICS",
        num_args = 0,
        default_missing_value = "true"
    )]
    open_metrics: Option<bool>,
    /// Port for RESP over TLS, in addition to --port
    #[arg(long, value_name = "PORT", env = "FULMAR_TLS_PORT")]
    tls_port: Option<u16>,
    /// Port for HTTPS; 0 turns it off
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
    /// Number of shards, each with its own thread [default: one per available CPU, fewer if memory is short]
    #[arg(long, value_name = "N", env = "FULMAR_SHARDS")]
    shards: Option<u16>,
    /// Pin shard threads round-robin to these dedicated CPUs, such as 0,2-5 [default: threads run on any allowed CPU]
    #[arg(long, value_name = "LIST", env = "FULMAR_CPUS")]
    cpus: Option<String>,
    /// Memory limit for data and connections, such as 512MiB
    /// [default: up to half of the machine's memory or cgroup limit]
    #[arg(long, value_name = "SIZE", env = "FULMAR_MAX_MEMORY")]
    max_memory: Option<Size>,
    /// Number of databases for SELECT on a single server, at most 31. A cluster always has 1 in the layout spread, and 16 in
    /// whole [default: 16]
    #[arg(long, value_name = "N", env = "FULMAR_DATABASES")]
    databases: Option<u8>,
    /// Maximum size of a string, or of one element of a collection; at most 512MiB [default: 64MiB]
    #[arg(long, value_name = "SIZE", env = "FULMAR_MAX_VALUE_SIZE")]
    max_value_size: Option<Size>,
    /// Return free memory to the operating system after it has been unused for this long; 0 means never [default: 10]
    #[arg(long, value_name = "SECONDS", env = "FULMAR_RETURN_MEMORY_AFTER")]
    return_memory_after: Option<u32>,
    /// Disconnect a client that keeps sending without reading, once its replies and waiting commands exceed this size; 0 selects
    /// the default [default: a quarter of --max-memory at the start]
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
    /// Define a share (a group of keys with its own memory limits) as in SHARE SET, such as 'shop PREFIX shop: MIN 30%'. For several shares, repeat the flag or use semicolons
    #[arg(
        long,
        value_name = "RULE",
        env = "FULMAR_SHARES",
        value_delimiter = ';',
        alias = "share"
    )]
    shares: Option<Vec<String>>,
    /// Compress strings of 128 bytes to 16 KiB with dictionaries trained on the stored values [default: auto]
    #[arg(long, value_name = "WHEN", env = "FULMAR_COMPRESSION")]
    compression: Option<choices::Compression>,
    /// Comma-separated key prefixes whose values are never compressed or used to train dictionaries
    #[arg(
        long,
        value_name = "PREFIXES",
        env = "FULMAR_COMPRESSION_EXEMPT",
        value_delimiter = ','
    )]
    compression_exempt: Option<Vec<String>>,
    /// Directory on an SSD; rarely used strings of 512 bytes to 1 MiB go there instead of being evicted. Needs --flash-size
    #[arg(long, value_name = "DIR", env = "FULMAR_FLASH_DIR")]
    #[arg(value_parser = OsStringValueParser::new().map(PathBuf::from))]
    #[serde(serialize_with = "file::path_text")]
    flash_dir: Option<PathBuf>,
    /// Size of the file in --flash-dir, such as 400GiB
    #[arg(long, value_name = "SIZE", env = "FULMAR_FLASH_SIZE")]
    flash_size: Option<Size>,
    /// Write at most this much to flash in a second, on average; 0 means no limit [default: 0]
    #[arg(long, value_name = "SIZE", env = "FULMAR_FLASH_WRITE_LIMIT")]
    flash_write_limit: Option<Size>,
    /// Directory for a snapshot of all data, which is normally written when stopping and loaded when starting
    #[arg(long, value_name = "DIR", env = "FULMAR_SNAPSHOT_DIR")]
    #[arg(value_parser = OsStringValueParser::new().map(PathBuf::from))]
    #[serde(serialize_with = "file::path_text")]
    snapshot_dir: Option<PathBuf>,
    /// Also write a snapshot this long after the last one, if anything has changed; 0 turns periodic snapshots off [default: 0]
    #[arg(long, value_name = "SECONDS", env = "FULMAR_SNAPSHOT_EVERY")]
    snapshot_every: Option<u32>,
    /// After a crash, load a snapshot only if it is younger than this, since an old one brings back deleted keys. With 0,
    /// no snapshot is loaded after a crash
    /// [default: 300, plus --snapshot-every, plus twice the time that saving takes; no limit for protected keys]
    #[arg(long, value_name = "SECONDS", env = "FULMAR_SNAPSHOT_MAX_AGE")]
    snapshot_max_age: Option<u32>,
    /// Serve clients while the snapshot loads, unless all keys may be protected; not for cluster nodes. The most recently used keys load first, and a key that is not loaded yet is a miss. Protected keys and some commands, such as SCAN and LPUSH, get the error LOADING
    #[arg(
        long,
        env = "FULMAR_SERVE_WHILE_LOADING",
        num_args = 0,
        default_missing_value = "true"
    )]
    serve_while_loading: Option<bool>,
    /// Sample keys and requests for the PREFIXES command and the live status page [default: yes]
    #[arg(long, value_name = "WHEN", env = "FULMAR_SAMPLING")]
    sampling: Option<Switch>,
    /// Characters at which PREFIXES splits key names into parts [default: :/|{}]
    #[arg(
        long,
        value_name = "CHARACTERS",
        env = "FULMAR_PREFIX_SEPARATORS",
        allow_hyphen_values = true
    )]
    prefix_separators: Option<String>,
    /// Requests per second at which a key counts as hot; each 16 KiB of a reply counts as one more request. 0 disables detection [default: 1000]
    #[arg(long, value_name = "N", env = "FULMAR_HOT_KEY_RPS")]
    hot_key_rps: Option<u32>,
    /// How long a write to a hot key waits for an unresponsive node that has cached the key, at most 1000; with 0, nodes don't cache hot keys [default: 250]
    #[arg(long, value_name = "MS", env = "FULMAR_HOT_COPY_MS")]
    hot_copy_ms: Option<u16>,
    /// Disconnect clients that have been idle this long, unless they are blocked or subscribed; 0 means never
    /// [default: 0]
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
    /// Add events that take this long to the LATENCY monitor; 0 disables it [default: 0]
    #[arg(long, value_name = "MS", env = "FULMAR_LATENCY_MONITOR_THRESHOLD")]
    latency_monitor_threshold: Option<i64>,
    /// Once a script has held its shards this long, reply BUSY to commands that need them; 0 means never [default: 5000]
    #[arg(
        long,
        value_name = "MS",
        env = "FULMAR_BUSY_REPLY_THRESHOLD",
        alias = "lua-time-limit"
    )]
    #[serde(alias = "lua_time_limit")]
    busy_reply_threshold: Option<i64>,
    /// End scripts that run this long, without undoing their writes; 0 means no limit. A script that delays a failover gets only 1 s [default: 30000]
    #[arg(long, value_name = "MS", env = "FULMAR_SCRIPT_TIME_LIMIT")]
    script_time_limit: Option<i64>,
    /// Number of keys tracked for client-side caching; 0 means no limit [default: 1000000]
    #[arg(long, value_name = "N", env = "FULMAR_TRACKING_TABLE_MAX_KEYS")]
    tracking_table_max_keys: Option<i64>,
    /// Disconnect a subscriber whose unread messages exceed HARD bytes, or exceed SOFT bytes for SECONDS. Give all three in one quoted argument [default: "32mb 8mb 60"]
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
    #[arg(
        long,
        env = "FULMAR_CLUSTER",
        num_args = 0,
        default_missing_value = "true"
    )]
    cluster: Option<bool>,
    /// TCP and UDP port for traffic between nodes [default: the RESP port + 10000]
    #[arg(long, value_name = "PORT", env = "FULMAR_CLUSTER_PORT")]
    cluster_port: Option<u16>,
    /// Port advertised to cluster clients; 0 advertises the RESP port
    /// [default: the RESP port + 10001; 0 if that port is in use or --announce includes a port]
    #[arg(long, value_name = "PORT", env = "FULMAR_CLUSTER_CLIENT_PORT")]
    cluster_client_port: Option<u16>,
    /// Advertise each core to cluster clients as a primary with its own port, numbered upwards from --cluster-client-port + 1; implies --cluster
    #[arg(
        long,
        env = "FULMAR_CORE_PORTS",
        num_args = 0,
        default_missing_value = "true"
    )]
    core_ports: Option<bool>,
    /// Nodes to join, by host and cluster port; a DNS name stands for all its addresses. If omitted, a new node creates its
    /// own cluster
    #[arg(
        long,
        value_name = "HOST:PORT",
        value_delimiter = ',',
        env = "FULMAR_JOIN"
    )]
    join: Option<Vec<String>>,
    /// Create the cluster once N nodes have found each other. It is created by the first node in --join, or by a node
    /// that is not in its own --join list
    #[arg(long, value_name = "N", env = "FULMAR_BOOTSTRAP_EXPECT")]
    bootstrap_expect: Option<u16>,
    /// Replicas per key range, 0 to 3; all nodes use the value of the node that created the cluster [default: 1]
    #[arg(long, value_name = "N", env = "FULMAR_REPLICAS")]
    replicas: Option<u8>,
    /// How keys are laid out over the nodes; set by the node that creates the cluster, and changed with `fulmar cluster layout` [default: spread]
    #[arg(long, value_name = "LAYOUT", env = "FULMAR_LAYOUT")]
    layout: Option<LayoutName>,
    /// Address to advertise to clients and other nodes; required if the first --bind address is a wildcard such as 0.0.0.0
    /// [default: the first --bind address]
    #[arg(long, value_name = "HOST[:PORT]", env = "FULMAR_ANNOUNCE")]
    announce: Option<String>,
    /// Failure domain of this node, such as a rack; copies are spread across zones
    #[arg(long, value_name = "NAME", env = "FULMAR_ZONE")]
    zone: Option<String>,
    /// How many keys this node holds relative to other nodes, in the layout spread. If all weights are equal, a node gets
    /// fewer keys only if its memory limit is below three quarters of the largest node's [default: 1]
    #[arg(long, value_name = "N", env = "FULMAR_WEIGHT")]
    weight: Option<u16>,
    /// Hold no keys; only vote and forward commands. Meant for a small third node beside two data nodes; needs --join
    #[arg(
        long,
        env = "FULMAR_VOTE_ONLY",
        num_args = 0,
        default_missing_value = "true"
    )]
    vote_only: Option<bool>,
    /// Directory for the node's identity and votes; cached data is never stored there [default: fulmar-PORT]
    #[arg(long, value_name = "DIR", env = "FULMAR_NODE_DIR")]
    #[serde(serialize_with = "file::path_text")]
    node_dir: Option<PathBuf>,
    /// What to do when this node cannot reach a quorum [default: serve]
    #[arg(long, value_name = "MODE", env = "FULMAR_MINORITY")]
    minority: Option<MinorityMode>,
    /// What to do with a forwarded write if the primary fails before replying; applies only below format level 3
    /// [default: error]
    #[arg(long, value_name = "MODE", env = "FULMAR_UNANSWERED_WRITES")]
    unanswered_writes: Option<UnansweredWrites>,
    /// In the layout spread, how long to wait for a missing node before its copies are rebuilt, unless CONFIRM replicas
    /// needs them at once. In whole, how long to wait if no complete copy is left. The cluster waits longer for a node that is saving or loading a snapshot [default: 60]
    #[arg(long, value_name = "SECONDS", env = "FULMAR_REBUILD_DELAY")]
    rebuild_delay: Option<u64>,
    /// Total time that a stopping node waits for others to take over its keys. It then stops anyway, with exit code 4 if
    /// they lack some of its data [default: until the drain has made no progress for 20 seconds]
    #[arg(long, value_name = "SECONDS", env = "FULMAR_DRAIN_TIMEOUT")]
    drain_timeout: Option<u32>,
    /// A node gives up its ranges when one of its cores is stuck for this long, even if a slow command is the cause [default: 60]
    #[arg(long, value_name = "SECONDS", env = "FULMAR_HANG_TIMEOUT")]
    hang_timeout: Option<NonZeroU32>,
    /// Throttle writes to keep the lag of responsive replicas below this limit, and so bound what a failover loses; 0 disables throttling
    /// [default: 250]
    #[arg(long, value_name = "MS", env = "FULMAR_MAX_REPLICA_LAG_MS")]
    max_replica_lag_ms: Option<u32>,
    /// Keep the cluster's format level from rising above N, so that you can still downgrade: release 0.3 needs level 3 or
    /// lower, and release 0.2 level 2 or lower [default: 4]
    #[arg(long, value_name = "N", env = "FULMAR_FORMAT_LEVEL")]
    format_level: Option<u8>,
    /// File containing the secret shared by all nodes of the cluster
    #[arg(long, value_name = "FILE", env = "FULMAR_CLUSTER_SECRET_FILE")]
    #[serde(serialize_with = "file::path_text")]
    cluster_secret_file: Option<PathBuf>,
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
