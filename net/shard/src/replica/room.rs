//! Keeps a replica from running out of memory for the keys of shares with `CONFIRM replicas`.
//!
//! A replica without room would apply only the removal of a moved job, and could confirm no pop. So it tells its primaries how
//! much room it has, and they refuse what does not fit. The writes that are on their way meanwhile get the reserve.

use std::sync::Arc;

use fulmar_cluster::Range;
use fulmar_cluster::replication::{Room, ShareRooms};
use fulmar_engine::limits::SHARES_MAX;
use fulmar_engine::{ShareId, Shares};

use super::ShardStore;
use crate::{Shard, Writes};

/// The index of a share in [`ShareRooms`].
fn index_of(share: ShareId, shares: &Shares) -> usize {
    let confirmed = (shares.iter()).filter(|(_, other)| other.confirmed_since.is_some());
    confirmed
        .filter(|(_, other)| other.name < shares[share].name)
        .count()
}

impl Shard {
    /// Finds out what to tell its primaries.
    pub fn measure_rooms(&mut self) {
        let mut rooms: ShareRooms = [Room::AMPLE; SHARES_MAX];
        if let Some(budget) = (self.budget.as_ref())
            .filter(|one| one.confirmed_shares().0 != 0)
            .cloned()
        {
            budget.observe(self.index().index(), &self.cache);
            // The shard's own copy needs no lock.
            let shares = Arc::clone(self.cache.shares());
            for (share, _) in
                (shares.iter()).filter(|one| budget.confirmed_shares().contains(one.0))
            {
                let kind = budget.writes_as_replica(share, self);
                let bytes = budget.bytes_as_replica(share, &self.cache);
                rooms[index_of(share, &shares)] = Room::new(kind, bytes);
            }
        }
        if let Some(replication) = self.replication_mut() {
            replication.set_rooms(rooms);
        }
    }

    /// The least room that a replica of a range has in a share with `CONFIRM replicas`.
    pub fn room_at_replicas(&self, range: Range, share: ShareId, shares: &Shares) -> Room {
        (self.replication()).map_or(Room::AMPLE, |one| {
            one.room_at_followers(range, index_of(share, shares))
        })
    }
}

impl ShardStore<'_> {
    pub(super) fn claim_if_confirmed(&mut self, range: Range, key: &[u8]) -> bool {
        let share = || self.cache.share_of(&self.key(range, key));
        let budget =
            (self.budget).filter(|one| one.is_full() && one.confirmed_shares().contains(share()));
        self.claim = budget.and_then(|budget| budget.claim(Writes::Admitted, self));
        self.claim.is_some()
    }
}
