//! One core: the loop that serves its network, its connections and its shard.
//!
//! In each turn it handles completions, messages from other cores, connections with work left, expired items,
//! batches for other cores, and sends. If nothing is left to do, it then sleeps until something completes.
//! With io_uring a single `io_uring_enter` submits all operations and sleeps.

mod accepting;
mod arrivals;
mod cluster;
mod connecting;
mod connections;
mod control;
mod crowd;
mod draining;
mod expiry_pacer;
mod flash;
mod memory;
mod messages;
mod moves;
mod pushes;
mod remote_replies;
mod signals;
mod snapshots;
mod spread;
mod ticks;
mod waits;

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use fulmar_shard::{Balancer, PREFETCH_KEYS_MAX};

pub(crate) use self::arrivals::Arrivals;
use self::connecting::Connecting;
use self::connections::Connections;
use self::expiry_pacer::ExpiryPacer;
use self::snapshots::work::{Pace, SnapshotWork};
use self::spread::state::Spread;
use crate::client::service::{Port, Service};
use crate::connection::{Connection, Progress, Receive};
use crate::control::{Control, Parts as ControlParts};
use crate::dispatch::{Dispatcher, HeldReply, Prefetched};
use crate::forward::forwards::{Destination, Forward, Reply, Target};
use crate::host::{Backend, Completion, ConnectionId, ListeningSocket, Operation, failure};
use crate::process::Process;
use crate::process::core_handle::CoreHandle;
use crate::request::{Ended, resume_long_command};
use crate::session::prefetch_single_commands;
use crate::shards::contenders::Contender;
use crate::shards::message::Batch;
use crate::wire::pool::Pool;
use crate::wire::replies::Replies;

/// The longest sleep, and so the longest delay of a shutdown.
const TICK_MS: u64 = 100;
/// Connections with work left that are served per turn.
const READY_PER_TURN: usize = 256;
/// After longer input, which may have many commands, the messages of other cores come first.
const SHORT_INPUT_BYTES: i32 = 256;

/// A listening socket of this core.
pub struct Listener {
    socket: Box<dyn ListeningSocket>,
    service: Service,
    /// It is for TLS.
    is_encrypted: bool,
    armed: bool,
    /// It is the only one of its kind, so its connections are distributed to all cores.
    is_for_all_cores: bool,
}

impl Listener {
    /// A listener for connections without TLS.
    pub fn new(socket: Box<dyn ListeningSocket>, port: Port) -> Self {
        Self {
            socket,
            service: port.into(),
            is_encrypted: false,
            armed: false,
            is_for_all_cores: false,
        }
    }

    /// A listener for connections with TLS.
    pub fn encrypted(socket: Box<dyn ListeningSocket>, port: Port) -> Self {
        Self {
            is_encrypted: true,
            ..Self::new(socket, port)
        }
    }

    /// The only listener of its kind, whose core distributes the connections.
    pub fn for_all_cores(socket: Box<dyn ListeningSocket>, port: Port) -> Self {
        Self {
            is_for_all_cores: true,
            ..Self::new(socket, port)
        }
    }
}

/// What a core does between two turns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pause {
    /// It has work left, and only looks for completions.
    Poll,
    /// It sleeps until something completes.
    Sleep,
}

/// One core of a node. A server calls [`run`](Self::run), which repeats the steps that a simulator calls itself.
pub struct Core<'n, B> {
    process: &'n Process,
    index: usize,
    handle: &'n CoreHandle,
    network: B,
    listeners: Vec<Listener>,
    /// The core that gets the next distributed connection.
    next_core: usize,
    connections: Connections,
    dispatcher: Dispatcher<'n>,
    arrivals: &'n Arrivals,
    pool: Pool,
    completions: Vec<Completion>,
    /// Connections that can continue without new input.
    ready: VecDeque<ConnectionId>,
    /// Connections with replies to send.
    sendable: Vec<ConnectionId>,
    /// Clients that send more than they read.
    slow_readers: Vec<ConnectionId>,
    /// Connections whose receive ended because there was no free buffer.
    starved: Vec<ConnectionId>,
    /// Forwarded writes that may have had their effect at a lost node, and are running here again as long commands.
    repeated: Vec<Forward>,
    crowd: crowd::Crowd,
    /// Cores to wake.
    doorbells: Vec<u32>,
    /// Batches of other cores that wait for this core's token.
    backlog: VecDeque<Box<Batch>>,
    expiry_pacer: ExpiryPacer,
    /// Only on the first core: moves memory between the shards.
    balancer: Option<Balancer>,
    snapshots: SnapshotWork,
    connecting: Connecting,
    /// The generation of acknowledgements that the waiting connections have seen.
    ack_generation: u64,
    /// `None`: all cores serve clients.
    spread: Option<Spread>,
    /// Connections that are being moved.
    moving: Vec<ConnectionId>,
    /// Reads from sockets since the last tick.
    reads_count: u64,
    /// Connections that other nodes have opened.
    inbound: Vec<ConnectionId>,
    /// The links that had much to send at the last tick, and how many of their bytes had arrived.
    long_sends: Vec<(ConnectionId, u64)>,
    /// The coordinator and membership, if this is the control thread.
    control: Option<Box<Control<'n>>>,
    /// The version of the users that all connections have applied.
    users_generation: u64,
    /// Where the next search for idle connections begins.
    idle_check_at: usize,
    /// A client that connected to a full server and has not sent a command yet.
    operator: Option<(ConnectionId, u64)>,
    draining_ticks: Option<u32>,
    /// It has reported that it has no clients any more.
    is_drained: bool,
    has_finished_clients: bool,
}

impl<'n, B: Backend> Core<'n, B> {
    pub(crate) fn new(
        process: &'n Process,
        index: usize,
        network: B,
        listeners: Vec<Listener>,
        arrivals: &'n Arrivals,
        control: Option<ControlParts>,
    ) -> Self {
        let control = process.cluster.as_ref().zip(control);
        let control = control.map(|(shared, parts)| Box::new(Control::new(process, shared, parts)));
        let mut core = Self {
            process,
            index,
            handle: process.thread(index),
            network,
            listeners,
            next_core: index,
            connections: Connections::default(),
            dispatcher: Dispatcher::new(process, index),
            arrivals,
            pool: Pool::default(),
            completions: Vec::with_capacity(1_024),
            ready: VecDeque::new(),
            sendable: Vec::new(),
            slow_readers: Vec::new(),
            starved: Vec::new(),
            repeated: Vec::new(),
            crowd: crowd::Crowd::default(),
            doorbells: Vec::new(),
            backlog: VecDeque::new(),
            expiry_pacer: ExpiryPacer::default(),
            balancer: (index == 0).then(|| {
                Balancer::new(Arc::clone(&process.budget), process.config.value_bytes_max)
            }),
            snapshots: SnapshotWork::default(),
            connecting: Connecting::default(),
            ack_generation: 0,
            spread: process
                .serves_by_load()
                .then(|| Spread::new(&*process.host)),
            moving: Vec::new(),
            reads_count: 0,
            inbound: Vec::new(),
            long_sends: Vec::new(),
            control,
            users_generation: process.access.generation(),
            idle_check_at: 0,
            operator: None,
            draining_ticks: None,
            is_drained: false,
            has_finished_clients: false,
        };
        core.open();
        core
    }

    fn open(&mut self) {
        self.handle.open(self.network.doorbell_fd());
        self.arm_listeners();
        self.spread_accepts();
        let at_ms = self.dispatcher.now().time.0 + TICK_MS;
        self.network.timer(Operation::Tick, at_ms);
        self.open_control();
    }

    /// Serves until the node stops and the clients have their replies.
    ///
    /// # Errors
    /// A permanent failure of the back end.
    pub fn run(mut self) -> io::Result<()> {
        let mut outcome = Ok(());
        while outcome.is_ok() && !self.is_over() {
            outcome = match self.pause() {
                Pause::Poll => self.network.poll(),
                Pause::Sleep => self.network.wait(),
            };
            self.turn();
        }
        self.close();
        outcome
    }

    /// Closes the network and all connections.
    pub fn close(mut self) {
        self.handle.close();
        // This must come before the sockets are closed, because queued operations refer to them by number.
        self.network.close();
        for connection in self.connections.drain() {
            close(
                connection,
                self.process,
                &mut self.dispatcher,
                &mut self.pool,
            );
        }
    }

    /// Lends the core's shard to the others until its next turn, and says how long that can wait.
    pub fn pause(&mut self) -> Pause {
        let busy = !self.ready.is_empty()
            || self.can_release_held()
            || self.pool.is_shrinking()
            || match self.control {
                Some(_) => self.has_control_work(),
                None => {
                    let has_chores = self.dispatcher.can_execute(&self.backlog)
                        || self.expiry_pacer.budget(self.dispatcher.now().time.0) > 0
                        || self.snapshots.pace == Pace::Now
                        || self.dispatcher.compression.is_due
                        || self
                            .dispatcher
                            .disk
                            .as_ref()
                            .is_some_and(|disk| disk.is_reclaiming);
                    has_chores && !self.dispatcher.is_lent() || self.dispatcher.has_work()
                }
            };
        debug_assert!(self.sendable.is_empty(), "a turn sends all its replies");
        self.wake_signalled();
        self.handle.set_in_kernel(true);
        let goes_on = busy || !self.dispatcher.signal.fall_asleep() || !self.handle.fall_asleep();
        if goes_on { Pause::Poll } else { Pause::Sleep }
    }

    /// Handles all that has happened since the last turn, without waiting for anything.
    pub fn turn(&mut self) {
        self.handle.wake_up();
        self.handle.set_in_kernel(false);
        self.handle.counters.turns.add(1);
        // Input is taken before the clock is read, so that a stall is noticed before the commands that came during it.
        self.network.completions(&mut self.completions);
        self.dispatcher.start_turn();
        self.check_signal();
        self.handle_completions();
        if self.control.is_some() {
            return self.finish_control_turn();
        }
        self.dispatcher.begin_slice();
        self.receive_arrivals();
        self.handle_messages();
        self.dispatcher.begin_slice();
        self.serve_ready();
        self.release_held();
        self.execute_batched();
        if self.handle.has_messages() {
            self.handle_messages();
        }
        self.resume_long_command(None);
        self.serve_woken();
        self.rearm_starved();
        self.pool.shrink();
        self.check_signal();
        self.do_chores();
        self.dispatcher.flush(&mut self.doorbells);
        self.report_drained();
        self.deliver_pushes();
        if self.dispatcher.disk.is_some() {
            self.drive_flash();
        }
        self.ring_doorbells();
        self.tend_memory();
        self.arm_timer();
        self.send_all();
    }

    #[inline]
    fn do_chores(&mut self) {
        if self.dispatcher.has_returned_batches() {
            self.execute_returned();
        }
        self.reclaim_expired();
        if self.dispatcher.compression.is_due {
            self.dispatcher.compress();
        }
        self.drive_snapshots();
        self.drive_cluster();
    }

    fn handle_completions(&mut self) {
        let mut completions = std::mem::take(&mut self.completions);
        for some in completions.chunks(PREFETCH_KEYS_MAX) {
            let mut keys = [None; PREFETCH_KEYS_MAX];
            if some
                .iter()
                .filter(|one| one.buffer.is_some())
                .nth(1)
                .is_some()
            {
                self.prefetch(some, &mut keys);
            }
            for (&completion, key) in some.iter().zip(&keys) {
                self.handle_completion(completion, key);
            }
            self.serve_other_cores();
        }
        completions.clear();
        self.completions = completions;
    }

    /// Lets the requests of several connections wait for memory at the same time.
    fn prefetch(&self, completions: &[Completion], keys: &mut [Option<Prefetched>]) {
        let inputs = completions
            .iter()
            .zip(keys)
            .filter_map(|(completion, key)| {
                let bytes_count = usize::try_from(completion.result).ok()?;
                Some((self.network.received(completion.buffer?, bytes_count), key))
            });
        prefetch_single_commands(inputs, &self.dispatcher);
    }

    #[inline(always)]
    fn handle_completion(&mut self, completion: Completion, key: &Option<Prefetched>) {
        let id = completion.user_data.id();
        match completion.user_data.operation() {
            Operation::Receive => {
                self.dispatcher.prefetched = *key;
                self.handle_received(id, completion);
                self.dispatcher.prefetched = None;
                if completion.result > SHORT_INPUT_BYTES {
                    self.serve_other_cores();
                }
            }
            Operation::Send | Operation::SendNow => self.handle_sent(id, completion.result),
            Operation::Accept => self.handle_accepted(id.index(), completion),
            Operation::Tick => self.handle_tick(),
            Operation::Expire => self.expiry_pacer.timer_fired(),
            Operation::DoorbellRung if completion.result < 0 => self.ring_again(id.index()),
            Operation::Cancel => self.handle_cancelled(id),
            // The message itself is in the inbox.
            Operation::Doorbell | Operation::DoorbellRung | Operation::CancelAccept => {}
            Operation::Connect => self.handle_connected(id, completion.result),
            Operation::Datagram => self.handle_datagram(completion),
            Operation::Control => self.handle_control_timer(),
            Operation::Wake => self.handle_disk(completion.more),
            Operation::Retry => self.handle_timer(),
            Operation::Disk => self.handle_disk_io(id.index(), completion.result),
        }
    }

    // --- receiving ---

    fn handle_received(&mut self, id: ConnectionId, completion: Completion) {
        let bytes_count = usize::try_from(completion.result).unwrap_or(0);
        if let Some(connection) = self.connections.get_mut(id) {
            if !completion.more {
                connection.receive = Receive::Idle;
            }
            if let Some(buffer) = completion.buffer {
                self.reads_count += 1;
                self.handle.counters.received_bytes.add(bytes_count as u64);
                let received = self.network.received(buffer, bytes_count);
                let mut progress =
                    connection.receive(received, &mut self.dispatcher, &mut self.pool);
                self.network.recycle(buffer);
                // A connection with work left must not lose its next turn.
                if connection.receive == Receive::Idle && progress == Progress::Idle {
                    progress = self.receive_rest(id);
                }
                self.follow(id, progress);
            } else {
                self.handle_receive_end(id, completion.result);
            }
        } else if let Some(buffer) = completion.buffer {
            self.network.recycle(buffer);
        }
    }

    /// Reads the rest of a value or a command that a limited receive has cut.
    #[inline(never)]
    fn receive_rest(&mut self, id: ConnectionId) -> Progress {
        let step_bytes = (self.dispatcher.memory).input_bytes_each(self.connections.count());
        let (bytes_count, progress) = match (self.connections.get_mut(id), step_bytes) {
            (Some(connection), _) if connection.may_receive_value() => {
                connection.receive_value(&mut self.dispatcher, &mut self.pool)
            }
            (Some(_), Some(bytes)) => self.complete_or_hold(id, bytes),
            _ => return Progress::Idle,
        };
        self.handle.counters.received_bytes.add(bytes_count as u64);
        progress
    }

    /// Handles a receive that brought no bytes: the end of the stream, a cancellation, a missing buffer, or
    /// an error.
    fn handle_receive_end(&mut self, id: ConnectionId, result: i32) {
        let Some(connection) = self.connections.get_mut(id) else {
            return;
        };
        match result {
            failure::NO_BUFFER => {
                self.handle.counters.buffers_exhausted.add(1);
                self.starved.push(id);
            }
            failure::CANCELLED => self.settle(id),
            0 => {
                connection.note_remote_closed();
                let progress = connection.serve(&mut self.dispatcher, &mut self.pool);
                self.follow(id, progress);
            }
            _ => {
                connection.abort();
                self.settle(id);
            }
        }
    }

    /// Does what a connection needs after it was served.
    fn follow(&mut self, id: ConnectionId, progress: Progress) {
        let Some(connection) = self.connections.get_mut(id) else {
            return;
        };
        if progress == Progress::Again && !connection.listed.as_ready {
            connection.listed.as_ready = true;
            self.ready.push_back(id);
        }
        // Replies are sent at the end of the turn. The completion of a short send is only seen
        // in the next turn, and there may be no event that starts one.
        if connection.has_output() && !connection.is_sending() && !connection.listed.as_sendable {
            connection.listed.as_sendable = true;
            self.sendable.push(id);
        }
        if connection.wants_tick()
            && !std::mem::replace(&mut connection.listed.as_slow_reader, true)
        {
            self.slow_readers.push(id);
        }
        if !connection.is_steady() || self.dispatcher.memory.is_tight() || self.control.is_some() {
            self.send_early(id);
            self.settle(id);
        }
    }

    /// Starts or stops receiving as the connection needs it, and closes the connection if it is over.
    fn settle(&mut self, id: ConnectionId) {
        let part_bytes = self
            .dispatcher
            .memory
            .input_bytes_each(self.connections.count());
        let Some(connection) = self.connections.get_mut(id) else {
            return;
        };
        if connection.is_over() {
            connection.shut_down();
            if !connection.has_work_in_flight() {
                self.forget(id);
            }
            return;
        }
        if self.control.is_some() && connection.moves_to.is_none() {
            connection.moves_to = connection.core_for_link(self.process.config.shards);
        }
        connection.moves_to = connection.moves_to.filter(|_| connection.may_move());
        if let Some(core) = connection.moves_to.filter(|_| connection.is_quiet()) {
            return self.move_away(id, core);
        }
        let wanted = connection.wants_input(part_bytes);
        let is_held = self.dispatcher.memory.holds_writers && connection.is_bulk();
        let once =
            connection.receive_bytes_max(part_bytes.or_else(|| is_held.then_some(usize::MAX)));
        match (connection.receive, wanted, once) {
            (Receive::Idle, true, Some(bytes_max)) => {
                (connection.receive, connection.cancelling) = (Receive::Once, false);
                self.network.receive_once(connection.fd(), id, bytes_max);
            }
            (Receive::Idle, true, None) => {
                (connection.receive, connection.cancelling) = (Receive::Repeating, false);
                self.network.receive(connection.fd(), id);
            }
            (Receive::Once | Receive::Repeating, false, _) | (Receive::Repeating, _, Some(_))
                if !connection.cancelling =>
            {
                connection.cancelling = true;
                self.network.cancel_receive(id);
            }
            _ => {}
        }
    }

    /// The receive itself reports whether it was cancelled. If not, the cancellation may be tried again.
    fn handle_cancelled(&mut self, id: ConnectionId) {
        if let Some(connection) = self.connections.get_mut(id) {
            connection.cancelling = false;
            self.settle(id);
        }
    }

    fn serve_ready(&mut self) {
        for _ in 0..self.ready.len().min(READY_PER_TURN) {
            let Some(id) = self.ready.pop_front() else {
                break;
            };
            self.serve_again(id);
            self.check_signal();
            if self.dispatcher.is_slice_over() {
                break;
            }
        }
    }

    fn serve_again(&mut self, id: ConnectionId) {
        if let Some(connection) = self.connections.get_mut(id) {
            connection.listed.as_ready = false;
            self.serve_now(id);
        }
    }

    fn serve_now(&mut self, id: ConnectionId) {
        if let Some(connection) = self.connections.get_mut(id) {
            let progress = connection.serve(&mut self.dispatcher, &mut self.pool);
            self.follow(id, progress);
        }
    }

    fn resume_long_command(&mut self, called: Option<Contender>) {
        let load = (!self.sendable.is_empty(), !self.ready.is_empty());
        let Some(Ended {
            origin,
            reply,
            writes,
            confirmation,
            us,
        }) = resume_long_command(&mut self.dispatcher, called, load, |id| {
            self.connections.get_mut(id)?.client_mut()
        })
        else {
            return;
        };
        let destination = origin.destination;
        if let Some(connection) = self.connections.get_mut(destination.connection) {
            (self.dispatcher).record_time(
                origin.id,
                &origin.args.args(),
                us,
                connection.client_state(),
            );
            connection.mark_active(self.dispatcher.now());
            // It may have published messages.
            if self.process.cluster.is_some() {
                connection.tie_to_core();
            }
            // Its news are sent only in the next turn.
            connection.output.is_held |= connection
                .client_mut()
                .is_some_and(|client| client.has_news());
        }
        if let Some(confirmation) = confirmation {
            let is_write =
                origin.id == fulmar_commands::table::CommandId::EXEC || origin.id.spec().is_write();
            return self.dispatcher.hold_until_confirmed(
                (destination, reply),
                (confirmation, is_write, None),
                false,
            );
        }
        match writes.is_empty() {
            true => self.fill_late(destination, reply),
            false => self.dispatcher.held_replies.push(HeldReply {
                destination,
                reply,
                writes,
            }),
        }
    }

    /// Fills in a reply of this node that comes later than its command.
    fn fill_late(&mut self, destination: Destination, mut reply: Replies) {
        self.correct_repeated(&destination, &mut reply);
        let Some(connection) = self.connections.get_mut(destination.connection) else {
            return self.dispatcher.cleanups.release(reply.take_leases());
        };
        let progress = match destination.target {
            Target::Part(part) => {
                connection.fill_part(part, Reply::Bytes(reply.bytes), &mut self.dispatcher)
            }
            Target::Reply(reply_id) => connection.fill(reply_id, reply, &mut self.dispatcher),
        };
        self.follow(destination.connection, progress);
    }

    /// Receives again for connections that had no buffer, since all buffers were returned in this turn.
    fn rearm_starved(&mut self) {
        for id in std::mem::take(&mut self.starved) {
            self.settle(id);
        }
    }

    // --- sending ---

    fn send_all(&mut self) {
        let mut sendable = std::mem::take(&mut self.sendable);
        for id in sendable.drain(..) {
            if let Some(connection) = self.connections.get_mut(id) {
                connection.listed.as_sendable = false;
                // It has sent early.
                if connection.is_sending() {
                    continue;
                }
                let replies = connection.take_output(&mut self.dispatcher, &mut self.pool);
                if replies.is_empty() {
                    self.settle(id);
                    continue;
                }
                connection.start_sending(&replies);
                // The completion of a short send would not wake the core.
                if connection.awaits_completion() {
                    self.network.send_rest(connection.fd(), id, replies, 0);
                } else {
                    self.network.send(connection.fd(), id, replies);
                }
            }
        }
        self.sendable = sendable;
    }

    fn handle_sent(&mut self, id: ConnectionId, result: i32) {
        let mut replies = self.network.take_sent(id);
        let Some(connection) = self.connections.get_mut(id) else {
            self.dispatcher.cleanups.release(replies.take_leases());
            return;
        };
        let sent = usize::try_from(result).unwrap_or(0);
        self.handle.counters.sent_bytes.add(sent as u64);
        connection.progress_at = self.dispatcher.now().time;
        let is_transient = matches!(
            result,
            failure::INTERRUPTED | failure::WOULD_BLOCK | failure::NO_BUFFER
        );
        if result < 0 && !is_transient {
            connection.sent_all();
            connection.abort();
            self.dispatcher.cleanups.release(replies.take_leases());
            self.settle(id);
            return;
        }
        if let Some(offset) = connection.sent_part(sent) {
            connection.mark_active(self.dispatcher.now());
            self.network.send_rest(connection.fd(), id, replies, offset);
            return;
        }
        if replies.has_leases() {
            self.dispatcher.cleanups.release(replies.take_leases());
        }
        self.pool.give(replies.bytes);
        connection.account(&mut self.dispatcher);
        let progress = connection.resume_after_send();
        if progress == Progress::Again || connection.has_output() || !connection.is_steady() {
            self.follow(id, progress);
        }
    }
}

/// Releases everything that a connection held.
fn close(
    connection: Box<Connection>,
    process: &Process,
    dispatcher: &mut Dispatcher<'_>,
    pool: &mut Pool,
) {
    let service = connection.service();
    connection.close(dispatcher, pool);
    if service.is_for_clients() {
        process.clients.leave(service);
    }
}
