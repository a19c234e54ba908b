//! The facts, settings and statistics that reports are made of.

use std::collections::BTreeMap;

use fulmar_commands::table::CommandId;
use fulmar_engine::Eviction;
use fulmar_shard::{Databases, KeyEventClasses, ShardStats};

use crate::config::buffer_limit::BufferLimit;
use crate::config::log_level::LogLevel;
use crate::flash::DiskCounts;
use crate::push::pubsub::ChannelCounts;
use crate::push::tracking::TrackingCounts;
use crate::snapshots::stats::Persistence;
use crate::stats::commands::Durations;

/// Properties of the process, most of which never change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct NodeFacts {
    /// 40 hexadecimal digits, different at every start.
    pub run_id: String,
    /// The process's id.
    pub process_id: u32,
    /// Operating system, release and machine, as `uname` gives them.
    pub operating_system: String,
    /// Path of the configuration file; empty: none.
    pub config_file: String,
    /// The I/O interface, in Redis's field of that name.
    pub multiplexing_api: &'static str,
    /// The port for HTTP, if there is one.
    pub http_port: Option<u16>,
    /// The port for clients of memcached, if there is one.
    pub memcached_port: Option<u16>,
    /// Shards, each with a core.
    pub shards_count: usize,
    /// Seconds since the start.
    pub uptime_seconds: u64,
    /// Resident memory of the process, in bytes.
    pub resident_bytes: u64,
    /// CPU time the process spent in the kernel, in microseconds.
    pub cpu_system_us: u64,
    /// CPU time the process spent outside the kernel, in microseconds.
    pub cpu_user_us: u64,
}

/// The configuration that CONFIG shows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct NodeConfig {
    /// See `admin/unneeded.rs`.
    pub(crate) unneeded: BTreeMap<String, String>,
    /// The addresses of the listening sockets, separated by spaces.
    pub bind: String,
    /// The port for RESP.
    pub port: u16,
    /// The settings of TLS.
    pub tls: TlsView,
    /// Path of the file with the users; empty: none.
    pub acl_file: String,
    /// Empty if it has none.
    pub zone: String,
    /// The port that answers SENTINEL MASTERS.
    pub sentinel_port: Option<u16>,
    /// The names of the master for clients of Sentinel.
    pub sentinel_names: Vec<String>,
    /// The directory of snapshots; empty: none.
    pub snapshot_directory: String,
    /// The seconds between snapshots; 0: there are no regular ones.
    pub snapshot_every_seconds: u64,
    /// Path of the Unix socket; empty: none.
    pub unix_socket: String,
    /// The configured permissions of the Unix socket; 0: none.
    pub unix_socket_mode: u32,
    /// Commands that take at least this many microseconds are in the slow log; below 0: none are.
    pub slowlog_slower_than_us: i64,
    /// The most commands in the slow log.
    pub slowlog_len_max: u32,
    /// Whether clients need a password.
    pub has_password: bool,
    /// Which databases clients can select.
    pub databases: Databases,
    /// LATENCY includes commands that take at least this many milliseconds; 0: none.
    pub latency_ms: u32,
    /// Commands that wait for a script get `BUSY` once it has run for this many milliseconds; 0: never.
    pub busy_ms: u32,
    /// How long a script may run, in milliseconds; 0: without limit.
    pub script_ms_max: u32,
    /// The level of the log.
    pub log_level: LogLevel,
    /// The memory limit, in bytes.
    pub memory_bytes_max: u64,
    /// Longest value, in bytes.
    pub value_bytes_max: u64,
    /// The most bytes that are kept for a client that does not read its replies.
    pub client_buffer_bytes_max: u64,
    /// The events of keys that are published.
    pub key_events: KeyEventClasses,
    /// The limit of messages that wait for a subscriber.
    pub subscriber_limit: BufferLimit,
    /// The most keys that are tracked for client-side caching; 0: no limit.
    pub tracked_keys_max: u64,
    /// Which items are evicted.
    pub eviction: Eviction,
    /// `auto` or `off`.
    pub compression: &'static str,
    /// The prefixes, with commas between them.
    pub compression_exempt: String,
    /// Whether clients of other machines are refused while the default user has no password.
    pub is_protected: bool,
    /// The most clients at the same time.
    pub clients_max: u32,
    /// Seconds after which an idle client is disconnected; 0: never.
    pub timeout_seconds: u32,
    /// Accesses per second that make a key hot; 0: no key is.
    pub hot_key_rps: u32,
    /// How long another node may reuse the value of a hot key, in milliseconds; 0: not at all.
    pub hot_copy_ms: u16,
}

/// Statistics of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeStats {
    /// The scripts that it knows by their digests.
    pub scripts_count: usize,
    /// The dictionaries of compressed strings.
    pub dictionaries_count: usize,
    /// Commands executed.
    pub commands: crate::stats::commands::Counters,
    /// The times of those that were measured.
    pub durations: Vec<(CommandId, Durations)>,
    /// Error replies by their first word.
    pub errors: Vec<(Box<str>, u64)>,
    /// Clients that wait for replicas, or for the end of a pause.
    pub blocked_clients: u64,
    /// The sum over all shards. Its command counts include commands that no shard executed.
    pub shards: ShardStats,
    /// Clients connected now.
    pub clients: u64,
    /// Connections accepted.
    pub connections_accepted: u64,
    /// Connections refused because of the limit of clients.
    pub connections_refused: u64,
    /// Bytes received.
    pub received_bytes: u64,
    /// Bytes sent.
    pub sent_bytes: u64,
    /// The subscriptions.
    pub channels: ChannelCounts,
    /// The state of client-side caching.
    pub tracking: TrackingCounts,
    /// The state of its snapshots.
    pub persistence: Persistence,
    /// The size of its flash file, and what has happened to that.
    pub flash: Option<(u64, DiskCounts)>,
    /// What has happened in its cluster, if it has one.
    pub cluster: ClusterCounts,
}

/// Counts of events in the cluster, except for those in its shards' replication.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClusterCounts {
    /// Commands forwarded to other nodes.
    pub forwards_sent: u64,
    /// Those that were sent again, because their owner or a connection had changed.
    pub forwards_retried: u64,
    /// Those that got no reply.
    pub forwards_failed: u64,
    /// Copies of other nodes' hot keys that this node has now.
    pub hot_copies: u64,
    /// Reads that were answered from such copies.
    pub hot_copy_reads: u64,
    /// Decisions proposed by this node that removed or replaced a dead member.
    pub elections: u64,
    /// Ranges that lost some or all items in such decisions.
    pub lost_ranges: u64,
    /// Confirmed writes that the next primaries had not acknowledged when this node was deposed.
    pub writes_given_up: u64,
    /// Branches that this node belonged to and that were given up.
    pub divergences: u64,
    /// Decisions proposed by this node that other nodes prevented.
    pub abandoned_decisions: u64,
    /// Hand-overs that took too long and were aborted.
    pub aborted_hand_overs: u64,
}

/// The settings of TLS that CONFIG shows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TlsView {
    /// `tls-port`; 0: there is none.
    pub port: u16,
    /// `tls-cert-file`
    pub certificate: String,
    /// `tls-key-file`
    pub key: String,
    /// `tls-ca-cert-file`
    pub authority: String,
    /// `tls-auth-clients`
    pub auth_clients: &'static str,
    /// `tls-auth-clients-user`
    pub user_field: &'static str,
    /// `tls-cluster`, and `tls-replication`, which is the same here.
    pub nodes: &'static str,
}
