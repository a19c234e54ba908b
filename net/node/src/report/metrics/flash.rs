//! The metrics of the flash tier.

use std::fmt;

use fulmar_engine::flash::FlashStats;
use prometheus_client::encoding::{EncodeMetric, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;

use super::durations::buckets;
use crate::flash::DiskCounts;
use crate::process::Process;
use crate::report::flash::{counters, gauges};

#[derive(Debug)]
struct Reads(DiskCounts);

impl EncodeMetric for Reads {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        encoder.encode_histogram::<NoLabelSet>(
            self.0.read_us as f64 / 1e6,
            self.0.reads.count(),
            &buckets(&self.0.reads),
            None,
        )
    }

    fn metric_type(&self) -> MetricType {
        MetricType::Histogram
    }
}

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
        "Times of the reads from flash, with their waits in the queue",
        Reads(disk),
    );
}
