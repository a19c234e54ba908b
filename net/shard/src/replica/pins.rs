//! Long values that were replaced while they were on their way to a follower.

use std::sync::Arc;

use fulmar_cluster::replication::{Pinned, Stamp};
use fulmar_engine::{Cache, Key, Lease, Time};

/// The values that replication has pinned: at most one for each follower and lane.
#[derive(Default)]
pub(super) struct Pins(Vec<Pin>);

/// A value, and what its item was like when it was pinned.
pub(super) struct Pin {
    token: Pinned,
    pub(super) lease: Lease,
    pub(super) deadline: Option<Time>,
    pub(super) stamp: Option<Stamp>,
}

impl Pins {
    pub(super) fn add(&mut self, cache: &mut Cache, key: &Key<'_>, now: Time) -> Option<Pinned> {
        let item = cache.peek(key, now)?;
        let (deadline, stamp) = (item.deadline(), item.stamp().map(Stamp::from_bits));
        // The value that replaces it needs room too.
        let stats = cache.stats();
        if stats.leased_bytes + item.value().len() as u64 > stats.memory_bytes_max / 3 {
            return None;
        }
        let token = Pinned::default();
        self.0.push(Pin {
            token: token.clone(),
            lease: cache.lease(key, now)?,
            deadline,
            stamp,
        });
        Some(token)
    }

    pub(super) fn get(&self, pinned: &Pinned) -> &Pin {
        let pin = self
            .0
            .iter()
            .find(|pin| Arc::ptr_eq(&pin.token.0, &pinned.0));
        pin.expect("it is kept while a clone of its token exists")
    }

    /// Ends the pins whose tokens replication has dropped.
    pub(super) fn release_unused(&mut self, cache: &mut Cache) {
        for pin in self
            .0
            .extract_if(.., |pin| Arc::strong_count(&pin.token.0) == 1)
        {
            cache.release(pin.lease);
        }
    }
}
