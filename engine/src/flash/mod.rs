//! Strings on a disk: their formats and buffers. The caller does the I/O, and `cache::flash` converts items.
//!
//! ```text
//! victim --> record --> Segment --write--> Log: a ring in one file
//!    |                                      |
//!    +--> stub, with its Location           +--read--> Fetch --> the stub's value, for one command
//! ```

mod aligned;
mod dictionaries;
mod fetch;
mod header;
mod log;
mod queue;
mod record;
mod stub;
mod tier;
mod writer;

pub use aligned::{Aligned, BLOCK_BYTES};
pub use fetch::{Availability, Fetch};
pub use header::{Header, HeaderError};
pub use log::Log;
pub use queue::Queue;
pub use record::Location;
pub(crate) use stub::Stub;
pub use tier::FlashStats;
pub(crate) use tier::Tier;
pub use writer::{Segment, segments_bytes_max};
