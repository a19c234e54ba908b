//! Files: the node's directory, the thread that writes to it, and the files of users and certificates.

pub(crate) mod directory;
pub(crate) mod files;
pub(crate) mod writer;
