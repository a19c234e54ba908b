//! Snapshots: a shard's items as a stream of records, and the file that holds the streams of all shards. Pure.
//!
//! ```text
//! save    engine's sweep --> records --> blocks --+
//!                                                 +--> file: header | blocks of all shards | summary
//! load    engine <-- records <-- blocks <---------+
//! ```
//! docs/internals/snapshots.md has the format.

mod backwards;
mod file;
mod fit;
mod load;
mod outline;
mod record;
mod save;
mod stamps;
mod summary;
mod uses;

pub use self::backwards::{Backwards, NOTED_KEY_BYTES, key_id};
pub use self::file::{Blocks, Contents, Damage, Format, ReadAt, encode_header, read_id};
pub(crate) use self::fit::Fit;
pub use self::fit::Pass;
pub(crate) use self::load::Staged;
pub use self::load::{Loaded, Placed};
pub(crate) use self::save::Saver;
pub use self::save::TooManyWrites;
pub use self::summary::{Occasion, Stream, Summary};
pub(crate) use record::{number, put_number};
