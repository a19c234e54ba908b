//! The largest patterns of keys, and the hit ratio with other amounts of memory.

use std::sync::atomic::AtomicU64;

use fulmar_commands::acl::User;
use fulmar_shard::survey::Figure;
use prometheus_client::encoding::{EncodeMetric, MetricEncoder};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use crate::process::Process;
use crate::report::overview::{self, Overview, may_see};

const PREFIXES_MAX: usize = 20;

type Estimates = Family<[(&'static str, String); 1], Gauge<f64, AtomicU64>>;

/// A family whose name and help are on the page even before it has samples.
#[derive(Debug)]
struct Declared(Estimates);

impl EncodeMetric for Declared {
    fn encode(&self, encoder: MetricEncoder<'_>) -> std::fmt::Result {
        self.0.encode(encoder)
    }

    fn metric_type(&self) -> MetricType {
        self.0.metric_type()
    }
}

/// Without a user there are no patterns.
pub(super) fn register(process: &Process, user: Option<&User>, registry: &mut Registry) {
    let (overview, curve) = (Overview::of_keys(process), Estimates::default());
    let prefixes = overview
        .prefixes
        .iter()
        .filter(|(glob, _)| user.is_some_and(|user| may_see(user, glob)));
    for (name, help, figure) in [
        (
            "prefix_bytes",
            "Estimated memory of the keys that match the pattern in the label prefix",
            Figure::Bytes,
        ),
        (
            "prefix_saved_bytes",
            "Estimated memory that compression saves for the keys that match the pattern in the label prefix",
            Figure::Saved,
        ),
        (
            "prefix_keys",
            "Estimated number of keys that match the pattern in the label prefix",
            Figure::Keys,
        ),
        (
            "prefix_reads",
            "Reads per second of keys that match the pattern in the label prefix",
            Figure::Reads,
        ),
        (
            "prefix_hits",
            "Hits per second on keys that match the pattern in the label prefix",
            Figure::Hits,
        ),
        (
            "prefix_writes",
            "Writes per second of keys that match the pattern in the label prefix",
            Figure::Writes,
        ),
        (
            "prefix_evictions",
            "Evictions per second of keys that match the pattern in the label prefix",
            Figure::Evictions,
        ),
    ] {
        let family = Estimates::default();
        for (glob, figures) in prefixes.clone().take(PREFIXES_MAX) {
            family
                .get_or_create(&[("prefix", overview::text(glob))])
                .set(figures[figure as usize]);
        }
        registry.register(name, help, Declared(family));
    }
    for (factor, ratio) in overview.curve().step_by(4) {
        curve
            .get_or_create(&[("memory", factor.to_string())])
            .set(ratio);
    }
    registry.register(
        "estimated_hit_ratio",
        "Estimated hit ratio if the node's memory were multiplied by the factor in the label memory",
        Declared(curve),
    );
}
