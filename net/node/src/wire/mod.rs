//! Commands and replies as bytes, on their way between a socket and a shard.

pub(crate) mod form;
pub(crate) mod output;
pub(crate) mod pending;
pub(crate) mod pool;
pub(crate) mod replies;
pub(crate) mod reply_room;
pub(crate) mod segment;
mod sinks;
pub(crate) mod translate;
mod windows;
