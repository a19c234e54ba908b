//! The interface between a core and its network. A core is compiled for each back end, so the choice costs a request
//! nothing.
//!
//! A core starts operations (`accept`, `receive`, `send`, ...), waits (`wait`, `poll`), and takes the results
//! (`completions`). An operation on a connection is identified by the connection's id and not by its
//! descriptor, since that number may belong to another socket by then.

use std::io;
use std::net::SocketAddr;

use super::flash::DiskIo;
use super::operation::{ConnectionId, Operation, UserData};
use super::socket::{Descriptor, Socket};
use crate::wire::replies::Replies;

/// The operations that are timers.
pub const TIMERS: [Operation; 4] = [
    Operation::Tick,
    Operation::Expire,
    Operation::Control,
    Operation::Retry,
];

/// The index in [`TIMERS`] of an operation.
///
/// # Panics
/// If it is no timer.
pub fn timer_index(operation: Operation) -> usize {
    let index = TIMERS.iter().position(|&timer| timer == operation);
    index.expect("a timer")
}

/// The number of a buffer with received bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BufferId(pub u16);

/// The results of failed operations that a core tells apart: Linux's error numbers, negated.
pub mod failure {
    /// A signal came first.
    pub const INTERRUPTED: i32 = -4;
    /// The socket's buffer is full.
    pub const WOULD_BLOCK: i32 = -11;
    /// There was no free buffer.
    pub const NO_BUFFER: i32 = -105;
    /// The operation was cancelled.
    pub const CANCELLED: i32 = -125;
}

/// The result of an operation.
#[derive(Clone, Copy, Debug)]
pub struct Completion {
    /// The operation, and its connection.
    pub user_data: UserData,
    /// A number of bytes or a descriptor if not negative, else `-errno`.
    pub result: i32,
    /// Whether more results of this operation follow; if not, it must be started again.
    pub more: bool,
    /// The buffer with the received bytes.
    pub buffer: Option<BufferId>,
}

/// The network of one core. It is created and used on that core's thread only.
pub trait Backend {
    /// What other cores need to wake this one.
    fn doorbell_fd(&self) -> Descriptor;

    /// Accepts connections until a completion without `more`. The completion has `listener` as its index.
    fn accept(&mut self, fd: Descriptor, listener: u32);

    /// The socket of a successful [`Operation::Accept`]. To be called once for each.
    ///
    /// # Panics
    /// If the accept failed.
    fn accepted(&mut self, completion: &Completion) -> Box<dyn Socket>;

    /// Ends an accept.
    fn cancel_accept(&mut self, listener: u32);

    /// Receives into buffers until a completion without `more`.
    fn receive(&mut self, fd: Descriptor, id: ConnectionId);

    /// Receives once, at most `bytes_max` into a buffer. The rest stays in the socket.
    fn receive_once(&mut self, fd: Descriptor, id: ConnectionId, bytes_max: usize);

    /// Ends a receive early. Bytes that have arrived before are still delivered.
    fn cancel_receive(&mut self, id: ConnectionId);

    /// Forgets a connection that moves to another core. It must have no operation in flight.
    fn release(&mut self, fd: Descriptor, id: ConnectionId);

    /// Sends `replies`, which [`take_sent`](Self::take_sent) returns after the completion. For short replies
    /// this may report that the socket's buffer was full, and it does not end a [`wait`](Self::wait).
    ///
    /// # Panics
    /// If a send of this connection is in flight.
    fn send(&mut self, fd: Descriptor, id: ConnectionId, replies: Replies);

    /// Sends `replies` from the `offset`-th byte on, and waits for room in the socket's buffer.
    /// [`take_sent`](Self::take_sent) returns them after the completion, which may be for a part of them.
    ///
    /// # Panics
    /// If a send of this connection is in flight.
    fn send_rest(&mut self, fd: Descriptor, id: ConnectionId, replies: Replies, offset: usize);

    /// The replies of a completed send.
    fn take_sent(&mut self, id: ConnectionId) -> Replies;

    /// Sets the timer `operation` to `at_ms` of the boot-time clock. If it was set to a later time before, it
    /// may also complete at that time.
    ///
    /// # Panics
    /// If it is no timer.
    fn timer(&mut self, operation: Operation, at_ms: u64);

    /// Connects a socket; the result comes as an [`Operation::Connect`].
    fn connect(&mut self, fd: Descriptor, id: ConnectionId, address: SocketAddr);

    /// Receives datagrams into buffers until a completion without `more`.
    fn receive_datagrams(&mut self, fd: Descriptor);

    /// Completes an [`Operation::Wake`] each time that `event_fd` is written to, until a completion without
    /// `more`.
    fn watch(&mut self, event_fd: Descriptor);

    /// Reads or writes a file. The [`Operation::Disk`] has `number` as its index, which no other one in flight may have.
    fn start_disk_io(&mut self, fd: Descriptor, offset: u64, io: DiskIo, number: u32);

    /// The memory of such an operation that has completed.
    fn take_disk_io(&mut self, number: usize) -> DiskIo;

    /// Wakes the core with this doorbell. If that fails, an [`Operation::DoorbellRung`] with an error
    /// follows.
    fn ring_doorbell(&mut self, doorbell_fd: Descriptor, core: u32);

    /// Sleeps until an operation other than a short send completes. A signal can end the sleep early.
    fn wait(&mut self) -> io::Result<()>;

    /// Checks for completions without sleeping.
    fn poll(&mut self) -> io::Result<()>;

    /// Moves the completions to `into`.
    fn completions(&mut self, into: &mut Vec<Completion>);

    /// The received bytes in `buffer`.
    fn received(&self, buffer: BufferId, bytes_count: usize) -> &[u8];

    /// Returns a buffer, which must happen in the turn in which its completion came.
    fn recycle(&mut self, buffer: BufferId);

    /// Ends all operations in flight.
    fn close(self);
}
