//! Accepts connections, and removes closed ones.

use std::sync::atomic::Ordering;

use super::arrivals::Arrival;
use super::{Core, close};
use crate::client::service::Service;
use crate::connection::{Connection, Encryption, Refusal};
use crate::host::socket::ClientAddress;
use crate::host::{Backend, Completion, ConnectionId, Socket};
use crate::tls::Purpose;

/// A client that connects to a full server and sends nothing for this long is refused like others. Some
/// clients wait for a message before they send one.
const OPERATOR_SILENT_MS: u64 = 200;

impl<B: Backend> Core<'_, B> {
    pub(super) fn arm_listeners(&mut self) {
        // Clients wait for the next tick, rather than hear that a member has no cluster.
        let is_starting = (self.process.cluster.as_ref())
            .is_some_and(|shared| shared.is_starting.load(Ordering::Acquire));
        if is_starting && self.control.is_none() && !self.process.snapshots.is_loading() {
            return;
        }
        for (index, listener) in self.listeners.iter_mut().enumerate() {
            if !listener.armed {
                listener.armed = true;
                let index = u32::try_from(index).expect("a few listeners");
                self.network.accept(listener.socket.descriptor(), index);
            }
        }
    }

    pub(super) fn handle_accepted(&mut self, listener: usize, completion: Completion) {
        let Some(listener) = self.listeners.get_mut(listener) else {
            // It was accepted before the cancellation, and is refused.
            if completion.result >= 0 {
                drop(self.network.accepted(&completion));
            }
            return;
        };
        listener.armed = completion.more;
        let (service, is_for_all_cores) = (listener.service, listener.is_for_all_cores);
        let is_encrypted = listener.is_encrypted;
        if completion.result < 0 {
            // There are no descriptors left, or the client has gone already. The next tick tries again.
            self.handle.counters.accepts_failed.add(1);
            return;
        }
        if !completion.more {
            self.arm_listeners();
        }
        let socket = self.network.accepted(&completion);
        if is_for_all_cores {
            self.give_to_next_core(socket, service);
        } else {
            self.admit(socket, service, is_encrypted);
        }
    }

    /// Distributes connections to all cores in turn. If all of them accepted from one socket, the kernel
    /// would nearly always wake the same core.
    fn give_to_next_core(&mut self, socket: Box<dyn Socket>, service: Service) {
        let core = self.next_core;
        self.next_core = core + 1;
        let core = core % self.process.serving();
        if core == self.index {
            return self.admit(socket, service, false);
        }
        self.send_to(core, Arrival::New(socket, service));
    }

    /// Hands a connection to another core, or serves it here if too many are waiting there.
    pub(super) fn send_to(&mut self, core: usize, arrival: Arrival) {
        if let Err(arrival) = self.arrivals.send(core, arrival) {
            // The control thread serves no commands. The other node will connect again.
            if self.control.is_none() {
                self.receive_arrival(arrival);
            }
            return;
        }
        if self.process.cores[core].notify() {
            self.doorbells
                .push(u32::try_from(core).expect("at most 1,024 cores"));
        }
    }

    pub(super) fn receive_arrivals(&mut self) {
        while let Some(arrival) = self.arrivals.take(self.index) {
            self.receive_arrival(arrival);
        }
    }

    fn receive_arrival(&mut self, arrival: Arrival) {
        match arrival {
            // A core that is shutting down refuses new clients.
            Arrival::New(..) if self.draining_ticks.is_some() => {}
            Arrival::New(socket, service) => self.admit(socket, service, false),
            Arrival::Moved(connection) => self.take_over(connection),
        }
    }

    pub(super) fn admit(
        &mut self,
        socket: Box<dyn Socket>,
        mut service: Service,
        is_encrypted: bool,
    ) {
        let mut charge = None;
        if service.is_for_clients() {
            if self.process.is_closed_to_others() && !is_local(&*socket) {
                return self.refuse(&*socket, service, is_encrypted, Refusal::Protected);
            }
            let clients = &self.process.clients;
            let may_use_tls =
                is_encrypted || self.process.tls.is_some() && service.understands_tls();
            charge = (self.dispatcher.memory).admit_client(Connection::idle_bytes(may_use_tls));
            if charge.is_none() || !clients.try_enter(service) {
                let beyond = match service {
                    Service::Http => Some(Service::Pages),
                    Service::Resp if is_local(&*socket) => Some(Service::Operator),
                    _ => None,
                };
                let Some(beyond) = beyond.filter(|&beyond| clients.try_enter(beyond)) else {
                    let refusal = charge.map_or(Refusal::NoMemory, |_| Refusal::TooMany);
                    return self.refuse(&*socket, service, is_encrypted, refusal);
                };
                service = beyond;
            }
            self.handle.counters.connections_accepted.add(1);
        } else if !self.has_room_for_unauthenticated() {
            tracing::debug!("too many unauthenticated node connections");
            return;
        }
        let now = self.dispatcher.now().time;
        let tls = self.process.tls.as_ref();
        let purpose = match service {
            Service::Http | Service::Pages => Purpose::Http,
            _ => Purpose::Resp,
        };
        let encryption = match tls {
            Some(tls) if is_encrypted => match tls.stream(purpose) {
                Some(stream) => Encryption::tls(stream, now),
                None => return self.process.clients.leave(service),
            },
            Some(_) if service.understands_tls() => Encryption::Undecided,
            _ => Encryption::None,
        };
        let id = self.connections.insert(|id| {
            let dispatcher = &self.dispatcher;
            let mut connection =
                Box::new(Connection::new(id, socket, service, encryption, dispatcher));
            connection.charge = charge;
            connection
        });
        match service {
            Service::InboundNode => self.inbound.push(id),
            Service::Operator => self.operator = Some((id, self.dispatcher.now().time.0)),
            _ => {}
        }
        self.settle(id);
    }

    fn refuse(&self, socket: &dyn Socket, service: Service, is_encrypted: bool, refusal: Refusal) {
        self.handle.counters.connections_refused.add(1);
        if !is_encrypted {
            Connection::refuse(socket, service, refusal);
        }
    }

    /// Refuses a client that connected to a full server and is silent.
    pub(super) fn refuse_silent_operator(&mut self) {
        let now_ms = self.dispatcher.now().time.0;
        let late = |&mut (_, since): &mut (ConnectionId, u64)| now_ms >= since + OPERATOR_SILENT_MS;
        let Some((id, _)) = self.operator.take_if(late) else {
            return;
        };
        if let Some(connection) = self.connections.get_mut(id)
            && connection.is_silent()
        {
            connection.turn_away();
            self.settle(id);
        }
    }

    /// Removes a connection and closes its descriptor. It must have no operation in flight.
    pub(super) fn forget(&mut self, id: ConnectionId) {
        if let Some(connection) = self.connections.remove(id) {
            close(
                connection,
                self.process,
                &mut self.dispatcher,
                &mut self.pool,
            );
        }
    }
}

fn is_local(socket: &dyn Socket) -> bool {
    match socket.address() {
        ClientAddress::Tcp { remote, .. } => remote.ip().to_canonical().is_loopback(),
        ClientAddress::Unix(_) => true,
    }
}
