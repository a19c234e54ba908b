//! A proxy between nodes that can block their streams and datagrams.
//!
//! Each node listens on 127.0.0.1 but announces [`HOST`], where the proxy listens on the node's cluster port and
//! forwards traffic. A datagram is forwarded from the announced address of its sender, which its source port
//! identifies. A stream's first frame identifies its sender.

use std::io;
use std::net::Ipv4Addr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use fulmar_protocol::node::{Decoded, Decoder, Frame};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};

use super::relay::{Direction, Gate, relay};
use crate::nodes::{cluster_port, free_port};

/// The address that nodes announce to each other and to clients.
pub(crate) const HOST: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);

const HELLO_BYTES_MAX: usize = 256;
const DATAGRAM_BYTES_MAX: usize = 64 * 1024;
const LOOK: Duration = Duration::from_millis(5);

/// Lives as long as the runtime that it was started in.
pub(crate) struct Between {
    state: Arc<State>,
}

struct State {
    ends: Vec<End>,
    sockets: Vec<UdpSocket>,
}

/// The proxy's view of a node.
struct End {
    /// Its RESP port.
    port: u16,
    /// Set once the node's id is known.
    node_id: OnceLock<u64>,
    /// On the smaller side of a partition.
    is_apart: AtomicBool,
}

impl Between {
    /// Chooses ports for `count` nodes and starts listening for their traffic.
    pub(crate) async fn start(count: usize) -> Self {
        let (mut ends, mut sockets, mut listeners) = (Vec::new(), Vec::new(), Vec::new());
        while ends.len() < count {
            let port = free_port();
            let place = (HOST, cluster_port(port));
            // Binding fails if this port was already chosen.
            let Ok(listener) = TcpListener::bind(place).await else {
                continue;
            };
            listeners.push(listener);
            sockets.push(UdpSocket::bind(place).await.expect("free, as for TCP"));
            ends.push(End {
                port,
                node_id: OnceLock::new(),
                is_apart: AtomicBool::new(false),
            });
        }
        let state = Arc::new(State { ends, sockets });
        for (to, listener) in listeners.into_iter().enumerate() {
            tokio::spawn(accept(listener, to, Arc::clone(&state)));
            tokio::spawn(pass_datagrams(to, Arc::clone(&state)));
        }
        Self { state }
    }

    /// The RESP port that a node must use.
    pub(crate) fn port(&self, node: usize) -> u16 {
        self.state.ends[node].port
    }

    /// The address at which other nodes join this one.
    pub(crate) fn join_address(&self, node: usize) -> String {
        format!("{HOST}:{}", cluster_port(self.port(node)))
    }

    /// Registers a node's id; required before any partition.
    pub(crate) fn name(&self, node: usize, node_id: u64) {
        let known = self.state.ends[node].node_id.set(node_id);
        known.expect("named once");
    }

    /// Silently blocks all traffic between `nodes` and the other nodes.
    pub(crate) fn part(&self, nodes: &[usize]) {
        for &node in nodes {
            self.state.ends[node].is_apart.store(true, Ordering::SeqCst);
        }
    }

    pub(crate) fn heal(&self) {
        for end in &self.state.ends {
            end.is_apart.store(false, Ordering::SeqCst);
        }
    }
}

impl State {
    fn is_cut(&self, from: usize, to: usize) -> bool {
        let is_apart = |end: usize| self.ends[end].is_apart.load(Ordering::SeqCst);
        is_apart(from) != is_apart(to)
    }

    /// Waits while node `from_id`, if registered, is partitioned from node `to`.
    async fn wait_while_cut(&self, from_id: u64, to: usize) {
        let is_cut = || {
            let is_it = |end: &End| end.node_id.get() == Some(&from_id);
            let from = self.ends.iter().position(is_it);
            from.is_some_and(|from| self.is_cut(from, to))
        };
        while is_cut() {
            tokio::time::sleep(LOOK).await;
        }
    }
}

async fn pass_datagrams(to: usize, state: Arc<State>) {
    let mut buffer = vec![0; DATAGRAM_BYTES_MAX];
    loop {
        let Ok((count, sender)) = state.sockets[to].recv_from(&mut buffer).await else {
            // The previous datagram could not be delivered.
            continue;
        };
        let is_sender = |end: &End| cluster_port(end.port) == sender.port();
        if let Some(from) = state.ends.iter().position(is_sender)
            && !state.is_cut(from, to)
        {
            let place = (Ipv4Addr::LOCALHOST, cluster_port(state.ends[to].port));
            // A datagram may be lost.
            let _ = state.sockets[from].send_to(&buffer[..count], place).await;
        }
    }
}

/// The path between two nodes.
struct Pair<'s> {
    state: &'s State,
    from_id: u64,
    to: usize,
}

impl Gate for Pair<'_> {
    /// A partition also holds back the end of the stream.
    async fn may_pass(&self, _: Direction, _: usize) -> bool {
        self.state.wait_while_cut(self.from_id, self.to).await;
        true
    }
}

async fn accept(listener: TcpListener, to: usize, state: Arc<State>) {
    while let Ok((mut theirs, _)) = listener.accept().await {
        let state = Arc::clone(&state);
        tokio::spawn(async move {
            let (hello, from_id) = read_hello(&mut theirs).await?;
            state.wait_while_cut(from_id, to).await;
            let place = (Ipv4Addr::LOCALHOST, cluster_port(state.ends[to].port));
            let mut node = TcpStream::connect(place).await?;
            node.write_all(&hello).await?;
            let gate = Pair {
                state: &state,
                from_id,
                to,
            };
            relay(theirs, node, &gate).await;
            io::Result::Ok(())
        });
    }
}

/// Reads until the first frame is complete; returns the bytes read and the sender's id.
async fn read_hello(stream: &mut TcpStream) -> io::Result<(Vec<u8>, u64)> {
    let mut bytes = Vec::with_capacity(HELLO_BYTES_MAX);
    while bytes.len() < HELLO_BYTES_MAX {
        if stream.read_buf(&mut bytes).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let id = match Decoder::new().decode(&bytes) {
            Decoded::Frame {
                frame: Frame::Hello(hello),
                ..
            } => Some(hello.identity.node),
            _ => None,
        };
        if let Some(id) = id {
            return Ok((bytes, id));
        }
    }
    Err(io::ErrorKind::InvalidData.into())
}
