//! A network in memory, to measure the cores without sockets.
//!
//! Each core's connections send a request as soon as they have the last reply, for keys of all shards alike.
//! This shows how much an additional core contributes. With real sockets the clients would need some of the
//! CPUs. It is for measurements only.

use std::io;
use std::net::SocketAddr;
use std::os::fd::{IntoRawFd, OwnedFd, RawFd};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use fulmar_cluster::ShardIndex;
use fulmar_commands::table::CommandId;
use fulmar_node::host::DiskIo;
use fulmar_node::host::{
    Backend, BufferId, Clocks, Completion, ConnectionId, Operation, Socket, TIMERS, UserData,
    failure, timer_index,
};
use fulmar_node::{Boot, BootError, Config, Io, Listener, Node, Port, Ports, Replies};
use fulmar_server::io::{KernelSocket, accepted};
use fulmar_server::{System, machine};

/// Connections of each core, which all send requests in one turn. There are so many that the core has work
/// while some wait for other cores.
const CONNECTIONS: u32 = 64;

/// The requests of one core's connections: GETs and SETs without `$`, `+` or `*` in their keys and values.
#[derive(Clone, Debug)]
pub struct Feed {
    /// These are sent first, each once.
    pub first: Vec<Vec<u8>>,
    /// These are sent after that, again and again.
    pub then: Vec<Vec<u8>>,
}

/// Measures how many GETs and SETs a second the cores of this configuration execute, each on its own CPU, for
/// `duration`. That begins `warm_up` after the first requests.
///
/// # Errors
/// Those of a server's start.
///
/// # Panics
/// If the number of feeds is not that of the cores.
pub fn run(
    config: Config,
    feeds: Vec<Feed>,
    warm_up: Duration,
    duration: Duration,
) -> Result<f64, BootError> {
    assert_eq!(feeds.len(), usize::from(config.shards));
    let cpus = config.cpus.clone();
    let indices = (0..config.shards).map(ShardIndex);
    let boot = Boot::new(config, Ports::default(), None, Arc::new(System::default()))?;
    let shards = indices
        .map(|index| boot.shard(index))
        .collect::<Result<_, _>>()?;
    let node = boot.finish(shards, Io::Uring, None)?;
    let executed =
        || node.calls_count(CommandId::named("get")) + node.calls_count(CommandId::named("set"));
    let first_count: usize = feeds
        .iter()
        .flat_map(|feed| &feed.first)
        .map(|request| count_of(b"*", request))
        .sum();
    thread::scope(|scope| {
        for (index, feed) in feeds.into_iter().enumerate() {
            let (node, cpu) = (&node, cpus[index % cpus.len()]);
            scope.spawn(move || {
                machine::pin_to(&[cpu]);
                let listener = Listener::new(Box::new(KernelSocket(socket())), Port::Resp);
                let core = node.core(index, MemoryBackend::new(node, feed), vec![listener]);
                core.run().expect("memory does not fail");
            });
        }
        while node.calls_count(CommandId::named("set")) < first_count as u64 {
            thread::sleep(Duration::from_millis(10));
        }
        thread::sleep(warm_up);
        let before = executed();
        thread::sleep(duration);
        let count = executed() - before;
        node.stop();
        Ok(count as f64 / duration.as_secs_f64())
    })
}

/// A socket without a client.
fn socket() -> OwnedFd {
    let (socket, _) = UnixStream::pair().expect("two descriptors");
    socket.into()
}

/// The network of a core, in memory.
struct MemoryBackend<'n> {
    node: &'n Node,
    feed: Feed,
    next: usize,
    /// Connections that are waiting for their next request.
    waiting: Vec<ConnectionId>,
    /// The requests in the buffers of this turn.
    lent: Vec<usize>,
    sent: Vec<Option<Replies>>,
    /// The number of replies that each connection is waiting for, which can depend on other cores.
    unanswered: Vec<usize>,
    done: Vec<Completion>,
    timers_ms: [u64; TIMERS.len()],
}

impl<'n> MemoryBackend<'n> {
    fn new(node: &'n Node, feed: Feed) -> Self {
        Self {
            node,
            feed,
            next: 0,
            waiting: Vec::new(),
            lent: Vec::new(),
            sent: (0..CONNECTIONS).map(|_| None).collect(),
            unanswered: vec![0; CONNECTIONS as usize],
            done: Vec::new(),
            timers_ms: [u64::MAX; TIMERS.len()],
        }
    }

    fn request(&self, number: usize) -> &[u8] {
        let Feed { first, then } = &self.feed;
        first
            .get(number)
            .unwrap_or_else(|| &then[number % then.len()])
    }
}

/// The number of commands or replies that begin in `bytes`, since keys and values have no such bytes.
fn count_of(marks: &[u8], bytes: &[u8]) -> usize {
    bytes.iter().filter(|byte| marks.contains(byte)).count()
}

fn completion(operation: Operation, id: ConnectionId, result: usize) -> Completion {
    Completion {
        user_data: UserData::new(operation, id),
        result: i32::try_from(result).expect("short"),
        more: true,
        buffer: None,
    }
}

impl Backend for MemoryBackend<'_> {
    /// Cores never sleep, so none has to be woken.
    fn doorbell_fd(&self) -> RawFd {
        -1
    }

    fn accept(&mut self, _fd: RawFd, listener: u32) {
        let id = ConnectionId::new(listener, 0);
        for _ in 0..CONNECTIONS {
            let fd = usize::try_from(socket().into_raw_fd()).expect("it is open");
            self.done.push(completion(Operation::Accept, id, fd));
        }
    }

    fn accepted(&mut self, completion: &Completion) -> Box<dyn Socket> {
        Box::new(KernelSocket(accepted(completion)))
    }

    fn cancel_accept(&mut self, _listener: u32) {}

    fn receive(&mut self, _fd: RawFd, id: ConnectionId) {
        self.waiting.push(id);
    }

    fn receive_once(&mut self, _fd: RawFd, _id: ConnectionId, _bytes_max: usize) {
        unreachable!("no value is long");
    }

    fn cancel_receive(&mut self, id: ConnectionId) {
        self.waiting.retain(|&waiting| waiting != id);
        let mut cancelled = completion(Operation::Receive, id, 0);
        (cancelled.result, cancelled.more) = (failure::CANCELLED, false);
        self.done.push(cancelled);
        self.done.push(completion(Operation::Cancel, id, 0));
    }

    fn release(&mut self, _fd: RawFd, _id: ConnectionId) {}

    fn send(&mut self, fd: RawFd, id: ConnectionId, replies: Replies) {
        let unanswered = &mut self.unanswered[id.index()];
        *unanswered -= count_of(b"$+", &replies.bytes);
        if *unanswered == 0 {
            self.waiting.push(id);
        }
        self.send_rest(fd, id, replies, 0);
    }

    fn send_rest(&mut self, _fd: RawFd, id: ConnectionId, replies: Replies, offset: usize) {
        let length = replies.len() - offset;
        self.sent[id.index()] = Some(replies);
        self.done.push(completion(Operation::Send, id, length));
    }

    fn take_sent(&mut self, id: ConnectionId) -> Replies {
        self.sent[id.index()].take().expect("it was sent")
    }

    fn timer(&mut self, operation: Operation, at_ms: u64) {
        self.timers_ms[timer_index(operation)] = at_ms;
    }

    fn connect(&mut self, _fd: RawFd, _id: ConnectionId, _address: SocketAddr) {
        unreachable!("there is no cluster");
    }

    fn receive_datagrams(&mut self, _fd: RawFd) {
        unreachable!("there is no cluster");
    }

    fn watch(&mut self, _event_fd: RawFd) {
        unreachable!("there is no cluster");
    }

    fn start_disk_io(&mut self, _: RawFd, _: u64, _: DiskIo, _: u32) {}

    fn take_disk_io(&mut self, _: usize) -> DiskIo {
        unreachable!("it has no flash")
    }

    fn ring_doorbell(&mut self, _doorbell_fd: RawFd, _peer: u32) {}

    fn wait(&mut self) -> io::Result<()> {
        Ok(())
    }

    fn poll(&mut self) -> io::Result<()> {
        Ok(())
    }

    fn completions(&mut self, into: &mut Vec<Completion>) {
        into.append(&mut self.done);
        let now_ms = System::default().boot_ms();
        for (operation, at_ms) in TIMERS.into_iter().zip(&mut self.timers_ms) {
            if *at_ms <= now_ms {
                *at_ms = u64::MAX;
                into.push(completion(operation, ConnectionId::new(0, 0), 0));
            }
        }
        self.lent.clear();
        for id in std::mem::take(&mut self.waiting) {
            if self.node.is_stopping() {
                // This is how clients end.
                let mut end = completion(Operation::Receive, id, 0);
                end.more = false;
                into.push(end);
                continue;
            }
            let buffer = u16::try_from(self.lent.len()).expect("one for each connection");
            into.push(Completion {
                buffer: Some(BufferId(buffer)),
                ..completion(Operation::Receive, id, self.request(self.next).len())
            });
            self.unanswered[id.index()] = count_of(b"*", self.request(self.next));
            self.lent.push(self.next);
            self.next += 1;
        }
    }

    fn received(&self, buffer: BufferId, _bytes_count: usize) -> &[u8] {
        self.request(self.lent[usize::from(buffer.0)])
    }

    fn recycle(&mut self, _buffer: BufferId) {}

    fn close(self) {}
}
