//! The state that the cores of one process share.

mod busy;
pub(crate) mod cluster;
pub(crate) mod locks;
pub(crate) mod serving;
pub(crate) mod view;

use std::sync::atomic::{
    AtomicBool, AtomicI32, AtomicU32, AtomicU64, AtomicUsize, Ordering, fence,
};
use std::sync::{Arc, Mutex};

use crate::shards::write_gate::WriteGate;
use crate::stats::commands::{CommandCounts, DURATIONS_COUNT, Durations};
use crossbeam_channel::{Receiver, Sender, bounded};
use fulmar_cluster::HomeTable;
use fulmar_commands::table::{CommandId, CommandSpec};
use fulmar_engine::KeyHasher;
use fulmar_shard::survey::Findings;
use fulmar_shard::{Budget, Outcome, Shard, ShardStats};

use self::cluster::Shared;
use self::locks::lock;
use crate::config::tuning::Tuning;
use crate::config::{Config, Dispatch, Io};
use crate::connection::tls::TlsSettings;
use crate::control::operator_requests::AdminRequest;
use crate::control::stop_mark;
use crate::host::{Descriptor, Host};
use crate::push::monitors::Monitors;
use crate::push::pubsub::{KeyEvents, PubSub};
use crate::push::pushes::Pushes;
use crate::push::tracking::Tracking;
use crate::script::cache::Scripts;
use crate::session::clients::Clients;
use crate::shards::cells::Cells;
use crate::shards::dispatch::Transit;
use crate::shards::message::{BATCHES_IN_FLIGHT_MAX, Message};
use crate::snapshots::{Found, Snapshots};
use crate::stats::history::History;
use crate::stats::latency_monitor::{LatencyMonitor, SAMPLED, is_sampled};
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
    pub(crate) transit: Transit,
    pub(crate) clients: Clients,
    pub(crate) pushes: Arc<Pushes>,
    pub(crate) pubsub: Arc<PubSub>,
    pub(crate) key_events: Arc<KeyEvents>,
    pub(crate) monitors: Monitors,
    pub(crate) tracking: Arc<Tracking>,
    pub(crate) access: Access,
    pub(crate) scripts: Scripts,
    pub(crate) snapshots: Snapshots,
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
    pub(crate) errors: crate::stats::errors::Errors,
    /// The shared state of the cluster, if this is a node of one.
    pub(crate) cluster: Option<Shared>,
    /// The number of cores that serve clients. These are the first ones.
    serving: AtomicUsize,
    stopping: AtomicBool,
    has_large_collections: AtomicBool,
    /// The number of cores that have no clients any more.
    drained: AtomicUsize,
}

/// A core as the others see it: its inbox, whether it sleeps, and its counters.
pub(crate) struct CoreHandle {
    inbox: Receiver<Message>,
    sender: Sender<Message>,
    asleep: Line<AtomicBool>,
    in_kernel: Line<AtomicBool>,
    /// There is work for the core outside of its inbox.
    is_notified: AtomicBool,
    /// Connections of the core are waiting for acknowledgements of followers.
    awaits_acks: AtomicBool,
    /// The load of the core at its last tick, in thousandths of the time.
    load: AtomicU32,
    /// Its reads from sockets during its last tick, corrected for connections that have moved since.
    reads: AtomicU64,
    doorbell: AtomicI32,
    pub(crate) gate: WriteGate,
    pub(crate) counters: Counters,
    pub(crate) commands: CommandCounters,
    /// The last published statistics of its shard.
    shard_stats: Mutex<ShardStats>,
    pub(crate) findings: Mutex<Findings>,
}

/// A value with cache lines of its own, because other cores write it.
#[repr(align(128))]
struct Line<T>(T);

/// The counters of a core. Only this core increases them, so a load and a store are enough.
#[derive(Default)]
#[repr(align(128))]
pub(crate) struct Counters {
    pub(crate) connections_accepted: Counter,
    pub(crate) connections_refused: Counter,
    pub(crate) received_bytes: Counter,
    pub(crate) sent_bytes: Counter,
    pub(crate) borrows: Counter,
    pub(crate) borrows_failed: Counter,
    pub(crate) messages: Counter,
    pub(crate) commands_by_message: Counter,
    pub(crate) doorbells: Counter,
    pub(crate) turns: Counter,
    /// When its last turn began, and when commands last had to wait for it.
    pub(crate) turn_at: Counter,
    pub(crate) backlog_at: Counter,
    /// When writes last had to wait for replicas.
    pub(crate) held_back_at: Counter,
    /// A gauge: 1 while its replicas lack values for which there is no memory.
    pub(crate) lacks_room: Counter,
    pub(crate) buffers_exhausted: Counter,
    pub(crate) accepts_failed: Counter,
    pub(crate) forwards_sent: Counter,
    pub(crate) forwards_retried: Counter,
    pub(crate) forwards_failed: Counter,
    /// A gauge: the number of copies of other nodes' hot keys.
    pub(crate) hot_copies: Counter,
    pub(crate) hot_copy_reads: Counter,
    /// A gauge: the memory of connections outside of the shards.
    pub(crate) connection_bytes: Counter,
}

impl Counters {
    /// Resets the counters to which CONFIG RESETSTAT applies. If the core is increasing one at the same time,
    /// its last increment may survive.
    fn reset(&self) {
        let counts = [
            &self.connections_accepted,
            &self.connections_refused,
            &self.received_bytes,
            &self.sent_bytes,
        ];
        counts.into_iter().for_each(|count| count.set(0));
    }
}

/// A number that one thread writes and all may read.
#[derive(Default)]
pub(crate) struct Counter(AtomicU64);

impl Counter {
    #[inline]
    pub(crate) fn add(&self, count: u64) {
        self.set(self.get().wrapping_add(count));
    }

    #[inline]
    pub(crate) fn set(&self, value: u64) {
        self.0.store(value, Ordering::Relaxed);
    }

    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// The parts from which a process is made.
pub(crate) struct Parts {
    pub(crate) host: Arc<dyn Host>,
    pub(crate) config: Config,
    pub(crate) access: Access,
    pub(crate) tls: Option<TlsSettings>,
    pub(crate) hasher: KeyHasher,
    pub(crate) shards: Vec<Shard>,
    pub(crate) snapshot: Found,
    pub(crate) port: u16,
    pub(crate) http_port: Option<u16>,
    pub(crate) tls_port: Option<u16>,
    pub(crate) io: Io,
    pub(crate) started: fulmar_shard::Now,
    pub(crate) run_id: String,
    pub(crate) cluster: Option<Shared>,
}

impl Process {
    pub(crate) fn new(parts: Parts) -> Self {
        let cores_count = parts.shards.len();
        let limit = usize::try_from(parts.config.memory_bytes_max).unwrap_or(usize::MAX);
        let budget = Budget::new(limit, cores_count, parts.config.eviction);
        let pushes = Arc::new(Pushes::new(cores_count));
        let pubsub = Arc::new(PubSub::new(cores_count, parts.hasher, Arc::clone(&budget)));
        Self {
            homes: HomeTable::even(parts.config.shards),
            hasher: parts.hasher,
            cores: { parts.shards.iter() }
                .map(|shard| CoreHandle::new(cores_count, shard.stats(parts.started)))
                .collect(),
            control: CoreHandle::new(1, ShardStats::default()),
            shards: Cells::new(parts.shards, &budget),
            snapshots: Snapshots::new(
                parts.config.snapshots.clone(),
                parts.snapshot,
                &budget,
                parts.started,
            ),
            budget,
            transit: Transit::new(cores_count),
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
            scripts: Scripts::new(&parts.config),
            tls: parts.tls,
            run_id: parts.run_id,
            port: parts.port,
            http_port: parts.http_port,
            tls_port: parts.tls_port,
            io: parts.io,
            started: parts.started,
            tuning: Tuning::new(&parts.config, &*parts.host),
            latency_monitor: LatencyMonitor::default(),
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
        self.budget
            .set_limit(usize::try_from(bytes).unwrap_or(usize::MAX));
        self.tracking.set_memory_bytes_max(bytes);
    }

    /// The shards follow at their next tick.
    pub(crate) fn set_eviction(&self, eviction: fulmar_engine::Eviction) {
        self.tuning.set_eviction(eviction);
        self.budget.set_eviction(eviction);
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

impl CoreHandle {
    fn new(cores_count: usize, shard_stats: ShardStats) -> Self {
        // There is room for all batches that can arrive, as requests or as replies.
        let batches_max = 2 * BATCHES_IN_FLIGHT_MAX * cores_count;
        let (sender, inbox) = bounded(batches_max);
        Self {
            inbox,
            sender,
            asleep: Line(AtomicBool::new(false)),
            in_kernel: Line(AtomicBool::new(true)),
            is_notified: AtomicBool::new(false),
            awaits_acks: AtomicBool::new(false),
            load: AtomicU32::new(0),
            reads: AtomicU64::new(0),
            doorbell: AtomicI32::new(-1),
            gate: WriteGate::default(),
            counters: Counters::default(),
            commands: CommandCounters::default(),
            shard_stats: Mutex::new(shard_stats),
            findings: Mutex::default(),
        }
    }

    /// The core's network is ready, so it can be woken by this descriptor.
    pub(crate) fn open(&self, doorbell: Descriptor) {
        self.doorbell.store(doorbell, Ordering::Release);
    }

    /// The core's network is about to close, and its shard is available to the others.
    pub(crate) fn close(&self) {
        self.set_in_kernel(true);
        self.doorbell.store(-1, Ordering::Release);
    }

    /// Sends a message; true if the core sleeps and this caller must wake it.
    pub(crate) fn send(&self, message: Message) -> bool {
        let sent = self.sender.try_send(message);
        assert!(sent.is_ok(), "an inbox has room for every batch in flight");
        self.must_be_rung()
    }

    /// Notifies the core of work outside of its inbox; true if the core sleeps and this caller must wake it.
    pub(crate) fn notify(&self) -> bool {
        self.is_notified.store(true, Ordering::Relaxed);
        self.must_be_rung()
    }

    /// Whether connections of the core are waiting for acknowledgements.
    pub(crate) fn awaits_acks(&self) -> bool {
        self.awaits_acks.load(Ordering::SeqCst)
    }

    /// Sets whether connections are waiting. This must come before the check that finds no acknowledgement.
    pub(crate) fn set_awaits_acks(&self, awaits: bool) {
        self.awaits_acks.store(awaits, Ordering::SeqCst);
    }

    pub(crate) fn load(&self) -> u32 {
        self.load.load(Ordering::Relaxed)
    }

    pub(crate) fn set_load(&self, load: u32) {
        self.load.store(load, Ordering::Relaxed);
    }

    pub(crate) fn reads(&self) -> u64 {
        self.reads.load(Ordering::Relaxed)
    }

    pub(crate) fn set_reads(&self, count: u64) {
        self.reads.store(count, Ordering::Relaxed);
    }

    fn must_be_rung(&self) -> bool {
        // Between adding the message and reading `asleep`; its counterpart is in `fall_asleep`.
        fence(Ordering::SeqCst);
        self.asleep.0.load(Ordering::Relaxed) && self.asleep.0.swap(false, Ordering::Relaxed)
    }

    /// The descriptor by which the core is woken, unless it has ended.
    pub(crate) fn doorbell(&self) -> Option<Descriptor> {
        let fd = self.doorbell.load(Ordering::Acquire);
        (fd >= 0).then_some(fd)
    }

    /// Announces that the core will sleep; false if there is a message or a notification, and it must not.
    pub(crate) fn fall_asleep(&self) -> bool {
        self.asleep.0.store(true, Ordering::Relaxed);
        // Between setting `asleep` and checking for messages.
        fence(Ordering::SeqCst);
        let was_notified = self.is_notified.load(Ordering::Relaxed);
        if self.inbox.is_empty() && !was_notified {
            return true;
        }
        if was_notified {
            self.is_notified.store(false, Ordering::Relaxed);
        }
        self.wake_up();
        false
    }

    #[inline]
    pub(crate) fn wake_up(&self) {
        // Other cores read this cache line, so a busy core does not write it.
        if self.asleep.0.load(Ordering::Relaxed) {
            self.asleep.0.store(false, Ordering::Relaxed);
        }
    }

    /// Publishes the statistics of the core's shard.
    pub(crate) fn publish(&self, stats: ShardStats) {
        *lock(&self.shard_stats) = stats;
    }

    /// The last published statistics of the core's shard, which are up to one tick old.
    pub(crate) fn shard_stats(&self) -> ShardStats {
        lock(&self.shard_stats).clone()
    }

    /// The leased bytes among them.
    pub(crate) fn leased_bytes(&self) -> u64 {
        lock(&self.shard_stats).engine.leased_bytes
    }

    /// Whether the core is in a system call or asleep, so that it does not need its shard.
    pub(crate) fn is_in_kernel(&self) -> bool {
        self.in_kernel.0.load(Ordering::Relaxed)
    }

    pub(crate) fn set_in_kernel(&self, is_in_kernel: bool) {
        self.in_kernel.0.store(is_in_kernel, Ordering::Relaxed);
    }

    /// Whether there is a message.
    #[inline]
    pub(crate) fn has_messages(&self) -> bool {
        !self.inbox.is_empty()
    }

    pub(crate) fn receive(&self) -> Option<Message> {
        self.inbox.try_recv().ok()
    }
}

/// The counts of one core, by command.
pub(crate) struct CommandCounters([CommandCounter; CommandId::COUNT]);

#[derive(Default)]
struct CommandCounter {
    calls: Counter,
    failed: Counter,
    rejected: Counter,
    /// The time of the measured calls, and a histogram of the calls for which they stand.
    us: Counter,
    durations: [Counter; DURATIONS_COUNT],
}

impl Default for CommandCounters {
    fn default() -> Self {
        Self(std::array::from_fn(|_| CommandCounter::default()))
    }
}

impl CommandCounters {
    /// Counts an executed command.
    #[inline(always)]
    pub(crate) fn record(&self, id: CommandId, outcome: Outcome) {
        let counter = &self.0[id.index()];
        counter.calls.add(1);
        if outcome == Outcome::Failed {
            counter.failed.add(1);
        }
    }

    pub(crate) fn failed_count(&self, id: CommandId) -> u64 {
        self.0[id.index()].failed.get()
    }

    /// How many calls the next one stands for in the statistics; 0 if it is no sample.
    #[inline(always)]
    pub(crate) fn sample_weight(&self, spec: &CommandSpec) -> u64 {
        match is_sampled(spec) {
            true => {
                u64::from(self.0[spec.id.index()].calls.get().is_multiple_of(SAMPLED)) * SAMPLED
            }
            false => 1,
        }
    }

    /// Adds the time of a measured call, which stands for `calls`.
    pub(crate) fn record_duration(&self, id: CommandId, us: u64, calls: u64) {
        let counter = &self.0[id.index()];
        counter.us.add(us * calls);
        counter.durations[Durations::place(us)].add(calls);
    }

    /// A histogram of a command's calls, and their total time in microseconds.
    fn durations(&self, id: CommandId) -> (Durations, u64) {
        let counter = &self.0[id.index()];
        let counts = std::array::from_fn(|place| counter.durations[place].get());
        (Durations(counts), counter.us.get())
    }

    /// Counts a command that was refused before execution.
    pub(crate) fn record_rejected(&self, id: CommandId) {
        self.0[id.index()].rejected.add(1);
    }

    fn reset(&self) {
        for counter in &self.0 {
            counter.calls.set(0);
            counter.failed.set(0);
            counter.rejected.set(0);
            counter.us.set(0);
            counter.durations.iter().for_each(|count| count.set(0));
        }
    }

    pub(crate) fn of(&self, id: CommandId) -> CommandCounts {
        let counter = &self.0[id.index()];
        let calls = counter.calls.get();
        // The measured calls stand for all.
        let (measured, us) = self.durations(id);
        let us = u128::from(us) * u128::from(calls) / u128::from(measured.count().max(1));
        CommandCounts {
            us: u64::try_from(us).unwrap_or(u64::MAX),
            calls,
            failed: counter.failed.get(),
            rejected: counter.rejected.get(),
        }
    }
}
