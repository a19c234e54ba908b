//! The figures of the flash tier: for INFO, the metrics and the live page.

use std::fmt;

use fulmar_commands::table::CommandId;
use fulmar_engine::flash::FlashStats;
use fulmar_shard::ShardStats;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::info::{Report, field};
use crate::flash::DiskCounts;
use crate::process::Process;
use crate::stats::commands::Durations;

/// Each with its name and its meaning.
type Figures<const COUNT: usize> = [(&'static str, &'static str, u64); COUNT];

pub(super) fn gauges(file_bytes: u64, disk: &DiskCounts, stats: &FlashStats) -> Figures<4> {
    [
        ("size_bytes", "Size of the flash file", file_bytes),
        (
            "used_bytes",
            "Bytes of the values on flash, as they are stored",
            stats.record_bytes,
        ),
        ("items", "Keys whose values are on flash", stats.items),
        (
            "writing_bytes",
            "Bytes on their way to flash",
            disk.writing_bytes,
        ),
    ]
}

pub(super) fn counters(disk: &DiskCounts, stats: &FlashStats) -> Figures<11> {
    [
        (
            "hits",
            "Times that a command used a value that was on flash",
            stats.hits,
        ),
        ("demotions", "Values that went to flash", stats.demoted),
        (
            "reused",
            "Values that moved to flash without a disk write, because flash still had an earlier copy of them",
            stats.reused,
        ),
        (
            "compacted_bytes",
            "Bytes of values that were rewritten in the flash file to reclaim the unused space around them",
            stats.moved_bytes,
        ),
        (
            "promotions",
            "Values that moved from flash back into memory",
            stats.promoted,
        ),
        (
            "skipped",
            "Values evicted instead of moved to flash, usually because the disk or its write limit allowed no more writes",
            stats.skipped,
        ),
        ("read_bytes", "Bytes read from flash", disk.read_bytes),
        (
            "written_bytes",
            "Bytes written to flash",
            disk.written_bytes,
        ),
        (
            "memory_written_bytes",
            "Bytes of strings written to memory, either by a command or when they moved back from flash",
            stats.memory_written_bytes,
        ),
        (
            "failed_reads",
            "Reads from flash that failed, took too long or found damaged data",
            disk.failed_reads,
        ),
        (
            "failed_writes",
            "Writes to flash that failed",
            disk.failed_writes,
        ),
    ]
}

/// The section of INFO.
pub(super) fn write_flash(report: &Report, out: &mut String) -> fmt::Result {
    let ((file_bytes, disk), stats) = (
        report.stats.flash.unwrap_or_default(),
        &report.stats.shards.flash,
    );
    for (name, _, value) in gauges(file_bytes, &disk, stats)
        .into_iter()
        .chain(counters(&disk, stats))
    {
        field(out, &format!("flash_{name}"), value)?;
    }
    field(out, "flash_reads", disk.reads.count())?;
    field(out, "flash_read_p50_us", disk.reads.percentile_us(500))?;
    field(out, "flash_read_p99_us", disk.reads.percentile_us(990))
}

/// A tier in the overview, of one node or of several, since their start.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct TierLine {
    /// Its keys, bytes, size, hits and written bytes.
    figures: [u64; 5],
    durations: Vec<u64>,
}

impl TierLine {
    /// Memory, with the times of GET, and flash.
    pub(super) fn both_of(process: &Process, shards: &ShardStats) -> [Self; 2] {
        let (engine, flash, (file_bytes, disk)) = (
            &shards.engine,
            &shards.flash,
            process.flash_counts().unwrap_or_default(),
        );
        [
            (
                [
                    engine.items.saturating_sub(flash.items),
                    engine.key_bytes + engine.value_bytes,
                    process.budget.limit() as u64,
                    engine.hits.saturating_sub(flash.hits),
                    flash.memory_written_bytes,
                ],
                process.durations(CommandId::GET).0,
            ),
            (
                [
                    flash.items,
                    flash.record_bytes,
                    file_bytes,
                    flash.hits,
                    disk.written_bytes,
                ],
                disk.reads,
            ),
        ]
        .map(|(figures, durations)| Self {
            figures,
            durations: durations.0.into(),
        })
    }

    pub(super) fn add(&mut self, other: &Self) {
        self.durations
            .resize(self.durations.len().max(other.durations.len()), 0);
        for (sum, more) in self
            .figures
            .iter_mut()
            .chain(&mut self.durations)
            .zip(other.figures.iter().chain(&other.durations))
        {
            *sum = sum.saturating_add(*more);
        }
    }

    pub(super) fn exists(&self) -> bool {
        self.figures[2] > 0
    }

    pub(super) fn show(&self, name: &str) -> Value {
        let [keys, bytes, size, hits, written] = self.figures;
        let durations = Durations(std::array::from_fn(|place| {
            self.durations
                .get(place)
                .map_or(0, |&count| count.min(1 << 48))
        }));
        json!({"name": name, "keys": keys, "bytes": bytes, "max_bytes": size, "hits": hits, "written_bytes": written, "p50_us": durations.percentile_us(500), "p99_us": durations.percentile_us(990)})
    }
}
