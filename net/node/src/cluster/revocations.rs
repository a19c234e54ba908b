//! The room for replies that nodes have announced with their writes, and have taken back since.
//!
//! Each write is told the same free memory, so all their replies together may not fit. A node that runs out revokes what it has
//! announced so far. It says so by datagram, since its links are full of the very commands that are to be stopped.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use fulmar_cluster::{Incarnation, NodeId, Time};

use crate::locks::lock;
use crate::wire::reply_room::{RevocationKind, RevokedAt};

/// How long another node's revocation is remembered. Its commands from before have been executed or given up by then.
const KEPT_MS: u64 = 60_000;

/// Times of revocations are by the clock of the node that revokes.
#[derive(Default)]
pub(crate) struct Revocations {
    own_long_ms: AtomicU64,
    own_all_ms: AtomicU64,
    of_others: Mutex<BTreeMap<(NodeId, Incarnation), Heard>>,
    /// Spares the usual command the lock.
    has_others: AtomicBool,
}

struct Heard {
    revoked_at: RevokedAt,
    /// By this node's clock.
    heard_at: Time,
}

impl Revocations {
    /// When this node has last revoked its rooms.
    pub(crate) fn own_at(&self) -> RevokedAt {
        RevokedAt {
            long: Time(self.own_long_ms.load(Relaxed)),
            all: Time(self.own_all_ms.load(Relaxed)),
        }
    }

    pub(crate) fn revoke_own(&self, kind: RevocationKind, now: Time) {
        self.own_long_ms.fetch_max(now.0, Relaxed);
        if kind == RevocationKind::All {
            self.own_all_ms.fetch_max(now.0, Relaxed);
        }
    }

    pub(crate) fn insert(&self, sender: (NodeId, Incarnation), new: RevokedAt, now: Time) {
        let mut all = lock(&self.of_others);
        // Datagrams may overtake each other.
        let old = all.get(&sender).map_or(new, |old| old.revoked_at);
        let (long, all_at) = (old.long.max(new.long), old.all.max(new.all));
        // Commands carry only the low bits of the clock, so an old time could pass for a later one.
        let all_at = if long.ms_since(all_at) < KEPT_MS {
            all_at
        } else {
            Time(0)
        };
        let revoked_at = RevokedAt { long, all: all_at };
        let heard = Heard {
            revoked_at,
            heard_at: now,
        };
        all.insert(sender, heard);
        self.has_others.store(true, Relaxed);
    }

    /// When another node has last revoked its rooms.
    #[inline]
    pub(crate) fn of(&self, sender: (NodeId, Incarnation)) -> Option<RevokedAt> {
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
    use super::{Incarnation, KEPT_MS, NodeId, Revocations, RevokedAt, Time};

    #[test]
    fn the_latest_of_each_process_is_kept_for_a_while() {
        let (all, sender) = (Revocations::default(), (NodeId(1), Incarnation(1)));
        let at = |long, all| RevokedAt {
            long: Time(long),
            all: Time(all),
        };
        all.insert(sender, at(900, 700), Time(5));
        all.insert(sender, at(800, 0), Time(5));
        assert_eq!(all.of(sender), Some(at(900, 700)));
        all.insert(sender, at(700 + KEPT_MS, 700), Time(5));
        assert_eq!(all.of(sender), Some(at(700 + KEPT_MS, 0)));
        assert_eq!(all.of((NodeId(1), Incarnation(2))), None);
        all.expire(Time(5 + KEPT_MS));
        assert_eq!(all.of(sender), None);
    }
}
