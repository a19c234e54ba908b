//! The sockets that a node holds.

use std::io::IoSliceMut;
use std::net::SocketAddr;

use fulmar_node::host::{
    ClientAddress, DatagramSocket, Delivery, Descriptor, ListeningSocket, Socket,
};

use super::tcp::Listening;
use super::{Kernel, MS, StreamId, number};

pub(super) struct SimSocket(pub(super) Kernel, pub(super) StreamId);

impl Socket for SimSocket {
    fn descriptor(&self) -> Descriptor {
        number(self.1.0)
    }

    fn set_send_timeout(&self, ms: u64) {
        self.0.lock().streams[self.1.0].patience_us = ms * MS;
    }

    fn address(&self) -> ClientAddress {
        let stream = &self.0.lock().streams[self.1.0];
        ClientAddress::Tcp {
            remote: stream.remote,
            local: stream.local,
        }
    }

    fn remote_address(&self) -> Option<SocketAddr> {
        Some(self.0.lock().streams[self.1.0].remote)
    }

    fn send_now(&self, bytes: &[u8]) -> usize {
        self.0.lock().write(self.1, bytes).unwrap_or(0)
    }

    fn receive_now(&self, pieces: &mut [IoSliceMut<'_>]) -> usize {
        let mut bytes = Vec::new();
        let room = pieces.iter().map(|piece| piece.len()).sum();
        self.0.lock().read(self.1, room, &mut bytes);
        std::io::Read::read_vectored(&mut &bytes[..], pieces).expect("a slice can be read")
    }

    fn delivery(&self) -> Option<Delivery> {
        Some(self.0.lock().delivery(self.1))
    }

    fn drop_unsent_at_close(&self) {
        self.0.lock().streams[self.1.0].drops_unsent = true;
    }

    fn shut_down(&self) {
        self.0.lock().shut_down(self.1);
    }
}

impl Drop for SimSocket {
    fn drop(&mut self) {
        self.0.lock().close(self.1);
    }
}

/// A core's listening socket.
pub(crate) struct SimListener(Kernel, usize);

impl SimListener {
    pub(crate) fn new(kernel: &Kernel, address: SocketAddr) -> Self {
        let listeners = &mut kernel.lock().listeners;
        listeners.push(Listening {
            address,
            is_open: true,
            acceptor: None,
        });
        Self(kernel.clone(), listeners.len() - 1)
    }
}

impl ListeningSocket for SimListener {
    fn descriptor(&self) -> Descriptor {
        number(self.1)
    }

    /// As where the kernel forbids it: the cores have to move their connections.
    fn give_to_first(&self, _count: usize) {}
}

impl Drop for SimListener {
    fn drop(&mut self) {
        self.0.lock().listeners[self.1].is_open = false;
    }
}

/// The datagram socket of this machine.
pub(crate) struct SimDatagrams(pub(crate) Kernel, pub(crate) usize);

impl DatagramSocket for SimDatagrams {
    fn descriptor(&self) -> Descriptor {
        number(self.1)
    }

    fn send_to(&self, datagram: &[u8], to: SocketAddr) {
        self.0.lock().send_datagram(self.1, to, datagram);
    }
}
