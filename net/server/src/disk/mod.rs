//! Files: the node's directory, the thread that writes to it, snapshots, users and certificates.

pub(crate) mod directory;
pub(crate) mod files;
pub(crate) mod snapshots;
pub(crate) mod writer;
