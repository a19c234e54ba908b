//! The metrics of shares with `CONFIRM replicas`.

use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::registry::Registry;

use super::durations::Histogram;
use crate::locks::lock;
use crate::process::Process;

pub(super) fn register(process: &Process, registry: &mut Registry) {
    let (mut waits, mut failed_count) = (Histogram::default(), 0);
    for counts in process.cores.iter().map(|core| *lock(&core.confirmations)) {
        waits
            .durations
            .0
            .iter_mut()
            .zip(counts.durations.0)
            .for_each(|(sum, more)| *sum += more);
        waits.us += counts.us;
        failed_count += counts.failed_count;
    }
    registry.register(
        "confirmation_duration_seconds",
        "Time that replies waited for replicas to acknowledge writes, for keys in shares with CONFIRM replicas",
        waits,
    );
    registry.register(
        "confirmations_failed",
        "Replies that were replaced by an error because replicas did not confirm the writes, for keys in shares with CONFIRM replicas",
        ConstCounter::new(failed_count),
    );
}
