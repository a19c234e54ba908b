//! What gossip reports.

use std::sync::Arc;

use super::Identity;

/// Something became known.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A node has appeared, or has come back.
    Up(Arc<Identity>),
    /// A node left or does not answer.
    Down(Arc<Identity>),
    /// A node has a newer identity than was known. If it had been gone, [`Event::Up`] follows.
    Changed(Arc<Identity>),
    /// The others thought that this node was gone. It has told them that it is not, and continues under this
    /// identity.
    Renewed(Arc<Identity>),
}

/// What is known of a node that is not gone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeState {
    /// It answers.
    Alive,
    /// It did not answer some node's probe.
    Suspect,
}

/// Counts what was dropped.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// Datagrams of other clusters.
    pub datagrams_foreign: u64,
    /// Datagrams with a wrong code, length or kind.
    pub datagrams_refused: u64,
    /// Datagrams with the right code that can't be decoded.
    pub datagrams_malformed: u64,
    /// Datagrams that were not sent because too many waited.
    pub datagrams_unsent: u64,
    /// Events that nobody fetched in time.
    pub events_lost: u64,
    /// Probes that began or ended late, as they do when a machine is overloaded or slept.
    pub timers_late: u64,
}
