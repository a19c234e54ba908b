//! The state that the cores of one process share.

pub(crate) mod command_counters;
pub(crate) mod core_handle;
mod intents;
mod shares;

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use fulmar_cluster::HomeTable;
use fulmar_commands::table::CommandId;
use fulmar_engine::{Comparison, KeyHasher};
use fulmar_shard::{Budget, Databases, Learner, Placement, Shard, ShardStats};

use self::core_handle::CoreHandle;
use crate::client::pushes::Pushes;
use crate::client::registry::Clients;
use crate::cluster::operator_requests::AdminRequest;
use crate::cluster::shared::Shared;
use crate::cluster::stop_mark;
use crate::config::tuning::Tuning;
use crate::config::{Config, Dispatch, Io};
use crate::cuts::{IncomingCuts, OutgoingCuts};
use crate::flash::{DiskCounts, FlashFile, OpenedFlash};
use crate::host::Host;
use crate::hot::board::HotBoard;
use crate::locks::lock;
use crate::push::monitors::Monitors;
use crate::push::pubsub::{KeyEvents, PubSub};
use crate::push::tracking::Tracking;
use crate::script::cache::Scripts;
use crate::shards::token::Cells;
use crate::shares::ShareRules;
use crate::shares::trends::Trends;
use crate::snapshots::{Found, Snapshots};
use crate::stats::commands::Durations;
use crate::stats::counters::{Counter, Counters};
use crate::stats::history::History;
use crate::stats::latency_monitor::LatencyMonitor;
use crate::tls::TlsSettings;
use crate::users::access::Access;

/// Shards, their tokens, and the handles of the cores.
pub(crate) struct Process {
    pub(crate) host: Arc<dyn Host>,
    pub(crate) config: Config,
    pub(crate) homes: HomeTable,
    pub(crate) hasher: KeyHasher,
    pub(crate) shards: Arc<Cells>,
    pub(crate) cores: Box<[CoreHandle]>,
    /// The control thread of a cluster's node. Its index follows those of the cores.
    pub(crate) control: CoreHandle,
    pub(crate) budget: Arc<Budget>,
    pub(crate) learner: Arc<Learner>,
    pub(crate) hot_board: HotBoard,
    clear_comparison: Mutex<Comparison>,
    /// For each core, the memory of the client that it would disconnect first.
    pub(crate) sheddable_bytes: Box<[AtomicUsize]>,
    pub(crate) clients: Clients,
    pub(crate) pushes: Arc<Pushes>,
    pub(crate) pubsub: Arc<PubSub>,
    pub(crate) key_events: Arc<KeyEvents>,
    pub(crate) monitors: Monitors,
    pub(crate) tracking: Arc<Tracking>,
    pub(crate) access: Access,
    pub(crate) shares: ShareRules,
    pub(crate) scripts: Scripts,
    pub(crate) snapshots: Snapshots,
    pub(crate) flash: Option<Arc<FlashFile>>,
    pub(crate) tls: Option<TlsSettings>,
    /// The actual port for RESP.
    pub(crate) port: u16,
    pub(crate) http_port: Option<u16>,
    pub(crate) tls_port: Option<u16>,
    /// The network interface of the cores.
    pub(crate) io: Io,
    /// When this node was started, by both clocks.
    pub(crate) started: fulmar_shard::Now,
    /// 40 hexadecimal digits, different at every start.
    pub(crate) run_id: String,
    pub(crate) tuning: Tuning,
    pub(crate) latency_monitor: LatencyMonitor,
    pub(crate) history: Mutex<History>,
    pub(crate) share_trends: Mutex<Trends>,
    pub(crate) errors: crate::stats::errors::Errors,
    /// The shared state of the cluster, if this is a node of one.
    pub(crate) cluster: Option<Shared>,
    pub(crate) outgoing_cuts: OutgoingCuts,
    pub(crate) incoming_cuts: IncomingCuts,
    /// The number of cores that serve clients. These are the first ones.
    serving: AtomicUsize,
    stopping: AtomicBool,
    has_large_collections: AtomicBool,
    /// The number of cores that have no clients any more.
    drained: AtomicUsize,
}

/// The parts from which a process is made.
pub(crate) struct Parts {
    pub(crate) host: Arc<dyn Host>,
    pub(crate) config: Config,
    pub(crate) access: Access,
    pub(crate) shares: ShareRules,
    pub(crate) tls: Option<TlsSettings>,
    pub(crate) hasher: KeyHasher,
    pub(crate) shards: Vec<Shard>,
    pub(crate) snapshot: Found,
    pub(crate) flash: Option<OpenedFlash>,
    pub(crate) port: u16,
    pub(crate) http_port: Option<u16>,
    pub(crate) tls_port: Option<u16>,
    pub(crate) io: Io,
    pub(crate) started: fulmar_shard::Now,
    pub(crate) run_id: String,
    pub(crate) cluster: Option<Shared>,
}

impl Process {
    /// The size of the flash file, and what has happened to it.
    pub(crate) fn flash_counts(&self) -> Option<(u64, DiskCounts)> {
        self.flash
            .as_ref()
            .map(|flash| (flash.tier.log.header.file_bytes, flash.counts()))
    }

    pub(crate) fn new(mut parts: Parts) -> Self {
        let cores_count = parts.shards.len();
        let limit = usize::try_from(parts.config.memory_bytes_max).unwrap_or(usize::MAX);
        let budget = Budget::new(limit, cores_count, parts.config.eviction);
        parts.access.charge_to(&budget);
        let latency_monitor = LatencyMonitor::new(&budget);
        let learner = Learner::new(
            &budget,
            parts.config.compression_exempt.clone(),
            parts.host.compresses_early(),
        );
        let hot_board = HotBoard::default();
        for shard in &mut parts.shards {
            shard.learn_with(Arc::clone(&learner));
            shard.revoke_through(Arc::clone(&hot_board.revocations));
        }
        let flash = parts
            .flash
            .map(|opened| Arc::new(FlashFile::new(opened, &budget, parts.started.time)));
        if let Some(flash) = &flash {
            parts
                .shards
                .iter_mut()
                .for_each(|shard| shard.use_flash(&flash.tier));
        }
        let pushes = Arc::new(Pushes::new(cores_count, &budget));
        let pubsub = Arc::new(PubSub::new(cores_count, parts.hasher));
        Self {
            homes: HomeTable::even(parts.config.shards),
            hasher: parts.hasher,
            cores: { parts.shards.iter() }
                .map(|shard| CoreHandle::new(cores_count, shard.stats(parts.started)))
                .collect(),
            control: CoreHandle::new(1, ShardStats::default()),
            shards: Cells::with_budget(parts.shards, &budget, parts.host.hold_observer()),
            snapshots: Snapshots::new(
                parts.config.snapshots.clone(),
                parts.snapshot,
                &budget,
                parts.started,
            ),
            outgoing_cuts: OutgoingCuts::new(cores_count, &budget),
            incoming_cuts: IncomingCuts::new(cores_count),
            budget,
            flash,
            learner,
            hot_board,
            clear_comparison: Mutex::default(),
            sheddable_bytes: (0..cores_count).map(|_| AtomicUsize::new(0)).collect(),
            clients: Clients::new(&parts.config),
            key_events: Arc::new(KeyEvents::new(&pubsub, &pushes, parts.cluster.as_ref())),
            tracking: Arc::new(Tracking::new(
                &parts.config,
                &pushes,
                &parts.host,
                parts.hasher,
            )),
            pushes,
            pubsub,
            monitors: Monitors::default(),
            access: parts.access,
            shares: parts.shares,
            share_trends: Mutex::default(),
            scripts: Scripts::new(&parts.config),
            tls: parts.tls,
            run_id: parts.run_id,
            port: parts.port,
            http_port: parts.http_port,
            tls_port: parts.tls_port,
            io: parts.io,
            started: parts.started,
            tuning: Tuning::new(&parts.config, &*parts.host),
            latency_monitor,
            history: Mutex::default(),
            errors: crate::stats::errors::Errors::default(),
            cluster: parts.cluster,
            serving: AtomicUsize::new(if serves_by_load(&parts.config) {
                1
            } else {
                cores_count
            }),
            stopping: AtomicBool::new(false),
            has_large_collections: AtomicBool::new(false),
            drained: AtomicUsize::new(0),
            config: parts.config,
            host: parts.host,
        }
    }

    /// The core or the control thread with this index.
    pub(crate) fn thread(&self, index: usize) -> &CoreHandle {
        self.cores.get(index).unwrap_or(&self.control)
    }

    /// A histogram of the calls of a command on all cores, and their total time in microseconds.
    pub(crate) fn durations(&self, id: CommandId) -> (Durations, u64) {
        let (mut sum, mut sum_us) = (Durations::default(), 0);
        for core in &self.cores {
            let (more, us) = core.commands.durations(id);
            sum.0
                .iter_mut()
                .zip(more.0)
                .for_each(|(count, more)| *count += more);
            sum_us += us;
        }
        (sum, sum_us)
    }

    /// Whether only as many cores serve clients as the load needs.
    pub(crate) fn serves_by_load(&self) -> bool {
        serves_by_load(&self.config)
    }

    /// Sets the memory limit, which [`MemoryLimit::refusal`](crate::config::memory_limit::MemoryLimit::refusal) has allowed.
    pub(crate) fn set_memory_bytes_max(&self, bytes: u64) {
        self.learner.defer_shrinking();
        self.budget
            .set_limit(usize::try_from(bytes).unwrap_or(usize::MAX));
        self.tracking.set_memory_bytes_max(bytes);
        self.apply_policies();
    }

    pub(crate) fn placement(&self) -> Placement<'_> {
        Placement {
            homes: &self.homes,
            hasher: self.hasher,
            range_of: self.config.range_of(),
        }
    }

    /// The shards follow at their next tick.
    pub(crate) fn set_eviction(&self, eviction: fulmar_engine::Eviction) {
        self.tuning.set_eviction(eviction);
        self.apply_policies();
    }

    /// How LRU and S3-FIFO compare on all shards.
    pub(crate) fn comparison(&self) -> Comparison {
        let mut sum = Comparison::default();
        self.cores
            .iter()
            .for_each(|core| sum.add(&lock(&core.comparison)));
        sum
    }

    /// The last one that had a winner. All shards must choose alike, since the ages of their items are compared.
    pub(crate) fn last_clear_comparison(&self) -> Comparison {
        let (present, mut last) = (self.comparison(), lock(&self.clear_comparison));
        *last = present.winner().map_or(*last, |_| present);
        *last
    }

    /// Whether protected mode keeps clients of other machines out now.
    pub(crate) fn is_closed_to_others(&self) -> bool {
        self.tuning.is_protected.load(Ordering::Relaxed)
            && self.access.users().default_user().is_open()
    }

    /// The number of cores that serve clients. These are the first ones.
    pub(crate) fn serving(&self) -> usize {
        self.serving.load(Ordering::Relaxed)
    }

    pub(crate) fn set_serving(&self, count: usize) {
        self.serving.store(count, Ordering::Relaxed);
    }

    /// Asks all cores to stop. They notice it at their next tick at the latest.
    pub(crate) fn stop(&self) {
        self.stopping.store(true, Ordering::Relaxed);
        self.host.note_stopping();
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Relaxed)
    }

    /// Whether it belongs to a cluster with a sole primary.
    pub(crate) fn is_whole(&self) -> bool {
        self.cluster.as_ref().is_some_and(Shared::is_whole)
    }

    /// The databases that clients can select.
    pub(crate) fn databases(&self) -> Databases {
        let is_spread = self.cluster.is_some() && !self.is_whole();
        Databases {
            count: if is_spread {
                1
            } else {
                self.config.databases_count()
            },
            is_spread,
        }
    }

    /// Asks all cores to stop once other nodes have taken over this node's ranges, if there is a cluster.
    pub(crate) fn leave(&self) {
        match self
            .cluster
            .as_ref()
            .filter(|_| !self.snapshots.is_loading())
        {
            Some(shared) => {
                shared.admin.submit(AdminRequest::Leave);
                self.host.note_stopping();
            }
            None => self.stop(),
        }
    }

    /// The last Unix time in milliseconds at which its keys were current. Others may take writes that a node misses.
    pub(crate) fn current_unix_ms(&self, now: fulmar_shard::Now) -> u64 {
        let outdated_ms = self
            .cluster
            .as_ref()
            .map_or(0, |shared| shared.lease.keys_age.ms(now.cluster_time()));
        let unix_ms = now.unix_ms.max(0).cast_unsigned();
        unix_ms.saturating_sub(outdated_ms)
    }

    /// Notes that all other members stop at the same point of their logs.
    pub(crate) fn note_cluster_stop(&self) {
        if let Some(shared) = &self.cluster
            && self.snapshots.note_cluster_stop()
        {
            stop_mark::write(shared.own, shared.incarnation, &shared.config, &*self.host);
        }
    }

    /// Whether its writes are paused by CLUSTER FREEZE.
    pub(crate) fn is_frozen(&self, now: fulmar_shard::Now) -> bool {
        (self.cluster.as_ref()).is_some_and(|shared| shared.admin.is_frozen(now.cluster_time()))
    }

    /// Whether this node is stopping, or is about to.
    pub(crate) fn is_draining(&self) -> bool {
        let is_leaving = |shared: &Shared| shared.admin.is_leaving();
        self.is_stopping() || self.cluster.as_ref().is_some_and(is_leaving)
    }

    /// Notes that another core has no clients any more; true if it was the last one.
    pub(crate) fn report_drained(&self) -> bool {
        self.drained.fetch_add(1, Ordering::AcqRel) + 1 == self.cores.len()
    }

    /// Whether no core has clients any more, so that none needs another core's shard.
    pub(crate) fn is_drained(&self) -> bool {
        self.drained.load(Ordering::Acquire) == self.cores.len()
    }

    /// Resets the counts of events, except for those of the shards.
    pub(crate) fn reset_stats(&self) {
        self.errors.reset();
        self.control.counters.reset();
        for core in &self.cores {
            core.counters.reset();
            core.commands.reset();
        }
    }

    /// The sum of a counter over all threads.
    pub(crate) fn total(&self, counter: impl Fn(&Counters) -> &Counter) -> u64 {
        self.cores
            .iter()
            .chain([&self.control])
            .map(|core| counter(&core.counters).get())
            .sum()
    }

    pub(crate) fn uptime_seconds(&self, now: fulmar_shard::Now) -> u64 {
        (now.time.0 - self.started.time.0) / 1_000
    }

    /// How many merges it has yet to send. Until there are none, the cluster may lack keys or serve invalidated values.
    pub(crate) fn merges_count(&self) -> u64 {
        self.total(|counters| &counters.merges)
    }

    /// Whether its copies of ranges are complete, and it has sent all merges. False outside a cluster.
    pub(crate) fn is_synced(&self) -> bool {
        (self.cluster.as_ref()).is_some_and(|shared| shared.admin.is_synced())
            && self.merges_count() == 0
    }

    /// Whether a shard has ever had a collection that may take long to read.
    pub(crate) fn has_large_collections(&self) -> bool {
        self.has_large_collections.load(Ordering::Relaxed)
    }

    pub(crate) fn note_large_collections(&self) {
        self.has_large_collections.store(true, Ordering::Relaxed);
    }
}

/// All cores serve if the server has its CPUs for itself, and in a cluster, where they replicate the writes to their
/// shards anyway.
fn serves_by_load(config: &Config) -> bool {
    let borrows = config.dispatch == Dispatch::Borrow;
    borrows && !config.are_pinned && config.cluster.is_none()
}
