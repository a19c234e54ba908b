//! The files of snapshots.

use std::io;
use std::path::{Path, PathBuf};

use fulmar_shard::snapshot::ReadAt;

/// The names for a snapshot that was not loaded, once there is a new one: `.refused`, `.refused.2` and so on.
pub fn kept_names(path: &Path) -> impl Iterator<Item = PathBuf> {
    (1..=u16::MAX).map(|number| match number {
        1 => path.with_extension("snapshot.refused"),
        _ => path.with_extension(format!("snapshot.refused.{number}")),
    })
}

/// Opens the files of snapshots.
pub trait SnapshotFiles {
    /// Begins a file that is to replace the one at `path`. Unless that one has the id `replaces`, it is kept under
    /// the first free one of its [`kept_names`].
    ///
    /// # Errors
    /// The writing can't be started.
    fn create_snapshot(
        &self,
        path: &Path,
        replaces: Option<u64>,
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

    /// The file that this one was to replace is kept after all. It has no effect once this one is closed.
    fn keep_previous(&self);

    /// With `is_whole`, puts the file in its place once it is durable. Otherwise deletes it.
    fn close(&self, is_whole: bool);

    /// The result, once it is closed or has failed. It is returned only once.
    fn take_outcome(&self) -> Option<io::Result<()>>;
}
