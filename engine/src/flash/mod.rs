//! Strings on a disk: their formats and buffers. The caller does the I/O, and `cache::flash` converts items.
//!
//! ```text
//! victim --> record --> Segment --write--> Log: one file, in regions <-- Planner: which to empty, and how
//!    |                     ^                |
//!    |                     +-- Compaction --+
//!    +--> stub, with its Location           +--read--> Fetch --> the stub's value, for one command
//! ```

mod aligned;
mod compaction;
mod dictionaries;
mod fetch;
mod grid;
mod header;
mod log;
mod planner;
mod queue;
mod record;
mod regions;
mod space;
mod stats;
mod stub;
mod tier;
mod twins;
mod writer;

pub use aligned::{Aligned, BLOCK_BYTES};
pub(crate) use compaction::{Compaction, Found};
pub use fetch::{Availability, Fetch};
pub use header::{Header, HeaderError, SnapshotFigures};
pub use log::{Log, LogConfig};
pub(crate) use planner::{Quota, Victims};
pub use queue::Queue;
pub use record::Location;
pub use regions::Pin;
pub use stats::FlashStats;
pub(crate) use stub::Stub;
pub(crate) use tier::Tier;
pub use tier::side_bytes_max;
pub use writer::{Segment, Unwritten};
