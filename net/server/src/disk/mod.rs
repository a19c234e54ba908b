//! Files: the node's directory, the thread that writes to it, snapshots, flash, users and certificates.

pub(crate) mod directory;
pub(crate) mod files;
mod flash;
mod read_ahead;
pub(crate) mod snapshots;
pub(crate) mod writer;
