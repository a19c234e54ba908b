//! HOTKEYS: the keys that are hot now.
//!
//! Redis measures shares of CPU time and bytes, after it was told to start. Here all commands are always
//! measured, in accesses a second.

use fulmar_commands::acl::User;
use fulmar_protocol::ReplySink;
use fulmar_shard::{HotKey, hot_key_sample_gap};

use super::NodeHandle;

/// A list in the reply: its name, and the rate that it shows of each key.
type List = (&'static str, fn(&HotKey) -> u64);

const LISTS: [List; 2] = [
    ("by-reads-per-second", |hot| hot.reads_per_second),
    ("by-writes-per-second", |hot| hot.writes_per_second),
];

/// HOTKEYS GET.
pub(super) fn get(user: &User, node: &mut NodeHandle<'_, '_>, reply: &mut dyn ReplySink) {
    let (threshold, copy_ms) = (node.config().hot_key_rps, node.config().hot_copy_ms);
    let stats = node.stats_for(user);
    reply.map(4 + LISTS.len());
    for (name, number) in [
        ("tracking-active", u32::from(threshold > 0)),
        ("sample-ratio", hot_key_sample_gap(threshold)),
        ("hot-key-rps", threshold),
        ("hot-copy-ms", u32::from(copy_ms)),
    ] {
        reply.bulk(name.as_bytes());
        reply.integer(number.into());
    }
    for (name, rate) in LISTS {
        let mut hot: Vec<&HotKey> = stats.shards.hot_keys.iter().collect();
        hot.retain(|hot| rate(hot) > 0);
        hot.sort_by_key(|hot| std::cmp::Reverse(rate(hot)));
        reply.bulk(name.as_bytes());
        reply.array(2 * hot.len());
        for hot in hot {
            reply.bulk(&hot.key);
            reply.integer(i64::try_from(rate(hot)).unwrap_or(i64::MAX));
        }
    }
}
