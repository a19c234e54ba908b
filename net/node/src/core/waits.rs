//! Connections that wait for acknowledgements of followers. They are served again when any core gets an
//! acknowledgement, when the view of the cluster has changed, once a tick, and when their time is over.
//!
//! ```text
//! core that gets an acknowledgement          core of the connection that waits
//!   notes it, under the shard's token           registers as waiting
//!   increases a generation                      reads the generation
//!   wakes the cores that are registered         checks, under the shards' tokens; sleeps
//! ```
//! In any order of these steps, the check sees the acknowledgement, or the core is woken after it.

use fulmar_cluster::Time;

use crate::host::ConnectionId;

/// The waiting connections of a core.
#[derive(Default)]
pub(super) struct Waits {
    pub(super) ids: Vec<ConnectionId>,
    /// The generation at the last check.
    pub(super) seen_generation: u64,
    /// The earliest timer that has not fired yet.
    pub(super) timer_at: Option<Time>,
    pub(super) is_due: bool,
}

impl Waits {
    pub(super) fn timer_fired(&mut self) {
        self.timer_at = None;
        self.is_due = true;
    }

    pub(super) fn tick(&mut self) {
        self.is_due = true;
    }
}
