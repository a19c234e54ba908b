//! Decides at the start whether the snapshot that is there is loaded.

use std::io;

use fulmar_cluster::{NodeId, RangeSet};
use fulmar_shard::Shard;
use fulmar_shard::snapshot::{Contents, Damage, Occasion, Summary, read_id};

use crate::config::Config;
use crate::config::snapshots::SnapshotConfig;
use crate::host::Host;

/// The snapshot that a node starts with.
pub(crate) struct Found {
    /// `None`: it starts empty.
    pub(super) contents: Option<Contents>,
    /// There is a file that is not loaded.
    pub(super) is_refused: bool,
    /// The ranges of which the node was last the primary.
    pub(crate) primaries: RangeSet,
    /// The seeds for the node's hash function.
    pub(crate) seeds: [u64; 4],
}

impl Found {
    /// Looks at the file, and logs why it is not loaded. `own` is the node's id in its cluster.
    pub(crate) fn examine(config: &Config, own: Option<NodeId>, host: &dyn Host) -> Self {
        let mut found = Self {
            contents: None,
            is_refused: false,
            primaries: RangeSet::EMPTY,
            seeds: std::array::from_fn(|_| host.random()),
        };
        let Some(snapshots) = &config.snapshots else {
            return found;
        };
        let opened = match host.open_snapshot(&snapshots.file()) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return found,
            opened => opened.map_err(Damage::from).and_then(Contents::open),
        };
        let checked = opened
            .map_err(|damage| damage.to_string())
            .and_then(|mut contents| {
                check_fit(&contents.summary, config, own)?;
                check_age(&mut contents, snapshots, host)?;
                Ok(contents)
            });
        match checked {
            Ok(contents) => {
                (found.seeds, found.contents) = (contents.summary.seeds, Some(contents));
            }
            Err(why) => {
                found.is_refused = true;
                report_refusal(snapshots, &why, host);
            }
        }
        found
    }

    /// Prepares the shards for the records.
    pub(crate) fn prepare(&self, shards: &mut [Shard]) {
        if let Some(contents) = &self.contents {
            (shards.iter_mut()).for_each(|shard| shard.begin_loading(&contents.summary));
        }
    }
}

fn check_fit(summary: &Summary, config: &Config, own: Option<NodeId>) -> Result<(), String> {
    let count = summary.databases_count();
    if own.is_some() && summary.node != own {
        Err(
            "it was not written by this node of the cluster; move data in with `fulmar import`"
                .to_owned(),
        )
    } else if count > usize::from(config.databases) {
        Err(format!("it needs --databases {count} or more"))
    } else {
        Ok(())
    }
}

/// A snapshot that writes may have followed brings back what they deleted.
fn check_age(
    contents: &mut Contents,
    config: &SnapshotConfig,
    host: &dyn Host,
) -> Result<(), String> {
    let (summary, mark) = (&contents.summary, mark_of(contents.id()));
    let used = host.read(&config.used_file());
    // If it could not be marked later, it would count as the last state for ever.
    let is_last_state = summary.occasion != Occasion::Running
        && used.as_ref().ok() != Some(&mark)
        && (host.replace(&config.used_file(), &used.unwrap_or_default())).is_ok();
    let age_ms = (host.unix_time().as_millis()).saturating_sub(summary.unix_ms.into());
    let (seconds, seconds_max) = (age_ms / 1_000, config.age_max.as_secs());
    if is_last_state {
        Ok(())
    } else if age_ms < config.age_max.as_millis() {
        contents.summary.occasion = Occasion::Running;
        tracing::warn!(
            "the snapshot is {seconds} s old, and keys that were deleted since then come back"
        );
        Ok(())
    } else {
        Err(format!(
            "writes may have followed it, and it is {seconds} s old; --snapshot-max-age is {seconds_max}"
        ))
    }
}

fn mark_of(id: u64) -> Vec<u8> {
    format!("{id:016x}\n").into_bytes()
}

/// To be called before the node serves, whether it has loaded the snapshot or not.
pub(super) fn mark_used(config: &SnapshotConfig, host: &dyn Host) {
    let file = host.open_snapshot(&config.file()).ok();
    if let Some((id, _)) = file.and_then(|file| read_id(&*file).ok())
        && let Err(error) = host.replace(&config.used_file(), &mark_of(id))
    {
        tracing::error!("cannot write {}: {error}", config.used_file().display());
    }
}

pub(super) fn report_refusal(config: &SnapshotConfig, why: &str, host: &dyn Host) {
    tracing::error!(
        "starting empty: {} is not loaded, because {why}. It is kept, after the next snapshot as {}",
        config.file().display(),
        config.refused_file().display()
    );
    mark_used(config, host);
}
