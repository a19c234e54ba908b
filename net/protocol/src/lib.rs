//! Sans-io codecs: bytes to commands, replies to bytes. No socket, no clock, no unsafe.
//!
//! ```text
//! bytes --resp::Decoder--> Argv
//! bytes --http::Decoder--> Request
//! bytes --memcached::Decoder--> ItemCommand
//! bytes <--resp::Encoder / http::...-- ReplySink <-- whoever executes the command
//! bytes <--node::Decoder, node::Encoder--> frames between nodes
//! ```
#![forbid(unsafe_code)]

pub mod command;
pub mod http;
pub mod memcached;
pub mod node;
pub mod reply;
pub mod resp;

pub use command::CommandError;
pub use reply::ReplySink;

/// The version of Redis with which clients find Fulmar compatible, in HELLO, INFO and scripts.
pub const REDIS_VERSION: &str = "7.4.0";

/// The next capacity of a buffer for input. A long one counts towards the memory limit, and grows without a copy.
fn grown_capacity(capacity: usize) -> usize {
    capacity + capacity.min((capacity / 8).max(2 << 20))
}
