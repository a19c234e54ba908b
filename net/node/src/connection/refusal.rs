//! Turns a new client away.

use super::Connection;
use crate::client::service::Service;
use crate::host::Socket;

/// Why a new client is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Refusal {
    TooMany,
    /// Nothing can be evicted for more clients.
    NoMemory,
    /// It is on another machine, in protected mode.
    Protected,
}

impl Refusal {
    const fn text(self, service: Service) -> &'static [u8] {
        match (self, service) {
            (Self::TooMany | Self::NoMemory, Service::Http) => {
                b"HTTP/1.1 503 Service Unavailable\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"
            }
            (Self::TooMany | Self::NoMemory, Service::Memcached) => b"ERROR Too many open connections\r\n",
            (Self::Protected, Service::Memcached) => {
 b"SERVER_ERROR protected mode is on and there is no password, so only clients of the server's own machine are accepted\r\n"
 }
            (Self::TooMany, _) => b"-ERR max number of clients reached\r\n",
            (Self::NoMemory, _) => b"-ERR max number of clients reached: maxmemory has no room for more\r\n",
            (Self::Protected, Service::Http) => {
                b"HTTP/1.1 403 Forbidden\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"
            }
            (Self::Protected, _) => {
                b"-DENIED protected mode is on and there is no password, so only clients of the server's own machine \
                  are accepted. Set one there with CONFIG SET requirepass, or allow all with CONFIG SET protected-mode no\r\n"
            }
        }
    }
}

impl Connection {
    /// Tells a client why it is refused, if the socket has room for it. A client that expects TLS is told
    /// nothing.
    pub(crate) fn refuse(socket: &dyn Socket, service: Service, refusal: Refusal) {
        socket.send_now(refusal.text(service));
    }

    /// The same for a client that was accepted first.
    pub(crate) fn turn_away(&mut self) {
        Self::refuse(&*self.socket, self.service, Refusal::TooMany);
        self.abort();
    }
}
