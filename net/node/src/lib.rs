//! One process of Fulmar without I/O. It has no clock, socket, file, thread or entropy of its own, but gets them from
//! a [`host`]: the operating system in `fulmar-server`, a seed in `fulmar-sim`.
//!
//! ```text
//! the way of a request
//!   core/        the turn: completions, connections with work, timers
//!   connection/  bytes in order: buffers, replies, TLS
//!   session/     RESP, HTTP and other nodes: bytes to commands, and the state of one client
//!   request/     may it be executed now, and by which node?
//!   shards/      by which core: tokens, and batches between cores
//!   forward/     on another node: forwards, gathering, hot copies
//!   link/        connections between nodes
//! beside it
//!   admin/       INFO, CONFIG, CLUSTER, ACL, CLIENT and other commands without keys
//!   control/     membership and topology, on a thread of its own
//!   push/        pub/sub, tracking, MONITOR
//!   script/  snapshots/  users/  stats/
//! around it
//!   host/        the interface to the outside
//!   boot/  config/
//!   process/     what the cores share
//! ```
//!
//! Unsafe code is only in `shards/token.rs` and `connection/replies.rs`.

pub mod admin;
mod boot;
mod config;
mod connection;
mod control;
mod core;
mod forward;
pub mod host;
mod link;
mod node;
mod process;
mod push;
mod request;
mod script;
mod session;
mod shards;
mod snapshots;
mod stats;
mod users;

pub use self::admin::tuner::{Tuner, reserve_clients};
pub use self::boot::member::MemberParts;
pub use self::boot::{Boot, BootError, Ports};
pub use self::config::bind::{Bind, BindAddress, BindError};
pub use self::config::cluster::{ClusterConfig, Minority};
pub use self::config::snapshots::SnapshotConfig;
pub use self::config::{
    Config, Dispatch, HOT_COPY_MS_MAX, Io, Log, MemcachedConfig, SHARD_BYTES_MIN, UnixSocket,
};
pub use self::connection::replies::{Replies, RespSink};
pub use self::connection::service::Port;
pub use self::connection::tls::{
    AuthClients, ServerCheck, TlsClient, TlsConfig, TlsError, TlsNodes, UserField,
};
pub use self::control::names::{Endpoint, NoEndpoint};
pub use self::control::state::State;
pub use self::core::{Core, Listener, Pause};
pub use self::link::links::SILENT_MS_MAX;
pub use self::node::{Node, TakenShard};
