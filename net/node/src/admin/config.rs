//! CONFIG GET and CONFIG SET: the parameters of Redis that mean something here.

use std::collections::BTreeMap;

use fulmar_commands::acl::Password;
use fulmar_protocol::command::number::memory_bytes;
use fulmar_protocol::command::{glob, number};
use fulmar_protocol::{CommandError, ReplySink};
use fulmar_shard::KeyEventClasses;

use super::{NodeHandle, unneeded};
use crate::config::buffer_limit;
use crate::config::buffer_limit::BufferLimit;
use crate::config::change::{ConfigChange, TlsFile};
use crate::config::log_level::LogLevel;
use crate::config::policy_names::{NOT_A_POLICY, eviction_named, maxmemory_policy};
use crate::config::snapshots::SNAPSHOT_FILE;
use crate::locks::lock;
use crate::report::facts::NodeConfig;

/// Why a change can't be made while the server runs. It is identified by its position in the list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum NotChangeable {
    /// It needs a restart.
    Fixed(usize),
    /// The limit of open files does not allow so many clients.
    ClientsMax {
        /// The position of the change.
        position: usize,
        /// The most clients that it allows.
        most: u32,
    },
    /// The files for TLS are invalid, or the memory limit is too low or too high.
    Refused {
        /// The position of one of the changes.
        position: usize,
        /// The reason.
        reason: String,
    },
}

/// A parameter of CONFIG.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Parameter {
    Aclfile,
    Appendonly,
    AvailabilityZone,
    Bind,
    BusyReplyThreshold,
    ClientOutputBufferLimit,
    ClusterEnabled,
    Compression,
    CompressionExempt,
    Databases,
    Dbfilename,
    Dir,
    LatencyMonitorThreshold,
    Loglevel,
    Maxclients,
    Maxmemory,
    MaxmemoryPolicy,
    NotifyKeyspaceEvents,
    Port,
    ProtectedMode,
    ProtoMaxBulkLen,
    ReplicaReadOnly,
    Requirepass,
    Save,
    ScriptTimeLimit,
    SlowlogLogSlowerThan,
    SlowlogMaxLen,
    StopWritesOnBgsaveError,
    TcpKeepalive,
    Timeout,
    TlsAuthClients,
    TlsAuthClientsUser,
    TlsCaCertFile,
    TlsCertFile,
    TlsCluster,
    TlsKeyFile,
    TlsPort,
    TlsReplication,
    TrackingTableMaxKeys,
    Unixsocket,
    Unixsocketperm,
    /// By its index in [`unneeded::PARAMETERS`].
    Unneeded(usize),
}

/// All parameters, sorted by name.
const PARAMETERS: [(&str, Parameter); 43] = [
    ("aclfile", Parameter::Aclfile),
    ("appendonly", Parameter::Appendonly),
    ("availability-zone", Parameter::AvailabilityZone),
    ("bind", Parameter::Bind),
    // Two names of the same parameter.
    ("busy-reply-threshold", Parameter::BusyReplyThreshold),
    (
        "client-output-buffer-limit",
        Parameter::ClientOutputBufferLimit,
    ),
    ("cluster-enabled", Parameter::ClusterEnabled),
    ("compression", Parameter::Compression),
    ("compression-exempt", Parameter::CompressionExempt),
    ("databases", Parameter::Databases),
    ("dbfilename", Parameter::Dbfilename),
    ("dir", Parameter::Dir),
    (
        "latency-monitor-threshold",
        Parameter::LatencyMonitorThreshold,
    ),
    ("loglevel", Parameter::Loglevel),
    ("lua-time-limit", Parameter::BusyReplyThreshold),
    ("maxclients", Parameter::Maxclients),
    ("maxmemory", Parameter::Maxmemory),
    ("maxmemory-policy", Parameter::MaxmemoryPolicy),
    ("notify-keyspace-events", Parameter::NotifyKeyspaceEvents),
    ("port", Parameter::Port),
    ("protected-mode", Parameter::ProtectedMode),
    ("proto-max-bulk-len", Parameter::ProtoMaxBulkLen),
    ("replica-read-only", Parameter::ReplicaReadOnly),
    ("requirepass", Parameter::Requirepass),
    ("save", Parameter::Save),
    ("script-time-limit", Parameter::ScriptTimeLimit),
    ("slave-read-only", Parameter::ReplicaReadOnly),
    ("slowlog-log-slower-than", Parameter::SlowlogLogSlowerThan),
    ("slowlog-max-len", Parameter::SlowlogMaxLen),
    (
        "stop-writes-on-bgsave-error",
        Parameter::StopWritesOnBgsaveError,
    ),
    ("tcp-keepalive", Parameter::TcpKeepalive),
    ("timeout", Parameter::Timeout),
    ("tls-auth-clients", Parameter::TlsAuthClients),
    ("tls-auth-clients-user", Parameter::TlsAuthClientsUser),
    ("tls-ca-cert-file", Parameter::TlsCaCertFile),
    ("tls-cert-file", Parameter::TlsCertFile),
    ("tls-cluster", Parameter::TlsCluster),
    ("tls-key-file", Parameter::TlsKeyFile),
    ("tls-port", Parameter::TlsPort),
    ("tls-replication", Parameter::TlsReplication),
    ("tracking-table-max-keys", Parameter::TrackingTableMaxKeys),
    ("unixsocket", Parameter::Unixsocket),
    ("unixsocketperm", Parameter::Unixsocketperm),
];

/// Stands for the password, of which the server keeps only a hash.
const HIDDEN: &str = "(hidden)";
const IMMUTABLE: &str = "can't set immutable config";
const NOT_A_LOG_LEVEL: &str =
    "argument(s) must be one of the following: debug, verbose, notice, warning";
const TOO_MANY_CLIENTS: &str =
    "The operating system is not able to handle the specified number of clients";
pub(super) const NOT_MEMORY: &str = "argument must be a memory value";
pub(super) const NOT_AN_INTEGER: &str = "argument couldn't be parsed into an integer";
/// Each entry can take some kilobytes.
const SLOWLOG_LEN_MAX: u32 = 10_000;

/// The error for a number that is out of range.
const fn range_error(parameter: Parameter) -> &'static str {
    match parameter {
        Parameter::Maxclients => "argument must be between 1 and 4294967295 inclusive",
        Parameter::SlowlogLogSlowerThan => {
            "argument must be between -1 and 9223372036854775807 inclusive"
        }
        Parameter::SlowlogMaxLen => "argument must be between 0 and 10000 inclusive",
        Parameter::TrackingTableMaxKeys => {
            "argument must be between 0 and 9223372036854775807 inclusive"
        }
        _ => "argument must be between 0 and 2147483647 inclusive",
    }
}

impl Parameter {
    fn all() -> impl Iterator<Item = (&'static str, Self)> {
        let unneeded = unneeded::PARAMETERS.iter().enumerate();
        PARAMETERS
            .into_iter()
            .chain(unneeded.map(|(index, &(name, _))| (name, Self::Unneeded(index))))
    }

    fn find(name: &[u8]) -> Option<Self> {
        Some(
            Self::all()
                .find(|(own, _)| name.eq_ignore_ascii_case(own.as_bytes()))?
                .1,
        )
    }

    fn value(self, config: &NodeConfig) -> String {
        match self {
            Self::ClusterEnabled if config.databases.is_spread => "yes".into(),
            Self::Appendonly | Self::ClusterEnabled | Self::StopWritesOnBgsaveError => "no".into(),
            Self::TcpKeepalive => "300".into(),
            Self::Unneeded(index) => config
                .unneeded
                .get(&unneeded::kept_name(index))
                .map_or(unneeded::PARAMETERS[index].1, String::as_str)
                .into(),
            Self::Aclfile => config.acl_file.clone(),
            Self::AvailabilityZone => config.zone.clone(),
            Self::ReplicaReadOnly => "yes".into(),
            Self::Bind => config.bind.clone(),
            // Ordinary clients have a hard limit only.
            Self::ClientOutputBufferLimit => {
                let normal = config.client_buffer_bytes_max;
                format!("normal {normal} 0 0 pubsub {}", config.subscriber_limit)
            }
            Self::BusyReplyThreshold => config.busy_ms.to_string(),
            Self::ScriptTimeLimit => config.script_ms_max.to_string(),
            Self::Databases => config.databases.count.to_string(),
            Self::Compression => config.compression.into(),
            Self::CompressionExempt => config.compression_exempt.clone(),
            Self::Dbfilename => SNAPSHOT_FILE.into(),
            Self::Dir => config.snapshot_directory.clone(),
            Self::LatencyMonitorThreshold => config.latency_ms.to_string(),
            Self::Loglevel => config.log_level.name().into(),
            Self::Maxclients => config.clients_max.to_string(),
            Self::Maxmemory => config.memory_bytes_max.to_string(),
            Self::MaxmemoryPolicy => maxmemory_policy(config.eviction).into(),
            Self::NotifyKeyspaceEvents => config.key_events.to_string(),
            Self::Port => config.port.to_string(),
            Self::ProtectedMode if config.is_protected => "yes".into(),
            Self::ProtectedMode => "no".into(),
            Self::ProtoMaxBulkLen => config.value_bytes_max.to_string(),
            Self::Requirepass if config.has_password => HIDDEN.into(),
            Self::Save if config.snapshot_every_seconds > 0 => {
                format!("{} 0", config.snapshot_every_seconds)
            }
            Self::Requirepass | Self::Save => String::new(),
            Self::SlowlogLogSlowerThan => config.slowlog_slower_than_us.to_string(),
            Self::SlowlogMaxLen => config.slowlog_len_max.to_string(),
            Self::Timeout => config.timeout_seconds.to_string(),
            Self::TlsAuthClients => config.tls.auth_clients.into(),
            Self::TlsAuthClientsUser => config.tls.user_field.into(),
            Self::TlsCaCertFile => config.tls.authority.clone(),
            Self::TlsCertFile => config.tls.certificate.clone(),
            Self::TlsCluster | Self::TlsReplication => config.tls.nodes.into(),
            Self::TlsKeyFile => config.tls.key.clone(),
            Self::TlsPort => config.tls.port.to_string(),
            Self::TrackingTableMaxKeys => config.tracked_keys_max.to_string(),
            Self::Unixsocket => config.unix_socket.clone(),
            Self::Unixsocketperm => format!("{:o}", config.unix_socket_mode),
        }
    }
}

/// The shortest period in Redis's pairs of seconds and changes; 0 if there is none.
fn save_seconds(text: &[u8]) -> Option<u32> {
    let words = std::str::from_utf8(text).ok()?.split_ascii_whitespace();
    let numbers: Vec<u32> = words.map(|word| word.parse().ok()).collect::<Option<_>>()?;
    let shortest = numbers.iter().step_by(2).min();
    (numbers.len().is_multiple_of(2) && shortest != Some(&0)).then(|| *shortest.unwrap_or(&0))
}

/// Replies with the parameters that match any pattern, each once.
pub(super) fn get(patterns: &[&[u8]], config: &NodeConfig, reply: &mut dyn ReplySink) {
    let mut wanted = BTreeMap::new();
    for &pattern in patterns {
        let small = pattern.to_ascii_lowercase();
        // If a full name is given, the reply has the client's spelling.
        if !pattern.iter().any(|byte| b"[*?".contains(byte)) {
            if let Some(parameter) = Parameter::find(pattern) {
                wanted.entry(small).or_insert((pattern, parameter));
            }
            continue;
        }
        for (name, parameter) in Parameter::all() {
            let name = name.as_bytes();
            if !wanted.contains_key(name) && glob::is_match(&small, name) {
                wanted.insert(name.to_vec(), (name, parameter));
            }
        }
    }
    reply.map(wanted.len());
    for (name, parameter) in wanted.into_values() {
        reply.bulk(name);
        reply.bulk(parameter.value(config).as_bytes());
    }
}

/// Makes all changes or none. Setting a parameter to its present value is always allowed, so that for example
/// `appendonly no` succeeds.
pub(super) fn set(pairs: &[&[u8]], node: &mut NodeHandle<'_, '_>) -> Result<(), CommandError> {
    let config = node.config();
    let mut seen = Vec::new();
    let (mut changes, mut kept) = (Vec::new(), Vec::new());
    for pair in pairs.as_chunks::<2>().0 {
        let (name, value) = (pair[0], pair[1]);
        let parameter = Parameter::find(name).ok_or_else(|| CommandError::config_unknown(name))?;
        if seen.contains(&parameter) {
            return Err(CommandError::config_set(name, "duplicate parameter"));
        }
        seen.push(parameter);
        if let Parameter::Unneeded(index) = parameter {
            let value = unneeded::parse(index, value)
                .map_err(|reason| CommandError::config_set(name, reason))?;
            kept.push((unneeded::kept_name(index), value));
            continue;
        }
        let change = change(parameter, value, &config);
        if let Some(change) = change.map_err(|reason| CommandError::config_set(name, reason))? {
            changes.push((name, change));
        }
    }
    if !changes.is_empty() {
        apply(&changes, node)?;
    }
    lock(&node.dispatcher.process().tuning.unneeded).extend(kept);
    Ok(())
}

fn apply(
    changes: &[(&[u8], ConfigChange)],
    node: &mut NodeHandle<'_, '_>,
) -> Result<(), CommandError> {
    let wanted: Vec<ConfigChange> = changes.iter().map(|(_, change)| change.clone()).collect();
    node.change_config(&wanted).map_err(|refused| {
        let (position, reason) = match refused {
            NotChangeable::Fixed(position) => (position, IMMUTABLE.into()),
            NotChangeable::ClientsMax { position, most } => {
                (position, format!("{TOO_MANY_CLIENTS}, try with {most}"))
            }
            NotChangeable::Refused { position, reason } => (position, reason),
        };
        let name = changes.get(position).map_or(&b""[..], |(name, _)| name);
        CommandError::config_set(name, &reason)
    })
}

impl ConfigChange {
    /// The change of a parameter whose values don't depend on other settings, by its name in CONFIG.
    ///
    /// # Errors
    /// Why the value is invalid, or the parameter is not of this kind.
    pub fn parse(name: &str, value: &str) -> Result<Self, &'static str> {
        let parameter = Parameter::find(name.as_bytes()).ok_or(IMMUTABLE)?;
        match parameter {
            Parameter::ClientOutputBufferLimit => {
                buffer_limit::parse(value.as_bytes(), 0, BufferLimit::SUBSCRIBERS)
                    .map(Self::SubscriberLimit)
            }
            _ => simple_change(parameter, value.as_bytes()),
        }
    }
}

/// The change of a parameter whose values don't depend on other settings.
fn simple_change(parameter: Parameter, value: &[u8]) -> Result<ConfigChange, &'static str> {
    let number = |range: std::ops::RangeInclusive<i64>| match number::parse_i64(value) {
        None => Err(NOT_AN_INTEGER),
        Some(number) if range.contains(&number) => Ok(number),
        Some(_) => Err(range_error(parameter)),
    };
    let count = |range| number(range).map(|number| u32::try_from(number).unwrap_or(u32::MAX));
    match parameter {
        Parameter::Maxclients => count(1..=u32::MAX.into()).map(ConfigChange::ClientsMax),
        Parameter::Timeout => count(0..=i32::MAX.into()).map(ConfigChange::TimeoutSeconds),
        Parameter::SlowlogLogSlowerThan => {
            number(-1..=i64::MAX).map(ConfigChange::SlowlogSlowerThan)
        }
        Parameter::SlowlogMaxLen => {
            count(0..=SLOWLOG_LEN_MAX.into()).map(ConfigChange::SlowlogLenMax)
        }
        Parameter::LatencyMonitorThreshold => {
            count(0..=i32::MAX.into()).map(ConfigChange::LatencyThreshold)
        }
        Parameter::BusyReplyThreshold => {
            count(0..=i32::MAX.into()).map(ConfigChange::BusyThreshold)
        }
        Parameter::ScriptTimeLimit => count(0..=i32::MAX.into()).map(ConfigChange::ScriptTime),
        Parameter::TrackingTableMaxKeys => number(0..=i64::MAX)
            .map(i64::cast_unsigned)
            .map(ConfigChange::TrackedKeysMax),
        Parameter::MaxmemoryPolicy => eviction_named(value)
            .map(ConfigChange::Eviction)
            .ok_or(NOT_A_POLICY),
        Parameter::Loglevel => LogLevel::find(value)
            .map(ConfigChange::LogLevel)
            .ok_or(NOT_A_LOG_LEVEL),
        Parameter::NotifyKeyspaceEvents => KeyEventClasses::parse(value)
            .map(ConfigChange::KeyEvents)
            .ok_or("Invalid event class character. Use 'Ag$lshzxeKEtmdn'."),
        Parameter::ProtectedMode => match value.to_ascii_lowercase().as_slice() {
            b"yes" => Ok(ConfigChange::ProtectedMode(true)),
            b"no" => Ok(ConfigChange::ProtectedMode(false)),
            _ => Err("argument must be 'yes' or 'no'"),
        },
        Parameter::Compression => match value.to_ascii_lowercase().as_slice() {
            b"auto" => Ok(ConfigChange::Compression(true)),
            b"off" => Ok(ConfigChange::Compression(false)),
            _ => Err("argument must be 'auto' or 'off'"),
        },
        Parameter::Requirepass => Ok(ConfigChange::Password(
            (!value.is_empty()).then(|| Password::new(value)),
        )),
        _ => Err(IMMUTABLE),
    }
}

/// The change that sets `parameter` to `value`, `None` if it has that value already, or the reason why it
/// can't be set.
fn change(
    parameter: Parameter,
    value: &[u8],
    config: &NodeConfig,
) -> Result<Option<ConfigChange>, &'static str> {
    match parameter {
        Parameter::Maxmemory => match memory_bytes(value) {
            Some(bytes) if bytes == config.memory_bytes_max => Ok(None),
            Some(bytes) => Ok(Some(ConfigChange::MemoryMax(bytes))),
            None => Err(NOT_MEMORY),
        },
        Parameter::ProtoMaxBulkLen if memory_bytes(value) == Some(config.value_bytes_max) => {
            Ok(None)
        }
        // Tools write back what CONFIG GET has shown.
        Parameter::Requirepass if config.has_password && value == HIDDEN.as_bytes() => Ok(None),
        Parameter::ClientOutputBufferLimit => {
            let normal = config.client_buffer_bytes_max;
            let limit = buffer_limit::parse(value, normal, config.subscriber_limit)?;
            Ok(Some(ConfigChange::SubscriberLimit(limit)))
        }
        Parameter::Save => match save_seconds(value).ok_or("Invalid save parameters")? {
            1.. if config.snapshot_directory.is_empty() => {
                Err("snapshots are off: start the server with --snapshot-dir")
            }
            seconds => Ok(Some(ConfigChange::SnapshotSeconds(seconds))),
        },
        // Without TLS these can't be changed.
        Parameter::TlsCertFile | Parameter::TlsKeyFile | Parameter::TlsCaCertFile
            if !config.tls.certificate.is_empty() =>
        {
            let file = match parameter {
                Parameter::TlsCertFile => TlsFile::Certificate,
                Parameter::TlsKeyFile => TlsFile::Key,
                _ => TlsFile::Authority,
            };
            let path = String::from_utf8_lossy(value).into_owned();
            Ok(Some(ConfigChange::TlsFile(file, path)))
        }
        _ => match simple_change(parameter, value) {
            Err(IMMUTABLE) => {
                let present = parameter.value(config);
                let is_same = match parameter {
                    Parameter::Dir => value == present.as_bytes(),
                    _ => value.eq_ignore_ascii_case(present.as_bytes()),
                };
                is_same.then_some(None).ok_or(IMMUTABLE)
            }
            change => change.map(Some),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::memory_bytes;

    /// The same syntax as in redis-server 7.0.15.
    #[test]
    fn memory_is_read_in_the_units_of_redis() {
        for (text, bytes) in [
            ("7", 7),
            ("5B", 5),
            ("1k", 1_000),
            ("1kb", 1_024),
            ("100mb", 100 << 20),
            ("2M", 2_000_000),
            ("3g", 3_000_000_000),
            ("1Gb", 1 << 30),
        ] {
            assert_eq!(memory_bytes(text.as_bytes()), Some(bytes), "{text}");
        }
        for text in [
            "",
            "mb",
            "-1",
            "+5",
            "1.5gb",
            "1 gb",
            "1tb",
            "10%",
            "17179869184gb",
        ] {
            assert_eq!(memory_bytes(text.as_bytes()), None, "{text}");
        }
    }
}
