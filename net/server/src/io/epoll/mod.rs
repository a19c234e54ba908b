//! The network of one core where io_uring is missing or forbidden: epoll, and non-blocking system calls.
//!
//! Epoll reports a change only once (`ET`), so it is remembered here until the core has acted on it:
//!
//! 1. A socket is readable from the event until a receive returns less than the available room. If
//!    `must_drain` is set, because the end or urgent data follow, it is readable until a receive returns
//!    nothing.
//! 2. A send is tried at once. If the socket's buffer is full, it is tried again when epoll reports room.
//! 3. If there is work left that causes no further event, `is_busy` is set, and the next wait does not sleep.
//!
//! Timers are descriptors (`timerfd`), which are set once per deadline. With a time-out for each wait, every
//! turn would need a new timer in the kernel.

mod disk_threads;
mod received;
mod socket;

use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsRawFd, IntoRawFd, OwnedFd, RawFd};
use std::sync::Arc;

use fulmar_node::Replies;
use fulmar_node::host::{
    Backend, BufferId, Completion, ConnectionId, DiskIo, Operation, Socket as NodeSocket, TIMERS,
    UserData, timer_index,
};
use rustix::buffer::spare_capacity;
use rustix::event::epoll::{self, CreateFlags, Event, EventData, EventFlags};
use rustix::event::{EventfdFlags, Timespec, eventfd};
use rustix::io::{Errno, ioctl_fionbio};
use rustix::net::{RecvFlags, SocketFlags, accept_with, connect, recv, sockopt};
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, timerfd_create, timerfd_settime,
};

use self::disk_threads::DiskThreads;
use self::received::Received;
use self::socket::{Outgoing, Socket, borrow, send_some};
use super::sockets::KernelSocket;
use super::{SHORT_BYTES_MAX, accepted, notify};

/// The most events taken in one turn; the kernel keeps the others.
const EVENTS_MAX: usize = 512;
/// What a connection's socket is watched for: bytes, its end, and urgent data, at which a receive stops.
const INPUT: EventFlags = EventFlags::IN
    .union(EventFlags::RDHUP)
    .union(EventFlags::PRI)
    .union(EventFlags::ET);
/// The most connections that are accepted from one listener in one turn.
const ACCEPTS_PER_TURN: usize = 64;
/// The most datagrams received in one turn.
const DATAGRAMS_PER_TURN: usize = 64;
/// For completions that belong to no connection.
const NO_CONNECTION: ConnectionId = ConnectionId::new(0, 0);

/// The descriptors by which all cores of a node wake each other. They are closed when the last core has
/// ended, so that nobody writes to a descriptor that has been reused.
pub(crate) fn doorbells(count: usize) -> io::Result<Arc<[OwnedFd]>> {
    let doorbell = |_| Ok(eventfd(0, EventfdFlags::NONBLOCK | EventfdFlags::CLOEXEC)?);
    (0..count).map(doorbell).collect()
}

/// A listener, or the socket for datagrams.
struct Source {
    fd: RawFd,
    is_wanted: bool,
    is_readable: bool,
}

impl Source {
    fn unwatched() -> Self {
        Self {
            fd: -1,
            is_wanted: false,
            is_readable: false,
        }
    }

    fn is_due(&self) -> bool {
        self.is_wanted && self.is_readable
    }
}

/// The network of one core. It is created and used on that core's thread only.
pub(crate) struct Epoll {
    epoll: OwnedFd,
    events: Vec<Event>,
    /// By the index of their connection.
    sockets: Vec<Socket>,
    listeners: Vec<Source>,
    datagrams: Option<Source>,
    connecting: Vec<(ConnectionId, RawFd)>,
    /// Sockets that may have more bytes.
    readable: Vec<ConnectionId>,
    received: Received,
    /// Operations that were complete as soon as they were started.
    done: Vec<Completion>,
    is_busy: bool,
    disk: Option<Box<DiskThreads>>,
    timers: [OwnedFd; TIMERS.len()],
    doorbells: Arc<[OwnedFd]>,
    own_doorbell: usize,
}

impl Epoll {
    /// Creates the network for the core whose doorbell has the index `own_doorbell`.
    ///
    /// # Errors
    /// There are too few descriptors, or there is too little memory.
    pub(crate) fn new(doorbells: Arc<[OwnedFd]>, own_doorbell: usize) -> io::Result<Self> {
        let epoll = epoll::create(CreateFlags::CLOEXEC)?;
        let watch = |fd: &OwnedFd, operation| {
            let data = event_data(operation, NO_CONNECTION);
            epoll::add(&epoll, fd, data, EventFlags::IN | EventFlags::ET)
        };
        watch(&doorbells[own_doorbell], Operation::Doorbell)?;
        let flags = TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC;
        let mut timers = Vec::with_capacity(TIMERS.len());
        for operation in TIMERS {
            let timer = timerfd_create(TimerfdClockId::Boottime, flags)?;
            watch(&timer, operation)?;
            timers.push(timer);
        }
        Ok(Self {
            epoll,
            events: Vec::with_capacity(EVENTS_MAX),
            sockets: Vec::new(),
            listeners: Vec::new(),
            datagrams: None,
            connecting: Vec::new(),
            readable: Vec::new(),
            received: Received::new(),
            done: Vec::new(),
            is_busy: false,
            disk: None,
            timers: timers.try_into().expect("one of each"),
            doorbells,
            own_doorbell,
        })
    }

    fn enter(&mut self, timeout: Option<&Timespec>) -> io::Result<()> {
        self.events.clear();
        match epoll::wait(&self.epoll, spare_capacity(&mut self.events), timeout) {
            Ok(_) | Err(Errno::INTR) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// The socket of a connection. Epoll watches it from its first operation on.
    #[inline]
    fn socket(&mut self, fd: RawFd, id: ConnectionId) -> Result<&mut Socket, Errno> {
        if !self
            .sockets
            .get(id.index())
            .is_some_and(|socket| socket.id == id && socket.fd == fd)
        {
            self.add_socket(fd, id)?;
        }
        Ok(&mut self.sockets[id.index()])
    }

    #[cold]
    fn add_socket(&mut self, fd: RawFd, id: ConnectionId) -> Result<(), Errno> {
        while self.sockets.len() <= id.index() {
            self.sockets.push(Socket::new(NO_CONNECTION, -1));
        }
        let socket = &mut self.sockets[id.index()];
        *socket = Socket::new(id, fd);
        // After an error the next operation tries it again.
        epoll::add(
            &self.epoll,
            borrow(fd),
            event_data(Operation::Receive, id),
            INPUT,
        )
        .inspect_err(|_| socket.fd = -1)
    }

    fn start_receiving(&mut self, fd: RawFd, id: ConnectionId, once: Option<usize>) {
        match self.socket(fd, id) {
            Ok(socket) => {
                socket.receives = true;
                socket.wants_once = once;
                if socket.is_readable && !std::mem::replace(&mut socket.is_listed, true) {
                    self.readable.push(id);
                }
            }
            Err(error) => self.complete(Operation::Receive, id, -error.raw_os_error()),
        }
    }

    /// Reports an operation that has completed in the next call of `completions`, without sleeping before
    /// that.
    fn complete(&mut self, operation: Operation, id: ConnectionId, result: i32) {
        self.done.push(completion(operation, id, result, false));
        self.is_busy = true;
    }

    fn handle_event(&mut self, event: Event, into: &mut Vec<Completion>) {
        let (flags, data) = (event.flags, event.data);
        let user_data = UserData::from_bits(data.u64());
        let id = user_data.id();
        match user_data.operation() {
            Operation::Receive => self.handle_socket(id, flags, into),
            Operation::Accept => {
                if let Some(listener) = self.listeners.get_mut(id.index()) {
                    listener.is_readable = true;
                }
            }
            Operation::Datagram => {
                if let Some(datagrams) = &mut self.datagrams {
                    datagrams.is_readable = true;
                }
            }
            Operation::Connect => self.handle_connected(id, into),
            // It continues to watch the descriptor.
            Operation::Wake => into.push(completion(Operation::Wake, id, 0, true)),
            operation => into.push(completion(operation, id, 0, false)),
        }
    }

    fn handle_socket(&mut self, id: ConnectionId, flags: EventFlags, into: &mut Vec<Completion>) {
        let Some(socket) = self.sockets.get_mut(id.index()) else {
            return;
        };
        if socket.id != id {
            return;
        }
        let broken = EventFlags::HUP | EventFlags::ERR;
        if flags.intersects(EventFlags::OUT | broken) {
            into.extend(resume_send(socket));
        }
        let behind = EventFlags::RDHUP | EventFlags::PRI | broken;
        if flags.intersects(EventFlags::IN | behind) {
            socket.is_readable = true;
            socket.must_drain |= flags.intersects(behind);
            if socket.receives && !socket.is_listed {
                self.receive_from(id, into);
            }
        }
    }

    /// Receives once from a socket that may have bytes.
    fn receive_from(&mut self, id: ConnectionId, into: &mut Vec<Completion>) {
        let socket = &mut self.sockets[id.index()];
        let Some(room) = self.received.room() else {
            list(socket, &mut self.readable);
            return;
        };
        let room_bytes = socket.wants_once.unwrap_or(usize::MAX).min(room.len());
        let room = &mut room[..room_bytes];
        match recv(borrow(socket.fd), room, RecvFlags::DONTWAIT) {
            Ok((0, _)) => {
                socket.receives = false;
                into.push(completion(Operation::Receive, id, 0, false));
            }
            Ok((bytes_count, _)) => {
                let more = socket.wants_once.is_none();
                socket.receives = more;
                if bytes_count < room_bytes && !socket.must_drain {
                    socket.is_readable = false;
                } else if more {
                    list(socket, &mut self.readable);
                }
                into.push(Completion {
                    more,
                    ..self.lend(Operation::Receive, id, bytes_count)
                });
            }
            Err(Errno::AGAIN) => socket.is_readable = false,
            Err(Errno::INTR) => list(socket, &mut self.readable),
            Err(error) => {
                socket.receives = false;
                let result = -error.raw_os_error();
                into.push(completion(Operation::Receive, id, result, false));
            }
        }
    }

    fn lend(&mut self, operation: Operation, id: ConnectionId, bytes_count: usize) -> Completion {
        let result = i32::try_from(bytes_count).expect("less than the room for a turn");
        Completion {
            buffer: Some(self.received.lend(bytes_count)),
            ..completion(operation, id, result, true)
        }
    }

    fn accept_some(&mut self, into: &mut Vec<Completion>) {
        for (index, listener) in (0..).zip(&mut self.listeners) {
            let id = ConnectionId::new(index, 0);
            for _ in 0..ACCEPTS_PER_TURN {
                if !listener.is_due() {
                    break;
                }
                match accept_with(borrow(listener.fd), SocketFlags::CLOEXEC) {
                    Ok(fd) => into.push(completion(Operation::Accept, id, fd.into_raw_fd(), true)),
                    Err(Errno::AGAIN) => listener.is_readable = false,
                    // There are no descriptors or no memory left. The core accepts again later.
                    Err(error @ (Errno::MFILE | Errno::NFILE | Errno::NOBUFS | Errno::NOMEM)) => {
                        listener.is_wanted = false;
                        let result = -error.raw_os_error();
                        into.push(completion(Operation::Accept, id, result, false));
                    }
                    // This client has gone already.
                    Err(_) => {}
                }
            }
            self.is_busy |= listener.is_due();
        }
    }

    fn receive_some_datagrams(&mut self, into: &mut Vec<Completion>) {
        for _ in 0..DATAGRAMS_PER_TURN {
            let Some(source) = self.datagrams.as_mut().filter(|source| source.is_due()) else {
                return;
            };
            let Some(room) = self.received.room() else {
                break;
            };
            match recv(borrow(source.fd), room, RecvFlags::DONTWAIT) {
                Ok((bytes_count, _)) => {
                    into.push(self.lend(Operation::Datagram, NO_CONNECTION, bytes_count));
                }
                Err(Errno::AGAIN) => source.is_readable = false,
                // An error for a datagram that was sent earlier.
                Err(_) => {}
            }
        }
        self.is_busy = true;
    }

    fn handle_connected(&mut self, id: ConnectionId, into: &mut Vec<Completion>) {
        let place = self.connecting.iter().position(|&(one, _)| one == id);
        let Some((_, fd)) = place.map(|place| self.connecting.swap_remove(place)) else {
            return;
        };
        let outcome = sockopt::socket_error(borrow(fd)).and_then(|outcome| outcome);
        // From now on it is watched as a connection's socket.
        let _ = epoll::delete(&self.epoll, borrow(fd));
        let result = outcome.map_or_else(|error| -error.raw_os_error(), |()| 0);
        into.push(completion(Operation::Connect, id, result, false));
    }

    /// Keeps the replies until their completion is taken.
    ///
    /// # Errors
    /// Epoll can't watch the socket, which matters only for sends that wait for room.
    #[inline(always)]
    fn keep(
        &mut self,
        fd: RawFd,
        id: ConnectionId,
        replies: Replies,
        offset: usize,
    ) -> Result<(), Errno> {
        let watched = self.socket(fd, id).map(drop);
        let outgoing = &mut self.sockets[id.index()].outgoing;
        assert!(outgoing.is_none(), "one send in flight per connection");
        *outgoing = Some(Outgoing {
            replies,
            offset,
            waits: false,
        });
        watched
    }

    /// Tries a send again when epoll reports room in the socket's buffer.
    fn wait_for_room(&mut self, id: ConnectionId) -> Result<(), Errno> {
        let socket = &mut self.sockets[id.index()];
        if !socket.watches_room {
            let data = event_data(Operation::Receive, id);
            epoll::modify(
                &self.epoll,
                borrow(socket.fd),
                data,
                INPUT | EventFlags::OUT,
            )?;
            socket.watches_room = true;
        }
        if let Some(outgoing) = &mut socket.outgoing {
            outgoing.waits = true;
        }
        Ok(())
    }
}

impl Backend for Epoll {
    fn doorbell_fd(&self) -> RawFd {
        self.doorbells[self.own_doorbell].as_raw_fd()
    }

    fn accept(&mut self, fd: RawFd, listener: u32) {
        let index = listener as usize;
        while index >= self.listeners.len() {
            self.listeners.push(Source::unwatched());
        }
        let source = &mut self.listeners[index];
        if source.fd != fd {
            let id = ConnectionId::new(listener, 0);
            let watched = ioctl_fionbio(borrow(fd), true).and_then(|()| {
                let data = event_data(Operation::Accept, id);
                epoll::add(
                    &self.epoll,
                    borrow(fd),
                    data,
                    EventFlags::IN | EventFlags::ET,
                )
            });
            if let Err(error) = watched {
                self.complete(Operation::Accept, id, -error.raw_os_error());
                return;
            }
            source.fd = fd;
        }
        source.is_wanted = true;
        self.is_busy |= source.is_readable;
    }

    fn accepted(&mut self, completion: &Completion) -> Box<dyn NodeSocket> {
        Box::new(KernelSocket(accepted(completion)))
    }

    fn cancel_accept(&mut self, listener: u32) {
        if let Some(listener) = self.listeners.get_mut(listener as usize) {
            listener.is_wanted = false;
        }
    }

    fn receive(&mut self, fd: RawFd, id: ConnectionId) {
        self.start_receiving(fd, id, None);
    }

    fn receive_once(&mut self, fd: RawFd, id: ConnectionId, bytes_max: usize) {
        self.start_receiving(fd, id, Some(bytes_max));
    }

    fn cancel_receive(&mut self, id: ConnectionId) {
        let socket = self.sockets.get_mut(id.index());
        if let Some(socket) = socket.filter(|socket| socket.id == id && socket.receives) {
            socket.receives = false;
            self.complete(Operation::Receive, id, -libc::ECANCELED);
        }
        self.complete(Operation::Cancel, id, 0);
    }

    fn release(&mut self, fd: RawFd, id: ConnectionId) {
        if let Some(socket) = { self.sockets.get_mut(id.index()) }.filter(|socket| socket.id == id)
        {
            *socket = Socket::new(NO_CONNECTION, -1);
            // Otherwise epoll would also report the other core's events here.
            let _ = epoll::delete(&self.epoll, borrow(fd));
        }
    }

    #[inline]
    fn send(&mut self, fd: RawFd, id: ConnectionId, replies: Replies) {
        let sent = send_some(fd, &replies, 0);
        // The completion of a short reply can wait for other events, but commands may be waiting for that of
        // a long one.
        self.is_busy |= sent != Ok(replies.len()) || replies.len() > SHORT_BYTES_MAX;
        // This send does not wait for room.
        let _ = self.keep(fd, id, replies, 0);
        let sent = completion(Operation::SendNow, id, result_of(sent), false);
        self.done.push(sent);
    }

    fn send_rest(&mut self, fd: RawFd, id: ConnectionId, replies: Replies, offset: usize) {
        let mut sent = send_some(fd, &replies, offset);
        let watched = self.keep(fd, id, replies, offset);
        if sent == Err(Errno::AGAIN) {
            match watched.and_then(|()| self.wait_for_room(id)) {
                Ok(()) => return,
                Err(error) => sent = Err(error),
            }
        }
        self.complete(Operation::Send, id, result_of(sent));
    }

    fn take_sent(&mut self, id: ConnectionId) -> Replies {
        let socket = self.sockets.get_mut(id.index());
        let sent = socket.and_then(|socket| socket.outgoing.take());
        sent.expect("what is sent is kept until its completion")
            .replies
    }

    fn timer(&mut self, operation: Operation, at_ms: u64) {
        let at = Timespec {
            tv_sec: i64::try_from(at_ms / 1_000).unwrap_or(i64::MAX),
            tv_nsec: i64::try_from(at_ms % 1_000 * 1_000_000).expect("below a second"),
        };
        let once = Itimerspec {
            it_interval: Timespec::default(),
            it_value: at,
        };
        let timer = &self.timers[timer_index(operation)];
        timerfd_settime(timer, TimerfdTimerFlags::ABSTIME, &once).expect("a valid time");
    }

    fn connect(&mut self, fd: RawFd, id: ConnectionId, address: SocketAddr) {
        let begun = ioctl_fionbio(borrow(fd), true).and_then(|()| connect(borrow(fd), &address));
        let watched = match begun {
            Err(Errno::INPROGRESS) => {
                let events = EventFlags::OUT | EventFlags::ET;
                let data = event_data(Operation::Connect, id);
                epoll::add(&self.epoll, borrow(fd), data, events)
            }
            over => {
                self.complete(Operation::Connect, id, result_of(over.map(|()| 0)));
                return;
            }
        };
        match watched {
            Ok(()) => self.connecting.push((id, fd)),
            Err(error) => self.complete(Operation::Connect, id, -error.raw_os_error()),
        }
    }

    fn receive_datagrams(&mut self, fd: RawFd) {
        let data = event_data(Operation::Datagram, NO_CONNECTION);
        let events = EventFlags::IN | EventFlags::ET;
        if let Err(error) = epoll::add(&self.epoll, borrow(fd), data, events) {
            self.complete(Operation::Datagram, NO_CONNECTION, -error.raw_os_error());
            return;
        }
        self.datagrams = Some(Source {
            fd,
            is_wanted: true,
            ..Source::unwatched()
        });
    }

    fn watch(&mut self, event_fd: RawFd) {
        let data = event_data(Operation::Wake, NO_CONNECTION);
        let events = EventFlags::IN | EventFlags::ET;
        if let Err(error) = epoll::add(&self.epoll, borrow(event_fd), data, events) {
            self.complete(Operation::Wake, NO_CONNECTION, -error.raw_os_error());
        }
    }

    fn start_disk_io(&mut self, fd: RawFd, offset: u64, io: DiskIo, number: u32) {
        self.disk
            .get_or_insert_with(|| Box::new(DiskThreads::new()))
            .start(fd, (number, offset, io), &self.doorbells[self.own_doorbell]);
    }

    fn take_disk_io(&mut self, number: usize) -> DiskIo {
        self.disk
            .as_mut()
            .and_then(|disk| disk.take(number))
            .expect("it has completed")
    }

    fn ring_doorbell(&mut self, doorbell_fd: RawFd, _peer: u32) {
        // All doorbells are open as long as there is a core.
        notify(borrow(doorbell_fd));
    }

    fn wait(&mut self) -> io::Result<()> {
        if self.is_busy || !self.readable.is_empty() {
            self.poll()
        } else {
            self.enter(None)
        }
    }

    fn poll(&mut self) -> io::Result<()> {
        self.enter(Some(&Timespec::default()))?;
        let is_idle = self.events.is_empty() && self.readable.is_empty();
        // These threads share its CPU, and a script may be waiting for them.
        if is_idle && self.disk.as_ref().is_some_and(|disk| disk.is_reading()) {
            std::thread::yield_now();
        }
        Ok(())
    }

    fn completions(&mut self, into: &mut Vec<Completion>) {
        self.is_busy = false;
        self.received.start_turn();
        into.append(&mut self.done);
        self.disk.iter_mut().for_each(|disk| disk.completions(into));
        // The sockets of the last turn come first, and among them those for which there was no room.
        let (listed, mut served) = (self.readable.len(), 0);
        while served < listed && self.received.room().is_some() {
            let id = self.readable[served];
            served += 1;
            let socket = &mut self.sockets[id.index()];
            if socket.id == id && std::mem::take(&mut socket.is_listed) && socket.receives {
                self.receive_from(id, into);
            }
        }
        self.readable.drain(..served);
        let mut events = std::mem::take(&mut self.events);
        for event in events.drain(..) {
            self.handle_event(event, into);
        }
        self.events = events;
        self.accept_some(into);
        self.receive_some_datagrams(into);
    }

    fn received(&self, buffer: BufferId, bytes_count: usize) -> &[u8] {
        self.received.bytes(buffer, bytes_count)
    }

    fn recycle(&mut self, _buffer: BufferId) {
        self.received.recycle();
    }

    /// No operation is in flight after a system call.
    fn close(self) {}
}

/// Continues a send that has waited; `None` if there is still no room.
fn resume_send(socket: &mut Socket) -> Option<Completion> {
    let outgoing = socket.outgoing.as_mut().filter(|outgoing| outgoing.waits)?;
    let sent = send_some(socket.fd, &outgoing.replies, outgoing.offset);
    outgoing.waits = sent == Err(Errno::AGAIN);
    (!outgoing.waits).then(|| completion(Operation::Send, socket.id, result_of(sent), false))
}

/// Makes the next turn receive from a socket.
fn list(socket: &mut Socket, readable: &mut Vec<ConnectionId>) {
    socket.is_listed = true;
    readable.push(socket.id);
}

fn completion(operation: Operation, id: ConnectionId, result: i32, more: bool) -> Completion {
    Completion {
        user_data: UserData::new(operation, id),
        result,
        more,
        buffer: None,
    }
}

/// The result in the form of io_uring: a number of bytes, or `-errno`.
fn result_of(outcome: Result<usize, Errno>) -> i32 {
    outcome.map_or_else(
        |error| -error.raw_os_error(),
        |count| i32::try_from(count).expect("one system call moves less than 2 GiB"),
    )
}

fn event_data(operation: Operation, id: ConnectionId) -> EventData {
    EventData::new_u64(UserData::new(operation, id).bits())
}
