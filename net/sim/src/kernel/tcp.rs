//! TCP: ordered bytes that arrive in pieces of any size, late, or not at all.
//!
//! ```text
//! write -> outbox --Deliver--> the other end's inbox -> read
//! ```
//! Both buffers are bounded, so a slow reader blocks its writer. As in Linux, a closed socket goes on sending, which is
//! how commands arrive after their link was given up.

use std::collections::VecDeque;
use std::net::SocketAddr;

use fulmar_node::SILENT_MS_MAX;
use fulmar_node::host::{Completion, ConnectionId, Delivery, Operation};

use super::{CLIENTS, CoreId, Due, Event, MS, State, completion, number};

/// Linux's error numbers, negated.
pub(super) const RESET: i32 = -104;
const TIMED_OUT: i32 = -110;
const REFUSED: i32 = -111;

/// How long an accepted socket resends before it gives up. Those that a node opens have [`SILENT_MS_MAX`].
const ACCEPTED_PATIENCE_US: u64 = 20_000 * MS;
const RESEND_US: std::ops::Range<u64> = 50 * MS..200 * MS;
const CONNECT_AGAIN_US: u64 = 1_000 * MS;

/// One end of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StreamId(pub(super) usize);

/// What a read has found.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Received {
    Bytes(usize),
    Nothing,
    End,
    Reset,
}

/// Who is woken when bytes arrive.
#[derive(Clone, Copy)]
pub(super) enum Reader {
    Core {
        core: CoreId,
        id: ConnectionId,
        once_bytes: Option<usize>,
    },
    Client(usize),
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    Open,
    /// The end follows what is in the outbox.
    ShutDown,
    /// The same, and nobody reads any more.
    Closed,
    /// Nothing more is sent.
    Reset,
}

#[derive(Clone)]
pub(super) struct Stream {
    machine: usize,
    pub(super) local: SocketAddr,
    pub(super) remote: SocketAddr,
    other: Option<StreamId>,
    phase: Phase,
    outbox: VecDeque<u8>,
    inbox: VecDeque<u8>,
    buffer_bytes: usize,
    /// The most that its bytes take longer than others on the same way, so that connections overtake each other.
    slowness_us: u64,
    /// The other end has sent its last byte.
    has_ended: bool,
    pub(super) drops_unsent: bool,
    pub(super) reader: Option<Reader>,
    /// The core that waits for room in the outbox.
    pub(super) writer: Option<CoreId>,
    is_delivering: bool,
    delivering_since: u64,
    acknowledged_bytes: u64,
    /// Since when the other end has not answered, and for how long it may.
    unanswered_since: Option<u64>,
    pub(super) patience_us: u64,
}

/// A core's socket for one port.
pub(super) struct Listening {
    pub(super) address: SocketAddr,
    pub(super) is_open: bool,
    /// Its core, and its index there.
    pub(super) acceptor: Option<(CoreId, u32)>,
}

impl Stream {
    pub(super) fn is_readable(&self) -> bool {
        !self.inbox.is_empty() || self.has_ended || self.phase > Phase::Open
    }
}

impl State {
    pub(super) fn open(&mut self, machine: usize, remote: SocketAddr) -> StreamId {
        let port = u16::try_from(20_000 + self.streams.len() % 40_000).expect("a port");
        let sizes = match machine {
            CLIENTS => [2 << 10, 16 << 10, 256 << 10],
            _ => [64 << 10, 256 << 10, 2 << 20],
        };
        self.streams.push(Stream {
            machine,
            local: SocketAddr::new(self.machines[machine].ip, port),
            remote,
            other: None,
            phase: Phase::Open,
            outbox: VecDeque::new(),
            inbox: VecDeque::new(),
            buffer_bytes: sizes[self.rng.usize(..sizes.len())],
            slowness_us: if machine != CLIENTS
                && remote.ip() != self.machines[CLIENTS].ip
                && self.rng.u8(..4) == 0
            {
                self.rng.u64(..15 * MS)
            } else {
                0
            },
            has_ended: false,
            drops_unsent: false,
            reader: None,
            writer: None,
            is_delivering: false,
            delivering_since: 0,
            acknowledged_bytes: 0,
            unanswered_since: None,
            patience_us: SILENT_MS_MAX * MS,
        });
        StreamId(self.streams.len() - 1)
    }

    pub(super) fn delivery(&self, id: StreamId) -> Delivery {
        let stream = &self.streams[id.0];
        let other = stream.other.map(|other| &self.streams[other.0]);
        let is_receiver_full = !stream.outbox.is_empty()
            && other.is_some_and(|other| other.inbox.len() >= other.buffer_bytes);
        Delivery {
            acknowledged_bytes: stream.acknowledged_bytes,
            is_in_flight: stream.is_delivering || stream.unanswered_since.is_some(),
            is_receiver_full,
        }
    }

    /// The machine that a stream's packets reach now, and whether its answers come back.
    fn path(&self, id: StreamId) -> Option<(usize, bool)> {
        let stream = &self.streams[id.0];
        let (from, to) = (stream.machine, self.machine_at(stream.remote.ip())?);
        let is_free = |from: usize, to: usize| self.cuts[from][to] + self.tcp_cuts[from][to] == 0;
        is_free(from, to).then(|| (to, is_free(to, from)))
    }

    /// Whether a stream that got no answer has waited too long.
    fn gives_up(&mut self, id: StreamId) -> bool {
        let (now, stream) = (self.now(), &mut self.streams[id.0]);
        now - *stream.unanswered_since.get_or_insert(now) >= stream.patience_us
    }

    // --- connecting ---

    /// Connects a client at once; `None` if nobody listens there.
    pub(crate) fn connect_client(&mut self, client: usize, to: SocketAddr) -> Option<StreamId> {
        let id = self.open(CLIENTS, to);
        self.streams[id.0].reader = Some(Reader::Client(client));
        self.accept(id).then_some(id)
    }

    pub(super) fn continue_connect(&mut self, id: StreamId, core: CoreId, name: ConnectionId) {
        let result = match self.path(id) {
            _ if self.streams[id.0].phase != Phase::Open => RESET,
            Some((_, true)) if self.accept(id) => 0,
            Some((_, true)) => REFUSED,
            _ if self.gives_up(id) => TIMED_OUT,
            _ => return self.schedule(CONNECT_AGAIN_US, Event::Connect(id, core, name)),
        };
        self.streams[id.0].unanswered_since = None;
        self.complete(core, completion(Operation::Connect, name, result));
    }

    /// Gives the other end of a new connection to one of the cores that listen.
    fn accept(&mut self, id: StreamId) -> bool {
        let Stream {
            local,
            remote,
            buffer_bytes,
            ..
        } = self.streams[id.0];
        let listening = self
            .listeners
            .iter()
            .filter(|one| one.is_open && one.address == remote);
        let acceptors: Vec<_> = listening.filter_map(|one| one.acceptor).collect();
        let Some((core, listener)) = self.rng.choice(acceptors) else {
            return false;
        };
        let other = self.open(self.cores[core.0].machine, local);
        self.streams[id.0].other = Some(other);
        let stream = &mut self.streams[other.0];
        (stream.local, stream.other) = (remote, Some(id));
        (stream.buffer_bytes, stream.patience_us) = (buffer_bytes, ACCEPTED_PATIENCE_US);
        let accepted = completion(
            Operation::Accept,
            ConnectionId::new(listener, 0),
            number(other.0),
        );
        self.complete(
            core,
            Completion {
                more: true,
                ..accepted
            },
        );
        true
    }

    // --- bytes ---

    /// Takes as many bytes as there is room for; all of a client's. `None` if the connection is over.
    pub(crate) fn write(&mut self, id: StreamId, bytes: &[u8]) -> Option<usize> {
        let stream = &mut self.streams[id.0];
        if stream.phase != Phase::Open {
            return None;
        }
        let count = match stream.machine {
            CLIENTS => bytes.len(),
            _ => bytes
                .len()
                .min(stream.buffer_bytes.saturating_sub(stream.outbox.len())),
        };
        stream.outbox.extend(&bytes[..count]);
        self.record(id.0, &bytes[..count]);
        self.begin_delivery(id);
        Some(count)
    }

    /// Appends at most `bytes_max` to `into`.
    pub(crate) fn read(&mut self, id: StreamId, bytes_max: usize, into: &mut Vec<u8>) -> Received {
        let stream = &mut self.streams[id.0];
        let count = bytes_max.min(stream.inbox.len());
        if count == 0 {
            return match stream.phase {
                Phase::Reset => Received::Reset,
                Phase::Open if !stream.has_ended => Received::Nothing,
                _ => Received::End,
            };
        }
        move_front(&mut stream.inbox, count, |bytes| {
            into.extend_from_slice(bytes);
        });
        if let Some(other) = stream
            .other
            .filter(|other| !self.streams[other.0].outbox.is_empty())
        {
            self.begin_delivery(other);
        }
        Received::Bytes(count)
    }

    /// What was written to a stream, and has not reached the other machine.
    pub(crate) fn undelivered_bytes(&self, id: StreamId) -> usize {
        self.streams[id.0].outbox.len()
    }

    fn begin_delivery(&mut self, id: StreamId) {
        let stream = &mut self.streams[id.0];
        if let Some(other) = stream.other
            && !std::mem::replace(&mut stream.is_delivering, true)
        {
            let us = self.latency_us(self.streams[id.0].machine, self.streams[other.0].machine);
            let us = us + self.rng.u64(..=self.streams[id.0].slowness_us);
            self.streams[id.0].delivering_since = self.now();
            self.schedule(us, Event::Deliver(id));
        }
    }

    pub(super) fn deliver(&mut self, id: StreamId) {
        let stream = &mut self.streams[id.0];
        stream.is_delivering = false;
        let Some(other) = stream.other.filter(|_| stream.phase != Phase::Reset) else {
            return;
        };
        let path = self.path(id);
        let other_phase = self.streams[other.0].phase;
        let has_bytes = !self.streams[id.0].outbox.is_empty();
        let count = match path {
            Some((_, true))
                if other_phase == Phase::Reset || other_phase == Phase::Closed && has_bytes =>
            {
                return self.reset(id);
            }
            Some(_) if other_phase < Phase::Closed => self.transfer(id, other),
            _ => 0,
        };
        if let Some((_, true)) = path {
            let stream = &mut self.streams[id.0];
            stream.unanswered_since = None;
            stream.acknowledged_bytes += count as u64;
            if count > 0 && !stream.outbox.is_empty() {
                self.begin_delivery(id);
            }
        } else if self.gives_up(id) {
            self.reset(id);
        } else {
            self.streams[id.0].is_delivering = true;
            let us = self.rng.u64(RESEND_US);
            self.schedule(us, Event::Deliver(id));
        }
    }

    /// Moves some bytes, or the end, to the other side. Returns their number.
    fn transfer(&mut self, from: StreamId, to: StreamId) -> usize {
        let now = self.now();
        let ends = self.streams.get_disjoint_mut([from.0, to.0]);
        let [sender, receiver] = ends.expect("a connection has two ends");
        let room = receiver.buffer_bytes.saturating_sub(receiver.inbox.len());
        let mut count = room.min(sender.outbox.len());
        if count == sender.buffer_bytes && sender.machine != CLIENTS {
            self.saturations.push((
                [sender.machine, receiver.machine],
                sender.delivering_since..now,
            ));
        }
        if count > 1 && self.rng.u8(..8) == 0 {
            count = self.rng.usize(1..count);
        }
        move_front(&mut sender.outbox, count, |bytes| {
            receiver.inbox.extend(bytes);
        });
        receiver.has_ended = sender.outbox.is_empty() && sender.phase > Phase::Open;
        self.wake_writer(from);
        self.wake_reader(to);
        count
    }

    pub(super) fn wake_reader(&mut self, id: StreamId) {
        let stream = &self.streams[id.0];
        match stream.reader.filter(|_| stream.is_readable()) {
            Some(Reader::Core { core, .. }) => {
                if !self.cores[core.0].readable.contains(&id) {
                    self.cores[core.0].readable.push(id);
                }
                self.wake(core);
            }
            Some(Reader::Client(client)) => self.after(0, Due::Client(client)),
            None => {}
        }
    }

    fn wake_writer(&mut self, id: StreamId) {
        if let Some(core) = self.streams[id.0].writer.take() {
            self.wake(core);
        }
    }

    // --- the end ---

    /// Whether the other end will never send anything again.
    pub(crate) fn is_other_end_gone(&self, id: StreamId) -> bool {
        let other = self.streams[id.0].other;
        other.is_none_or(|other| self.streams[other.0].phase == Phase::Reset)
    }

    pub(super) fn shut_down(&mut self, id: StreamId) {
        self.end(id, Phase::ShutDown);
        self.begin_delivery(id);
    }

    pub(crate) fn close(&mut self, id: StreamId) {
        let stream = &mut self.streams[id.0];
        let (other, is_abrupt) = (
            stream.other,
            stream.drops_unsent || !stream.inbox.is_empty(),
        );
        (stream.reader, stream.inbox) = (None, VecDeque::new());
        if stream.phase >= Phase::Closed {
            return;
        }
        if !is_abrupt {
            self.end(id, Phase::Closed);
            return self.begin_delivery(id);
        }
        self.reset(id);
        if let Some(other) = other.filter(|_| self.path(id).is_some()) {
            self.reset(other);
        }
    }

    fn reset(&mut self, id: StreamId) {
        let outbox = std::mem::take(&mut self.streams[id.0].outbox);
        let stream = &self.streams[id.0];
        let is_queued =
            |other: &StreamId| self.queues[stream.machine][self.streams[other.0].machine] > 0;
        if let Some(other) = stream
            .other
            .filter(|other| !outbox.is_empty() && is_queued(other))
        {
            // What is in the network's queue goes on as a stream that nobody owns.
            let late = Stream {
                outbox,
                phase: Phase::Closed,
                reader: None,
                writer: None,
                is_delivering: false,
                patience_us: u64::MAX,
                ..stream.clone()
            };
            let late_id = StreamId(self.streams.len());
            self.streams.push(late);
            self.streams[other.0].other = Some(late_id);
            self.begin_delivery(late_id);
        }
        self.end(id, Phase::Reset);
    }

    fn end(&mut self, id: StreamId, phase: Phase) {
        let stream = &mut self.streams[id.0];
        stream.phase = stream.phase.max(phase);
        self.wake_reader(id);
        self.wake_writer(id);
    }

    /// Resets the connections between two machines, as a firewall does that has lost its state.
    pub(crate) fn reset_between(&mut self, one: usize, other: usize) {
        let machine = |id: StreamId| self.streams[id.0].machine;
        let is_between = |id: &StreamId| {
            let ends = (machine(*id), self.streams[id.0].other.map(machine));
            ends == (one, Some(other)) || ends == (other, Some(one))
        };
        let ids: Vec<_> = (0..self.streams.len())
            .map(StreamId)
            .filter(is_between)
            .collect();
        ids.into_iter().for_each(|id| self.reset(id));
    }

    /// Closes the sockets of a process. Without power the other ends are told nothing.
    pub(super) fn close_all(&mut self, machine: usize, has_power: bool) {
        let ip = self.machines[machine].ip;
        for listener in self
            .listeners
            .iter_mut()
            .filter(|one| one.address.ip() == ip)
        {
            listener.is_open = false;
        }
        for id in (0..self.streams.len()).map(StreamId) {
            match self.streams[id.0].machine == machine {
                true if has_power => self.close(id),
                true => self.reset(id),
                false => {}
            }
        }
    }
}

/// Removes `count` bytes from the front, and passes them to `take`.
fn move_front(queue: &mut VecDeque<u8>, count: usize, mut take: impl FnMut(&[u8])) {
    let (first, second) = queue.as_slices();
    let split = count.min(first.len());
    take(&first[..split]);
    take(&second[..count - split]);
    queue.drain(..count);
}
