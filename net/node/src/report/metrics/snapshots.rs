//! The metrics of snapshots.

use std::sync::atomic::AtomicU64;

use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use crate::snapshots::stats::Persistence;

pub(super) fn register(stats: &Persistence, registry: &mut Registry) {
    for (name, help, count) in [
        ("saves", "Snapshots written", stats.saves_count),
        (
            "failures",
            "Snapshots that could not be written",
            stats.failures_count,
        ),
    ] {
        registry.register(name, help, ConstCounter::new(count));
    }
    let seconds = |ms: u64| ms as f64 / 1e3;
    for (name, help, value) in [
        (
            "loading",
            "1 while a snapshot is being loaded",
            f64::from(u8::from(stats.loading.is_some())),
        ),
        (
            "saving",
            "1 while a snapshot is being written",
            f64::from(u8::from(stats.is_saving)),
        ),
        (
            "timestamp_seconds",
            "The latest Unix time at which the newest snapshot is known to have matched the data in memory. Without a snapshot, the time at which the server started",
            seconds(stats.saved_unix_ms),
        ),
        (
            "duration_seconds",
            "Time that it took to write the last snapshot",
            seconds(stats.saving_ms),
        ),
        (
            "size_bytes",
            "Size of the last snapshot that was written or loaded",
            stats.saved_bytes as f64,
        ),
    ] {
        let gauge = Gauge::<f64, AtomicU64>::default();
        gauge.set(value);
        registry.register(name, help, gauge);
    }
}
