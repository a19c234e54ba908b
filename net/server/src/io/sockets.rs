//! The kernel's sockets, as a node uses them.

use std::io::{self, IoSliceMut};
use std::net::{IpAddr, SocketAddr, ToSocketAddrs, UdpSocket};
use std::os::fd::{AsRawFd, OwnedFd};
use std::time::Duration;

use fulmar_node::SILENT_MS_MAX;
use fulmar_node::host::{
    Addresses, ClientAddress, DatagramSocket, Delivery, Descriptor, ListeningSocket, Socket,
};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::net::sockopt::set_socket_linger;
use rustix::net::{
    RecvAncillaryBuffer, RecvFlags, SendFlags, Shutdown, SocketAddrUnix, getpeername, getsockname,
    recvmsg, send, shutdown,
};
use socket2::SockRef;

use super::delivery::{delivery, ms_since_sent};
use super::listener;
use super::resend::resend_early;
use crate::system::System;

/// A socket of the kernel.
#[derive(Debug)]
pub struct KernelSocket<T = OwnedFd>(pub T);

impl Socket for KernelSocket {
    fn descriptor(&self) -> Descriptor {
        self.0.as_raw_fd()
    }

    fn address(&self) -> ClientAddress {
        let local = getsockname(&self.0).ok();
        if let Some(Ok(unix)) = local.clone().map(SocketAddrUnix::try_from) {
            let path = unix.path().unwrap_or_default();
            return ClientAddress::Unix(path.to_string_lossy().into());
        }
        // If the client has already disconnected, its address is gone.
        let unknown = SocketAddr::from(([0, 0, 0, 0], 0));
        let local = local.and_then(|address| address.try_into().ok());
        ClientAddress::Tcp {
            remote: self.remote_address().unwrap_or(unknown),
            local: local.unwrap_or(unknown),
        }
    }

    fn remote_address(&self) -> Option<SocketAddr> {
        getpeername(&self.0).ok()??.try_into().ok()
    }

    fn send_now(&self, bytes: &[u8]) -> usize {
        send(&self.0, bytes, SendFlags::DONTWAIT | SendFlags::NOSIGNAL).unwrap_or(0)
    }

    fn receive_now(&self, pieces: &mut [IoSliceMut<'_>]) -> usize {
        let mut no_control = RecvAncillaryBuffer::default();
        let received = recvmsg(&self.0, pieces, &mut no_control, RecvFlags::DONTWAIT);
        received.map_or(0, |message| message.bytes)
    }

    fn delivery(&self) -> Option<Delivery> {
        delivery(&self.0)
    }

    fn ms_since_sent(&self) -> Option<u64> {
        ms_since_sent(&self.0)
    }

    fn has_remote_closed(&self) -> bool {
        let mut sockets = [PollFd::new(&self.0, PollFlags::RDHUP)];
        poll(&mut sockets, Some(&Timespec::default())).is_ok_and(|count| count > 0)
    }

    fn set_send_timeout(&self, ms: u64) {
        let _ = SockRef::from(&self.0).set_tcp_user_timeout(Some(Duration::from_millis(ms)));
    }

    fn drop_unsent_at_close(&self) {
        let _ = set_socket_linger(&self.0, Some(Duration::ZERO));
    }

    fn shut_down(&self) {
        // The other end may have reset the connection already.
        let _ = shutdown(&self.0, Shutdown::Both);
    }
}

impl ListeningSocket for KernelSocket {
    fn descriptor(&self) -> Descriptor {
        self.0.as_raw_fd()
    }

    fn give_to_first(&self, count: usize) {
        // If this fails, connections that other cores get are moved.
        let _ = listener::give_to_first(&self.0, count);
    }
}

impl DatagramSocket for KernelSocket<UdpSocket> {
    fn descriptor(&self) -> Descriptor {
        self.0.as_raw_fd()
    }

    fn send_to(&self, datagram: &[u8], to: SocketAddr) {
        let _ = self.0.send_to(datagram, to);
    }
}

impl Addresses for System {
    fn resolve(&self, name: &str) -> io::Result<Vec<SocketAddr>> {
        (name, 0).to_socket_addrs().map(Iterator::collect)
    }

    fn is_own_address(&self, ip: IpAddr) -> bool {
        UdpSocket::bind((ip, 0)).is_ok()
    }

    fn source_address(&self, bound: IpAddr, target: SocketAddr) -> Option<IpAddr> {
        let socket = UdpSocket::bind((bound, 0)).ok()?;
        socket.connect(target).ok()?;
        Some(socket.local_addr().ok()?.ip())
    }

    fn socket_for(&self, address: SocketAddr) -> Option<Box<dyn Socket>> {
        let socket = OwnedFd::from(socket_for(address).ok()?);
        Some(Box::new(KernelSocket(socket)))
    }
}

/// Creates a socket for a connection to a node's cluster port.
///
/// # Errors
/// If there is no free descriptor.
pub(crate) fn socket_for(address: SocketAddr) -> io::Result<socket2::Socket> {
    let socket = socket2::Socket::new(
        socket2::Domain::for_address(address),
        socket2::Type::STREAM,
        Some(socket2::Protocol::TCP),
    )?;
    socket.set_tcp_nodelay(true)?;
    resend_early(&socket)?;
    // This also limits how long connecting takes, so that a new attempt soon follows when a partition heals.
    socket.set_tcp_user_timeout(Some(Duration::from_millis(SILENT_MS_MAX)))?;
    Ok(socket)
}
