//! The settings of snapshots.

use std::time::Duration;

use fulmar_server::SnapshotConfig;

use super::{Settings, SettingsError};

impl Settings {
    /// An empty directory name turns them off.
    pub(super) fn snapshot_config(&self) -> Result<Option<SnapshotConfig>, SettingsError> {
        if self.serve_while_loading == Some(true)
            && (self.is_cluster() || self.snapshot_dir.is_none())
        {
            return Err(SettingsError::NothingToServeWhileLoading);
        }
        let Some(directory) = &self.snapshot_dir else {
            return match self.snapshot_every.or(self.snapshot_max_age) {
                Some(_) => Err(SettingsError::NoSnapshotDirectory),
                None => Ok(None),
            };
        };
        let (every, seconds) = (self.snapshot_every.unwrap_or(0), |count: u32| {
            Duration::from_secs(count.into())
        });
        Ok((!directory.as_os_str().is_empty()).then(|| SnapshotConfig {
            may_restart: false,
            // Backup scripts ask for it by CONFIG GET, from another working directory.
            directory: std::path::absolute(directory).unwrap_or_else(|_| directory.clone()),
            every: (every > 0).then(|| seconds(every)),
            serves_while_loading: self.serve_while_loading == Some(true),
            has_default_age: self.snapshot_max_age.is_none(),
            age_max: self
                .snapshot_max_age
                .map_or_else(|| seconds(every) + SnapshotConfig::GRACE, seconds),
        }))
    }
}
