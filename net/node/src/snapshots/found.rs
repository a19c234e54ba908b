//! Decides at the start whether the snapshot that is there is loaded.

use std::io;
use std::path::Path;

use fulmar_cluster::{NodeId, RangeSet, ShardIndex};
use fulmar_engine::Eviction;
use fulmar_engine::flash::SnapshotFigures;
use fulmar_shard::snapshot::{Contents, Damage, Occasion, Summary, read_id};
use fulmar_shard::{Bug, Shard};

use super::unchanged::current_until;
use crate::config::Config;
use crate::config::snapshots::SnapshotConfig;
use crate::host::Host;

pub(crate) const KEPT: &str = "It is kept, and renamed to cache.snapshot.refused (or .refused.2 and so on) by the next snapshot";

/// The snapshot that a node starts with.
pub(crate) struct Found {
    /// `None`: it starts empty.
    pub(super) contents: Option<Contents>,
    /// Only the keys that may not be evicted are loaded.
    pub(super) skips_evictable: bool,
    /// The ranges whose keys are too old, although the snapshot is not.
    pub(super) outdated_ranges: RangeSet,
    /// Clients are served while it is loaded.
    pub(super) serves_early: bool,
    /// About all of its items will be loaded.
    is_likely_whole: bool,
    /// Its values on flash are gone.
    pub(super) lacks_flash: bool,
    /// The last time at which it is known to have had the node's state.
    pub(super) current_unix_ms: u64,
    /// An earlier process has found that it must not be replaced.
    pub(super) is_kept: bool,
    /// The other members of its cluster are likely to load snapshots, whatever has become of this one.
    pub(crate) is_expected: bool,
    /// The ranges of which the node was last the primary.
    pub(crate) primaries: RangeSet,
    /// The seeds for the node's hash function.
    pub(crate) seeds: [u64; 4],
}

impl Found {
    /// Looks at the file, and logs why it is not loaded. `policies` are those of all shares, and `own` is the node's id in its cluster.
    pub(crate) fn examine(
        config: &Config,
        policies: &[Eviction],
        own: Option<NodeId>,
        host: &dyn Host,
    ) -> Self {
        let mut found = Self {
            contents: None,
            skips_evictable: false,
            outdated_ranges: RangeSet::EMPTY,
            serves_early: false,
            is_likely_whole: false,
            lacks_flash: false,
            is_kept: false,
            current_unix_ms: 0,
            is_expected: (config.snapshots.as_ref())
                .is_some_and(|one| one.every.is_some() && !one.age_max.is_zero()),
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
        found.is_expected = true;
        let checked = opened
            .map_err(|damage| damage.to_string())
            .and_then(|mut contents| {
                check_fit(&contents.summary, config, own)?;
                found.current_unix_ms = current_until(snapshots, contents.id(), host)
                    .unwrap_or(contents.summary.unix_ms);
                let skips = check_age(
                    (&mut contents, found.current_unix_ms),
                    (snapshots, policies),
                    host,
                );
                found.is_expected = skips.is_ok();
                found.skips_evictable = skips?;
                Ok(contents)
            });
        match checked {
            Ok(contents) => {
                found.is_likely_whole =
                    !found.skips_evictable && contents.bytes_count() <= config.memory_bytes_max;
                let summary = &contents.summary;
                found.outdated_ranges = outdated_ranges(summary, snapshots, host);
                found.serves_early = snapshots.serves_while_loading
                    && reason_to_wait(summary, policies, config)
                        .inspect(|why| tracing::warn!("clients wait for the snapshot to load despite --serve-while-loading, since {why}"))
                        .is_none();
                found.is_kept = may_be_marked(&snapshots.kept_file(), contents.id(), host);
                (found.seeds, found.contents) = (contents.summary.seeds, Some(contents));
            }
            Err(why) => report_refusal(snapshots, &why, host),
        }
        found
    }

    /// See [`Summary::flash_file`].
    pub(crate) fn flash(&self) -> Option<(u64, SnapshotFigures)> {
        self.contents.as_ref()?.summary.flash_file()
    }

    /// Prepares the shards for the records. `flash_id` is that of the node's flash file.
    pub(crate) fn prepare(&mut self, shards: &mut [Shard], flash_id: Option<u64>) {
        if let Some(contents) = &self.contents {
            let count = u16::try_from(shards.len()).expect("few shards");
            for shard in shards {
                shard.begin_loading(&contents.summary);
                if self.is_likely_whole {
                    let index = shard.index();
                    shard.expect_items_of(contents, |range| {
                        ShardIndex::home_of(range, count) == index
                    });
                }
            }
        }
        self.lacks_flash = self.flash().is_some_and(|(id, _)| Some(id) != flash_id);
        if self.lacks_flash {
            tracing::warn!(
                "the snapshot's values on flash are left out: they need the same file in --flash-dir"
            );
        }
    }
}

/// Why no client can be served while a snapshot is loaded.
fn reason_to_wait(
    summary: &Summary,
    policies: &[Eviction],
    config: &Config,
) -> Option<&'static str> {
    let protects = |policy: &Eviction| !policy.may_lose(!summary.has_lasting_items());
    if summary.delayed_flush_unix_ms().is_some() {
        Some("a flush_all is pending")
    } else if policies.iter().all(protects) {
        Some("any key may be protected from eviction")
    } else if !policies.iter().any(protects) {
        None
    } else if summary.streams.len() < config.shards.into() {
        Some("its protected keys may not fit more shards")
    } else {
        // Only a load that can start over is sure to prefer them.
        summary
            .memory_bytes()
            .is_none_or(|bytes| bytes > config.memory_bytes_max)
            .then_some("its protected keys may not fit --max-memory")
    }
}

fn check_fit(summary: &Summary, config: &Config, own: Option<NodeId>) -> Result<(), String> {
    let count = summary.databases_count();
    if own.is_some() && summary.node != own {
        Err(
            "it was not written by this node of the cluster; `fulmar import` restores it"
                .to_owned(),
        )
    } else if count > usize::from(config.databases_count()) {
        Err(format!("it needs --databases {count} or more"))
    } else {
        Ok(())
    }
}

/// A snapshot that writes may have followed brings back what they deleted. Returns whether its evictable keys are too old.
fn check_age(
    (contents, current_unix_ms): (&mut Contents, u64),
    (config, policies): (&SnapshotConfig, &[Eviction]),
    host: &dyn Host,
) -> Result<bool, String> {
    let (summary, id) = (&contents.summary, contents.id());
    // If it could not be marked later, it would count as the last state for ever. So the mark of another id is tried.
    let is_last_state = summary.occasion != Occasion::Running
        && !may_be_marked(&config.used_file(), id, host)
        && write_mark(&config.used_file(), !id, host);
    if is_last_state {
        return Ok(false);
    }
    let age_ms = age_ms(current_unix_ms, host);
    let age_max = config.age_max_for(summary.saving_ms());
    let (seconds, seconds_max) = (age_ms / 1_000, age_max.as_secs());
    let is_old = age_ms >= age_max.as_millis();
    if is_old && current_unix_ms > host.unix_ms() {
        tracing::warn!(
            "the snapshot is dated {seconds} s in the future, which counts as its age; check the clock"
        );
    }
    if !is_old
        || config.has_default_age
            && policies.iter().any(|policy| !policy.may_lose(false))
            && !Bug::DropsProtectedKeys.is_on()
    {
        contents.summary.occasion = Occasion::Running;
        tracing::warn!(
            "the snapshot is {seconds} s old, and keys that were deleted since then come back"
        );
        Ok(is_old && policies.iter().any(|policy| policy.may_lose(true)))
    } else {
        Err(format!(
            "writes may have followed it, and it is {seconds} s old; --snapshot-max-age is {seconds_max}"
        ))
    }
}

/// To be called after [`check_age`], which corrects the occasion.
fn outdated_ranges(summary: &Summary, config: &SnapshotConfig, host: &dyn Host) -> RangeSet {
    let is_old = |&(_, unix_ms): &(RangeSet, u64)| {
        age_ms(unix_ms, host) >= config.age_max_for(summary.saving_ms()).as_millis()
    };
    summary
        .stale_ranges()
        .filter(|stale| summary.occasion == Occasion::Running && is_old(stale))
        .map_or(RangeSet::EMPTY, |(ranges, _)| ranges)
}

/// A time in the future shows that a clock is or was wrong. It is trusted no more than one so far in the past.
fn age_ms(unix_ms: u64, host: &dyn Host) -> u128 {
    host.unix_ms().abs_diff(unix_ms).into()
}

/// A mark that can't be read counts as set, which is the safe side for both kinds.
fn may_be_marked(path: &Path, id: u64, host: &dyn Host) -> bool {
    match host.read(path) {
        Ok(mark) => mark == mark_of(id),
        Err(error) => error.kind() != io::ErrorKind::NotFound,
    }
}

fn mark_of(id: u64) -> Vec<u8> {
    format!("{id:016x}\n").into_bytes()
}

/// The id of the snapshot on the disk.
pub(crate) fn stored_id(config: &SnapshotConfig, host: &dyn Host) -> Option<u64> {
    Some(read_id(&*host.open_snapshot(&config.file()).ok()?).ok()?.0)
}

/// To be called before the node serves, whether it has loaded the snapshot or not.
pub(super) fn mark_used(config: &SnapshotConfig, host: &dyn Host) {
    if let Some(id) = stored_id(config, host) {
        write_mark(&config.used_file(), id, host);
    }
}

/// False if that has failed.
pub(super) fn write_mark(path: &Path, id: u64, host: &dyn Host) -> bool {
    host.replace(path, &mark_of(id))
        .inspect_err(|error| tracing::error!("cannot write {}: {error}", path.display()))
        .is_ok()
}

pub(crate) fn report_refusal(config: &SnapshotConfig, why: &str, host: &dyn Host) {
    tracing::error!(
        "starting empty: {} is not loaded, because {why}. {KEPT}",
        config.file().display()
    );
    mark_used(config, host);
}
