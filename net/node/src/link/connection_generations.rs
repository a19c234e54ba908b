//! Finds out which connection from a core of another node is the newest.
//!
//! When a core connects again, it resends the commands that had no reply on the earlier connection, or tells
//! its clients that their outcome is unknown. A broken link may deliver such commands late, after newer ones,
//! so they are not executed any more. Published messages are dropped as soon as a newer connection has brought one, since
//! they would come out of order.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use fulmar_cluster::NodeId;

use crate::locks::lock;

/// The number of connections that each core of other nodes has made, for cores that have one now.
#[derive(Debug, Default)]
pub(crate) struct ConnectionGenerations {
    counts: Mutex<BTreeMap<(NodeId, u16), Arc<Counts>>>,
}

#[derive(Debug, Default)]
struct Counts {
    connections: AtomicU64,
    /// The number of the oldest connection that is valid.
    oldest_valid: AtomicU64,
    /// The number of the newest one that has brought a published message.
    newest_publishing: AtomicU64,
}

/// A connection from such a core.
#[derive(Debug)]
pub(crate) struct ConnectionGeneration {
    number: u64,
    counts: Arc<Counts>,
}

impl ConnectionGenerations {
    /// A core has connected. Its earlier connections become invalid, unless it says that they stay valid.
    pub(crate) fn connected(
        &self,
        node: NodeId,
        core: u16,
        keeps_earlier: bool,
    ) -> ConnectionGeneration {
        let mut counts = lock(&self.counts);
        counts.retain(|_, count| Arc::strong_count(count) > 1);
        let counts = Arc::clone(counts.entry((node, core)).or_default());
        let number = counts.connections.fetch_add(1, Ordering::AcqRel) + 1;
        if !keeps_earlier {
            counts.oldest_valid.store(number, Ordering::Release);
        }
        ConnectionGeneration { number, counts }
    }
}

impl ConnectionGeneration {
    pub(crate) fn is_current(&self) -> bool {
        self.number >= self.counts.oldest_valid.load(Ordering::Acquire)
    }

    /// A published message has come on this connection. False if it must be dropped.
    pub(crate) fn accept_published(&self) -> bool {
        self.counts
            .newest_publishing
            .fetch_max(self.number, Ordering::AcqRel)
            <= self.number
    }
}

#[cfg(test)]
mod tests {
    use fulmar_cluster::NodeId;

    use super::ConnectionGenerations;

    #[test]
    fn a_message_is_dropped_once_a_newer_connection_has_brought_one() {
        let latest = ConnectionGenerations::default();
        let [detour, direct] = [false, true].map(|keeps| latest.connected(NodeId(1), 0, keeps));
        assert!(detour.accept_published() && direct.accept_published());
        assert!(detour.is_current() && !detour.accept_published());
    }

    #[test]
    fn a_connection_is_the_newest_until_its_core_makes_another() {
        let latest = ConnectionGenerations::default();
        let first = latest.connected(NodeId(1), 0, false);
        let others = [
            latest.connected(NodeId(1), 1, false),
            latest.connected(NodeId(2), 0, false),
        ];
        assert!(first.is_current());
        let beside = latest.connected(NodeId(1), 0, true);
        assert!(first.is_current() && beside.is_current());
        let second = latest.connected(NodeId(1), 0, false);
        assert!(!first.is_current() && !beside.is_current());
        drop((first, beside));
        assert!(second.is_current());
        assert!(others.iter().all(super::ConnectionGeneration::is_current));
        drop((second, others));
        latest.connected(NodeId(3), 0, false);
        assert_eq!(
            latest.counts.lock().unwrap().len(),
            1,
            "the others are forgotten"
        );
    }
}
