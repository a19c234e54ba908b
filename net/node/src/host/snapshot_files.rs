//! The files of snapshots.

use std::io;
use std::path::Path;

use fulmar_shard::snapshot::ReadAt;

/// Opens the files of snapshots.
pub trait SnapshotFiles {
    /// Begins a file that is to replace the one at `path`. That one is renamed to `keep_as` then, if this is given.
    ///
    /// # Errors
    /// The writing can't be started.
    fn create_snapshot(
        &self,
        path: &Path,
        keep_as: Option<&Path>,
    ) -> io::Result<Box<dyn NewSnapshot>>;

    /// Opens one for reading.
    ///
    /// # Errors
    /// There is none, or it can't be read.
    fn open_snapshot(&self, path: &Path) -> io::Result<Box<dyn ReadAt>>;
}

/// A file that is written in the background. No call blocks.
pub trait NewSnapshot: Send + Sync {
    /// Appends bytes.
    fn append(&self, bytes: Vec<u8>);

    /// How much of what was appended is still in memory.
    fn backlog_bytes(&self) -> usize;

    /// With `is_whole`, puts the file in its place once it is durable. Otherwise deletes it.
    fn close(&self, is_whole: bool);

    /// The result, once it is closed or has failed. It is returned only once.
    fn take_outcome(&self) -> Option<io::Result<()>>;
}
