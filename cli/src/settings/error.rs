//! What can be wrong with the settings.

use std::io;
use std::path::PathBuf;

use fulmar_server::{DATABASES_COUNT_MAX, HOT_COPY_MS_MAX};

use super::cluster::ClusterSettingsError;
use super::{password, tls};
use crate::size::Size;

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
    #[error("{path} is a configuration of {program}. The equivalent Fulmar settings are:\n\n{lines}\n`fulmar convert {path} > fulmar.toml` writes that for --config", path = path.display())]
    Unconverted {
        path: PathBuf,
        program: &'static str,
        lines: String,
    },
    #[error("{} is not a configuration of Redis, Sentinel or memcached", .0.display())]
    NotConvertible(PathBuf),
    #[error("--cpus {0}: expected numbers and ranges, such as 0,2-5")]
    CpuList(String),
    #[error("--shares: {0}")]
    Shares(String),
    #[error("--cpus: CPU {cpu} is not among those this process may use: {allowed:?}")]
    CpuForbidden { cpu: usize, allowed: Vec<usize> },
    #[error("--unix-socket-perm needs --unix-socket or --memcached-unix-socket")]
    NoUnixSocket,
    #[error(
        "--no-tcp needs a Unix socket (--unix-socket or --memcached-unix-socket), and can't be combined with a TCP port or --cluster"
    )]
    NoTcp,
    #[error("--open-sentinel needs a --sentinel-port other than --port and --tls-port")]
    OpenSentinel,
    #[error("--snapshot-every and --snapshot-max-age need --snapshot-dir")]
    NoSnapshotDirectory,
    #[error(
        "--serve-while-loading is for a single server with --snapshot-dir; in a cluster the other nodes serve meanwhile"
    )]
    NothingToServeWhileLoading,
    #[error("--flash-size and --flash-write-limit need --flash-dir")]
    NoFlashDirectory,
    #[error("--flash-dir needs a --flash-size of at least {0}")]
    FlashSize(Size),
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
