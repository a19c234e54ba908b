//! The changes that CONFIG SET can make.

use fulmar_commands::acl::Password;
use fulmar_engine::Eviction;
use fulmar_shard::KeyEventClasses;

use super::buffer_limit::BufferLimit;
use super::log_level::LogLevel;

/// A valid change by CONFIG SET.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConfigChange {
    /// `maxclients`, at least 1.
    ClientsMax(u32),
    /// `timeout`, in seconds; 0: never.
    TimeoutSeconds(u32),
    /// `slowlog-log-slower-than`, in microseconds; below 0: nothing is logged.
    SlowlogSlowerThan(i64),
    /// `slowlog-max-len`.
    SlowlogLenMax(u32),
    /// `latency-monitor-threshold`, in milliseconds; 0: there are no events.
    LatencyThreshold(u32),
    /// `busy-reply-threshold`, in milliseconds; 0: never.
    BusyThreshold(u32),
    /// `script-time-limit`, in milliseconds; 0: none.
    ScriptTime(u32),
    /// `maxmemory`, in bytes.
    MemoryMax(u64),
    /// `maxmemory-policy`.
    Eviction(Eviction),
    /// `compression`: whether it is `auto`.
    Compression(bool),
    /// `loglevel`.
    LogLevel(LogLevel),
    /// `notify-keyspace-events`.
    KeyEvents(KeyEventClasses),
    /// `tracking-table-max-keys`; 0: no limit.
    TrackedKeysMax(u64),
    /// `client-output-buffer-limit` for subscribers.
    SubscriberLimit(BufferLimit),
    /// `protected-mode`.
    ProtectedMode(bool),
    /// `requirepass`; `None`: no password.
    Password(Option<Password>),
    /// `save`: the seconds between snapshots; 0: there are no regular ones.
    SnapshotSeconds(u32),
    /// The path of one of the files for TLS.
    TlsFile(TlsFile, String),
}

/// The files for TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TlsFile {
    /// `tls-cert-file`
    Certificate,
    /// `tls-key-file`
    Key,
    /// `tls-ca-cert-file`
    Authority,
}
