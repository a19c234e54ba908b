//! The operating system for a node: the only crate of the server that does I/O. All logic is in `fulmar-node`.
//!
//! ```text
//! start/     opens the ports and the directory, and runs one thread per core
//! io/        sockets, and the two back ends: io_uring, and epoll where that is forbidden
//! disk/      the node's directory, and the files of users and certificates
//! machine/   control groups, CPUs, NUMA, clocks, prefaulting
//! system.rs  all of these as a node's host
//! ```
//!
//! Unsafe code is only in `io` and `machine`.

mod disk;
pub mod io;
pub mod machine;
mod start;
mod system;

pub use disk::files::access_advice;
pub use disk::snapshots::OpenedSnapshot;
pub use fulmar_cluster::replication::Unsaved;
pub use fulmar_cluster::topology::ZONE_BYTES_MAX;
pub use fulmar_cluster::{FormatLevel, Zone};
pub use fulmar_commands::acl::Password;
pub use fulmar_engine::{ARENA_BYTES_MAX, DATABASES_COUNT_MAX, Eviction, flash};
pub use fulmar_node::{
    AuthClients, Bind, BindAddress, BindError, BootError, ClusterConfig, Config, Dispatch,
    Endpoint, HOT_COPY_MS_MAX, Io, Log, MemcachedConfig, Minority, NoEndpoint, SHARD_BYTES_MIN,
    ServerCheck, SnapshotConfig, TlsClient, TlsConfig, TlsError, TlsNodes, Tuner, UnixSocket,
    UserField, WAITING_FOR_MEMORY,
};
pub use fulmar_node::{ConfigChange, FLASH_FILE, FlashConfig, LogLevel, ShareRule, eviction_named};
pub use fulmar_protocol::command::number::memory_bytes;
pub use io::unix_socket::UnixSocketError;
pub use start::prepare::ClusterStartError;
pub use start::{Losses, Server, Shutdown, StartError, Summary, base_bytes_max};
pub use system::System;

// Cargo unifies features, so any crate of a build could turn them on for all.
const _: () = assert!(
    !fulmar_cluster::Bug::ARE_COMPILED_IN,
    "a server must not have planted bugs"
);
