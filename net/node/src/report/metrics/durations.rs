//! A histogram of the time of each command.

use std::fmt;

use crate::stats::commands::{DURATIONS_COUNT, Durations};
use fulmar_commands::table::{COMMANDS, CommandId};
use prometheus_client::encoding::{EncodeLabelSet, EncodeMetric, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;

use crate::process::Process;

#[derive(Clone, Debug, EncodeLabelSet)]
struct Command {
    command: &'static str,
}

/// Some durations, and their sum.
#[derive(Debug, Default)]
pub(super) struct Histogram {
    pub(super) durations: Durations,
    pub(super) us: u64,
}

impl EncodeMetric for Histogram {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        encoder.encode_histogram::<NoLabelSet>(
            self.us as f64 / 1e6,
            self.durations.count(),
            &buckets(&self.durations),
            None,
        )
    }

    fn metric_type(&self) -> MetricType {
        MetricType::Histogram
    }
}

/// For each command: a histogram of its calls.
#[derive(Debug)]
struct Histograms(Vec<(CommandId, Histogram)>);

impl EncodeMetric for Histograms {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        for (id, histogram) in &self.0 {
            let label = Command {
                command: id.spec().name,
            };
            histogram.encode(encoder.encode_family(&label)?)?;
        }
        Ok(())
    }

    fn metric_type(&self) -> MetricType {
        MetricType::Histogram
    }
}

/// Each bucket contains two steps: up to 1, 4, 16 ... microseconds.
fn buckets(durations: &Durations) -> Vec<(f64, u64)> {
    let mut buckets: Vec<(f64, u64)> = (0..DURATIONS_COUNT - 1)
        .step_by(2)
        .map(|place| {
            let below = place.checked_sub(1).map_or(0, |below| durations.0[below]);
            (f64::from(1 << place) / 1e6, below + durations.0[place])
        })
        .collect();
    let counted: u64 = buckets.iter().map(|(_, count)| count).sum();
    buckets.push((f64::INFINITY, durations.count() - counted));
    buckets
}

pub(super) fn register(process: &Process, registry: &mut Registry) {
    let called = COMMANDS.iter().map(|spec| {
        let (durations, us) = process.durations(spec.id);
        (spec.id, Histogram { durations, us })
    });
    let called = called.filter(|(_, one)| one.durations.count() > 0);
    registry.register(
        "command_duration_seconds",
        "Time that commands took to execute. For single-key commands and those in the ACL category @fast, only one call in 16 is timed, and it counts as 16 calls",
        Histograms(called.collect()),
    );
}

#[cfg(test)]
mod tests {
    use crate::stats::commands::Durations;

    use super::buckets;

    #[test]
    fn every_call_is_in_one_bucket() {
        let mut durations = Durations::default();
        for us in [1, 2, 3, 4, 5, 4_000_000, 10_000_000, u64::MAX / 4] {
            durations.0[Durations::place(us)] += 1;
        }
        let filled: Vec<(f64, u64)> = buckets(&durations)
            .into_iter()
            .filter(|&(_, count)| count > 0)
            .collect();
        assert_eq!(
            filled,
            [
                (1e-6, 1),
                (4e-6, 3),
                (16e-6, 1),
                (4.194_304, 1),
                (f64::INFINITY, 2)
            ]
        );
    }
}
