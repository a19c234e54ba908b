//! Where a node of a cluster keeps its identity and votes.

use std::io;

use super::socket::Descriptor;

/// Writes in the background. A write that failed is repeated until it succeeds or a newer state comes.
pub trait Disk: Send {
    /// The event that signals results.
    fn event(&self) -> Descriptor;

    /// Requests to write a state. It replaces one that is still waiting.
    fn persist(&self, serial: u64, state: Vec<u8>);

    /// Requests to write where the other members are. These are only hints, so it is tried once.
    fn remember(&self, members: String);

    /// The results since the last call.
    fn take_done(&self) -> Written;
}

/// The results of a [`Disk`].
#[derive(Debug, Default)]
pub struct Written {
    /// The newest serial whose state is on the disk. Earlier states are obsolete.
    pub serial: Option<u64>,
    /// Why a state could not be written. It is reported once, until a write succeeds.
    pub error: Option<io::Error>,
}
