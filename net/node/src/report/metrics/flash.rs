//! The metrics of the flash tier.

use fulmar_engine::flash::FlashStats;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;

use super::durations::Histogram;
use crate::process::Process;
use crate::report::flash::{counters, gauges};

pub(super) fn register(process: &Process, registry: &mut Registry) {
    let Some((file_bytes, disk)) = process.flash_counts() else {
        return;
    };
    let mut stats = FlashStats::default();
    process
        .cores
        .iter()
        .for_each(|core| stats.add(&core.shard_stats().flash));
    for (name, help, value) in gauges(file_bytes, &disk, &stats) {
        registry.register(name, help, ConstGauge::new(value.cast_signed()));
    }
    for (name, help, count) in counters(&disk, &stats) {
        registry.register(name, help, ConstCounter::new(count));
    }
    registry.register(
        "read_duration_seconds",
        "Duration of reads from flash, including the time that they waited in the queue",
        Histogram {
            durations: disk.reads,
            us: disk.read_us,
        },
    );
}
