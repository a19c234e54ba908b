//! The machines and the network between them, as a queue of events in virtual time.
//!
//! Nodes and clients call in; the world takes the events out. No node's code runs while the state is locked.

mod backend;
pub(crate) mod flash;
mod host;
mod machine;
mod snapshots;
mod sockets;
mod tcp;
pub(crate) mod thread;

use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use fastrand::Rng;
use fulmar_node::host::{Completion, ConnectionId, Operation, UserData};
use rustc_hash::FxHasher;

pub(crate) use self::backend::SimBackend;
pub(crate) use self::host::{CLUSTER_NAME, SimDisk, SimHost};
pub(crate) use self::machine::{CLIENTS, MACHINES_MAX, Machine};
pub(crate) use self::snapshots::DISK_BYTES_PER_US_MIN;
pub(crate) use self::sockets::{SimDatagrams, SimListener};
use self::tcp::{Listening, Stream};
pub(crate) use self::tcp::{Received, StreamId};

/// A millisecond, in the microseconds that all times here have.
pub(crate) const MS: u64 = 1_000;

/// A core of one start of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CoreId(pub(crate) usize);

/// Something that happens at its time.
pub(crate) enum Event {
    /// For the world.
    Due(Due),
    Timer(CoreId, Operation),
    Deliver(StreamId),
    Connect(StreamId, CoreId, ConnectionId),
    Datagram(SocketAddr, Vec<u8>),
    /// The disk of this core's machine has written what it was given.
    Written(CoreId),
    /// This core's operation on the flash file ends.
    Transferred(CoreId, ConnectionId),
}

/// An event that runs the code of a node or of a client.
pub(crate) enum Due {
    /// This core goes on.
    Turn(CoreId),
    /// Background work of the node to which this core belongs.
    Job(CoreId, Box<dyn FnOnce() + Send>),
    Client(usize),
    /// The fault of this index in the plan begins, or ends.
    Fault(usize, bool),
    /// The world looks at all nodes.
    Inspect,
}

/// The handle that nodes, clients and the world share.
#[derive(Clone)]
pub(crate) struct Kernel {
    clock: Arc<AtomicU64>,
    state: Arc<Mutex<State>>,
}

/// All machines, sockets and pending events.
pub(crate) struct State {
    clock: Arc<AtomicU64>,
    pub(crate) rng: Rng,
    /// Delays have no outliers.
    pub(crate) is_steady: bool,
    /// By time, then by the order in which they were added.
    events: BTreeMap<(u64, u64), Event>,
    events_count: u64,
    pub(crate) machines: Vec<Machine>,
    /// How many faults block the way from one machine to another.
    pub(crate) cuts: [[u8; MACHINES_MAX]; MACHINES_MAX],
    /// The same for TCP alone.
    pub(crate) tcp_cuts: [[u8; MACHINES_MAX]; MACHINES_MAX],
    /// How many of these faults keep the packets, and deliver them when they end.
    pub(crate) queues: [[u8; MACHINES_MAX]; MACHINES_MAX],
    /// When a node sent to a machine as fast as their connection allows. The world takes these.
    pub(crate) saturations: Vec<([usize; 2], std::ops::Range<u64>)>,
    cores: Vec<CoreState>,
    streams: Vec<Stream>,
    listeners: Vec<Listening>,
    /// A hash of all that was sent, and when.
    trace: FxHasher,
}

/// What the kernel has for a core.
struct CoreState {
    machine: usize,
    is_alive: bool,
    is_asleep: bool,
    /// Something has happened since it last took its completions.
    has_news: bool,
    completions: Vec<Completion>,
    datagrams: Vec<Vec<u8>>,
    /// Its streams that have something to receive.
    readable: Vec<StreamId>,
}

impl Kernel {
    pub(crate) fn new(seed: u64) -> Self {
        let (clock, mut rng) = (Arc::new(AtomicU64::new(0)), Rng::with_seed(seed));
        let machines = (0..MACHINES_MAX).map(|index| Machine::new(index, &mut rng));
        let state = State {
            clock: Arc::clone(&clock),
            machines: machines.collect(),
            rng,
            is_steady: false,
            saturations: Vec::new(),
            events: BTreeMap::new(),
            events_count: 0,
            cuts: Default::default(),
            tcp_cuts: Default::default(),
            queues: Default::default(),
            cores: Vec::new(),
            streams: Vec::new(),
            listeners: Vec::new(),
            trace: FxHasher::default(),
        };
        Self {
            clock,
            state: Arc::new(Mutex::new(state)),
        }
    }

    pub(crate) fn now(&self) -> u64 {
        self.clock.load(Ordering::Relaxed)
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Handles the kernel's own events up to the next one for the world.
    pub(crate) fn next_due(&self) -> Option<Due> {
        let mut state = self.lock();
        loop {
            let ((at, _), event) = state.events.pop_first()?;
            self.clock.fetch_max(at, Ordering::Relaxed);
            match event {
                Event::Due(due) => return Some(due),
                Event::Timer(core, timer) => state.complete(core, signal(timer)),
                Event::Deliver(stream) => state.deliver(stream),
                Event::Connect(stream, core, id) => state.continue_connect(stream, core, id),
                Event::Datagram(to, bytes) => state.deliver_datagram(to, bytes),
                Event::Written(core) => state.finish_write(core),
                Event::Transferred(core, id) => {
                    state.complete(core, completion(Operation::Disk, id, 0));
                }
            }
        }
    }

    /// Drops the pending events, whose jobs hold this kernel.
    pub(crate) fn clear(&self) {
        let events = std::mem::take(&mut self.lock().events);
        drop(events);
    }
}

impl State {
    pub(crate) fn now(&self) -> u64 {
        self.clock.load(Ordering::Relaxed)
    }

    fn schedule(&mut self, after_us: u64, event: Event) {
        self.events_count += 1;
        self.events
            .insert((self.now() + after_us, self.events_count), event);
    }

    pub(crate) fn after(&mut self, us: u64, due: Due) {
        self.schedule(us, Event::Due(due));
    }

    /// Mostly up to `usual_us`, but now and then far more, as on a busy machine.
    pub(crate) fn jitter(&mut self, usual_us: u64) -> u64 {
        let most_us = match self.rng.u32(..1_000) {
            _ if self.is_steady => usual_us,
            0 => 300 * usual_us,
            1..30 => 20 * usual_us,
            _ => usual_us,
        };
        self.rng.u64(1..=most_us)
    }

    fn record(&mut self, sender: usize, bytes: &[u8]) {
        (self.now(), sender, bytes).hash(&mut self.trace);
    }

    pub(crate) fn trace_hash(&self) -> u64 {
        self.trace.finish()
    }

    // --- cores ---

    /// Adds a core, which counts as awake.
    pub(crate) fn add_core(&mut self, machine: usize) -> CoreId {
        self.cores.push(CoreState {
            machine,
            is_alive: true,
            is_asleep: false,
            has_news: false,
            completions: Vec::new(),
            datagrams: Vec::new(),
            readable: Vec::new(),
        });
        CoreId(self.cores.len() - 1)
    }

    /// The machine of a core; `None` once its process has ended.
    pub(crate) fn machine_of(&self, core: CoreId) -> Option<usize> {
        let core = &self.cores[core.0];
        core.is_alive.then_some(core.machine)
    }

    pub(crate) fn has_news(&self, core: CoreId) -> bool {
        self.cores[core.0].has_news
    }

    /// The core gets its next turn when something has happened.
    pub(crate) fn sleep(&mut self, core: CoreId) {
        self.cores[core.0].is_asleep = true;
        if self.has_news(core) {
            self.wake(core);
        }
    }

    fn wake(&mut self, id: CoreId) {
        let core = &mut self.cores[id.0];
        core.has_news = true;
        if core.is_alive && std::mem::take(&mut core.is_asleep) {
            let us = self.jitter(40);
            self.after(us, Due::Turn(id));
        }
    }

    fn complete(&mut self, core: CoreId, completion: Completion) {
        self.cores[core.0].completions.push(completion);
        self.wake(core);
    }
}

/// The last completion of an operation.
fn completion(operation: Operation, id: ConnectionId, result: i32) -> Completion {
    Completion {
        user_data: UserData::new(operation, id),
        result,
        more: false,
        buffer: None,
    }
}

/// A completion that belongs to no connection.
fn signal(operation: Operation) -> Completion {
    Completion {
        more: true,
        ..completion(operation, ConnectionId::new(0, 0), 0)
    }
}

/// A length or an index as the result of a completion, or as a descriptor.
fn number(value: usize) -> i32 {
    i32::try_from(value).expect("below 2^31")
}

/// The index that a descriptor stands for.
fn index(descriptor: i32) -> usize {
    usize::try_from(descriptor).expect("not negative")
}
