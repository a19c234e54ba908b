//! Long values that were replaced while they were on their way to a follower.

use std::sync::Arc;

use fulmar_cluster::replication::{Pinned, Stamp};
use fulmar_engine::limits::PAGE_BYTES;
use fulmar_engine::{Cache, Key, Lease, Time};

use crate::transfer::ItemRecord;

/// The values that replication has pinned: at most one for each follower and lane.
#[derive(Default)]
pub(super) struct Pins(Vec<Pin>);

/// A value, and what its item was like when it was pinned.
pub(super) struct Pin {
    token: Pinned,
    pub(super) lease: Lease,
    pub(super) record: ItemRecord,
    pub(super) stamp: Option<Stamp>,
}

impl Pins {
    pub(super) fn add(&mut self, cache: &mut Cache, key: &Key<'_>, now: Time) -> Option<Pinned> {
        let item = cache.peek_any(key, now)?;
        let (record, stamp) = (ItemRecord::of(&item), item.stamp().map(Stamp::from_bits));
        let lease = cache.lease(key, now)?;
        if !has_room_to_replace(cache, key, &lease) {
            cache.release(lease);
            return None;
        }
        let token = Pinned::default();
        self.0.push(Pin {
            token: token.clone(),
            lease,
            record,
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

/// A write to a leased value needs memory for a second one. It must not fail for the sake of a pin.
fn has_room_to_replace(cache: &Cache, key: &Key<'_>, lease: &Lease) -> bool {
    let stats = cache.stats();
    let free_bytes = stats.pages_total.saturating_sub(stats.pages_in_use) * PAGE_BYTES as u64;
    let supply_bytes = cache.supply_bytes() as u64;
    let (share, shares) = (cache.share_of(key), cache.shares());
    let bytes_max = shares[share].bytes_max as u64;
    let room = (free_bytes + supply_bytes)
        .min(bytes_max.saturating_sub(shares.usage().bytes_of(share) as u64));
    stats.leased_bytes <= (stats.memory_bytes_max + supply_bytes).min(bytes_max) / 3
        && (cache.may_lose(key, false) || room >= 2 * cache.leased_value(lease).len() as u64)
}
