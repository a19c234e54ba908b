//! Gives a shard in a [burst](Cache::is_in_burst) the memory of the others, so that it does not evict what it has just stored.
//!
//! The [balancer](super::Balancer) is too slow for that, and can't act within a transaction at all. The other shards may be in
//! use, so the shard can also borrow. They repay that between their commands. A share at its maximum borrows in the same way.

use std::sync::atomic::Ordering::Relaxed;

use fulmar_engine::limits::PAGE_BYTES;
use fulmar_engine::{Cache, Need, ShareId, ShareSet};

use super::policy::{BURST_DEBT_BYTES_MAX, SHARE_DEBT_BYTES_MAX};
use super::room::PAGES_PER_STEP;
use super::{Budget, Held, Shortage};

impl Budget {
    /// Prepares a page for the shard at `place`. Returns how much it may take beyond the available memory.
    pub(super) fn help_burst(&self, place: usize) -> usize {
        if self.are_calm[place].load(Relaxed) {
            self.are_calm[place].store(false, Relaxed);
        }
        let (older_bytes, passing_bytes) = (self.calm_bytes(), self.passing_bytes());
        if older_bytes == 0 {
            // Nobody could repay a debt, but a long command frees its buffer when it ends.
            return passing_bytes.min(self.in_transit_bytes());
        }
        if self.take_from_calm(PAGE_BYTES, &mut ()) {
            return passing_bytes;
        }
        self.has_burst_debt.store(true, Relaxed);
        // A debt could take the memory that claims count on.
        passing_bytes + usize::from(!self.needs_claims()) * BURST_DEBT_BYTES_MAX.min(older_bytes)
    }

    /// The same for a shard with flash that has no values to give up. Those of the others go first, even if it has to borrow until they can.
    pub(super) fn spare_stubs(&self, place: usize) -> usize {
        // A debt could take the memory that claims count on.
        if self.needs_claims() {
            return 0;
        }
        let passing_bytes = self.passing_bytes();
        let wanted = PAGE_BYTES.cast_signed() - passing_bytes.cast_signed();
        let may_give = |cache: &Cache| !cache.has_only_stubs() && !cache.awaits_flash();
        let is_in_use = |other| other != place && self.with(other, &mut (), |_| ()).is_none();
        let borrows = (self.make_room_among(&may_give, wanted, usize::MAX, &mut ())).is_err()
            && (0..self.shards_count()).any(is_in_use);
        passing_bytes + usize::from(borrows) * BURST_DEBT_BYTES_MAX
    }

    /// Whether a share may go a page further above its maximum.
    pub(super) fn help_burst_in(&self, share: ShareId, need: Need) -> bool {
        // After the maximum was lowered, the share owes more than any burst.
        let is_in_debt = || self.room_in(share) <= -SHARE_DEBT_BYTES_MAX.cast_signed();
        if self.shards_count() == 1 || self.is_deferring() || need == Need::Burst && is_in_debt() {
            return false;
        }
        if self.take_from_share(share, need, &mut ()) {
            return true;
        }
        self.indebted_shares
            .fetch_or(ShareSet::EMPTY.with(share).0, Relaxed);
        self.has_burst_debt.store(true, Relaxed);
        !is_in_debt()
    }

    #[inline]
    pub(crate) fn has_burst_debt(&self) -> bool {
        self.has_burst_debt.load(Relaxed)
    }

    /// To be called between writes, also within a transaction.
    #[inline]
    pub fn repay_bursts(&self, held: &mut dyn Held) {
        if self.has_burst_debt() {
            self.repay(held);
        }
    }

    #[cold]
    fn repay(&self, held: &mut dyn Held) {
        for share in ShareSet(self.indebted_shares.swap(0, Relaxed)).iter() {
            self.take_from_share(share, Need::Burst, held);
        }
        // The next writes may have nothing to borrow, so there is a margin for them.
        self.take_from_calm(PAGES_PER_STEP * PAGE_BYTES, held);
        // What no calm shard can repay is an overdraft like that of the buffers.
        if self.available() + self.passing_bytes().cast_signed() >= 0 || self.calm_bytes() == 0 {
            self.has_burst_debt.store(false, Relaxed);
        }
    }

    /// Takes a step to make room for the buffers. That can wait for a shard that is in use, rather than cost another its new items or its stubs.
    ///
    /// # Errors
    /// There is less.
    pub fn cover_buffers(&self, pages_max: usize) -> Result<(), Shortage> {
        let wanted = -self.loan_bytes().cast_signed();
        let can_wait = self.calm_bytes() > (wanted - self.available()).max(0).unsigned_abs();
        let has_values = |cache: &mut Cache| !cache.has_only_stubs() && cache.evictable_bytes() > 0;
        let spares_stubs = (0..self.shards_count())
            .any(|place| self.with(place, &mut (), has_values) != Some(false));
        let may_give = |cache: &Cache| {
            let is_spared = can_wait && !cache.is_calm()
                || spares_stubs && cache.has_only_stubs() && cache.free_bytes() == 0;
            !is_spared && !cache.awaits_flash()
        };
        self.make_room_among(&may_give, wanted, pages_max, &mut ())
    }

    /// What the [calm](Cache::is_calm) shards could evict at the last tick.
    fn calm_bytes(&self) -> usize {
        let calm = (self.evictable.iter().zip(&self.are_calm))
            .filter(|(_, is_calm)| is_calm.load(Relaxed));
        calm.map(|(bytes, _)| bytes.load(Relaxed)).sum()
    }

    /// Has the calm shards free so many bytes beyond the debt. False if they can't now.
    fn take_from_calm(&self, bytes: usize, held: &mut dyn Held) -> bool {
        let wanted = bytes.cast_signed() - self.passing_bytes().cast_signed();
        let may_give = |cache: &Cache| {
            cache.is_calm() && !cache.awaits_flash() && self.has_current_rules(cache)
        };
        // After the limit was lowered, the items owe more than any burst.
        let wanted = wanted.min(self.available() + (BURST_DEBT_BYTES_MAX + bytes).cast_signed());
        self.make_room_among(&may_give, wanted, usize::MAX, held)
            .is_ok()
    }

    /// The same for a page below a share's maximum. As a last resort, new items go too.
    fn take_from_share(&self, share: ShareId, need: Need, held: &mut dyn Held) -> bool {
        let wanted = PAGE_BYTES.cast_signed()
            + (self
                .room_in(share)
                .saturating_add_unsigned(SHARE_DEBT_BYTES_MAX))
            .min(0);
        let excess_bytes = || (wanted - self.room_in(share)).max(0).unsigned_abs();
        // Writes to other shares can put a shard into a burst, although it has this share's oldest items.
        let old_bytes = self.oldest_idle_bytes[share.index()].load(Relaxed) / 2;
        let may_give = |cache: &Cache| {
            (need == Need::LastResort || cache.is_calm() || cache.idle_bytes_of(share) >= old_bytes)
                && !(cache.awaits_flash() || cache.may_lose_stubs(share))
        };
        self.shrink_share(share, excess_bytes, may_give, held)
    }
}
