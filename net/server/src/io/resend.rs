//! Shortens the time after which TCP resends packets that another node has not acknowledged.
//!
//! Nodes usually acknowledge within a millisecond, but TCP waits 200 ms, then 400, then 800. On a network
//! that loses packets, copies would therefore fall behind by seconds.

use std::os::fd::{AsFd, AsRawFd};

use socket2::SockRef;

/// Longer than the delay of an acknowledgement that is sent without data.
const RESEND_US_MIN: libc::c_int = 50_000;
const RESEND_MS_MAX: libc::c_int = 1_000;
/// Exists since Linux 6.15, but not in `libc`.
const TCP_RTO_MAX_MS: libc::c_int = 44;
const TCP_RTO_MIN_US: libc::c_int = 45;

/// Sets a socket, and the ones that it accepts, to resend early, as far as the system supports it.
///
/// # Errors
/// It is not a TCP socket.
pub(crate) fn resend_early(socket: &impl AsFd) -> std::io::Result<()> {
    // With few packets in flight this keeps the wait from doubling.
    SockRef::from(socket).set_tcp_thin_linear_timeouts(true)?;
    for (option, value) in [
        (TCP_RTO_MAX_MS, RESEND_MS_MAX),
        (TCP_RTO_MIN_US, RESEND_US_MIN),
    ] {
        let value: *const libc::c_int = &raw const value;
        let length = libc::socklen_t::try_from(size_of::<libc::c_int>()).expect("four");
        // SAFETY: the kernel copies the value, which lives until the call returns. Older kernels refuse the
        // option.
        unsafe {
            let socket = socket.as_fd().as_raw_fd();
            libc::setsockopt(socket, libc::IPPROTO_TCP, option, value.cast(), length);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, SocketAddr, TcpListener};
    use std::os::fd::AsRawFd;

    use super::{RESEND_US_MIN, TCP_RTO_MIN_US};
    use crate::io::sockets::socket_for;
    use crate::start::prepare::bind;

    /// The socket's minimum retransmission timeout; `None` if the system does not report it.
    fn resend_us_min(socket: &impl AsRawFd) -> Option<libc::c_int> {
        let mut value: libc::c_int = 0;
        let pointer = (&raw mut value).cast();
        let mut length = libc::socklen_t::try_from(size_of::<libc::c_int>()).expect("four");
        let socket = socket.as_raw_fd();
        // SAFETY: both pointers are valid until the call returns, and it writes at most `length` bytes.
        let result = unsafe {
            let level = libc::IPPROTO_TCP;
            libc::getsockopt(socket, level, TCP_RTO_MIN_US, pointer, &raw mut length)
        };
        (result == 0).then_some(value)
    }

    #[test]
    fn both_ends_of_a_connection_between_nodes_send_early_again() {
        let ip = Ipv4Addr::LOCALHOST.into();
        let (listener, _udp, port) = bind(ip, 0).expect("a free port");
        let listener = TcpListener::from(listener);
        let address = SocketAddr::new(ip, port);
        let connecting = socket_for(address).expect("a socket");
        connecting.set_nonblocking(false).expect("it waits");
        connecting.connect(&address.into()).expect("it listens");
        let (accepted, _) = listener.accept().expect("it is connected");
        // The kernel rounds it up to its ticks, of 10 ms at most.
        let is_early = |us| (RESEND_US_MIN..=RESEND_US_MIN + 10_000).contains(&us);
        assert!(resend_us_min(&connecting).is_none_or(is_early));
        assert!(resend_us_min(&accepted).is_none_or(is_early));
    }
}
