//! The two back ends of a core: io_uring, and epoll for systems where that is missing or forbidden.

mod delivery;
pub(crate) mod epoll;
pub(crate) mod listener;
pub(crate) mod resend;
pub(crate) mod ring;
mod send_message;
pub(crate) mod sockets;
#[cfg(test)]
mod tests;
pub(crate) mod unix_socket;

use std::os::fd::{AsFd, FromRawFd, OwnedFd};

use fulmar_node::host::{Completion, Operation, failure};

pub use self::listener::listen;
pub use self::ring::Ring;
pub use self::sockets::KernelSocket;

const _: () =
    assert!(failure::INTERRUPTED == -libc::EINTR && failure::WOULD_BLOCK == -libc::EAGAIN);
const _: () =
    assert!(failure::NO_BUFFER == -libc::ENOBUFS && failure::CANCELLED == -libc::ECANCELED);

/// Longest reply that counts as short: it nearly always fits into the socket's buffer.
pub(crate) const SHORT_BYTES_MAX: usize = 16 * 1_024;

/// Wakes the thread that waits for an `eventfd`.
pub(crate) fn notify(event_fd: impl AsFd) {
    #[expect(
        clippy::host_endian_bytes,
        reason = "the kernel adds a number of the machine's own order"
    )]
    let one = 1u64.to_ne_bytes();
    // If the counter is full, this fails, but the thread is woken already.
    let _ = rustix::io::write(event_fd, &one);
}

/// The descriptor of a successful accept.
pub fn accepted(completion: &Completion) -> OwnedFd {
    assert_eq!(completion.user_data.operation(), Operation::Accept);
    assert!(completion.result >= 0);
    // SAFETY: the kernel has just created this descriptor for us, and a completion is handled once.
    unsafe { OwnedFd::from_raw_fd(completion.result) }
}
