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
    heard_at: Time,
}

impl RelaySession {
    pub(crate) fn new(now: Time) -> Self {
        Self { heard_at: now }
    }

    pub(crate) fn is_overdue(&self, now: Time) -> bool {
        now.0.saturating_sub(self.heard_at.0) >= SILENT_MS_MAX
    }

    pub(crate) fn serve(
        &mut self,
        id: ConnectionId,
        input: &[u8],
        dispatcher: &mut Dispatcher<'_>,
    ) -> Served {
        self.heard_at = dispatcher.now().time;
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
