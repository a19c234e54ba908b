//! One end of a connection between two other nodes: its bytes are passed on to the other end.

use fulmar_engine::Time;

use super::stop::{Served, Stop};
use crate::dispatch::Dispatcher;
use crate::host::ConnectionId;
use crate::link::relays::Passed;

/// Nodes ping a quiet link well before this.
const SILENT_MS_MAX: u64 = 5_000;

/// The state of such an end.
pub(crate) struct RelaySession {
    active_at: Time,
}

impl RelaySession {
    pub(crate) fn new(now: Time) -> Self {
        Self { active_at: now }
    }

    /// Its node does not ping while it receives, so a long reply has to keep this end open.
    pub(crate) fn note_sending(&mut self, now: Time) {
        self.active_at = now;
    }

    pub(crate) fn is_overdue(&self, now: Time) -> bool {
        now.0.saturating_sub(self.active_at.0) >= SILENT_MS_MAX
    }

    pub(crate) fn serve(
        &mut self,
        id: ConnectionId,
        input: &[u8],
        dispatcher: &mut Dispatcher<'_>,
    ) -> Served {
        self.active_at = dispatcher.now().time;
        let passed = match dispatcher.nodes_mut() {
            Some(nodes) => nodes.relays.pass(id, input),
            None => Passed::Over,
        };
        let (consumed, stop) = match passed {
            Passed::Taken => (input.len(), Stop::NeedInput),
            Passed::NotNow => {
                dispatcher.park(id);
                (0, Stop::Wait)
            }
            Passed::Over => (0, Stop::Close),
        };
        Served { consumed, stop }
    }
}
