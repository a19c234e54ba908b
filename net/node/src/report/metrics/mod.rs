//! `/-/metrics`: statistics of the node as OpenMetrics text, for Prometheus.
//!
//! They are read from the cores' counters at each scrape. Those of shards are up to one tick old. Requests do
//! not need any of this.

mod cluster;
mod confirmations;
mod durations;
mod flash;
mod prefixes;
mod shares;
mod snapshots;

use std::sync::atomic::AtomicU64;

use fulmar_commands::acl::User;
use fulmar_commands::table::COMMANDS;
use fulmar_engine::{Database, Stats};
use fulmar_shard::{Account, Now};
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::metrics::info::Info;
use prometheus_client::registry::Registry;

use super::overview;
use crate::process::Process;
use crate::process::core_handle::CoreHandle;
use crate::stats::counters::Counters;

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Core {
    core: u32,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct CoreCommand {
    core: u32,
    command: &'static str,
}

/// `core`, `key`, and `db` unless the key is in the first database.
type HotKey = Vec<(&'static str, String)>;

type Total<L> = Family<L, Counter<u64, AtomicU64>>;
type Level<L> = Family<L, Gauge<u64, AtomicU64>>;

type Read = fn(&CoreHandle, &Stats) -> u64;

/// Counters. The text format appends `_total`.
const TOTALS: [(&str, &str, Read); 26] = [
    (
        "turns",
        "Iterations of the core's event loop",
        |handle, _| count(handle, |c| &c.turns),
    ),
    (
        "connections_accepted",
        "Client connections accepted",
        |handle, _| count(handle, |c| &c.connections_accepted),
    ),
    (
        "connections_refused",
        "Client connections refused because of maxclients, a lack of memory, or protected mode",
        |handle, _| count(handle, |c| &c.connections_refused),
    ),
    (
        "accepts_failed",
        "Failed attempts to accept a connection, usually because file descriptors ran out",
        |handle, _| count(handle, |c| &c.accepts_failed),
    ),
    ("received_bytes", "Bytes received", |handle, _| {
        count(handle, |c| &c.received_bytes)
    }),
    ("sent_bytes", "Bytes sent", |handle, _| {
        count(handle, |c| &c.sent_bytes)
    }),
    (
        "buffers_exhausted",
        "Reads from a socket that had to wait because all the core's receive buffers were in use",
        |handle, _| count(handle, |c| &c.buffers_exhausted),
    ),
    (
        "borrows",
        "Commands that this core ran on another core's shard. To do so, it briefly locks (borrows) that shard",
        |handle, _| count(handle, |c| &c.borrows),
    ),
    (
        "borrows_failed",
        "Times that this core could not lock (borrow) a shard, because another core was using it",
        |handle, _| count(handle, |c| &c.borrows_failed),
    ),
    (
        "split_commands",
        "Commands and transactions that were split into one part per shard, because their keys were in several busy shards",
        |handle, _| count(handle, |c| &c.split_commands),
    ),
    (
        "own_hot_copy_reads",
        "Reads of this node's own hot (very often used) keys that were answered from a cached reply, without using the key's shard",
        |handle, _| count(handle, |c| &c.own_copy_reads),
    ),
    (
        "combined_increments",
        "Increments, such as INCR, that were combined with other increments of the same key and executed as one command",
        |handle, _| {
            count(handle, |c| &c.combined_in_batches) + count(handle, |c| &c.forwards_combined)
        },
    ),
    (
        "messages",
        "Batches of commands sent to other cores",
        |handle, _| count(handle, |c| &c.messages),
    ),
    (
        "message_commands",
        "Commands sent to other cores in batches",
        |handle, _| count(handle, |c| &c.commands_by_message),
    ),
    (
        "doorbells",
        "Times that this core woke another core that was sleeping",
        |handle, _| count(handle, |c| &c.doorbells),
    ),
    (
        "delayed_commands",
        "Commands that were delayed because their ACL user had exceeded a rate limit",
        |handle, _| count(handle, |c| &c.delayed_commands),
    ),
    (
        "hits",
        "Reads that found their key, except those in fulmar_cluster_hot_copy_reads_total",
        |_, stats| stats.hits,
    ),
    ("misses", "Reads that did not find their key", |_, stats| {
        stats.misses
    }),
    (
        "sets",
        "Times that a value was stored or a collection was changed",
        |_, stats| stats.sets,
    ),
    ("evicted_items", "Items evicted to make room", |_, stats| {
        stats.evicted
    }),
    (
        "evicted_early_items",
        "Items evicted earlier than the eviction policy would have chosen. Their 64 KiB memory page had to be emptied, and no other page had room for them. They also count in fulmar_evicted_items_total",
        |_, stats| stats.evicted_early,
    ),
    ("expired_items", "Items that expired", |_, stats| {
        stats.expired
    }),
    ("deleted_items", "Items deleted by command", |_, stats| {
        stats.deleted
    }),
    ("replaced_items", "Items overwritten", |_, stats| {
        stats.replaced
    }),
    (
        "flushed_items",
        "Items removed by a flush such as FLUSHALL, or because this node dropped its copy of their range",
        |_, stats| stats.flushed,
    ),
    (
        "pages_given_up",
        "Memory pages of 64 KiB whose items were moved or evicted. A page holds items of similar size, and is emptied for items of another size, or to stay below the memory limit",
        |_, stats| stats.pages_given_up,
    ),
];

/// Gauges.
const LEVELS: [(&str, &str, Read); 15] = [
    (
        "memory_used_bytes",
        "Memory used by items, the index of keys, compression dictionaries and buffers; the sum over all cores is used_memory in INFO",
        |_, stats| super::info::used_bytes(stats),
    ),
    (
        "items",
        "Stored items, including expired ones that have not been removed yet",
        |_, stats| stats.items,
    ),
    (
        "items_with_ttl",
        "Stored items that have a TTL",
        |_, stats| stats.items_with_ttl,
    ),
    (
        "key_bytes",
        "Total length of the names of the stored keys, without their values",
        |_, stats| stats.key_bytes,
    ),
    (
        "value_bytes",
        "Total size of the values in memory, after any compression",
        |_, stats| stats.value_bytes,
    ),
    (
        "compressed_items",
        "Strings that are stored compressed",
        |_, stats| stats.compressed_items,
    ),
    (
        "compression_saved_bytes",
        "Bytes by which compression has shortened the stored values",
        |_, stats| stats.saved_bytes,
    ),
    (
        "compression_bytes",
        "Memory used by compression dictionaries and as working space for compression",
        |_, stats| stats.compression_bytes,
    ),
    (
        "memory_limit_bytes",
        "This shard's current part of the node's memory limit. The sum over all cores is the node's limit",
        |_, stats| stats.memory_bytes_max,
    ),
    (
        "pages_in_use",
        "Memory pages of 64 KiB that hold items",
        |_, stats| stats.pages_in_use,
    ),
    (
        "pages",
        "Memory pages of 64 KiB that the memory limit currently allows for items, whether in use or free",
        |_, stats| stats.pages_total,
    ),
    // The same under an older name, which looks like that of a counter. It will be removed in the next major
    // version.
    (
        "pages_total",
        "An older name of fulmar_pages",
        |_, stats| stats.pages_total,
    ),
    (
        "index_bytes",
        "Memory used by the index, the hash table in which keys are looked up",
        |_, stats| stats.index_bytes,
    ),
    (
        "leased_bytes",
        "Bytes of stored values that are being sent right now without being copied to a buffer",
        |_, stats| stats.leased_bytes,
    ),
    (
        "connection_bytes",
        "Memory used by the buffers of connections, both to clients and to other nodes",
        |handle, _| count(handle, |c| &c.connection_bytes),
    ),
];

/// The page's text, for this user if there is one.
pub(crate) fn render(process: &Process, user: Option<&User>, now: Now) -> String {
    let mut registry = Registry::with_prefix("fulmar");
    let cores = process
        .cores
        .iter()
        .map(|handle| (handle, handle.shard_stats().engine));
    let mut cores: Vec<(&CoreHandle, Stats)> = cores.collect();
    // What no shard has is divided evenly, so that the sum is the node's limit.
    let taken_bytes = cores.iter().map(|(_, stats)| stats.memory_bytes_max).sum();
    let mut left_bytes = (process.budget.limit() as u64).saturating_sub(taken_bytes);
    for (left_count, (_, stats)) in (1..=cores.len() as u64).rev().zip(&mut cores) {
        let bytes = left_bytes / left_count;
        stats.memory_bytes_max += bytes;
        stats.pages_total += bytes / fulmar_engine::limits::PAGE_BYTES as u64;
        left_bytes -= bytes;
    }
    // So are the buffers.
    let (charged_bytes, count) = (process.budget.charged_bytes() as u64, cores.len() as u64);
    for (core, (_, stats)) in (0..).zip(&mut cores) {
        stats.reserved_bytes += (charged_bytes + core) / count;
    }
    for (name, help, read) in TOTALS {
        let family = Total::<Core>::default();
        for (core, (handle, stats)) in (0..).zip(&cores) {
            family
                .get_or_create(&Core { core })
                .inc_by(read(handle, stats));
        }
        registry.register(name, help, family);
    }
    for (name, help, read) in LEVELS {
        let family = Level::<Core>::default();
        for (core, (handle, stats)) in (0..).zip(&cores) {
            family
                .get_or_create(&Core { core })
                .set(read(handle, stats));
        }
        registry.register(name, help, family);
    }
    register_buffers(process, &mut registry);
    register_commands(process, &mut registry);
    durations::register(process, &mut registry);
    if process.cluster.is_some() {
        confirmations::register(process, registry.sub_registry_with_prefix("cluster"));
    }
    register_hot_keys(process, user, &mut registry);
    prefixes::register(process, user, &mut registry);
    shares::register(process, registry.sub_registry_with_prefix("share"));
    flash::register(process, registry.sub_registry_with_prefix("flash"));
    cluster::register(process, registry.sub_registry_with_prefix("cluster"));
    if process.config.snapshots.is_some() {
        snapshots::register(
            &process.snapshots.stats(),
            registry.sub_registry_with_prefix("snapshot"),
        );
    }
    let clients = Gauge::<u64, AtomicU64>::default();
    clients.set(process.clients.count() as u64);
    registry.register(
        "clients",
        "Open client connections, including HTTP connections",
        clients,
    );
    registry.register(
        "uptime_seconds",
        "Time since the server started",
        ConstGauge::new(process.uptime_seconds(now)),
    );
    let server = [
        ("version", env!("CARGO_PKG_VERSION")),
        ("io", process.io.name()),
    ];
    registry.register(
        "server",
        "Always 1. The labels give Fulmar's version and the I/O backend in use",
        Info::new(server.to_vec()),
    );
    let mut text = String::new();
    encode(&mut text, &registry).expect("a String takes any text");
    text
}

fn register_buffers(process: &Process, registry: &mut Registry) {
    let buffers = Level::default();
    for (account, name) in Account::ALL {
        buffers
            .get_or_create(&[("account", name)])
            .set(process.budget.bytes_of(account) as u64);
    }
    registry.register(
        "buffer_bytes",
        "Memory used by buffers that count towards the memory limit; the label account says what they are for",
        buffers,
    );
}

fn register_commands(process: &Process, registry: &mut Registry) {
    let calls = Total::<CoreCommand>::default();
    let errors = Total::<CoreCommand>::default();
    for (core, handle) in (0..).zip(&process.cores) {
        for spec in &COMMANDS {
            let counts = handle.commands.of(spec.id);
            if counts.calls + counts.rejected > 0 {
                let labels = CoreCommand {
                    core,
                    command: spec.name,
                };
                calls.get_or_create(&labels).inc_by(counts.calls);
                errors
                    .get_or_create(&labels)
                    .inc_by(counts.failed + counts.rejected);
            }
        }
    }
    registry.register(
        "commands",
        "Commands executed. A forwarded command counts on both nodes",
        calls,
    );
    registry.register(
        "command_errors",
        "Commands that were answered with an error. If forwarding fails, the command counts in fulmar_cluster_forwards_failed_total instead",
        errors,
    );
}

/// There are at most a few dozen such keys per core.
fn register_hot_keys(process: &Process, user: Option<&User>, registry: &mut Registry) {
    let [reads, writes] = [(); 2].map(|()| Level::<HotKey>::default());
    for (core, handle) in process.cores.iter().enumerate() {
        let hot_keys = handle.shard_stats().hot_keys.into_iter();
        for hot in hot_keys.filter(|hot| user.is_none_or(|user| user.may_read(&hot.key))) {
            let mut label = vec![("core", core.to_string()), ("key", key_label(&hot.key))];
            if hot.database != Database::FIRST {
                label.push(("db", hot.database.0.to_string()));
            }
            reads.get_or_create(&label).set(hot.reads_per_second);
            writes.get_or_create(&label).set(hot.writes_per_second);
        }
    }
    registry.register(
        "hot_key_reads",
        "Reads per second of a hot (very often used) key. For a key outside database 0, the extra label db gives its database",
        reads,
    );
    registry.register("hot_key_writes", "Writes per second of a hot (very often used) key. For a key outside database 0, the extra label db gives its database", writes);
}

/// Backslashes are doubled, as they are in a pattern, so that no key looks like the escaped bytes of another.
fn key_label(key: &[u8]) -> String {
    Vec::from_iter(key.split(|&byte| byte == b'\\').map(overview::text)).join(r"\\")
}

fn count(handle: &CoreHandle, counter: fn(&Counters) -> &crate::stats::counters::Counter) -> u64 {
    counter(&handle.counters).get()
}

#[cfg(test)]
mod tests {
    use super::key_label;

    #[test]
    fn different_keys_have_different_labels() {
        assert_eq!(key_label(b"a\xff"), r"a\xff");
        assert_eq!(key_label(br"a\xff"), r"a\\xff");
        assert_eq!(key_label(b"a\\\xff"), r"a\\\xff");
        assert_ne!(key_label(b"a\n"), key_label(br"a\n"));
    }
}
