//! The state of one connection's socket: events from epoll, and operations of the core.

use std::io;
use std::os::fd::{BorrowedFd, RawFd};

use fulmar_node::Replies;
use fulmar_node::host::ConnectionId;
use rustix::io::Errno;
use rustix::net::{SendFlags, send};

use crate::io::send_message::SendMessage;

/// Replies that are being sent.
pub(super) struct Outgoing {
    pub(super) replies: Replies,
    pub(super) offset: usize,
    /// The socket's buffer is full, and epoll will report when it has room.
    pub(super) waits: bool,
}

/// The state of a socket.
pub(super) struct Socket {
    pub(super) id: ConnectionId,
    pub(super) fd: RawFd,
    /// The core receives from it.
    pub(super) receives: bool,
    /// The most bytes for a single receive; `None`: it receives until it is cancelled.
    pub(super) wants_once: Option<usize>,
    /// There may be bytes that were not received yet.
    pub(super) is_readable: bool,
    /// A receive that does not fill its room is not the last one. Behind the bytes is the end, which epoll
    /// does not report again, or urgent data with more bytes behind it.
    pub(super) must_drain: bool,
    /// It is in the list of sockets from which the next turn receives.
    pub(super) is_listed: bool,
    /// Epoll also reports when it has room to send. Most sockets never need that.
    pub(super) watches_room: bool,
    pub(super) outgoing: Option<Outgoing>,
}

impl Socket {
    pub(super) fn new(id: ConnectionId, fd: RawFd) -> Self {
        Self {
            id,
            fd,
            receives: false,
            wants_once: None,
            is_readable: false,
            must_drain: false,
            is_listed: false,
            watches_room: false,
            outgoing: None,
        }
    }
}

/// The socket with a descriptor that the core has passed.
pub(super) fn borrow(fd: RawFd) -> BorrowedFd<'static> {
    // SAFETY: the core keeps a socket open while an operation on it is in flight, and this is called for one.
    unsafe { BorrowedFd::borrow_raw(fd) }
}

/// Sends as many bytes as the socket's buffer has room for, from the `offset`-th one on.
#[inline]
pub(super) fn send_some(fd: RawFd, replies: &Replies, offset: usize) -> Result<usize, Errno> {
    if !replies.has_leases() {
        let flags = SendFlags::DONTWAIT | SendFlags::NOSIGNAL;
        return send(borrow(fd), &replies.bytes[offset..], flags);
    }
    send_pieces(fd, replies, offset)
}

#[inline(never)]
fn send_pieces(fd: RawFd, replies: &Replies, offset: usize) -> Result<usize, Errno> {
    let message = SendMessage::new(replies, offset);
    let flags = libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL;
    // SAFETY: the message's pieces are readable as long as `replies` and their leases exist.
    let sent = unsafe { libc::sendmsg(fd, message.header(), flags) };
    usize::try_from(sent).map_err(|_| {
        let error = io::Error::last_os_error();
        Errno::from_io_error(&error).unwrap_or(Errno::IO)
    })
}
