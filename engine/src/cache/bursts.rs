//! A cache in a *burst* has lately stored more than half of all that it could evict. It would soon evict these new items too, so it
//! first asks its [supply](super::Supply) for the memory of other caches.

use crate::cache::{Cache, Need};
use crate::limits::PAGE_BYTES;
use crate::{ShareId, ShareSet};

#[derive(Default)]
pub(super) struct Bursts {
    /// The memory that writes have taken so far.
    pub(super) allocated_bytes: usize,
    /// That sum at the last period's start and at this one's, without the values that were still arriving.
    period_starts: [usize; 2],
    /// At this period's start.
    evictable_bytes: usize,
}

impl Cache {
    /// From now on, only the writes since the last call count towards a burst.
    pub fn begin_burst_period(&mut self) {
        let (arriving, evictable_bytes) = (self.arriving_bytes(), self.evictable_bytes());
        let bursts = &mut self.bursts;
        let start = bursts.allocated_bytes.saturating_sub(arriving);
        bursts.period_starts = [bursts.period_starts[1].min(start), start];
        bursts.evictable_bytes = evictable_bytes;
    }

    /// Whether it has few items left that are older than its last writes.
    #[inline]
    pub fn is_in_burst(&self) -> bool {
        let items_bytes =
            usize::try_from(self.stats.key_bytes + self.stats.value_bytes).expect("64 bits");
        self.is_burst_among(items_bytes.min(self.bursts.evictable_bytes))
    }

    /// Whether a share at its maximum gets another page. It pays later, with its oldest items in any cache.
    pub(super) fn borrows_for(&mut self, share: ShareId) -> bool {
        let needs_others = self.is_burst_among(self.evictable_bytes_of(share))
            || self.has_only_stubs_in(ShareSet::EMPTY.with(share));
        needs_others && self.borrows_from_others(share, Need::Burst)
            || self.policies[share.index()].may_lose(false) && self.may_overdraw_for_flash(share)
    }

    /// The same, if the other caches will pay.
    pub(super) fn borrows_from_others(&mut self, share: ShareId, need: Need) -> bool {
        let borrows = self.policies[share.index()].may_lose(false)
            && (self.supply.as_mut()).is_some_and(|supply| supply.lend_to(share, need));
        if borrows {
            // It was asked to shrink for old items that it no longer has.
            self.shrink_share(share, 0);
        }
        borrows
    }

    /// While the disk is behind, a victim would be lost. Memory that nobody uses can hold it meanwhile.
    fn may_overdraw_for_flash(&self, share: ShareId) -> bool {
        self.awaits_flash()
            && self.free_bytes() + self.supply_bytes() >= PAGE_BYTES
            && self.shares.usage().bytes_of(share) < self.shares[share].overdrawn_bytes_max()
    }

    #[inline]
    fn is_burst_among(&self, bytes: usize) -> bool {
        let new_bytes = self.bursts.allocated_bytes - self.bursts.period_starts[0];
        // Values that are still arriving keep their neighbours from being evicted: two for each long segment.
        new_bytes + 2 * self.arriving_bytes() > bytes / 2
    }

    /// The memory of the values that are not committed yet.
    pub fn arriving_bytes(&self) -> usize {
        usize::try_from(self.stats.uncommitted_bytes).expect("64 bits")
    }

    /// Raises the limit with free memory, or with that of other caches if this one would evict new items or stubs.
    /// False if a write has to evict.
    pub(super) fn grow_before_evicting(&mut self) -> bool {
        self.grow_limit(Need::Growth)
            || match self.has_only_stubs() {
                true => self.grow_limit(Need::Burst) || self.grow_limit(Need::LastResort),
                false => self.is_in_burst() && self.grow_limit(Need::Burst),
            }
    }

    /// The same before any page is emptied. That may be one of stubs although a write in progress has other pages.
    pub(super) fn grow_before_emptying(&mut self) -> bool {
        self.grow_before_evicting() || self.are_stubs_next() && self.grow_limit(Need::LastResort)
    }

    /// The memory that writes have taken so far.
    pub fn allocated_bytes_ever(&self) -> usize {
        self.bursts.allocated_bytes
    }

    /// Whether it should give memory to a cache in a burst.
    pub fn is_calm(&self) -> bool {
        !(self.is_in_burst() || self.lists.shares().any(|share| self.may_lose_stubs(share)))
    }
}
