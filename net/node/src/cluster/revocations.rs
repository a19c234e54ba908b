//! The room for replies that nodes have announced with their writes, and have taken back since.
//!
//! Each write is told the same free memory, so all their replies together may not fit. A node that runs out revokes what it has
//! announced so far. It says so by datagram, since its links are full of the very commands that are to be stopped.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use fulmar_cluster::{Incarnation, NodeId, Time};

use crate::locks::lock;

/// How long another node's revocation is remembered. Its commands from before have been executed or given up by then.
const KEPT_MS: u64 = 60_000;

/// Times of revocations are by the clock of the node that revokes.
#[derive(Default)]
pub(crate) struct Revocations {
    own_at: AtomicU64,
    of_others: Mutex<BTreeMap<(NodeId, Incarnation), Heard>>,
    /// Spares the usual command the lock.
    has_others: AtomicBool,
}

struct Heard {
    revoked_at: Time,
    /// By this node's clock.
    heard_at: Time,
}

impl Revocations {
    /// When this node has last revoked its rooms.
    pub(crate) fn own_at(&self) -> Option<Time> {
        Some(Time(self.own_at.load(Relaxed))).filter(|at| at.0 > 0)
    }

    pub(crate) fn revoke_own(&self, now: Time) {
        self.own_at.fetch_max(now.0, Relaxed);
    }

    pub(crate) fn insert(&self, sender: (NodeId, Incarnation), revoked_at: Time, now: Time) {
        let mut all = lock(&self.of_others);
        // Datagrams may overtake each other.
        let revoked_at =
            (all.get(&sender)).map_or(revoked_at, |old| old.revoked_at.max(revoked_at));
        let heard = Heard {
            revoked_at,
            heard_at: now,
        };
        all.insert(sender, heard);
        self.has_others.store(true, Relaxed);
    }

    /// When another node has last revoked its rooms.
    #[inline]
    pub(crate) fn of(&self, sender: (NodeId, Incarnation)) -> Option<Time> {
        self.has_others.load(Relaxed).then_some(())?;
        Some(lock(&self.of_others).get(&sender)?.revoked_at)
    }

    pub(crate) fn expire(&self, now: Time) {
        let mut all = lock(&self.of_others);
        all.retain(|_, one| now.ms_since(one.heard_at) < KEPT_MS);
        self.has_others.store(!all.is_empty(), Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::{Incarnation, KEPT_MS, NodeId, Revocations, Time};

    #[test]
    fn the_latest_of_each_process_is_kept_for_a_while() {
        let (all, sender) = (Revocations::default(), (NodeId(1), Incarnation(1)));
        all.insert(sender, Time(900), Time(5));
        all.insert(sender, Time(800), Time(5));
        assert_eq!(all.of(sender), Some(Time(900)));
        assert_eq!(all.of((NodeId(1), Incarnation(2))), None);
        all.expire(Time(5 + KEPT_MS));
        assert_eq!(all.of(sender), None);
    }
}
