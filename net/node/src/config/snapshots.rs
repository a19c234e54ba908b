//! The snapshots' part of the configuration.

use std::path::PathBuf;
use std::time::Duration;

/// The name of the snapshot in its directory.
pub(crate) const SNAPSHOT_FILE: &str = "cache.snapshot";

/// Where and when snapshots are written, and which are loaded.
#[derive(Clone, Debug)]
pub struct SnapshotConfig {
    /// Their directory.
    pub directory: PathBuf,
    /// The time from the end of one to the start of the next; `None`: only on request and at a stop.
    pub every: Option<Duration>,
    /// A snapshot that writes may have followed is loaded only if it is younger than this.
    pub age_max: Duration,
    /// Of an older one, the keys that the eviction policy protects are loaded all the same.
    pub loads_protected_keys: bool,
}

impl SnapshotConfig {
    /// The snapshot.
    pub fn file(&self) -> PathBuf {
        self.directory.join(SNAPSHOT_FILE)
    }

    /// Has the id of the snapshot that was there when the node last began to serve.
    pub(crate) fn used_file(&self) -> PathBuf {
        self.directory.join("cache.snapshot.used")
    }
}
