//! One process of Fulmar without I/O. It has no clock, socket, file, thread or entropy of its own, but gets them from
//! a [`host`]: the operating system in `fulmar-server`, a seed in `fulmar-sim`.
//!
//! A module imports only from the rows below its own. `tests/layers.rs` reads this picture.
//!
//! ```text
//! tests             | commands on a whole node, over a host in memory
//! boot  tuner       | putting a node together; changing its settings from outside
//! node              | the node as its host sees it
//! core              | the turn: completions, connections with work, the timer
//! connection        | one socket: its input, its limits, its end
//! session           | RESP, memcached, HTTP and other nodes: bytes to commands
//! request           | admit, place, execute; jobs
//! admin  control    | commands without keys; membership and topology
//! dispatch          | one core's access to shards, scripts and other nodes; its wait table
//! report            | INFO, metrics, overviews
//! process  forward  | what the cores share; commands for other nodes
//! push  cuts        | pub/sub, tracking, MONITOR; replication of all shards at one moment
//! hot               | copies of hot keys
//! client            | a client's state, its entry in CLIENT LIST, its mailbox
//! cluster           | the topology as all threads see it
//! script  snapshots | known scripts and their interpreters; the state of saving and loading
//! link  shards      | connections between nodes; tokens, and batches between cores
//! flash             | the flash file, and each core's reads and writes
//! stats             | counters and the slow log
//! users  shares     | users and the rules of shares, and where they are saved
//! config            | settings
//! tls               | certificates and encrypted streams
//! host              | the interface to the outside
//! wire  locks       | commands and replies as bytes
//! ```
//!
//! Unsafe code is only in `shards/token.rs` and `wire/`.

mod admin;
mod boot;
mod client;
mod cluster;
mod config;
mod connection;
mod control;
mod core;
mod cuts;
mod dispatch;
mod flash;
mod forward;
pub mod host;
mod hot;
mod link;
mod locks;
mod node;
mod process;
mod push;
mod report;
mod request;
mod script;
mod session;
mod shards;
mod shares;
mod snapshots;
mod stats;

/// What a [`Node`] shows of its state.
pub mod status {
    pub use crate::cluster::map::endpoint::{Endpoint, MapPorts, MemberPorts, MemberView};
    pub use crate::cluster::map::view::{ClusterStatus, ClusterView};
    pub use crate::flash::DiskCounts;
    pub use crate::push::pubsub::ChannelCounts;
    pub use crate::push::tracking::TrackingCounts;
    pub use crate::report::facts::{ClusterCounts, NodeStats};
    pub use crate::snapshots::stats::Persistence;
    pub use crate::stats::commands::{CommandCounts, Counters, Durations};
}
#[cfg(test)]
mod tests;
mod tls;
mod tuner;
mod users;
mod wire;

pub use self::admin::tuning::reserve_clients;
pub use self::boot::member::MemberParts;
pub use self::boot::{Boot, BootError, Ports};
pub use self::client::service::Port;
pub use self::cluster::map::status::WAITING_FOR_MEMORY;
pub use self::config::bind::{Bind, BindAddress, BindError};
pub use self::config::buffer_limit::BufferLimit;
pub use self::config::change::{ConfigChange, TlsFile};
pub use self::config::cluster::{ClusterConfig, Minority};
pub use self::config::endpoint::{Endpoint, NoEndpoint};
pub use self::config::flash::{FLASH_FILE, FlashConfig};
pub use self::config::log_level::LogLevel;
pub use self::config::policy_names::eviction_named;
pub use self::config::share_rule::ShareRule;
pub use self::config::snapshots::SnapshotConfig;
pub use self::config::{
    Config, Dispatch, HOT_COPY_MS_MAX, Io, Log, MemcachedConfig, SHARD_BYTES_MIN, UnixSocket,
};
pub use self::control::state::State;
pub use self::core::{Core, Listener, Pause};
pub use self::link::links::SILENT_MS_MAX;
pub use self::node::{Node, TakenShard};
pub use self::tls::{
    AuthClients, ServerCheck, TlsClient, TlsConfig, TlsError, TlsNodes, UserField,
};
pub use self::tuner::Tuner;
pub use self::wire::replies::{Replies, RespSink};
