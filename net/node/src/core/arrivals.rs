//! Connections that move from one core to another.

use crossbeam_channel::{Receiver, Sender, bounded};

use crate::client::service::Service;
use crate::connection::Connection;
use crate::host::Socket;

/// The most connections that wait for one core.
const WAITING_MAX: usize = 256;

/// A connection for another core.
pub(super) enum Arrival {
    /// A new connection, which another core has accepted.
    New(Box<dyn Socket>, Service),
    /// A connection that another core has served so far.
    Moved(Box<Connection>),
}

/// The queues of all cores.
pub(crate) struct Arrivals(Box<[(Sender<Arrival>, Receiver<Arrival>)]>);

impl Arrivals {
    pub(crate) fn new(cores_count: usize) -> Self {
        Self((0..cores_count).map(|_| bounded(WAITING_MAX)).collect())
    }

    /// Sends a connection to a core, which must then be notified. Returns the connection if too many are
    /// waiting there.
    pub(super) fn send(&self, core: usize, arrival: Arrival) -> Result<(), Arrival> {
        let sent = self.0[core].0.try_send(arrival);
        sent.map_err(crossbeam_channel::TrySendError::into_inner)
    }

    #[inline]
    pub(super) fn take(&self, core: usize) -> Option<Arrival> {
        let queue = &self.0[core].1;
        (!queue.is_empty()).then(|| queue.try_recv().ok())?
    }
}
