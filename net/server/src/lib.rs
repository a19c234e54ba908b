//! Fulmar's server: the only crate that does I/O.
//!
//! ```text
//! start --> one thread per shard (threads.rs): Core (core.rs)
//!             backend/       the interface to the network
//!             ring/, epoll/  its two implementations: io_uring, and epoll where that is forbidden
//!             connection.rs  a socket's input, output and session
//!             session/       RESP and HTTP: bytes to commands
//!             executor/      commands: may they be executed now, and by which node?
//!             dispatch.rs    and by which core: borrow its shard, or send a message
//!             token.rs       exclusive access to a shard
//!             message.rs     batches between cores
//!             output.rs      replies in order; replies.rs: with long values that are not copied
//!             pushes.rs      messages for clients, between replies; sent by pubsub/ (channels)
//!                            and tracking/ (client-side caching)
//!           one thread for all: populate.rs makes memory resident before it is needed
//! ```
//!
//! `docs/ARCHITECTURE.md` follows a request through these files. Unsafe code is only in `backend`, `ring`,
//! `epoll`, `token`, `replies`, `listener` and `cluster/resend`.

mod access;
mod backend;
mod balance;
mod bind;
mod boot;
mod clients;
mod cluster;
mod config;
mod connection;
mod connections;
mod core;
mod dispatch;
pub mod echo;
mod epoll;
mod executor;
mod expiry_pacer;
mod files;
mod held_shards;
mod host;
mod info_view;
mod io;
mod latency_monitor;
mod listener;
mod locks;
pub mod machine;
pub mod memory_backend;
mod memory_limit;
mod message;
mod metrics;
mod monitors;
mod node;
mod output;
mod pending;
mod pool;
mod populate;
mod process;
mod pubsub;
mod pushes;
mod replies;
mod ring;
mod script;
mod secrets;
mod service;
mod session;
mod snapshot;
mod sockets;
mod start;
mod system;
mod threads;
mod tls;
mod token;
mod tracking;
mod tuner;
mod tuning;
mod unix_socket;

pub use bind::{Bind, BindAddress, BindError};
pub use boot::BootError;
pub use cluster::{ClusterConfig, ClusterStartError, Endpoint, Minority, NoEndpoint};
pub use config::{Config, Dispatch, HOT_COPY_MS_MAX, Io, Log, SHARD_BYTES_MIN, UnixSocket};
pub use files::access_advice;
pub use fulmar_cluster::replication::Unsaved;
pub use fulmar_cluster::topology::ZONE_BYTES_MAX;
pub use fulmar_cluster::{FormatLevel, Zone};
pub use fulmar_engine::{ARENA_BYTES_MAX, DATABASES_COUNT_MAX, Eviction};
pub use fulmar_protocol::Password;
pub use fulmar_shard::session::{ConfigChange, LogLevel, eviction_named};
pub use start::{Server, Shutdown, StartError, Summary, base_bytes_max};
pub use system::System;
pub use tls::{AuthClients, ServerCheck, TlsClient, TlsConfig, TlsError, TlsNodes, UserField};
pub use tuner::Tuner;
pub use unix_socket::UnixSocketError;
