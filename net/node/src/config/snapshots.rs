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
    /// The operator has not set that. Then it grows with the time that saving takes, and does not hold for protected keys.
    pub has_default_age: bool,
    /// A single server answers for evictable keys before they are all loaded.
    pub serves_while_loading: bool,
    /// The host starts the node again if it [wants fewer shards](crate::Node::wanted_shards).
    pub may_restart: bool,
}

impl SnapshotConfig {
    /// By default a snapshot is loaded after a crash if the next one was due at most this long ago.
    pub const GRACE: Duration = Duration::from_secs(300);

    /// The age limit of a snapshot that took so long to save. A crash may come just before the end of the next, which may be slower.
    pub(crate) fn age_max_for(&self, saving_ms: u64) -> Duration {
        let next_ms = if self.has_default_age {
            saving_ms.saturating_mul(2)
        } else {
            0
        };
        self.age_max.saturating_add(Duration::from_millis(next_ms))
    }

    /// The snapshot.
    pub fn file(&self) -> PathBuf {
        self.directory.join(SNAPSHOT_FILE)
    }

    /// Has the id of the snapshot that was there when the node last began to serve.
    pub(crate) fn used_file(&self) -> PathBuf {
        self.directory.join("cache.snapshot.used")
    }

    /// Has the id of a snapshot, and the last time at which nothing had changed since.
    pub(crate) fn current_file(&self) -> PathBuf {
        self.directory.join("cache.snapshot.current")
    }

    /// It has the id of the last snapshot that had keys which the cluster lacked.
    pub(crate) fn kept_file(&self) -> PathBuf {
        self.directory.join("cache.snapshot.keep")
    }
}

#[cfg(test)]
mod tests {
    use super::SnapshotConfig;

    #[test]
    fn only_the_default_age_allows_for_the_time_of_saving() {
        let seconds = [true, false].map(|has_default_age| {
            let config = SnapshotConfig {
                may_restart: false,
                directory: "any".into(),
                every: None,
                age_max: SnapshotConfig::GRACE,
                has_default_age,
                serves_while_loading: false,
            };
            config.age_max_for(400_000).as_secs()
        });
        assert_eq!(seconds, [1_100, 300]);
    }
}
