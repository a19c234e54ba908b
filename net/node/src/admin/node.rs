//! What commands of the connection need to know about the process.

use std::sync::Arc;

use crate::stats::commands::Durations;
use fulmar_commands::acl::Users;
use fulmar_commands::server::{FunctionCommand, PubSubCommand, ScriptCommand};
use fulmar_commands::table::CommandId;
use fulmar_engine::{Eviction, Time};
use fulmar_protocol::{CommandError, ReplySink};
use fulmar_shard::{Databases, KeyEventClasses, Now, ShardStats};

use super::{
    BufferLimit, ClientState, ClusterView, ConfigChange, Failover, LogLevel, NotChangeable,
    Operation, Persistence, Progress, Subscriptions, TlsView,
};
use crate::stats::slow_log::SlowLog;
use crate::users::acl_log::AclLog;

/// The process that serves a connection.
///
/// Its methods are called only for commands like HELLO, INFO, CONFIG, CLUSTER and CLIENT LIST, not for each
/// request. Their results may be slightly outdated.
pub trait Node {
    /// Stops the process as SIGTERM does, or without handing over its ranges.
    fn shut_down(&mut self, _is_now: bool, _saves: bool) {}

    /// The state of its snapshots.
    fn persistence(&self) -> Persistence {
        Persistence::default()
    }

    /// Begins a snapshot.
    ///
    /// # Errors
    /// It has none.
    fn request_snapshot(&mut self) -> Result<(), CommandError> {
        Err(CommandError::Other("snapshots are a server's alone"))
    }

    /// Pauses its writes for a while, and returns how many have not reached a replica.
    ///
    /// # Errors
    /// It has no cluster or no snapshots.
    fn freeze(&mut self) -> Result<u64, CommandError> {
        Err(CommandError::ClusterDisabled)
    }

    /// Properties of the process.
    fn facts(&self) -> NodeFacts;

    /// The index of the core that serves the connection, and the number of cores.
    fn core(&self) -> [u16; 2] {
        [0, 1]
    }

    /// The configuration.
    fn config(&self) -> NodeConfig;

    /// Statistics, summed over shards and cores.
    fn stats(&mut self) -> NodeStats;

    /// The users and their rights.
    fn users(&self) -> Arc<Users> {
        Arc::default()
    }

    /// Changes the users on all cores, if `change` succeeds.
    ///
    /// # Errors
    /// Those of `change`.
    fn change_users(
        &mut self,
        change: &mut dyn FnMut(&mut Users) -> Result<(), CommandError>,
    ) -> Result<(), CommandError> {
        change(&mut Users::default())
    }

    /// Replaces the users by those of the configured file.
    ///
    /// # Errors
    /// The reply. Nothing has changed then.
    fn load_users(&mut self) -> Result<(), CommandError> {
        Err(CommandError::AclNoFile)
    }

    /// Writes the users to the configured file.
    ///
    /// # Errors
    /// The reply.
    fn save_users(&mut self) -> Result<(), CommandError> {
        Err(CommandError::AclNoFile)
    }

    /// Calls `act` with the log of refused commands.
    fn with_acl_log(&mut self, act: &mut dyn FnMut(&mut AclLog)) {
        act(&mut AclLog::default());
    }

    /// An unpredictable random number.
    fn random(&mut self) -> u64;

    /// Calls `visit` with every connected client, including the one that asks.
    fn visit_clients(&mut self, visit: &mut dyn FnMut(&ClientState));

    /// Answers SCRIPT and its subcommands.
    fn answer_script(&mut self, command: &ScriptCommand<'_>, reply: &mut dyn ReplySink) {
        let _ = command;
        reply.error(&CommandError::script(
            "ERR scripts are run by a server alone",
        ));
    }

    /// Answers FUNCTION and its subcommands.
    ///
    /// # Errors
    /// The reply.
    fn answer_function(
        &mut self,
        command: &FunctionCommand<'_>,
        client: &ClientState,
        reply: &mut dyn ReplySink,
    ) -> Result<(), CommandError> {
        let _ = (command, client, reply);
        Err(CommandError::Other("functions are run by a server alone"))
    }

    /// Answers commands on channels, and updates the number of subscriptions in `client`.
    ///
    /// # Errors
    /// The reply, or the last one if others were written already.
    fn answer_pubsub(
        &mut self,
        command: &PubSubCommand<'_>,
        client: &mut ClientState,
        reply: &mut dyn ReplySink,
    ) -> Result<(), CommandError> {
        let _ = (command, client, reply);
        Err(CommandError::script("ERR channels are a server's alone"))
    }

    /// Ends all subscriptions of a client.
    fn end_subscriptions(&mut self, client: &mut ClientState) {
        client.subscriptions = Subscriptions::default();
    }

    /// Starts or stops to send a client the commands of others, as its `is_monitor` says.
    fn set_monitor(&mut self, client: &ClientState) {
        let _ = client;
    }

    /// Whether there is a client with this id.
    fn is_connected(&mut self, id: u64) -> bool {
        let _ = id;
        false
    }

    /// Applies the changed `tracking` of a client.
    fn track(&mut self, client: &ClientState) {
        let _ = client;
    }

    /// Closes the connections of the clients for which `is_meant` is true; returns their number.
    fn kill_clients(&mut self, is_meant: &dyn Fn(&ClientState) -> bool) -> usize {
        let _ = is_meant;
        0
    }

    /// Ends the blocking command of the client with this id; false if it has none.
    fn unblock_client(&mut self, id: u64, with_error: bool) -> bool {
        let _ = (id, with_error);
        false
    }

    /// Pauses the commands of clients until this time, or only their writes if the flag is set; `None`: ends
    /// the pause.
    fn pause_clients(&mut self, until: Option<(Time, bool)>) {
        let _ = until;
    }

    /// Makes all changes or none.
    ///
    /// # Errors
    /// The first change that can't be made while the server runs. Nothing has changed then.
    fn change_config(&mut self, changes: &[ConfigChange]) -> Result<(), NotChangeable>;

    /// Sets all counts of events to zero.
    fn reset_stats(&mut self);

    /// Calls `act` with the slow log.
    fn with_slow_log(&mut self, act: &mut dyn FnMut(&mut SlowLog)) {
        act(&mut SlowLog::default());
    }

    /// A histogram of the time that a command's calls took.
    fn durations(&self, id: CommandId) -> Durations {
        let _ = id;
        Durations::default()
    }

    /// The latest view of the cluster; `None` without a cluster.
    fn cluster(&self) -> Option<Arc<ClusterView>> {
        None
    }

    /// The reply to cluster commands if [`cluster`](Self::cluster) returns `None`.
    fn without_cluster(&self) -> CommandError {
        CommandError::ClusterDisabled
    }

    /// Calls `visit` with the live keys of a slot on this node until it returns `false`; see
    /// [`visit_slot`](super::visit_slot). Only called in a cluster.
    ///
    /// # Errors
    /// [`CommandError::TryAgain`] if the slot's shard is in use; `visit` was not called then.
    fn visit_slot(
        &mut self,
        slot: u16,
        now: Now,
        visit: &mut dyn FnMut(&[u8]) -> bool,
    ) -> Result<(), CommandError> {
        let _ = (slot, now, visit);
        Err(CommandError::TryAgain)
    }

    /// Starts an operation. Only called in a cluster.
    ///
    /// # Errors
    /// The reply instead of OK.
    fn operate(&mut self, operation: Operation) -> Result<(), CommandError> {
        let _ = operation;
        Err(CommandError::ClusterDisabled)
    }

    /// What CLUSTER STATUS shows beside the view. Only called in a cluster.
    fn progress(&mut self, now: Now) -> Progress {
        let _ = now;
        Progress::default()
    }

    /// Starts to make this node the primary of all ranges of which it has replicas.
    ///
    /// # Errors
    /// The reply instead of OK.
    fn fail_over(&mut self, how: Failover) -> Result<(), CommandError> {
        let _ = how;
        Err(CommandError::FailoverNotReplica)
    }
}

/// Properties of the process, most of which never change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeFacts {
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
pub struct NodeConfig {
    /// The addresses of the listening sockets, separated by spaces.
    pub bind: String,
    /// The port for RESP.
    pub port: u16,
    /// The settings of TLS.
    pub tls: TlsView,
    /// Path of the file with the users; empty: none.
    pub acl_file: String,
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
    /// Whether it is a node of a cluster, or will join one.
    pub is_clustered: bool,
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
    /// Commands executed.
    pub commands: super::Counters,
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
    /// What has happened in its cluster, if it has one.
    pub cluster: ClusterCounts,
}

/// The size of the tables for client-side caching.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TrackingCounts {
    /// Clients with tracking enabled.
    pub clients: usize,
    /// Keys that any of them have read.
    pub keys: usize,
    /// Pairs of such a key and a client that has read it.
    pub items: usize,
    /// Prefixes of clients that use BCAST.
    pub prefixes: usize,
}

/// The number of different things that clients have subscribed to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ChannelCounts {
    /// Channels.
    pub channels: usize,
    /// Patterns of channels.
    pub patterns: usize,
    /// Channels that belong to a slot.
    pub shard_channels: usize,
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
