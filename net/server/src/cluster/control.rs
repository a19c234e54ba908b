//! The first core also runs the coordinator and the membership of its node, and does what these ask for.
//!
//! ```text
//! datagrams, messages, disk, timer --> Coordinator, Membership --> events
//!     events: datagrams, messages over links, states to persist, tasks on shards, a new view
//! ```
//! Tasks on shards need their tokens. They are done in order, on each shard as soon as its token is free,
//! which may take several turns.

use std::collections::VecDeque;
use std::net::{SocketAddr, UdpSocket};
use std::os::fd::{AsRawFd, RawFd};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use fulmar_cluster::coordinator::{
    Coordinator, Event as CoordinatorEvent, SealedPosition, Serving as ServingState,
};
use fulmar_cluster::datagram::{DatagramKind, open_datagram, seal_datagram};
use fulmar_cluster::decision::Ballot;
use fulmar_cluster::membership::Identity;
use fulmar_cluster::message::{Envelope, HandOver};
use fulmar_cluster::replication::Unsaved;
use fulmar_cluster::{ClusterId, Copies, Member, NodeId, Range, ShardIndex, Time, Topology};
use fulmar_protocol::node::{CONTROL_BYTES_MAX, Encoder};
use fulmar_shard::session::{ClusterStatus, ClusterView, MemberPorts, MemberView};
use fulmar_shard::{Now, Shard};

use super::admin::{AdminRequest, AdminStatus};
use super::discovery::Discovery;
use super::disk::Disk;
use super::forwards::{DEFERRED_MS_MAX, LINGER_MS};
use super::founding::Founding;
use super::links::Remote;
use super::shared::{Serving, Shared};
use super::state::State;
use super::users_exchange::UsersExchange;
use super::view::View;
use super::waiting::{self, WaitLog};
use crate::dispatch::Dispatcher;
use crate::process::Process;
use crate::token::Tokens;

/// The most messages handled in a turn.
const MESSAGES_PER_TURN: usize = 64;
/// The longest time between two checks while something is happening, since the coordinator does not announce
/// all its deadlines.
const CHECK_MS: u64 = 25;
/// The longest time while nothing is happening.
const QUIET_CHECK_MS: u64 = 100;
/// How often copies are checked.
const COPIES_CHECK_MS: u64 = 50;
/// How long after its time limit a leaving node stops even if tasks are still waiting for tokens.
const LEFT_LATE_MS: u64 = 1_000;

/// After this time clients are sent to a new owner even if it has not shown that it has the topology.
const INFORM_MS_MAX: u64 = 500;
/// The same for a node that has left: it hears nobody any more, and a quorum has the topology.
const LEFT_INFORM_MS: u64 = 50;

const _: () = assert!(fulmar_cluster::message::ENVELOPE_BYTES_MAX < CONTROL_BYTES_MAX);

/// A task on all shards. Tasks are done one after the other.
enum Work {
    /// Apply a topology, and count what is lost by that.
    Install {
        topology: Arc<Topology>,
        /// What other nodes take over without having it.
        given_up: Unsaved,
        /// What the copies that are promoted know they lack.
        writes_behind: u64,
    },
    /// Stop following these nodes, and report the positions of the copies.
    Seal {
        serial: u64,
        nodes: Vec<NodeId>,
        ranges: Vec<Range>,
        positions: Vec<SealedPosition>,
    },
    /// Pause the writes of these ranges until their next primaries have caught up.
    PauseWrites(Ballot, Vec<HandOver>),
    /// Execute the paused writes.
    ResumeWrites,
}

/// What a core must do after a turn of control.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Wanted {
    /// Set a timer to this time.
    pub(crate) timer: Option<Time>,
    /// Wake all cores, since there are changes.
    pub(crate) wake_all: bool,
}

struct Task {
    work: Work,
    /// Shards that have not done it yet.
    left: Vec<ShardIndex>,
}

impl Task {
    fn is_install(&self) -> bool {
        matches!(self.work, Work::Install { .. })
    }
}

/// The state of control on the first core.
pub(crate) struct Control<'n> {
    process: &'n Process,
    shared: &'n Shared,
    coordinator: Coordinator,
    discovery: Discovery,
    udp: UdpSocket,
    disk: Disk,
    tasks: VecDeque<Task>,
    installed: Option<Arc<Topology>>,
    /// Set until there is a cluster.
    founding: Option<Founding>,
    /// The last published view, and when it was published.
    published: Option<(Time, Arc<View>)>,
    /// The members or the state of this node have changed since the last view.
    is_view_old: bool,
    /// There was input since the last turn.
    has_input: bool,
    /// When to check again without input, and when the earliest timer will fire, since timers can't be
    /// cancelled.
    check_at: Time,
    timer_at: Option<Time>,
    silent: Vec<NodeId>,
    users_exchange: UsersExchange,
    /// The last published status for operators.
    admin_status: AdminStatus,
    wait_log: WaitLog,
    /// Since when this node has served nothing.
    idle_since: Option<Time>,
    /// The members know that this node has left.
    has_left: bool,
    wake_all: bool,
    /// Ranges that are being handed over: their writes are paused, and their next primaries have not caught
    /// up yet.
    paused: Option<(Ballot, Vec<HandOver>)>,
    /// When it began to leave the cluster.
    leaving_since: Option<Time>,
    /// When all its ranges had been handed over.
    left_at: Option<Time>,
    /// Some copies on this node are being filled.
    has_learners: bool,
    copies_checked_at: Time,
    /// When a core noticed that the machine had slept; set until a quorum has answered since.
    woken_at: Option<Time>,
}

/// The parts from which control is made.
pub(crate) struct Parts {
    pub(crate) coordinator: Coordinator,
    pub(crate) discovery: Discovery,
    pub(crate) udp: UdpSocket,
    pub(crate) disk: Disk,
}

impl<'n> Control<'n> {
    pub(crate) fn new(process: &'n Process, shared: &'n Shared, parts: Parts) -> Self {
        Self {
            process,
            shared,
            coordinator: parts.coordinator,
            discovery: parts.discovery,
            udp: parts.udp,
            disk: parts.disk,
            tasks: VecDeque::new(),
            installed: None,
            founding: None,
            published: None,
            is_view_old: false,
            has_input: true,
            check_at: Time(0),
            timer_at: None,
            silent: Vec::new(),
            users_exchange: UsersExchange::default(),
            admin_status: AdminStatus::default(),
            wait_log: WaitLog::default(),
            idle_since: None,
            has_left: false,
            wake_all: false,
            paused: None,
            leaving_since: None,
            left_at: None,
            has_learners: false,
            copies_checked_at: Time(0),
            woken_at: None,
        }
    }

    /// The socket for datagrams.
    pub(crate) fn udp_fd(&self) -> RawFd {
        self.udp.as_raw_fd()
    }

    /// Readable when a state has been written to the disk.
    pub(crate) fn disk_fd(&self) -> RawFd {
        self.disk.event().as_raw_fd()
    }

    pub(crate) fn next_heartbeat(&self) -> Time {
        self.coordinator.next_heartbeat()
    }

    // --- what happened ---

    /// Handles a datagram, which may come from anyone.
    pub(crate) fn handle_datagram(&mut self, bytes: &[u8], now: Time) {
        match open_datagram(&self.shared.secret, bytes) {
            Ok(datagram) if datagram.kind == DatagramKind::Heartbeat => {
                // Most datagrams contain nothing new.
                self.has_input |= self.coordinator.handle_datagram(now, datagram.payload);
            }
            // The membership counts damaged, forged and foreign datagrams.
            _ if self.discovery.has_address() => {
                self.discovery.membership.handle_datagram(bytes, now);
                self.has_input = true;
            }
            _ => {}
        }
    }

    /// The timer has fired.
    pub(crate) fn timer_fired(&mut self, now: Time) {
        // The time `now` was read before the timer fired.
        self.timer_at.take_if(|at| *at <= now.plus_ms(1));
    }

    /// A state has been written to the disk.
    pub(crate) fn handle_disk(&mut self, now: Time) {
        self.has_input = true;
        let done = self.disk.take_done();
        if let Some(serial) = done.ticket {
            self.coordinator.handle_persisted(now, serial);
        }
        if let Some(error) = done.error {
            // Without the state on the disk, votes are not sent: for the others this node does not vote.
            tracing::error!(%error, "cannot write the node's state; retrying");
        }
    }

    // --- one turn ---

    /// Does all work that is due. A busy core calls this in each turn.
    pub(crate) fn turn(&mut self, now: Time, dispatcher: &mut Dispatcher<'n>) -> Wanted {
        let is_idle = !self.has_input
            && now < self.check_at
            && self.tasks.is_empty()
            && self.paused.is_none()
            && !self.shared.has_messages();
        if is_idle {
            return Wanted::default();
        }
        self.has_input = false;
        if self.shared.take_asleep() {
            self.woken_at = Some(now);
            self.coordinator.confirm(now);
        }
        for _ in 0..MESSAGES_PER_TURN {
            let Some(message) = self.shared.take_message() else {
                break;
            };
            if let Ok(envelope) = Envelope::decode(&message.bytes)
                && envelope.from == message.from
            {
                self.coordinator.handle_message(now, envelope);
            }
        }
        if now >= self.coordinator.next_deadline() {
            self.coordinator.handle_timeout(now);
        }
        self.follow_membership(now);
        self.follow_operators(now);
        self.find_cluster(now);
        self.follow_coordinator(dispatcher);
        while self.do_tasks(now, dispatcher.now()) {
            self.follow_coordinator(dispatcher);
        }
        self.check_copies(now);
        self.follow_coordinator(dispatcher);
        self.publish_state(now);
        self.publish_status(now);
        if let Some(topology) = &self.installed {
            let who = (&**topology, self.shared.own, &*self.silent);
            (self.users_exchange).turn(who, &self.process.access, now, dispatcher);
        }
        self.stop_if_left(now);
        Wanted {
            timer: self.next_timer(now),
            wake_all: std::mem::take(&mut self.wake_all),
        }
    }

    fn next_timer(&mut self, now: Time) -> Option<Time> {
        let coordinator = self.coordinator.next_deadline();
        let membership = self.discovery.membership.next_deadline();
        let at = membership.map_or(coordinator, |at| at.min(coordinator));
        let check_ms = if self.is_quiet(now) {
            QUIET_CHECK_MS
        } else {
            CHECK_MS
        };
        self.check_at = at.clamp(now.plus_ms(1), now.plus_ms(check_ms));
        let is_new = self.timer_at.is_none_or(|set| self.check_at < set);
        is_new.then(|| *self.timer_at.insert(self.check_at))
    }

    fn is_quiet(&self, now: Time) -> bool {
        let is_informed = |at: Time| now.ms_since(at) > INFORM_MS_MAX + CHECK_MS;
        self.coordinator.is_quiet()
            && !self.has_learners
            && self.leaving_since.is_none()
            && self.woken_at.is_none()
            && self
                .published
                .as_ref()
                .is_some_and(|&(at, _)| is_informed(at))
    }

    fn find_cluster(&mut self, now: Time) {
        if self.coordinator.decided().is_some() {
            self.founding = None;
            return;
        }
        let config = &self.shared.config;
        let founding = self.founding.get_or_insert_with(|| {
            Founding::new(self.shared.own, config.join.len(), config.bootstrap_expect)
        });
        let met: Vec<NodeId> = self.coordinator.met(now).collect();
        if founding.is_due(&self.shared.seeds.all(), &met, now)
            && let Ok(random) = getrandom::u64()
        {
            self.coordinator
                .handle_found(now, ClusterId::founded(random));
        }
    }

    fn follow_operators(&mut self, now: Time) {
        while let Some(request) = self.shared.admin.take() {
            tracing::info!(?request, "received an operator request");
            match request {
                AdminRequest::Leave => {
                    self.leaving_since.get_or_insert(now);
                    self.coordinator.handle_leave(now);
                }
                AdminRequest::Adopt => {
                    let cluster = self.installed.as_ref().map(|one| one.cluster());
                    let name = cluster.zip(getrandom::u64().ok());
                    let name = name.map(|(cluster, random)| cluster.renamed(random));
                    let is_adopted =
                        name.is_some_and(|name| self.coordinator.handle_adopt(now, name));
                    if !is_adopted {
                        tracing::warn!("cannot adopt: this node no longer has a branch of its own");
                    }
                }
                AdminRequest::Rebalance(moves) => self.coordinator.handle_rebalance(now, moves),
                AdminRequest::FailOver => {
                    self.coordinator.handle_fail_over(now);
                }
            }
        }
    }

    /// Stops a node that is leaving, once all is handed over or it has waited long enough.
    fn stop_if_left(&mut self, now: Time) {
        let Some(since) = self.leaving_since.filter(|_| !self.process.is_stopping()) else {
            return;
        };
        let has_left = self.has_left || self.shared.serving() == Serving::Outside;
        let limit_ms = self.shared.config.drain_timeout.as_millis();
        let is_late = u128::from(now.ms_since(since)) > limit_ms + u128::from(LEFT_LATE_MS);
        if has_left && self.left_at.is_none() && !self.has_work() {
            self.left_at = Some(now);
        }
        let is_other = |member: &Member| member.id != self.shared.own;
        let installed = self.installed.as_ref();
        let has_others = installed.is_some_and(|one| one.members().iter().any(is_other));
        let waits_ms = if has_others || self.process.clients.count() > 0 {
            LINGER_MS
        } else {
            0
        };
        if is_late || self.left_at.is_some_and(|at| now.ms_since(at) >= waits_ms) {
            tracing::info!("stopping");
            self.process.stop();
        }
    }

    fn follow_membership(&mut self, now: Time) {
        let membership = &mut self.discovery.membership;
        if membership.next_deadline().is_some_and(|at| now >= at) {
            membership.handle_timeout(now);
        }
        let decided = self.coordinator.decided().map(|topology| &**topology);
        if let Some(targets) = self.discovery.call(self.shared, decided, &self.silent, now) {
            self.coordinator.set_join_targets(targets);
        }
        while let Some((to, datagram)) = self.discovery.membership.poll_datagram() {
            self.send_datagram(to, &datagram);
        }
        self.is_view_old |= self.discovery.follow_gossip(self.shared);
    }

    fn send_datagram(&self, to: SocketAddr, datagram: &[u8]) {
        // Datagrams may be lost anyway.
        let _ = self.udp.send_to(datagram, to);
    }

    fn send_heartbeat(&self, to: SocketAddr, payload: &[u8]) {
        let mut datagram = Vec::new();
        let cluster = self.shared.cluster();
        let kind = DatagramKind::Heartbeat;
        seal_datagram(&self.shared.secret, cluster, kind, payload, &mut datagram);
        self.send_datagram(to, &datagram);
    }

    fn follow_coordinator(&mut self, dispatcher: &mut Dispatcher<'n>) {
        while let Some(event) = self.coordinator.poll_event() {
            match event {
                CoordinatorEvent::Send { to, envelope } => {
                    send(dispatcher, Remote::Node(to), &envelope);
                }
                CoordinatorEvent::Hello { target, envelope } => {
                    send(dispatcher, Remote::Seed(target), &envelope);
                }
                CoordinatorEvent::Datagram { to, bytes } => {
                    if let Some(address) = self.shared.address_of(to) {
                        self.send_heartbeat(address, &bytes);
                    }
                }
                CoordinatorEvent::Persist { serial, saved } => {
                    let state = State {
                        node: self.shared.own,
                        incarnation: self.shared.incarnation,
                        saved,
                    };
                    self.disk.persist(serial, state.encode());
                }
                CoordinatorEvent::Install(topology) => {
                    // The others learn of the epoch before all shards have applied it.
                    if let Some((_, view)) = &self.published {
                        view.note_superseded();
                    }
                    self.begin(Work::Install {
                        topology,
                        given_up: Unsaved::default(),
                        writes_behind: 0,
                    });
                }
                CoordinatorEvent::Seal {
                    serial,
                    nodes,
                    ranges,
                } => self.begin(Work::Seal {
                    serial,
                    nodes,
                    ranges,
                    positions: Vec::new(),
                }),
                CoordinatorEvent::PauseWrites { ballot, hand_overs } => {
                    self.begin(Work::PauseWrites(ballot, hand_overs));
                }
                CoordinatorEvent::ResumeWrites => self.begin(Work::ResumeWrites),
                CoordinatorEvent::Left => self.has_left = true,
            }
        }
    }

    // --- tasks on shards ---

    fn begin(&mut self, work: Work) {
        if matches!(work, Work::Install { .. } | Work::ResumeWrites) {
            // A pause that waits for a long script's shard would keep the other shards paused.
            self.tasks
                .retain(|task| !matches!(task.work, Work::PauseWrites(..)));
        }
        let shards = (0..self.process.config.shards).map(ShardIndex);
        self.tasks.push_back(Task {
            work,
            left: shards.collect(),
        });
    }

    /// Does the next task on all shards whose tokens are free; true if it is complete.
    fn do_tasks(&mut self, now: Time, dispatcher_now: Now) -> bool {
        let Some(mut task) = self.tasks.pop_front() else {
            return false;
        };
        task.left.retain(|&shard| {
            let mut tokens = Tokens::new(&self.process.shards);
            let is_taken = tokens.try_take(shard);
            if is_taken {
                task.work.run_on(tokens.shard(shard), dispatcher_now);
            }
            !is_taken
        });
        // The others may have removed the dead member without this node, which still has to seal its copies.
        let is_seal = |one: &Task| matches!(one.work, Work::Seal { .. });
        let is_failover =
            !self.silent.is_empty() || is_seal(&task) || self.tasks.iter().any(is_seal);
        let is_waiting = !task.left.is_empty() && is_failover;
        let watchdog = &self.process.scripts.watchdog;
        (watchdog.is_failover_waiting).store(is_waiting, Ordering::Relaxed);
        if !task.left.is_empty() {
            self.tasks.push_front(task);
            return false;
        }
        match task.work {
            Work::Install {
                topology,
                given_up,
                writes_behind,
            } => {
                self.note_losses(&topology, given_up, writes_behind);
                self.shared.set_cluster(topology.cluster());
                self.discovery.membership.learn_cluster(topology.cluster());
                self.paused = None;
                note(&topology, self.shared.own);
                if self.installed.is_none()
                    && topology.format_level() > self.shared.config.format_level
                {
                    tracing::warn!(
                        "--format-level has no effect: the cluster is at level {}",
                        topology.format_level()
                    );
                }
                if let Some(before) = &self.installed {
                    self.note_members(before, &topology);
                }
                self.has_learners = topology
                    .ranges()
                    .any(|(_, copies)| copies.learners.contains(&self.shared.own));
                self.installed = Some(topology);
                self.is_view_old = true;
                self.wake_all = true;
            }
            Work::Seal {
                serial, positions, ..
            } => self.coordinator.handle_sealed(now, serial, &positions),
            Work::PauseWrites(ballot, hand_overs) => self.paused = Some((ballot, hand_overs)),
            Work::ResumeWrites => {
                self.paused = None;
                self.wake_all = true;
            }
        }
        true
    }

    /// Logs and counts what a failover has lost, and counts what a drain has.
    fn note_losses(&mut self, topology: &Topology, given_up: Unsaved, writes_behind: u64) {
        let status = &mut self.admin_status;
        status.writes_behind += writes_behind;
        if self.leaving_since.is_some() {
            status.given_up.ranges += given_up.ranges;
            status.given_up.writes += given_up.writes;
        }
        self.shared.admin.publish_status(status.clone());
        let Some(before) = &self.installed else {
            return;
        };
        let own = self.shared.own;
        let is_orphan = |&(range, copies): &(Range, &Copies)| {
            let old = before.copies(range).primary;
            let is_same_start = before.member(old) == topology.member(old);
            copies.primary == own && old != own && (!is_same_start || self.silent.contains(&old))
        };
        let ranges = topology.ranges().filter(is_orphan).count();
        if writes_behind > 0 {
            tracing::warn!(
                ranges,
                writes_behind,
                "promoted copies that were at least {writes_behind} writes behind"
            );
        } else if ranges > 0 {
            tracing::info!(
                ranges,
                writes_behind,
                "promoted copies that had all writes they were told of"
            );
        }
    }

    /// Logs which members have joined and left, and why.
    fn note_members(&self, before: &Topology, topology: &Topology) {
        let name = |id| self.discovery.describe(id);
        if topology.format_level() > before.format_level() {
            let level = topology.format_level();
            tracing::info!(
                "the format level is now {level}; nodes of older releases can no longer join"
            );
        }
        for member in topology.members() {
            match before.member(member.id) {
                None => tracing::info!("node {} has joined", name(member.id)),
                Some(older) if older.incarnation < member.incarnation => {
                    tracing::info!("node {} has restarted", name(member.id));
                }
                Some(_) => {}
            }
        }
        for Member { id, .. } in before.members() {
            if topology.member(*id).is_some() || topology.branch().is_some() {
                continue;
            }
            let primaries = before.ranges().filter(|(_, copies)| copies.primary == *id);
            let primaries = primaries.count();
            if self.silent.contains(id) {
                tracing::warn!(
                    primaries,
                    "node {} is considered dead: it does not answer",
                    name(*id)
                );
            } else {
                tracing::info!(primaries, "node {} is no longer a member", name(*id));
            }
        }
    }

    /// Whether a task is waiting for tokens.
    pub(crate) fn has_work(&self) -> bool {
        !self.tasks.is_empty()
    }

    /// Tells the coordinator which copies are complete, and which next primaries have caught up.
    fn check_copies(&mut self, now: Time) {
        if now.ms_since(self.copies_checked_at) < COPIES_CHECK_MS && self.paused.is_none() {
            return;
        }
        self.copies_checked_at = now;
        let placement = &self.process.homes;
        if let Some((ballot, hand_overs)) = &mut self.paused {
            let mut ready = Vec::new();
            hand_overs.retain(|hand_over| {
                let mut tokens = Tokens::new(&self.process.shards);
                let home = placement.home(hand_over.range);
                let is_ready = tokens.try_take(home)
                    && tokens
                        .shard(home)
                        .replication()
                        .is_some_and(|one| one.is_caught_up(hand_over.range, hand_over.to));
                if is_ready {
                    ready.push(hand_over.range);
                }
                !is_ready
            });
            if !ready.is_empty() {
                self.coordinator.handle_writes_paused(now, *ballot, &ready);
            }
        }
        if self.has_learners
            && let Some(topology) = self.installed.clone()
        {
            let complete = self.complete_learners(&topology);
            tracing::debug!(complete = complete.len(), "learners");
            if !complete.is_empty() {
                self.coordinator.handle_complete(now, &complete);
            }
        }
    }

    fn complete_learners(&self, topology: &Topology) -> Vec<Range> {
        let mut complete = Vec::new();
        for shard in (0..self.process.config.shards).map(ShardIndex) {
            let mut tokens = Tokens::new(&self.process.shards);
            if !tokens.try_take(shard) {
                continue;
            }
            let Some(replication) = tokens.shard(shard).replication() else {
                continue;
            };
            let learned = topology.ranges().filter(|(range, copies)| {
                self.process.homes.home(*range) == shard
                    && copies.learners.contains(&self.shared.own)
                    && replication
                        .position(*range)
                        .is_some_and(|one| one.is_complete && one.term == copies.term)
            });
            complete.extend(learned.map(|(range, _)| range));
        }
        complete
    }

    // --- what the other cores see ---

    /// Publishes the status for operators, if it has changed.
    fn publish_status(&mut self, now: Time) {
        let status = AdminStatus {
            moves: self.coordinator.moves(),
            counters: self.coordinator.counters(),
            is_failing_over: self.coordinator.is_failing_over(),
            waiting_for: self.waiting_for(now),
            is_cluster_stopping: self.coordinator.is_cluster_stopping(),
            ..self.admin_status
        };
        self.wait_log.note(status.waiting_for.as_deref(), now);
        if status != self.admin_status {
            self.shared.admin.publish_status(status.clone());
            self.admin_status = status;
        }
    }

    fn waiting_for(&self, now: Time) -> Option<String> {
        let mut text = match (self.coordinator.decided(), &self.founding) {
            _ if self.has_left => return None,
            (None, founding) => founding
                .as_ref()?
                .waits_for(self.coordinator.met(now).count()),
            (Some(topology), _) if self.coordinator.serves(now) != ServingState::Decided => {
                waiting::for_members(
                    self.shared.own,
                    topology,
                    &self.coordinator,
                    &self.discovery,
                )
            }
            _ if self.shared.admin.is_synced() => return None,
            _ if self.coordinator.moves().is_paused => {
                "waiting for copies: rebalancing is paused".to_owned()
            }
            _ => "waiting for copies to be filled".to_owned(),
        };
        for name in self.discovery.unresolved(self.shared) {
            text.push_str(&format!("; {name} does not resolve"));
        }
        Some(text)
    }

    /// Publishes the state of this node and a new view, if these have changed.
    fn publish_state(&mut self, now: Time) {
        (self.shared.overload_ms).store(self.coordinator.overload_ms(), Ordering::Relaxed);
        let mut serving_state = self.coordinator.serves(now);
        if self
            .woken_at
            .is_some_and(|at| self.coordinator.contact() >= Some(at))
        {
            self.woken_at = None;
        }
        if self.woken_at.is_some() && serving_state == ServingState::Decided {
            serving_state = ServingState::Unconfirmed;
        }
        let silent: Vec<NodeId> = self.coordinator.silent_members(now).collect();
        if silent != self.silent {
            self.silent = silent;
            self.is_view_old = true;
        }
        let serving = match serving_state {
            ServingState::Outside => Serving::Outside,
            ServingState::Unconfirmed => Serving::Unconfirmed,
            ServingState::Decided | ServingState::Provisional => Serving::Everything,
            ServingState::Refused => Serving::Reads,
        };
        self.idle_since = (!serving.executes(false)).then(|| self.idle_since.unwrap_or(now));
        let is_down = self
            .idle_since
            .is_some_and(|since| now.ms_since(since) >= DEFERRED_MS_MAX);
        self.shared.set_down(is_down);
        if self.shared.serving() != serving {
            self.shared.set_serving(serving);
            self.is_view_old = true;
        }
        if std::mem::take(&mut self.is_view_old)
            && let Some(topology) = &self.installed
        {
            if let Some(members) = self.discovery.remember(topology) {
                self.disk.remember(members);
            }
            let before = self.shared.views.current();
            let mut view = self.view(topology, serving_state);
            if let Some(before) = &before {
                view = view.after(&before.cluster);
            }
            // A node that restarted into a branch has nothing, and must not let a rolling restart go on.
            let is_decided = serving_state == ServingState::Decided;
            if !self.shared.admin.is_synced() && is_decided && is_synced(&view) {
                tracing::info!("all copies are complete");
                self.shared.admin.note_synced();
            }
            let view = Arc::new(View::new(view, before.as_deref()));
            view.note_informed(|member| self.coordinator.has_shown(member, view.topology()));
            if self.tasks.iter().any(Task::is_install) {
                view.note_superseded();
            }
            self.published = Some((now, Arc::clone(&view)));
            self.shared.views.publish(view);
            self.shared.bump_ack_generation();
            self.wake_all = true;
        }
        if let Some((at, view)) = &self.published {
            // A member that this node can't hear may still be reachable for clients.
            let inform_ms = if self.has_left {
                LEFT_INFORM_MS
            } else {
                INFORM_MS_MAX
            };
            if now.ms_since(*at) > inform_ms {
                view.note_late();
            }
            view.note_informed(|member| self.coordinator.has_shown(member, view.topology()));
        }
    }

    fn view(&self, topology: &Arc<Topology>, serving_state: ServingState) -> ClusterView {
        let unknown = MemberPorts {
            resp: 0,
            cluster_clients: None,
            tls: None,
            replica: 0,
            http: None,
            cluster: 0,
        };
        let member_view = |id: NodeId| {
            if id == self.shared.own {
                return self.shared.member_view.clone();
            }
            match self.discovery.identity_of(id) {
                Some(identity) => member_view(identity, !self.silent.contains(&id)),
                None => MemberView::new("".into(), unknown, false),
            }
        };
        let members = topology.members().iter();
        let members = members.map(|member| member_view(member.id)).collect();
        let is_serving = matches!(
            serving_state,
            ServingState::Decided | ServingState::Provisional
        );
        let status = ClusterStatus {
            is_serving,
            is_ready: is_serving && !self.has_learners,
            // Other cores may still use an older view.
            is_provisional: matches!(
                serving_state,
                ServingState::Provisional | ServingState::Refused
            ) || topology.branch().is_some(),
            refuses_writes: serving_state == ServingState::Refused,
        };
        let own = (self.shared.own, self.shared.member_view.clone());
        ClusterView::new(Arc::clone(topology), own, members, status)
    }
}

impl Work {
    fn run_on(&mut self, shard: &mut Shard, now: Now) {
        match self {
            Self::Install {
                topology,
                given_up,
                writes_behind,
            } => {
                let behind = |shard: &Shard| {
                    shard
                        .replication()
                        .map_or(0, |one| one.counts().writes_behind)
                };
                let before = behind(shard);
                if let Some(replication) = shard.replication() {
                    replication.count_unsaved(Some(topology), given_up);
                }
                shard.install(topology, now);
                *writes_behind += behind(shard) - before;
                shard.resume_writes();
            }
            Self::Seal {
                nodes,
                ranges,
                positions,
                ..
            } => {
                shard.replicate(now, |replication, _| {
                    replication.seal(nodes);
                    let held = replication.positions(ranges.iter().copied());
                    positions.extend(held.map(|position| SealedPosition {
                        range: position.range,
                        term: position.term,
                        seq: position.seq,
                        is_complete: position.is_complete,
                    }));
                });
            }
            Self::PauseWrites(_, ranges) => {
                shard.pause_writes(ranges.iter().map(|hand_over| hand_over.range), now);
            }
            Self::ResumeWrites => shard.resume_writes(),
        }
    }
}

/// Sends a message over a link. Without a link it is dropped, and the coordinator repeats it.
fn send(dispatcher: &mut Dispatcher<'_>, remote: Remote, envelope: &Envelope) {
    let nodes = dispatcher.nodes_mut();
    if let Some(writer) = nodes.and_then(|nodes| nodes.control_writer(remote)) {
        let mut encoder = Encoder::new(writer);
        let mut frame = encoder.control();
        envelope.encode(frame.payload());
        if frame.body_mut().len() > CONTROL_BYTES_MAX {
            tracing::error!("a coordinator message is too long to send");
            return;
        }
        frame.finish();
    }
}

/// Whether a member has complete copies of all ranges that it should have.
fn is_synced(view: &ClusterView) -> bool {
    let (copies, learned) = view.own_copies();
    copies > 0 && learned == 0 && view.own_copies_to_fill() == 0
}

fn member_view(identity: &Identity, is_heard: bool) -> MemberView {
    let ports = MemberPorts {
        resp: identity.resp_port,
        cluster_clients: identity.client_port(),
        tls: identity.tls_port(),
        replica: identity.replica_read_port,
        http: identity.http_port,
        cluster: identity.cluster_address.port(),
    };
    MemberView::new(identity.announce_host.as_str().into(), ports, is_heard)
}

/// Logs how a topology changes this node's role.
fn note(topology: &Topology, own: NodeId) {
    let count = |is_so: &dyn Fn(&Copies) -> bool| {
        topology
            .ranges()
            .filter(|(_, copies)| is_so(copies))
            .count()
    };
    tracing::info!(
        epoch = topology.epoch().0,
        members = topology.members().len(),
        primaries = count(&|copies| copies.primary == own),
        replicas = count(&|copies| copies.replicas.contains(&own)),
        learners = count(&|copies| copies.learners.contains(&own)),
        "topology"
    );
}
