//! The facts, settings and statistics of the whole node, for INFO, CONFIG GET and the metrics.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use fulmar_commands::table::COMMANDS;
use fulmar_shard::{Now, ShardStats};

use super::facts::{ClusterCounts, NodeConfig, NodeFacts, NodeStats, TlsView};
use super::info::{Report, used_bytes};
use crate::cluster::map::view::ClusterView;
use crate::locks::lock;
use crate::process::Process;
use crate::stats::commands::{Counters as CommandCounts, Durations};
use crate::stats::history::Totals;
use crate::tls::{AuthClients, TlsNodes, UserField};

pub(crate) fn report(process: &Process, now: Now) -> Report {
    Report {
        facts: node_facts(process, now),
        config: node_config(process),
        stats: node_stats(process),
        cluster: cluster_view(process),
        sentinel: None,
        role: super::replication::ShownRole::default(),
        is_cluster_client: false,
        now,
    }
}

pub(crate) fn cluster_view(process: &Process) -> Option<Arc<ClusterView>> {
    let view = process.cluster.as_ref()?.views.current()?;
    Some(Arc::clone(&view.cluster))
}

pub(crate) fn node_facts(process: &Process, now: Now) -> NodeFacts {
    let facts = process.host.process_facts();
    NodeFacts {
        run_id: process.run_id.clone(),
        process_id: facts.process_id,
        operating_system: facts.operating_system,
        config_file: path_text(process.config.file.as_deref()),
        multiplexing_api: process.io.name(),
        http_port: process.http_port,
        memcached_port: process.config.memcached.port,
        shards_count: process.cores.len(),
        uptime_seconds: process.uptime_seconds(now),
        resident_bytes: facts.resident_bytes,
        cpu_system_us: facts.cpu_system_us,
        cpu_user_us: facts.cpu_user_us,
    }
}

pub(crate) fn node_config(process: &Process) -> NodeConfig {
    let unix = process.config.unix_socket.as_ref();
    let snapshots = process.config.snapshots.as_ref();
    NodeConfig {
        unneeded: lock(&process.tuning.unneeded).clone(),
        zone: process.config.zone().to_owned(),
        sentinel_port: process.config.sentinel_port,
        sentinel_names: process.config.sentinel_names.clone(),
        snapshot_directory: path_text(snapshots.map(|one| &*one.directory)),
        snapshot_every_seconds: process.snapshots.every_seconds(),
        bind: process.config.bind.to_string(),
        port: process.port,
        unix_socket: path_text(unix.map(|unix| unix.path.as_path())),
        unix_socket_mode: unix.and_then(|unix| unix.mode).unwrap_or_default(),
        slowlog_slower_than_us: process
            .latency_monitor
            .slower_than_us
            .load(Ordering::Relaxed),
        slowlog_len_max: process.latency_monitor.commands_max.load(Ordering::Relaxed),
        has_password: !process.access.users().default_user().takes_any_password(),
        tls: tls_view(process),
        acl_file: path_text(process.access.file()),
        databases: process.databases(),
        busy_ms: process.scripts.watchdog.busy_ms.load(Ordering::Relaxed),
        script_ms_max: process.scripts.watchdog.ms_max.load(Ordering::Relaxed),
        latency_ms: process.latency_monitor.event_ms.load(Ordering::Relaxed),
        log_level: { process.config.log.as_ref() }.map_or_else(Default::default, |log| log.level()),
        memory_bytes_max: process.budget.limit() as u64,
        value_bytes_max: process.config.value_bytes_max as u64,
        client_buffer_bytes_max: process.config.client_buffer_bytes_max as u64,
        subscriber_limit: process.pushes.limit(),
        tracked_keys_max: process.tracking.keys_max(),
        key_events: process.key_events.classes(),
        eviction: process.tuning.eviction(),
        compression: if process.learner.is_on() {
            "auto"
        } else {
            "off"
        },
        compression_exempt: process.config.compression_exempt.join(","),
        is_protected: process.tuning.is_protected.load(Ordering::Relaxed),
        clients_max: process.clients.count_max(),
        timeout_seconds: process.clients.timeout_seconds(),
        hot_key_rps: process.tuning.hot_key_rps(),
        hot_copy_ms: process.tuning.hot_copy_ms(),
    }
}

fn tls_view(process: &Process) -> TlsView {
    let Some(tls) = &process.tls else {
        return TlsView {
            auth_clients: AuthClients::default().name(),
            user_field: UserField::default().name(),
            nodes: TlsNodes::default().name(),
            ..TlsView::default()
        };
    };
    let config = tls.config();
    TlsView {
        port: process.tls_port.unwrap_or_default(),
        certificate: path_text(Some(&config.certificate)),
        key: path_text(Some(&config.key)),
        authority: path_text(config.authority.as_deref()),
        auth_clients: config.auth_clients.name(),
        user_field: config.user_field.name(),
        nodes: config.nodes.name(),
    }
}

/// The statistics of all cores, as their shards have published them last.
pub(crate) fn node_stats(process: &Process) -> NodeStats {
    let mut shards = ShardStats::default();
    for core in &process.cores {
        shards.add(&core.shard_stats());
    }
    shards.engine.reserved_bytes += process.budget.charged_bytes() as u64;
    let mut commands = CommandCounts::default();
    for spec in &COMMANDS {
        for core in &process.cores {
            commands.add_to(spec.id, core.commands.of(spec.id));
        }
    }
    let durations = commands.iter().map(|(id, _)| (id, process.durations(id).0));
    NodeStats {
        durations: durations
            .filter(|(_, durations)| durations.count() > 0)
            .collect(),
        dictionaries_count: process.learner.dictionaries_count(),
        scripts_count: process.scripts.count(),
        errors: process.errors.all(),
        blocked_clients: process.clients.blocked_count(),
        commands,
        shards,
        clients: process.clients.count() as u64,
        connections_accepted: process.total(|counters| &counters.connections_accepted),
        connections_refused: process.total(|counters| &counters.connections_refused),
        received_bytes: process.total(|counters| &counters.received_bytes),
        sent_bytes: process.total(|counters| &counters.sent_bytes),
        channels: process.pubsub.counts(),
        tracking: process.tracking.counts(),
        persistence: process.snapshots.stats(),
        flash: process.flash_counts(),
        cluster: cluster_counts(process),
    }
}

fn cluster_counts(process: &Process) -> ClusterCounts {
    let Some(shared) = &process.cluster else {
        return ClusterCounts::default();
    };
    let decisions = shared.admin.status().counters;
    ClusterCounts {
        forwards_sent: process.total(|counters| &counters.forwards_sent),
        forwards_retried: process.total(|counters| &counters.forwards_retried),
        forwards_failed: process.total(|counters| &counters.forwards_failed),
        hot_copies: process.total(|counters| &counters.hot_copies),
        hot_copy_reads: process.total(|counters| &counters.hot_copy_reads),
        elections: decisions.elections,
        lost_ranges: decisions.lost_ranges,
        writes_given_up: (process.cluster.as_ref())
            .map_or(0, |shared| shared.admin.status().writes_given_up),
        divergences: decisions.divergences,
        abandoned_decisions: decisions.abandoned_attempts,
        aborted_hand_overs: decisions.aborted_hand_overs,
    }
}

/// A path as text; empty if there is none.
fn path_text(path: Option<&Path>) -> String {
    path.map_or_else(String::new, |path| path.to_string_lossy().into_owned())
}

pub(crate) fn totals(process: &Process, unix_ms: i64) -> Totals {
    let mut totals = Totals {
        unix_ms,
        counts: [0; 4],
        forwards_count: process.total(|counters| &counters.forwards_sent),
        used_bytes: process.budget.charged_bytes() as u64,
        durations: Durations::default(),
    };
    for spec in &COMMANDS {
        let calls: u64 = process
            .cores
            .iter()
            .map(|core| core.commands.calls_count(spec.id))
            .sum();
        if calls > 0 {
            totals.counts[0] += calls;
            (totals
                .durations
                .0
                .iter_mut()
                .zip(process.durations(spec.id).0.0))
            .for_each(|(sum, more)| *sum += more);
        }
    }
    for engine in process.cores.iter().map(|core| core.shard_stats().engine) {
        (totals.counts[1..]
            .iter_mut()
            .zip([engine.hits, engine.misses, engine.evicted]))
        .for_each(|(sum, more)| *sum += more);
        totals.used_bytes += used_bytes(&engine);
    }
    totals
}
