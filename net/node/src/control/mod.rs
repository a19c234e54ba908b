//! The control thread runs the coordinator and the membership of its node, and does what these ask for.
//!
//! ```text
//! datagrams, messages, disk, timer --> Coordinator, Membership --> events
//!     events: datagrams, messages over links, states to persist, tasks on shards, a new view
//! ```

mod absence;
mod capacity;
mod core_watch;
pub(crate) mod discovery;
pub(crate) mod drain_report;
mod founding;
mod isolation;
mod leaving;
mod losses;
mod moved_ranges;
mod names;
mod publish;
mod readiness;
pub(crate) mod remembered;
mod restart;
mod revocations;
mod sentinel;
pub(crate) mod state;
mod step_down;
mod superseded;
mod tasks;
mod users;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use fulmar_cluster::coordinator::{Coordinator, Event as CoordinatorEvent};
use fulmar_cluster::datagram::{DatagramKind, open_datagram, seal_datagram};
use fulmar_cluster::message::Envelope;
use fulmar_cluster::{ClusterId, NodeId, Time, Topology};
use fulmar_protocol::node::{CONTROL_BYTES_MAX, Encoder};
use publish::INFORM_MS_MAX;
use tasks::Task;

use self::core_watch::CoreWatch;
use self::discovery::Discovery;
use self::founding::Founding;
use self::readiness::WaitLog;
use self::restart::Restart;
use self::sentinel::SentinelWatch;
use self::state::State;
use self::users::UsersExchange;
use crate::cluster::board::Work;
use crate::cluster::operator_requests::{AdminRequest, AdminStatus};
use crate::cluster::serving::Serving;
use crate::cluster::shared::Shared;
use crate::cluster::view::View;
use crate::dispatch::Dispatcher;
use crate::host::{DatagramSocket, Descriptor, Disk};
use crate::link::links::Remote;
use crate::locks::lock;
use crate::process::Process;
use crate::wire::reply_room::RevokedAt;

/// The most messages handled in a turn.
const MESSAGES_PER_TURN: usize = 64;
/// The longest time between two checks while something is happening, since the coordinator does not announce
/// all its deadlines.
const CHECK_MS: u64 = 25;
/// The longest time while nothing is happening.
const QUIET_CHECK_MS: u64 = 100;

const _: () = assert!(fulmar_cluster::message::ENVELOPE_BYTES_MAX < CONTROL_BYTES_MAX);

/// What the event loop must do after a turn of control.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Wanted {
    /// Set a timer to this time.
    pub(crate) timer: Option<Time>,
    /// Wake all cores, since there are changes.
    pub(crate) wake_all: bool,
}

/// The state of the control thread.
pub(crate) struct Control<'n> {
    process: &'n Process,
    shared: &'n Shared,
    coordinator: Coordinator,
    discovery: Discovery,
    udp: Box<dyn DatagramSocket>,
    disk: Box<dyn Disk>,
    tasks: VecDeque<Task>,
    installed: Option<Arc<Topology>>,
    /// That, or the last one that waits to be installed.
    newest: Option<Arc<Topology>>,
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
    sentinel: SentinelWatch,
    users_exchange: UsersExchange,
    /// The last published status for operators.
    admin_status: AdminStatus,
    wait_log: WaitLog,
    /// When a replica last had no memory for a value.
    lacked_room_at: Option<Time>,
    /// Its state could not be written.
    has_failing_disk: bool,
    /// Since when this node has served nothing.
    idle_since: Option<Time>,
    restart: Restart,
    absence: absence::Absence,
    moved: moved_ranges::MovedRanges,
    logged_unmerged_keys: u64,
    logs_unmerged_at: Time,
    /// The memory limit, and since when it is so.
    memory: (usize, Time),
    /// How many merges this node has yet to send, how many steps they have taken, and since when.
    merges: ((u64, u64), Time),
    drain: Option<leaving::Drain>,
    step_downs: step_down::StepDowns,
    /// The members know that this node has left.
    has_left: bool,
    wake_all: bool,
    core_watch: CoreWatch,
    isolation: isolation::Isolation,
    pings: superseded::Pings,
    /// When it began to leave the cluster.
    leaving_since: Option<Time>,
    /// The coordinator has yet to hear of that.
    is_leave_due: bool,
    /// When all its ranges had been handed over.
    left_at: Option<Time>,
    /// Some copies on this node are being filled.
    has_learners: bool,
    /// When a core noticed that the machine had slept; set until a quorum has answered since.
    woken_at: Option<Time>,
    announced_revocation: RevokedAt,
    /// A share has `CONFIRM replicas`, which older members ignore.
    confirms_too_early: bool,
}

/// The parts from which control is made.
pub(crate) struct Parts {
    pub(crate) coordinator: Coordinator,
    pub(crate) discovery: Discovery,
    pub(crate) udp: Box<dyn DatagramSocket>,
    pub(crate) disk: Box<dyn Disk>,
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
            newest: None,
            founding: None,
            published: None,
            is_view_old: false,
            has_input: true,
            check_at: Time(0),
            timer_at: None,
            silent: Vec::new(),
            sentinel: SentinelWatch::default(),
            users_exchange: UsersExchange::default(),
            admin_status: AdminStatus::default(),
            wait_log: WaitLog::default(),
            lacked_room_at: None,
            has_failing_disk: false,
            idle_since: None,
            restart: Restart::default(),
            absence: absence::Absence::default(),
            moved: moved_ranges::MovedRanges::default(),
            logged_unmerged_keys: 0,
            logs_unmerged_at: Time(0),
            memory: (process.budget.limit(), Time(0)),
            merges: ((0, 0), Time(0)),
            drain: None,
            step_downs: step_down::StepDowns::default(),
            has_left: false,
            wake_all: false,
            core_watch: CoreWatch::default(),
            isolation: isolation::Isolation::default(),
            pings: superseded::Pings::default(),
            leaving_since: None,
            is_leave_due: false,
            left_at: None,
            has_learners: false,
            woken_at: None,
            announced_revocation: RevokedAt::default(),
            confirms_too_early: false,
        }
    }

    /// The socket for datagrams.
    pub(crate) fn udp_fd(&self) -> Descriptor {
        self.udp.descriptor()
    }

    /// Readable when a state has been written to the disk.
    pub(crate) fn disk_fd(&self) -> Descriptor {
        self.disk.event()
    }

    pub(crate) fn next_heartbeat(&self) -> Time {
        self.coordinator.next_heartbeat()
    }

    /// Whether this node lets the others take it for dead.
    pub(crate) fn is_silent(&self, now: Time) -> bool {
        self.core_watch.has_hung_core || self.isolation.silent_until.is_some_and(|at| now < at)
    }

    /// To be called when it falls silent.
    fn stop_serving(&self) {
        self.shared.lease.set(Serving::Unconfirmed);
        self.shared.set_down(true);
    }

    // --- what happened ---

    /// Handles a datagram, which may come from anyone.
    pub(crate) fn handle_datagram(&mut self, bytes: &[u8], now: Time) {
        self.take_restored(now);
        let cluster = self.coordinator.decided().map(|one| one.cluster());
        let opened = open_datagram(&self.shared.secret, bytes);
        match opened.map(|one| (one.kind, one.payload, one.cluster == cluster)) {
            Ok((DatagramKind::Heartbeat, payload, _)) => {
                // Most datagrams contain nothing new.
                self.has_input |= self.coordinator.handle_datagram(now, payload);
            }
            Ok((DatagramKind::Busy, payload, _)) => self.handle_busy(payload, now),
            Ok((DatagramKind::Sentinel, payload, _)) => self.handle_sentinel(payload),
            Ok((DatagramKind::StepDown, payload, _)) => self.handle_step_down(payload, now),
            Ok((DatagramKind::Failover, payload, true)) => self.handle_failover(payload, now),
            Ok((DatagramKind::Absence, payload, true)) => self.handle_absence(payload, now),
            Ok((DatagramKind::SavedRanges, payload, true)) => {
                self.handle_saved_ranges(payload, now);
            }
            Ok((DatagramKind::Revocation, payload, true)) => self.handle_revocation(payload, now),
            Ok((DatagramKind::Unreachable, payload, true)) => self.handle_unreachable(payload, now),
            // The membership counts damaged, forged and foreign datagrams.
            _ if self.discovery.has_address() => {
                self.discovery.membership.handle_datagram(bytes, now);
                self.has_input = true;
            }
            _ => {}
        }
    }

    /// Sends a datagram to all nodes of its cluster.
    fn tell_all(&mut self, kind: DatagramKind, payload: &[u8], now: Time) {
        let cluster = self.coordinator.decided().map(|one| one.cluster());
        let mut datagram = Vec::new();
        seal_datagram(&self.shared.secret, cluster, kind, payload, &mut datagram);
        for address in self.discovery.likely_addresses(self.shared, now) {
            self.udp.send_to(&datagram, address);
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
        if let Some(serial) = done.serial {
            self.coordinator.handle_persisted(now, serial);
        }
        self.has_failing_disk =
            done.serial.is_none() && (self.has_failing_disk || done.error.is_some());
        if let Some(error) = done.error {
            // Without the state on the disk, votes are not sent: for the others this node does not vote.
            tracing::error!(%error, "cannot write the node's state; retrying");
        }
    }

    // --- one turn ---

    /// Does all work that is due.
    pub(crate) fn turn(&mut self, now: Time, dispatcher: &mut Dispatcher<'n>) -> Wanted {
        self.watch_master(dispatcher);
        self.announce_revocation();
        self.has_input |= self.shared.board.has_reports.swap(false, Ordering::Acquire);
        if !self.has_input && now < self.check_at && !self.shared.has_messages() {
            return Wanted::default();
        }
        self.has_input = false;
        self.take_restored(now);
        self.coordinator
            .set_frozen(self.shared.admin.is_frozen(now));
        let was_isolated = self.isolation.silent_until.take().is_some();
        if self.shared.lease.take_stall() {
            if !was_isolated {
                tracing::warn!(
                    "this node has stalled for {} ms, so the others may have considered it dead; look for CPU throttling or swapping",
                    self.shared.lease.unrenewed_ms(now)
                );
            }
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
        self.leave_if_due(now);
        self.follow_memory_limit(now);
        self.follow_confirmed_shares();
        self.find_cluster(now);
        self.follow_coordinator(now, dispatcher);
        self.check_copies(now);
        self.promise_without_busy_shards(now);
        self.follow_coordinator(now, dispatcher);
        while self.advance_tasks(now) {
            self.follow_coordinator(now, dispatcher);
        }
        self.follow_step_downs(now);
        self.publish_state(now);
        self.shared.lease.renew(now);
        self.renew_keys_age(now);
        self.publish_status(now);
        self.count_unmerged(now);
        self.note_members_down();
        self.greet_sentinels(now);
        self.repeat_failover(now);
        if self.shared.is_starting.load(Ordering::Relaxed) && !self.has_work() {
            self.shared.is_starting.store(false, Ordering::Release);
        }
        let told = (self.users_exchange).turn(&self.process.access, now, dispatcher);
        self.wake_all |= !told.is_empty();
        lock(&self.shared.news_due).extend(told);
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
            && !self.has_work()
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
        if founding.is_due(&self.shared.seeds.all(), &met, now) {
            let random = self.process.host.random();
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
                    self.is_leave_due = true;
                    self.announce_absence(now);
                }
                AdminRequest::Adopt => {
                    let cluster = self.installed.as_ref().map(|one| one.cluster());
                    let name = cluster.map(|cluster| cluster.renamed(self.process.host.random()));
                    let is_adopted =
                        name.is_some_and(|name| self.coordinator.handle_adopt(now, name));
                    if !is_adopted {
                        tracing::warn!(
                            "cannot adopt: this node no longer leads a minority side of a partition; see `fulmar cluster status`"
                        );
                    }
                }
                AdminRequest::Rebalance(moves) => self.coordinator.handle_rebalance(now, moves),
                AdminRequest::Branch => self.coordinator.allow_branch(now),
                AdminRequest::Layout(layout) => self.coordinator.handle_layout(now, layout),
                AdminRequest::FailOverTo(node) => self.begin_failover(node, now),
                AdminRequest::FailOver => {
                    self.coordinator.handle_fail_over(now);
                }
            }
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
            self.udp.send_to(&datagram, to);
        }
        self.is_view_old |= self.discovery.follow_gossip(self.shared);
    }

    fn send_to_members(&self, kind: DatagramKind, payload: &[u8]) {
        let members = self.newest.iter().flat_map(|topology| topology.members());
        for member in members.filter(|member| member.id != self.shared.own) {
            self.send_datagram(member.id, kind, payload);
        }
    }

    fn send_datagram(&self, to: NodeId, kind: DatagramKind, payload: &[u8]) {
        let Some(to) = self.shared.address_of(to) else {
            return;
        };
        let mut datagram = Vec::new();
        let cluster = self.shared.cluster();
        seal_datagram(&self.shared.secret, cluster, kind, payload, &mut datagram);
        self.udp.send_to(&datagram, to);
    }

    fn follow_coordinator(&mut self, now: Time, dispatcher: &mut Dispatcher<'n>) {
        while let Some(event) = self.coordinator.poll_event() {
            match event {
                CoordinatorEvent::Send { to, envelope } => {
                    send(dispatcher, Remote::Node(to), &envelope);
                }
                CoordinatorEvent::Hello { target, envelope } => {
                    send(dispatcher, Remote::Seed(target), &envelope);
                }
                CoordinatorEvent::Datagram { to, bytes } => {
                    self.send_datagram(to, DatagramKind::Heartbeat, &bytes);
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
                        view.mark_superseded();
                    }
                    self.follow_restart(&topology, now);
                    self.keep_moved_ranges(&topology, now);
                    self.note_stale_ranges(&topology);
                    self.note_succession(&topology);
                    self.newest = Some(Arc::clone(&topology));
                    self.begin(Work::Install(topology), now);
                }
                CoordinatorEvent::Seal {
                    serial,
                    nodes,
                    ranges,
                } => self.begin(
                    Work::Seal {
                        serial,
                        nodes,
                        ranges,
                    },
                    now,
                ),
                CoordinatorEvent::PauseWrites { ballot, hand_overs } => {
                    self.begin(Work::PauseWrites(ballot, hand_overs), now);
                }
                CoordinatorEvent::ResumeWrites => self.begin(Work::ResumeWrites, now),
                CoordinatorEvent::Left => {
                    self.has_left = true;
                    if self.coordinator.stops_with_all() {
                        self.process.note_cluster_stop();
                    }
                }
            }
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
