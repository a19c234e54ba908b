//! How far followers are behind: what a failover would lose now.

use super::{Address, Replication};
use crate::{NodeId, Range, Time};

/// How far one follower's core is behind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lag {
    /// The follower's core.
    pub follower: Address,
    /// Whether a connection is open.
    pub is_connected: bool,
    /// Ranges that it follows, and those of which it has no whole copy.
    pub ranges: usize,
    /// Of those, the ones that are not whole.
    pub incomplete: usize,
    /// Writes that it has not acknowledged. Slightly too many for ranges that changed their primary.
    pub entries: u64,
    /// An estimate of their size on the wire.
    pub bytes: u64,
    /// Age of the oldest of them, at most.
    pub ms: u64,
}

impl Replication {
    /// How far each follower's core is behind.
    pub fn lags(&self, now: Time) -> impl Iterator<Item = Lag> + '_ {
        self.senders.iter().map(move |sender| {
            let behind = |range, acked: crate::Seq| {
                let seq = self.copies.get(range).map_or(0, |copy| copy.seq.0);
                seq.saturating_sub(acked.0)
            };
            let followed = sender.followed();
            let entries = followed
                .iter()
                .map(|one| behind(one.range, one.acked))
                .sum();
            Lag {
                follower: sender.to,
                is_connected: sender.is_connected,
                ranges: followed.len(),
                incomplete: followed.iter().filter(|one| !one.is_complete).count(),
                entries,
                bytes: entries * sender.entry_bytes_mean(),
                ms: if entries == 0 {
                    0
                } else {
                    now.ms_since(sender.covered())
                },
            }
        })
    }

    /// Whether a follower has acknowledged all writes of a range, so that a hand-over loses nothing.
    pub fn is_caught_up(&self, range: Range, follower: NodeId) -> bool {
        let Some(place) = self.copies.place(range) else {
            return false;
        };
        let copy = self.copies.at(place);
        let mut senders = self
            .senders
            .iter()
            .filter(|sender| sender.core().node == follower);
        copy.is_primary()
            && senders.any(|sender| {
                sender
                    .of_place(place)
                    .is_some_and(|one| one.has(copy.seq, self.epoch))
            })
    }

    /// The followers that have a whole copy: learners among them can become replicas.
    #[cfg(feature = "sabotage")]
    pub fn complete_copies(&self) -> impl Iterator<Item = (Range, NodeId)> + '_ {
        self.senders.iter().flat_map(|sender| {
            let complete = sender.followed().iter().filter(|one| one.is_complete);
            complete.map(|one| (one.range, sender.core().node))
        })
    }
}
