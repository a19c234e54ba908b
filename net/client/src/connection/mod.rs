//! A connection to a node, shared by all callers. Requests are sent immediately, and replies come in the same
//! order.
//!
//! ```text
//! callers --queue (bounded)--> writer: all that is queued in one write --> server
//!         <--one channel each-- reader: to the oldest request in flight  <--
//!                               watchdog: ends a silent connection, sends PING on an idle one
//! ```
//!
//! 1. A request's ticket changes once from queued to sent or cancelled. So a caller that gives up before it
//!    is sent knows that it never will be.
//! 2. A request that was sent keeps its place until its reply has come, even if its caller has gone.
//! 3. However the connection ends, every request gets a result: its reply, or the information that it is
//!    lost, and whether it was sent.
//! 4. A lost request may still be executed until the server has closed the connection; see [`Fence`].

mod driver;
mod fence;
mod greeting;
mod in_flight;
mod stream;

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use bytes::Bytes;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::timeout;

pub(crate) use self::fence::Fence;
use self::fence::Identity;
use self::greeting::greet;
use crate::error::{ConnectError, Disconnect};
use crate::name::Name;
use crate::options::Options;
use crate::value::Value;

/// The purpose of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Role {
    /// The client knows the map, so commands for other nodes are redirected and not forwarded.
    Routed,
    /// The client knows the map, and reads the node's replicas.
    Replica,
    /// The client does not know the map. Any node executes any command, and may answer reads of hot keys from
    /// its copies.
    Plain,
    /// The same as `Routed`, and the server reports changes of keys that were read.
    Tracking,
}

impl Role {
    /// The first commands. READWRITE undoes only a part of READONLY: the server still assumes that the client
    /// knows the map.
    fn greeting(self) -> &'static [&'static str] {
        match self {
            Self::Routed => &[
                "READONLY",
                "READWRITE",
                "CLIENT CORE",
                "WRITEID 1 0",
                "CLIENT INFO",
            ],
            Self::Replica => &["READONLY"],
            Self::Plain => &["CLUSTER PLAIN"],
            Self::Tracking => &["READONLY", "READWRITE", "HELLO 3", "CLIENT TRACKING ON"],
        }
    }
}

/// The connection ended before the reply came.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Lost {
    pub(crate) reason: Disconnect,
    /// Whether the server may have received the request.
    pub(crate) was_sent: bool,
}

type Reply = Result<Value, Lost>;

/// A request in the queue of the writer.
#[derive(Debug)]
struct Queued {
    /// A command before it, whose reply is dropped.
    prefix: Option<Bytes>,
    frame: Bytes,
    ticket: Ticket,
    reply: oneshot::Sender<Reply>,
}

const QUEUED: u8 = 0;
const SENT: u8 = 1;
const CANCELLED: u8 = 2;

/// The state of a request, shared by its caller and the connection.
#[derive(Clone, Debug)]
struct Ticket(Arc<AtomicU8>);

impl Ticket {
    fn new() -> Self {
        Self(Arc::new(AtomicU8::new(QUEUED)))
    }

    /// Marks it as sent; false if its caller has given up.
    fn send(&self) -> bool {
        self.leave_queue(SENT).is_ok()
    }

    /// Gives up; returns whether it was sent before.
    fn cancel(&self) -> bool {
        self.leave_queue(CANCELLED) == Err(SENT)
    }

    fn leave_queue(&self, to: u8) -> Result<u8, u8> {
        self.0
            .compare_exchange(QUEUED, to, Ordering::AcqRel, Ordering::Acquire)
    }
}

/// A reply that has not come yet. If this is dropped before the request is sent, the request never is.
#[derive(Debug)]
pub(crate) struct PendingReply {
    ticket: Ticket,
    reply: oneshot::Receiver<Reply>,
}

impl PendingReply {
    pub(crate) async fn wait(&mut self) -> Reply {
        match (&mut self.reply).await {
            Ok(reply) => reply,
            // The runtime is shutting down, and with it the connection's task.
            Err(_) => Err(Lost {
                reason: Disconnect::Dropped,
                was_sent: self.ticket.cancel(),
            }),
        }
    }

    /// Stops waiting; returns whether the server may have received the request.
    pub(crate) fn cancel(&self) -> bool {
        self.ticket.cancel()
    }
}

impl Drop for PendingReply {
    fn drop(&mut self) {
        self.ticket.cancel();
    }
}

/// A handle of an open connection. When the last one is dropped, the connection closes as soon as all
/// requests are answered.
#[derive(Clone, Debug)]
pub(crate) struct Connection {
    requests: mpsc::Sender<Queued>,
    /// The connection's number in the local cache; `None` if the server does not report changes.
    pub(crate) tracked_as: Option<u64>,
    pub(crate) fence: Fence,
    /// The number of cores of its node; 0 if that is not known.
    pub(crate) cores_count: usize,
    /// Its server keeps the replies to writes that have an id.
    pub(crate) has_receipts: bool,
}

impl Connection {
    /// Connects to an address that the name has now, and sends the first commands. `connection_lost` is
    /// notified if the connection ends before its last handle is dropped.
    pub(crate) async fn open(
        name: &Name,
        role: Role,
        options: &Options,
        connection_lost: Arc<Notify>,
    ) -> Result<Self, ConnectError> {
        let (mut stream, replies) = greet(name, role.greeting(), options).await?;
        let identity = replies.last().and_then(Identity::parse);
        // Some servers have no tracking, or don't allow it.
        let is_error = |reply| matches!(reply, &Value::Error(_));
        let tracks = role == Role::Tracking && !replies[2..].iter().any(is_error);
        let (requests, mut queue) = mpsc::channel(options.queue_max);
        let cache = options.local_cache.clone().filter(|_| tracks);
        let tracked_as = cache.as_ref().map(|cache| cache.number_connection());
        let connection = Self {
            requests,
            tracked_as,
            fence: Fence::default(),
            has_receipts: role == Role::Routed && !is_error(&replies[3]),
            cores_count: replies
                .get(2)
                .filter(|_| role == Role::Routed)
                .and_then(cores_count_in)
                .unwrap_or(0),
        };
        let (fence, name, options) = (connection.fence.clone(), name.clone(), options.clone());
        tokio::spawn(async move {
            let reason = driver::drive(&mut stream, &mut queue, &options, cache.as_deref()).await;
            if let Some((cache, number)) = cache.zip(tracked_as) {
                cache.forget(number);
            }
            if reason != Disconnect::Dropped {
                connection_lost.notify_one();
            }
            driver::refuse_all(queue, reason).await;
            if reason != Disconnect::Dropped {
                let fenced = fence.establish((stream, reason), identity, &name, &options);
                // No call waits for longer than its time-out.
                let _ = timeout(options.timeout, fenced).await;
            }
        });
        Ok(connection)
    }

    pub(crate) fn is_open(&self) -> bool {
        !self.requests.is_closed()
    }

    /// Queues a request, and waits while the queue is full. An error means that the connection has ended and
    /// nothing was sent.
    pub(crate) async fn send(&self, frame: Bytes) -> Result<PendingReply, Lost> {
        self.send_behind(None, frame).await
    }

    /// The same right behind another command, whose reply is dropped.
    pub(crate) async fn send_behind(
        &self,
        prefix: Option<Bytes>,
        frame: Bytes,
    ) -> Result<PendingReply, Lost> {
        let (sender, reply) = oneshot::channel();
        let ticket = Ticket::new();
        let queued = Queued {
            prefix,
            frame,
            ticket: ticket.clone(),
            reply: sender,
        };
        match self.requests.send(queued).await {
            Ok(()) => Ok(PendingReply { ticket, reply }),
            Err(_) => Err(Lost {
                reason: Disconnect::Closed,
                was_sent: false,
            }),
        }
    }
}

/// From the reply to CLIENT CORE.
fn cores_count_in(reply: &Value) -> Option<usize> {
    reply
        .clone()
        .into_array()
        .ok()?
        .pop()?
        .into_integer()
        .ok()?
        .try_into()
        .ok()
}

#[cfg(test)]
mod tests;
