//! Sockets. Each is closed when it is dropped. No call blocks.

use std::fmt;
use std::io::IoSliceMut;
use std::net::SocketAddr;
use std::sync::Arc;

/// The number by which a [`Backend`](crate::host::Backend) knows a socket or an event.
pub type Descriptor = i32;

/// What has become of the bytes that were sent on a connection.
#[derive(Clone, Copy, Debug)]
pub struct Delivery {
    /// The other side's kernel has these.
    pub acknowledged_bytes: u64,
    /// More are on their way.
    pub is_in_flight: bool,
    /// The other side's kernel takes no more until its process reads.
    pub is_receiver_full: bool,
}

/// One end of a connection.
pub trait Socket: Send {
    /// Its number.
    fn descriptor(&self) -> Descriptor;

    /// Both ends, as CLIENT LIST shows them.
    fn address(&self) -> ClientAddress;

    /// The other end, if it is connected by TCP.
    fn remote_address(&self) -> Option<SocketAddr>;

    /// Sends as much as there is room for, and returns its length. An error is left to the next send.
    fn send_now(&self, bytes: &[u8]) -> usize;

    /// Reads what has arrived, and returns its length. An end or an error is left to the next receive.
    fn receive_now(&self, pieces: &mut [IoSliceMut<'_>]) -> usize;

    /// `None` if the kernel does not tell.
    fn delivery(&self) -> Option<Delivery>;

    /// How long ago the kernel has last sent data, if it tells.
    fn ms_since_sent(&self) -> Option<u64> {
        None
    }

    /// Whether the other end has closed its sending side, even if earlier bytes are still unread.
    fn has_remote_closed(&self) -> bool {
        false
    }

    /// The kernel breaks the connection when the other side has taken no bytes for this long.
    fn set_send_timeout(&self, _ms: u64) {}

    /// Bytes that have not been sent when it is closed will be dropped.
    fn drop_unsent_at_close(&self);

    /// Ends both directions, which completes the operations in flight.
    fn shut_down(&self);
}

/// A socket that accepts connections. Each core has its own for each port.
pub trait ListeningSocket: Send {
    /// Its number.
    fn descriptor(&self) -> Descriptor;

    /// Lets only the first `count` cores get this port's new connections, if that is possible.
    fn give_to_first(&self, count: usize);
}

/// The socket for heartbeats and gossip.
pub trait DatagramSocket: Send {
    /// Its number.
    fn descriptor(&self) -> Descriptor;

    /// Sends a datagram, which may be lost.
    fn send_to(&self, datagram: &[u8], to: SocketAddr);
}

/// The two ends of a client's connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientAddress {
    /// Over TCP.
    Tcp {
        /// The client's address.
        remote: SocketAddr,
        /// The address it connected to.
        local: SocketAddr,
    },
    /// Over the Unix socket with this path.
    Unix(Arc<str>),
}

impl ClientAddress {
    /// Whether the client has connected to this port.
    pub(crate) fn is_at_port(&self, port: Option<u16>) -> bool {
        matches!(self, Self::Tcp { local, .. } if Some(local.port()) == port)
    }
}

impl fmt::Display for ClientAddress {
    /// The client's end, as in CLIENT LIST.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp { remote, .. } => write!(f, "{remote}"),
            Self::Unix(path) => write!(f, "{path}:0"),
        }
    }
}
