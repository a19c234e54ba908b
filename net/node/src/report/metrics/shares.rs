//! The figures of each share. Without rules there is only `default`.

use fulmar_engine::{Share, ShareStats};
use prometheus_client::registry::Registry;

use super::{Level, Total};
use crate::process::Process;
use crate::report::shares::counted;

type Row = (&'static str, &'static str, fn(&Share, &ShareStats) -> u64);

#[rustfmt::skip]
const LEVELS: [Row; 4] = [
    ("bytes", "Size of the memory pages that hold a share's items", |_, stats| stats.bytes),
    ("min_bytes", "A share's guaranteed memory, which other shares can't take", |share, _| share.bytes_min as u64),
    ("max_bytes", "A share's memory limit, at which it evicts its own keys or refuses writes. For a share without a limit, this is the node's limit", |share, _| share.bytes_max as u64),
    ("items", "Items of a share, including those held as a replica", |_, stats| stats.items),
];
#[rustfmt::skip]
const TOTALS: [Row; 4] = [
    ("hits", "Reads that found their key in a share", |_, stats| stats.hits),
    ("misses", "Reads that did not find their key in a share", |_, stats| stats.misses),
    ("near_misses", "Estimated number of misses that would have been hits if the share had twice as much memory", |_, stats| stats.near_misses),
    ("evicted_items", "Items evicted from a share", |_, stats| stats.evicted),
];

pub(super) fn register(process: &Process, registry: &mut Registry) {
    let shares = counted(process);
    let values = |read: fn(&Share, &ShareStats) -> u64| {
        shares
            .iter()
            .map(move |(share, stats)| ([("share", share.name.clone())], read(share, stats)))
    };
    for (name, help, read) in LEVELS {
        let family = Level::default();
        values(read).for_each(|(label, value)| _ = family.get_or_create(&label).set(value));
        registry.register(name, help, family);
    }
    for (name, help, read) in TOTALS {
        let family = Total::default();
        values(read).for_each(|(label, value)| _ = family.get_or_create(&label).inc_by(value));
        registry.register(name, help, family);
    }
}
