//! INFO: those sections and fields of Redis that apply here, and some of Fulmar's own.
//!
//! Fields of Redis for things that Fulmar lacks or does not measure are left out.

use std::fmt::{self, Write};
use std::sync::Arc;

use fulmar_engine::limits::PAGE_BYTES;
use fulmar_engine::{Database, Eviction, Stats};
use fulmar_protocol::REDIS_VERSION;
use fulmar_shard::Now;

use super::facts::{NodeConfig, NodeFacts, NodeStats};
use super::flash::write_flash;
use super::replication::ShownRole;
use crate::cluster::map::sentinel::Instance;
use crate::cluster::map::view::ClusterView;
use crate::config::policy_names::maxmemory_policy;
use crate::snapshots::stats::Persistence;

/// Fulmar's own version.
pub(crate) const FULMAR_VERSION: &str = env!("CARGO_PKG_VERSION");
const SECONDS_PER_DAY: u64 = 24 * 60 * 60;

/// The data for all sections of INFO.
pub(crate) struct Report {
    pub facts: NodeFacts,
    pub config: NodeConfig,
    pub stats: NodeStats,
    pub cluster: Option<Arc<ClusterView>>,
    /// For a client at the Sentinel port: the nodes, the master first.
    pub sentinel: Option<Vec<Instance>>,
    pub role: ShownRole,
    /// The client knows the slot map.
    pub is_cluster_client: bool,
    pub now: Now,
}

impl Report {
    fn shows_cluster(&self) -> bool {
        self.cluster
            .as_ref()
            .is_some_and(|view| self.is_cluster_client || !view.topology().is_whole())
    }
}

/// A section: its title, whether INFO without arguments includes it, and the function that writes it.
type Section = (&'static str, bool, fn(&Report, &mut String) -> fmt::Result);

const SECTIONS: [Section; 14] = [
    ("Server", true, write_server),
    ("Clients", true, write_clients),
    ("Memory", true, write_memory),
    ("Persistence", true, |all, out| {
        all.stats
            .persistence
            .write(all.stats.shards.changes_count, out)
    }),
    ("Stats", true, write_stats),
    ("Replication", true, write_replication),
    ("CPU", true, write_cpu),
    ("Commandstats", false, write_command_stats),
    ("Errorstats", true, write_error_stats),
    ("Latencystats", false, write_latency_stats),
    ("Hotkeys", false, write_hot_keys),
    ("Memcached", false, write_memcached),
    ("Cluster", true, write_cluster),
    ("Keyspace", true, write_keyspace),
];

/// The text of INFO with the sections of these names; without names, with the default ones.
pub(crate) fn render_info(names: &[&[u8]], report: &Report) -> String {
    let asks = |word: &str| {
        names
            .iter()
            .any(|name| name.eq_ignore_ascii_case(word.as_bytes()))
    };
    let (all, default) = (
        asks("all") || asks("everything"),
        names.is_empty() || asks("default"),
    );
    let mut out = String::new();
    let sentinel: Option<Section> =
        report
            .sentinel
            .is_some()
            .then_some(("Sentinel", true, write_sentinel));
    let flash: Option<Section> =
        report
            .stats
            .flash
            .is_some()
            .then_some(("Flash", true, write_flash));
    for (title, is_default, write) in SECTIONS.into_iter().chain(sentinel).chain(flash) {
        if all || asks(title) || (default && is_default) {
            if !out.is_empty() {
                out.push_str("\r\n");
            }
            out.push_str("# ");
            out.push_str(title);
            out.push_str("\r\n");
            write(report, &mut out).expect("a String takes any text");
        }
    }
    out
}

/// Redis's word for the kind of server.
pub(crate) const fn mode(is_sentinel: bool, is_cluster: bool) -> &'static str {
    match (is_sentinel, is_cluster) {
        (true, _) => "sentinel",
        (_, true) => "cluster",
        _ => "standalone",
    }
}

pub(crate) fn field(out: &mut String, name: &str, value: impl fmt::Display) -> fmt::Result {
    write!(out, "{name}:{value}\r\n")
}

fn write_server(report: &Report, out: &mut String) -> fmt::Result {
    let facts = &report.facts;
    field(out, "redis_version", REDIS_VERSION)?;
    field(out, "fulmar_version", FULMAR_VERSION)?;
    field(
        out,
        "redis_mode",
        mode(report.sentinel.is_some(), report.shows_cluster()),
    )?;
    field(out, "os", &facts.operating_system)?;
    field(out, "arch_bits", usize::BITS)?;
    field(out, "multiplexing_api", facts.multiplexing_api)?;
    field(out, "process_id", facts.process_id)?;
    field(out, "run_id", &facts.run_id)?;
    field(
        out,
        "availability_zone",
        report.config.zone.replace(char::is_control, " "),
    )?;
    field(out, "tcp_port", report.config.port)?;
    if let Some(port) = facts.http_port {
        field(out, "http_port", port)?;
    }
    field(out, "shards", facts.shards_count)?;
    field(
        out,
        "server_time_usec",
        i128::from(report.now.unix_ms) * 1_000,
    )?;
    field(out, "uptime_in_seconds", facts.uptime_seconds)?;
    field(
        out,
        "uptime_in_days",
        facts.uptime_seconds / SECONDS_PER_DAY,
    )?;
    field(out, "config_file", &facts.config_file)
}

fn write_clients(report: &Report, out: &mut String) -> fmt::Result {
    field(out, "connected_clients", report.stats.clients)?;
    field(out, "maxclients", report.config.clients_max)?;
    field(out, "tracking_clients", report.stats.tracking.clients)?;
    field(out, "blocked_clients", report.stats.blocked_clients)?;
    field(
        out,
        "total_blocking_keys",
        report.stats.shards.blocking_keys,
    )?;
    field(out, "watched_keys", report.stats.shards.watched_keys)
}

fn write_memory(report: &Report, out: &mut String) -> fmt::Result {
    let engine = &report.stats.shards.engine;
    let used = used_bytes(engine);
    let resident = report.facts.resident_bytes;
    let limit = report.config.memory_bytes_max;
    field(out, "used_memory", used)?;
    field(out, "used_memory_human", Human(used))?;
    field(out, "used_memory_rss", resident)?;
    field(out, "used_memory_rss_human", Human(resident))?;
    field(
        out,
        "used_memory_dataset",
        engine.key_bytes + engine.value_bytes,
    )?;
    field(out, "used_memory_index", engine.index_bytes)?;
    field(out, "used_memory_connections", engine.reserved_bytes)?;
    field(out, "number_of_cached_scripts", report.stats.scripts_count)?;
    field(out, "maxmemory", limit)?;
    field(out, "maxmemory_human", Human(limit))?;
    field(
        out,
        "maxmemory_policy",
        maxmemory_policy(report.config.eviction),
    )?;
    field(
        out,
        "maxmemory_policy_in_use",
        maxmemory_policy(match report.config.eviction {
            Eviction::Auto => report.stats.shards.eviction,
            fixed => fixed,
        }),
    )?;
    field(out, "compression", report.config.compression)?;
    field(out, "compressed_keys", engine.compressed_items)?;
    field(out, "compression_saved_bytes", engine.saved_bytes)?;
    field(
        out,
        "compression_ratio",
        format_args!(
            "{:.2}",
            1.0 + engine.saved_bytes as f64 / engine.value_bytes.max(1) as f64
        ),
    )?;
    field(
        out,
        "compression_dictionaries",
        report.stats.dictionaries_count,
    )?;
    field(out, "used_memory_compression", engine.compression_bytes)
}

/// The part of the engines' limit that is in use: pages with items, the index, dictionaries, and memory reserved for
/// others.
pub(crate) fn used_bytes(engine: &Stats) -> u64 {
    engine.pages_in_use * PAGE_BYTES as u64
        + engine.index_bytes
        + engine.compression_bytes
        + engine.reserved_bytes
}

fn write_stats(report: &Report, out: &mut String) -> fmt::Result {
    let stats = &report.stats;
    let engine = &stats.shards.engine;
    field(
        out,
        "total_connections_received",
        stats.connections_accepted,
    )?;
    field(out, "total_commands_processed", stats.commands.calls())?;
    field(out, "total_net_input_bytes", stats.received_bytes)?;
    field(out, "total_net_output_bytes", stats.sent_bytes)?;
    field(out, "rejected_connections", stats.connections_refused)?;
    field(out, "expired_subkeys", stats.shards.expired_fields)?;
    field(out, "expired_keys", engine.expired)?;
    field(out, "evicted_keys", engine.evicted)?;
    field(out, "keyspace_hits", engine.hits)?;
    field(out, "keyspace_misses", engine.misses)?;
    field(out, "pubsub_channels", stats.channels.channels)?;
    field(out, "pubsub_patterns", stats.channels.patterns)?;
    field(out, "pubsubshard_channels", stats.channels.shard_channels)?;
    field(out, "tracking_total_keys", stats.tracking.keys)?;
    field(out, "tracking_total_items", stats.tracking.items)?;
    field(out, "tracking_total_prefixes", stats.tracking.prefixes)?;
    field(
        out,
        "total_error_replies",
        stats.errors.iter().map(|(_, count)| count).sum::<u64>(),
    )
}

fn write_replication(report: &Report, out: &mut String) -> fmt::Result {
    report.role.write_info(
        report.cluster.as_deref(),
        &report.stats.shards.replication,
        out,
    )
}

fn write_sentinel(report: &Report, out: &mut String) -> fmt::Result {
    let Some(
        live @ [
            Instance {
                host,
                port,
                is_down,
                ..
            },
            ..,
        ],
    ) = report.sentinel.as_deref()
    else {
        return field(out, "sentinel_masters", 0);
    };
    let names = &report.config.sentinel_names;
    field(out, "sentinel_masters", names.len())?;
    for (number, name) in names.iter().enumerate() {
        let status = if *is_down { "sdown" } else { "ok" };
        write!(out, "master{number}:name={name},status={status},")?;
        write!(
            out,
            "address={host}:{port},slaves={},sentinels={}\r\n",
            live.iter().filter(|one| one.is_replica).count(),
            live.len()
        )?;
    }
    Ok(())
}

fn write_cpu(report: &Report, out: &mut String) -> fmt::Result {
    field(out, "used_cpu_sys", Seconds(report.facts.cpu_system_us))?;
    field(out, "used_cpu_user", Seconds(report.facts.cpu_user_us))
}

/// In Redis's order, since some monitoring tools rely on it.
fn write_command_stats(report: &Report, out: &mut String) -> fmt::Result {
    for (id, counts) in report.stats.commands.iter() {
        write!(out, "cmdstat_{}:calls={}", id.spec().name, counts.calls)?;
        let us_per_call = counts.us as f64 / counts.calls.max(1) as f64;
        write!(out, ",usec={},usec_per_call={us_per_call:.2}", counts.us)?;
        write!(out, ",rejected_calls={}", counts.rejected)?;
        write!(out, ",failed_calls={}\r\n", counts.failed)?;
    }
    Ok(())
}

fn write_error_stats(report: &Report, out: &mut String) -> fmt::Result {
    let mut errors = report.stats.errors.iter();
    errors.try_for_each(|(code, count)| write!(out, "errorstat_{code}:count={count}\r\n"))
}

/// Each percentile is the upper bound of its step in the histogram.
fn write_latency_stats(report: &Report, out: &mut String) -> fmt::Result {
    for (id, durations) in &report.stats.durations {
        let [p50, p99, p999] = [500, 990, 999].map(|per_mille| durations.percentile_us(per_mille));
        write!(out, "latency_percentiles_usec_{}:", id.spec().name)?;
        write!(out, "p50={p50}.000,p99={p99}.000,p99.9={p999}.000\r\n")?;
    }
    Ok(())
}

/// The hottest first. A key may contain any byte, so it is written with escapes.
fn write_hot_keys(report: &Report, out: &mut String) -> fmt::Result {
    field(out, "hot_key_rps", report.config.hot_key_rps)?;
    let mut hot: Vec<_> = report.stats.shards.hot_keys.iter().collect();
    hot.sort_by_key(|hot| std::cmp::Reverse(hot.reads_per_second + hot.writes_per_second));
    for (number, hot) in hot.into_iter().enumerate() {
        write!(out, "hot{number}:key={}", hot.key.escape_ascii())?;
        write!(out, ",reads_per_second={}", hot.reads_per_second)?;
        write!(out, ",writes_per_second={}", hot.writes_per_second)?;
        match hot.database {
            Database::FIRST => out.write_str("\r\n")?,
            Database(number) => write!(out, ",db={number}\r\n")?,
        }
    }
    Ok(())
}

/// With the names that memcached's `stats` has.
fn write_memcached(report: &Report, out: &mut String) -> fmt::Result {
    let shards = &report.stats.shards;
    field(out, "tcpport", report.facts.memcached_port.unwrap_or(0))?;
    field(out, "item_size_max", report.config.value_bytes_max)?;
    field(out, "time", report.now.unix_ms / 1_000)?;
    field(
        out,
        "curr_items",
        shards.databases.first().map_or(0, |counts| counts.keys),
    )?;
    field(out, "total_items", shards.engine.sets)?;
    (shards.memcached.iter()).try_for_each(|(name, count)| field(out, name, count))
}

fn write_cluster(report: &Report, out: &mut String) -> fmt::Result {
    field(out, "cluster_enabled", u8::from(report.shows_cluster()))?;
    match &report.cluster {
        Some(cluster) => cluster.write_section(&report.stats, out),
        None => Ok(()),
    }
}

fn write_keyspace(report: &Report, out: &mut String) -> fmt::Result {
    let databases = report.stats.shards.databases.iter().enumerate();
    for (number, counts) in databases.filter(|(_, counts)| counts.keys > 0) {
        write!(out, "db{number}:keys={}", counts.keys)?;
        write!(
            out,
            ",expires={},avg_ttl={}\r\n",
            counts.with_deadline,
            counts.ttl_ms_sum / counts.with_deadline.max(1)
        )?;
    }
    Ok(())
}

/// Formats bytes as Redis does for people.
struct Human(u64);

impl fmt::Display for Human {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const UNITS: [(u64, char); 4] = [
            (1 << 40, 'T'),
            (1 << 30, 'G'),
            (1 << 20, 'M'),
            (1 << 10, 'K'),
        ];
        match UNITS.iter().find(|(unit, _)| self.0 >= *unit) {
            Some(&(unit, letter)) => {
                // Hundredths, rounded. The units are so large that the product cannot overflow.
                let hundredths =
                    (u128::from(self.0) * 100 + u128::from(unit) / 2) / u128::from(unit);
                write!(f, "{}.{:02}{letter}", hundredths / 100, hundredths % 100)
            }
            None => write!(f, "{}B", self.0),
        }
    }
}

/// Formats microseconds as seconds.
struct Seconds(u64);

impl fmt::Display for Seconds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{:06}", self.0 / 1_000_000, self.0 % 1_000_000)
    }
}

impl Persistence {
    /// The section of INFO.
    pub(super) fn write(&self, changes_count: u64, out: &mut String) -> fmt::Result {
        // Some clients send nothing while this is 1.
        field(
            out,
            "loading",
            u8::from(self.loading.is_some() && !self.is_serving_early),
        )?;
        field(out, "async_loading", u8::from(self.is_serving_early))?;
        if let Some((bytes, all)) = self.loading {
            field(out, "loading_total_bytes", all)?;
            field(out, "loading_loaded_bytes", bytes)?;
            let percent = 100.0 * bytes as f64 / all as f64;
            field(out, "loading_loaded_perc", format_args!("{percent:.2}"))?;
        }
        field(
            out,
            "rdb_changes_since_last_save",
            changes_count.saturating_sub(self.saved_changes_count),
        )?;
        field(out, "rdb_bgsave_in_progress", u8::from(self.is_saving))?;
        field(out, "rdb_last_save_time", self.saved_unix_seconds())?;
        let status = if self.failure.is_some() { "err" } else { "ok" };
        field(out, "rdb_last_bgsave_status", status)?;
        let seconds = (self.saves_count > 0).then(|| (self.saving_ms / 1_000).cast_signed());
        field(out, "rdb_last_bgsave_time_sec", seconds.unwrap_or(-1))?;
        field(out, "rdb_saves", self.saves_count)?;
        field(out, "rdb_last_load_keys_loaded", self.loaded_items)?;
        field(out, "snapshots_enabled", u8::from(self.is_on))?;
        field(out, "snapshot_bytes", self.saved_bytes)?;
        field(out, "aof_enabled", 0)
    }
}
