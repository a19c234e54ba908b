//! Stops a process whose node has started again elsewhere, from a copy of its directory.
//!
//! The members ignore the heartbeats of the older process. It would take them for dead, and serve alone with outdated keys.
//! So a node that hears nobody pings a member, which closes the link with the reason if it knows a later start.

use std::sync::atomic::Ordering::Relaxed;

use fulmar_cluster::Time;
use fulmar_protocol::node::Encoder;

use super::Control;
use crate::forward::remote_nodes::RemoteNodes;
use crate::link::links::Remote;

/// Not more often, since a link that fails to open during a partition pauses, and is needed when that ends.
const REPEAT_MS: u64 = 3_000;

/// The pings since a member was last heard.
#[derive(Default)]
pub(super) struct Pings {
    count: usize,
    due_at: Time,
}

impl Control<'_> {
    /// To be called once a tick.
    pub(crate) fn stop_if_superseded(&mut self, now: Time, nodes: &mut RemoteNodes<'_>) {
        if self.shared.is_superseded.load(Relaxed) {
            if !self.process.is_stopping() {
                tracing::error!(
                    "stopping: the cluster knows a later start of this node; another process uses a copy of its --node-dir, or \
                     the directory was restored and the clock is behind; give each new node an empty directory"
                );
            }
            // No member would take its keys. They may be the only copy, so its last snapshot is saved as usual.
            return self.process.stop();
        }
        let others = Vec::from_iter(self.coordinator.others());
        if others.is_empty()
            || !others
                .iter()
                .all(|&id| self.coordinator.is_overdue(id, now))
        {
            self.pings = Pings::default();
        } else if now >= self.pings.due_at {
            let member = others[self.pings.count % others.len()];
            self.pings.count += 1;
            self.pings.due_at = now.plus_ms(REPEAT_MS);
            if let Some(writer) = nodes.control_writer(Remote::Node(member)) {
                Encoder::new(writer).ping(now.0);
            }
        }
    }
}
