//! The configuration of a server.

pub(crate) mod bind;
pub(crate) mod buffer_limit;
pub(crate) mod change;
pub(crate) mod cluster;
pub(crate) mod endpoint;
pub(crate) mod flash;
pub(crate) mod log_level;
pub(crate) mod memory_limit;
pub(crate) mod policy_names;
pub(crate) mod share_rule;
pub(crate) mod snapshots;
pub(crate) mod tuning;

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

use fulmar_commands::acl::Password;
use fulmar_engine::Eviction;
use fulmar_shard::{RangeOf, WHOLE_DATABASES_COUNT};

use self::bind::Bind;
use self::change::ConfigChange;
use self::cluster::ClusterConfig;
use self::flash::FlashConfig;
use self::log_level::LogLevel;
use self::share_rule::ShareRule;
use self::snapshots::SnapshotConfig;
use crate::tls::TlsConfig;

/// How a core executes commands on another core's shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dispatch {
    /// It takes the shard's token and executes them itself, or sends a message if the token is taken.
    Borrow,
    /// It always sends a message to the shard's core, except for commands on several shards.
    Message,
}

impl Dispatch {
    /// Its name as a flag and in CONFIG GET.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Borrow => "borrow",
            Self::Message => "message",
        }
    }
}

/// The interface that the cores use for the network.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Io {
    /// io_uring: needs the least CPU per request. Requires Linux 6.1, and is often forbidden in containers.
    Uring,
    /// epoll: available everywhere.
    Epoll,
}

impl Io {
    /// Its name in INFO and in the first lines of the log.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Uring => "io_uring",
            Self::Epoll => "epoll",
        }
    }
}

/// A Unix socket to listen on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnixSocket {
    /// Its file.
    pub path: PathBuf,
    /// The file's permissions, such as `0o770`; `None`: what the umask leaves.
    pub mode: Option<u32>,
}

/// Where clients of memcached connect; by default nowhere.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemcachedConfig {
    /// The port without TLS, unless it is the same as the next.
    pub port: Option<u16>,
    /// The port with TLS.
    pub tls_port: Option<u16>,
    /// The Unix socket.
    pub unix_socket: Option<UnixSocket>,
}

/// The process's log, whose level CONFIG shows and changes.
pub trait Log: fmt::Debug + Send + Sync {
    /// The current level.
    fn level(&self) -> LogLevel;

    /// Changes the level.
    fn set_level(&self, level: LogLevel);
}

/// The least memory of a shard.
pub const SHARD_BYTES_MIN: u64 = 4 << 20;
/// The longest time for which a node may answer reads of another node's hot key, in milliseconds.
pub const HOT_COPY_MS_MAX: u16 = fulmar_protocol::node::KEEP_MS_MAX;

/// A server's configuration. It does not depend on the environment.
#[derive(Clone, Debug)]
pub struct Config {
    /// The addresses for clients. Other nodes connect to the first.
    pub bind: Bind,
    /// RESP port; 0 lets the kernel choose.
    pub port: u16,
    /// False if it listens only on Unix sockets.
    pub has_tcp: bool,
    /// A further port for RESP, at which clients expect a Sentinel.
    pub sentinel_port: Option<u16>,
    /// The names by which they ask for the master.
    pub sentinel_names: Vec<String>,
    /// That port answers the questions of such clients without a password.
    pub is_sentinel_open: bool,
    /// INFO has only Redis's fields for a replica, and a node that forwards all writes calls itself a replica.
    pub has_redis_roles: bool,
    /// The Unix socket for RESP.
    pub unix_socket: Option<UnixSocket>,
    /// HTTP port; `None` turns HTTP off, 0 lets the kernel choose.
    pub http_port: Option<u16>,
    /// Where clients of memcached connect.
    pub memcached: MemcachedConfig,
    /// Host names that HTTP requests may have, beside `localhost` and the addresses of `bind`.
    pub http_hosts: Vec<String>,
    /// The password of the default user.
    pub password: Option<Password>,
    /// The file with the users, in Redis's format.
    pub users_file: Option<PathBuf>,
    /// The settings of TLS.
    pub tls: Option<TlsConfig>,
    /// Whether the metrics can be read without a password.
    pub are_metrics_open: bool,
    /// Whether clients of other machines are refused while the default user has no password.
    pub is_protected: bool,
    /// Number of shards, each with a thread of its own; 1 to 1,024.
    pub shards: u16,
    /// CPUs that the threads run on; not empty.
    pub cpus: Vec<usize>,
    /// Whether each thread is bound to one CPU. This is best if no other process uses these CPUs. If others
    /// do, a thread would wait for its CPU while another one is idle.
    pub are_pinned: bool,
    /// The number of databases; a node of a cluster has one.
    pub databases: u8,
    /// The initial limit for keys, values, index and connection buffers of all shards together, in bytes.
    pub memory_bytes_max: u64,
    /// Memory that was not needed for this many milliseconds is returned to the system; `None`: it is kept.
    pub return_after_ms: Option<u64>,
    /// Longest value, in bytes.
    pub value_bytes_max: usize,
    /// Which items are evicted.
    pub eviction: Eviction,
    /// The rules of shares.
    pub shares: Vec<ShareRule>,
    /// The values of keys with these prefixes are never compressed, nor learnt from.
    pub compression_exempt: Vec<String>,
    /// `None`: cold strings are evicted.
    pub flash: Option<FlashConfig>,
    /// The characters at which keys are split into parts; `None`: no samples are taken for prefixes and the curve.
    pub prefix_separators: Option<String>,
    /// The accesses per second that make a key hot; 0: no key is.
    pub hot_key_rps: u32,
    /// How long other nodes may answer reads of this node's hot keys, in milliseconds, at most
    /// [`HOT_COPY_MS_MAX`]; 0: not at all, and this node keeps no copies of theirs either.
    pub hot_copy_ms: u16,
    /// The most bytes that are kept for a client that sends commands but does not read the replies. It is
    /// disconnected then.
    pub client_buffer_bytes_max: usize,
    /// The most clients, including those of HTTP.
    pub clients_max: usize,
    /// How a core executes commands on another core's shard.
    pub dispatch: Dispatch,
    /// The network interface; `None`: io_uring if it is available, else epoll.
    pub io: Option<Io>,
    /// The cluster, if this is a node of one.
    pub cluster: Option<ClusterConfig>,
    /// Snapshots, if it has any.
    pub snapshots: Option<SnapshotConfig>,
    /// Further parameters of CONFIG, from [`ConfigChange::parse`].
    pub parameters: Vec<ConfigChange>,
    /// The configuration file, for INFO.
    pub file: Option<PathBuf>,
    /// The log, if its level can be changed.
    pub log: Option<Arc<dyn Log>>,
}

impl Config {
    /// Empty if it has none.
    pub(crate) fn zone(&self) -> &str {
        self.cluster
            .as_ref()
            .map_or("", |cluster| cluster.zone.as_str())
    }

    /// The number of event loops: one for each shard and, in a cluster, the control thread after them.
    pub fn threads_count(&self) -> usize {
        usize::from(self.shards) + usize::from(self.cluster.is_some())
    }

    /// The databases that the shards have. All nodes of a cluster must agree on that, whatever its layout becomes.
    pub(crate) fn databases_count(&self) -> u8 {
        self.cluster
            .as_ref()
            .map_or(self.databases, |_| WHOLE_DATABASES_COUNT)
    }

    /// How the range of a key is computed.
    pub(crate) fn range_of(&self) -> RangeOf {
        match self.cluster {
            Some(_) => RangeOf::Tag,
            None => RangeOf::AllBytes,
        }
    }
}
