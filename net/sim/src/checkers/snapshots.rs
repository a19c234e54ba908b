//! A snapshot ends, and succeeds if its disk has room. It replaces no file that could not be loaded.

use fulmar_node::status::NodeStats;

use super::timeline::Timeline;
use super::{Case, Excuse, Verdict, require};
use crate::kernel::{DISK_BYTES_PER_US_MIN, MS, Machine};
use crate::plan::Disk;

/// What a snapshot may take beside the writing of its data. That covers the slowest sync.
const SLACK_US: u64 = 1_500 * MS;
/// How long one waits for the writes to flash.
const FLUSH_US: u64 = 10_000 * MS;

/// The snapshots of one process.
#[derive(Default)]
pub(crate) struct Snapshots {
    failures_count: u64,
    /// The number of the one that is being written, and when it was first seen.
    current: Option<(u64, u64)>,
    items_bytes_max: u64,
}

impl Snapshots {
    pub(crate) fn check(
        &mut self,
        stats: &NodeStats,
        (index, machine): (usize, &Machine),
        timeline: &Timeline,
        now: u64,
    ) -> Verdict {
        require(!machine.has_replaced_damaged_file, || {
            format!("node {index} has replaced a snapshot that it could not load")
        })?;
        let saved = &stats.persistence;
        let number = saved.saves_count + saved.failures_count;
        let since = self
            .current
            .filter(|&(other, _)| other == number)
            .map_or(now, |(_, since)| since);
        self.current = saved.is_saving.then_some((number, since));
        let case = &Case::of_machine(index, since..now);
        require(
            std::mem::replace(&mut self.failures_count, saved.failures_count)
                == saved.failures_count
                || timeline.excuse(
                    Excuse::FullDisk,
                    case,
                    saved.failures_count <= machine.full_disks_count,
                ),
            || format!("a snapshot of node {index} has failed: {:?}", saved.failure),
        )?;
        self.items_bytes_max = self
            .items_bytes_max
            .max(super::memory::items_bytes(&stats.shards.engine));
        let awaits_flash = timeline.setup.flash == Some(Disk::Faulty);
        let us_max = SLACK_US
            + u64::from(awaits_flash) * FLUSH_US
            + 3 * self.items_bytes_max / DISK_BYTES_PER_US_MIN;
        require(
            now - since <= us_max || timeline.excuses_delay(case, now - since, us_max),
            || {
                format!(
                    "a snapshot of node {index} has not ended for {} ms",
                    (now - since) / MS
                )
            },
        )
    }
}
