//! A core's network, with the habits of io_uring: short sends, several receives in a turn, and buffers that run out.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;

use fulmar_node::Replies;
use fulmar_node::host::{
    Backend, BufferId, Completion, ConnectionId, Descriptor, DiskIo, Operation, Socket, failure,
};

use super::sockets::SimSocket;
use super::tcp::{RESET, Reader};
use super::{
    CoreId, Event, Kernel, MS, Received, State, StreamId, completion, index, number, signal, thread,
};

const BUFFER_BYTES: usize = 64 << 10;
/// The most receives of one connection in a turn.
const RECEIVES_MAX: usize = 3;
/// A send of at most this much does not wait for room.
const SHORT_BYTES_MAX: usize = 16 << 10;

/// The back end of one core. The world does the waiting, so [`Backend::wait`] is never called.
pub(crate) struct SimBackend {
    kernel: Kernel,
    core: CoreId,
    /// The received bytes of this turn.
    buffers: Vec<Vec<u8>>,
    receives: BTreeMap<ConnectionId, StreamId>,
    sends: BTreeMap<ConnectionId, Replies>,
    /// Sends that wait for room, with their offsets.
    blocked: Vec<(StreamId, ConnectionId, usize)>,
    /// With their offsets.
    disk_io: BTreeMap<usize, (u64, DiskIo)>,
}

impl SimBackend {
    pub(crate) fn new(kernel: &Kernel, core: CoreId) -> Self {
        Self {
            kernel: kernel.clone(),
            core,
            buffers: Vec::new(),
            receives: BTreeMap::new(),
            sends: BTreeMap::new(),
            blocked: Vec::new(),
            disk_io: BTreeMap::new(),
        }
    }

    fn begin_receive(&mut self, fd: Descriptor, id: ConnectionId, once_bytes: Option<usize>) {
        let (stream, core) = (StreamId(index(fd)), self.core);
        let earlier = self.receives.insert(id, stream);
        assert!(earlier.is_none(), "a connection has one receive at a time");
        let mut state = self.kernel.lock();
        state.streams[stream.0].reader = Some(Reader::Core {
            core,
            id,
            once_bytes,
        });
        state.wake_reader(stream);
    }

    /// Completes the receive of a readable stream, a few times if it goes on.
    fn receive_from(&mut self, state: &mut State, stream: StreamId, into: &mut Vec<Completion>) {
        for _ in 0..RECEIVES_MAX {
            let Some(Reader::Core { id, once_bytes, .. }) = state.streams[stream.0].reader else {
                return;
            };
            let mut bytes = Vec::new();
            let bytes_max = once_bytes.unwrap_or(BUFFER_BYTES);
            let failed = |result| completion(Operation::Receive, id, result);
            let done = match state.rng.u8(..100) {
                0 => failed(failure::NO_BUFFER),
                _ => match state.read(stream, bytes_max, &mut bytes) {
                    Received::Nothing => return,
                    Received::End => failed(0),
                    Received::Reset => failed(RESET),
                    Received::Bytes(_) => Completion {
                        more: once_bytes.is_none(),
                        ..self.lend(bytes, failed(0))
                    },
                },
            };
            into.push(done);
            if !done.more {
                state.streams[stream.0].reader = None;
                self.receives.remove(&id);
            }
        }
        state.wake_reader(stream);
    }

    fn lend(&mut self, bytes: Vec<u8>, completion: Completion) -> Completion {
        let buffer = BufferId(u16::try_from(self.buffers.len()).expect("few in a turn"));
        let result = number(bytes.len());
        self.buffers.push(bytes);
        Completion {
            result,
            buffer: Some(buffer),
            ..completion
        }
    }

    /// Writes what has room. The result is that of a completion; 0 if nothing had room.
    fn write(&self, state: &mut State, stream: StreamId, id: ConnectionId, offset: usize) -> i32 {
        let replies = &self.sends[&id];
        let joined;
        let mut rest = match replies.has_leases() {
            false => &replies.bytes[offset..],
            true => {
                joined = replies.to_bytes();
                &joined[offset..]
            }
        };
        if state.rng.u8(..50) == 0 {
            rest = &rest[..state.rng.usize(1..=rest.len())];
        }
        state.write(stream, rest).map_or(RESET, number)
    }

    fn send_or_block(
        &mut self,
        state: &mut State,
        stream: StreamId,
        id: ConnectionId,
        offset: usize,
    ) {
        match self.write(state, stream, id, offset) {
            0 => {
                state.streams[stream.0].writer = Some(self.core);
                self.blocked.push((stream, id, offset));
            }
            result => state.complete(self.core, completion(Operation::Send, id, result)),
        }
    }

    fn keep(&mut self, id: ConnectionId, replies: Replies) {
        let earlier = self.sends.insert(id, replies);
        assert!(earlier.is_none(), "a connection has one send at a time");
    }
}

impl Backend for SimBackend {
    fn doorbell_fd(&self) -> Descriptor {
        number(self.core.0)
    }

    fn accept(&mut self, fd: Descriptor, listener: u32) {
        self.kernel.lock().listeners[index(fd)].acceptor = Some((self.core, listener));
    }

    fn accepted(&mut self, completion: &Completion) -> Box<dyn Socket> {
        Box::new(SimSocket(
            self.kernel.clone(),
            StreamId(index(completion.result)),
        ))
    }

    /// The core closes the listener, which is enough here.
    fn cancel_accept(&mut self, _listener: u32) {}

    fn receive(&mut self, fd: Descriptor, id: ConnectionId) {
        self.begin_receive(fd, id, None);
    }

    fn receive_once(&mut self, fd: Descriptor, id: ConnectionId, bytes_max: usize) {
        self.begin_receive(fd, id, Some(bytes_max));
    }

    fn cancel_receive(&mut self, id: ConnectionId) {
        let mut state = self.kernel.lock();
        if let Some(stream) = self.receives.remove(&id) {
            state.streams[stream.0].reader = None;
            state.cores[self.core.0]
                .readable
                .retain(|&other| other != stream);
            state.complete(
                self.core,
                completion(Operation::Receive, id, failure::CANCELLED),
            );
        }
        state.complete(self.core, completion(Operation::Cancel, id, 0));
    }

    fn release(&mut self, _fd: Descriptor, id: ConnectionId) {
        let is_in_use = self.receives.contains_key(&id) || self.sends.contains_key(&id);
        assert!(!is_in_use, "a connection moves with nothing in flight");
    }

    fn send(&mut self, fd: Descriptor, id: ConnectionId, replies: Replies) {
        thread::catch_up();
        let length = replies.len();
        if length > SHORT_BYTES_MAX {
            return self.send_rest(fd, id, replies, 0);
        }
        self.keep(id, replies);
        let mut state = self.kernel.lock();
        let done = |result| completion(Operation::SendNow, id, result);
        match self.write(&mut state, StreamId(index(fd)), id, 0) {
            0 => state.complete(self.core, done(failure::WOULD_BLOCK)),
            // A short send that succeeds wakes nobody.
            result if result == number(length) => {
                state.cores[self.core.0].completions.push(done(result));
            }
            result => state.complete(self.core, done(result)),
        }
    }

    fn send_rest(&mut self, fd: Descriptor, id: ConnectionId, replies: Replies, offset: usize) {
        thread::catch_up();
        self.keep(id, replies);
        let kernel = self.kernel.clone();
        self.send_or_block(&mut kernel.lock(), StreamId(index(fd)), id, offset);
    }

    fn take_sent(&mut self, id: ConnectionId) -> Replies {
        self.sends
            .remove(&id)
            .expect("what is sent is kept until its completion")
    }

    fn timer(&mut self, operation: Operation, at_ms: u64) {
        let mut state = self.kernel.lock();
        let boot_ms = state.machines[state.cores[self.core.0].machine].boot_ms;
        let after_us = (at_ms.saturating_sub(boot_ms) * MS).saturating_sub(state.now());
        state.schedule(after_us, Event::Timer(self.core, operation));
    }

    fn connect(&mut self, fd: Descriptor, id: ConnectionId, address: SocketAddr) {
        let mut state = self.kernel.lock();
        let from = state.cores[self.core.0].machine;
        let to = state.machine_at(address.ip()).unwrap_or(from);
        let us = 2 * state.latency_us(from, to);
        state.schedule(us, Event::Connect(StreamId(index(fd)), self.core, id));
    }

    /// A machine's datagrams and the results of its disk always go to its control thread.
    fn receive_datagrams(&mut self, _fd: Descriptor) {}

    fn watch(&mut self, _event_fd: Descriptor) {}

    fn start_disk_io(&mut self, _fd: Descriptor, offset: u64, io: DiskIo, number: u32) {
        let (id, mut state) = (ConnectionId::new(number, 0), self.kernel.lock());
        assert!(
            self.disk_io.insert(id.index(), (offset, io)).is_none(),
            "its number is free"
        );
        let machine = state.cores[self.core.0].machine;
        let us = state.flash_us(machine);
        state.schedule(us, Event::Transferred(self.core, id));
    }

    fn take_disk_io(&mut self, number: usize) -> DiskIo {
        self.disk_io
            .remove(&number)
            .expect("it is kept until its completion")
            .1
    }

    fn ring_doorbell(&mut self, doorbell_fd: Descriptor, _core: u32) {
        self.kernel
            .lock()
            .complete(CoreId(index(doorbell_fd)), signal(Operation::Doorbell));
    }

    fn wait(&mut self) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn poll(&mut self) -> io::Result<()> {
        Ok(())
    }

    fn completions(&mut self, into: &mut Vec<Completion>) {
        let kernel = self.kernel.clone();
        let state = &mut *kernel.lock();
        self.buffers.clear();
        for (stream, id, offset) in std::mem::take(&mut self.blocked) {
            match state.streams[stream.0].writer {
                Some(_) => self.blocked.push((stream, id, offset)),
                None => self.send_or_block(state, stream, id, offset),
            }
        }
        let core = &mut state.cores[self.core.0];
        core.has_news = false;
        into.append(&mut core.completions);
        for datagram in core.datagrams.drain(..) {
            into.push(self.lend(datagram, signal(Operation::Datagram)));
        }
        let mut readable = std::mem::take(&mut core.readable);
        for done in into
            .iter_mut()
            .filter(|one| one.user_data.operation() == Operation::Disk)
        {
            let (offset, io) = self
                .disk_io
                .get_mut(&done.user_data.id().index())
                .expect("it has begun");
            done.result = state.do_flash_io(state.cores[self.core.0].machine, *offset, io);
        }
        state.rng.shuffle(&mut readable);
        for stream in readable {
            self.receive_from(state, stream, into);
        }
    }

    fn received(&self, buffer: BufferId, bytes_count: usize) -> &[u8] {
        &self.buffers[usize::from(buffer.0)][..bytes_count]
    }

    fn recycle(&mut self, buffer: BufferId) {
        self.buffers[usize::from(buffer.0)] = Vec::new();
    }

    fn close(self) {}
}
