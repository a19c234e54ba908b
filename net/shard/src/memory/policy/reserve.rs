//! Which writes get how much of the reserve.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use fulmar_cluster::replication::WriteKind;
use fulmar_engine::{Cache, ShareId, ShareSet};

use super::{
    FULL_BYTES, MARGIN_BYTES_MIN, MARGIN_DIVISOR, OVERDRAFT_BYTES_MAX, RESERVE_DIVISOR,
    RESTART_EXCESS_BYTES_PER_SHARD, UNASKED_BYTES_MAX, Writes, bounded_reserve, sum,
};
use crate::memory::room::PAGES_PER_STEP;
use crate::memory::{Budget, Claim, Held, Shortage};

impl Budget {
    /// Lets the held shards use the reserve; `None` if memory might still run out between the writes.
    pub fn claim(self: &Arc<Self>, writes: Writes, held: &mut dyn Held) -> Option<Claim> {
        self.claim_in(ShareSet::EMPTY, writes, held)
    }

    /// The same for writes that must also fit these shares.
    pub fn claim_in(
        self: &Arc<Self>,
        shares: ShareSet,
        writes: Writes,
        held: &mut dyn Held,
    ) -> Option<Claim> {
        match writes {
            Writes::Exceeding(bytes) => Some(self.overdraw(bytes, held)),
            Writes::Draining => Some(self.overdraw(0, held)),
            Writes::Admitted => Some(self.claim_all(held)),
            // The second is so within a transaction or a script.
            _ if !self.needs_claims() || self.is_claimed(held) => Some(Claim::default()),
            _ => self.try_claim(shares, writes, held),
        }
    }

    /// A claim for writes whose shards are not held yet. It lasts longer than others, so it is only given while much is free.
    pub fn claim_ahead(self: &Arc<Self>, bytes: usize) -> Option<Claim> {
        let spare_bytes = FULL_BYTES.max((self.limit() / RESERVE_DIVISOR).cast_signed());
        (self.available() > bytes.cast_signed() + spare_bytes)
            .then(|| self.claim(Writes::Storing(bytes), &mut ()))?
    }

    /// How much of the reserve may be in use once such writes have claimed their bytes; `None` if they are never refused.
    pub(in crate::memory) fn used_reserve_max(&self, writes: Writes) -> Option<usize> {
        let (bytes, quarters) = writes.needs()?;
        Some(match writes {
            Writes::Growing(_) => {
                self.reserve_bytes() - (self.margin_bytes() / 2).saturating_sub(bytes)
            }
            _ => self.reserve_bytes() / 4 * quarters,
        })
    }

    /// How much more a snapshot may take that did fit before the restart.
    pub(crate) fn restart_credit(&self) -> usize {
        (RESTART_EXCESS_BYTES_PER_SHARD * self.shards_count())
            .saturating_add_signed(self.free.load(Relaxed) + self.passing_bytes().cast_signed())
    }

    /// How far the items alone are above the limit.
    pub fn items_excess_bytes(&self) -> usize {
        let free = self.free.load(Relaxed) + self.buffers_bytes().cast_signed();
        free.min(0).unsigned_abs()
    }

    /// Whether the next writes may find no memory, since little is free in the node or in a share, and some items can't be evicted.
    #[inline]
    pub fn is_full(&self) -> bool {
        self.needs_claims() && (self.is_node_full() || self.division.has_full_share())
    }

    /// The same, whatever the shares have.
    #[inline]
    pub fn is_node_full(&self) -> bool {
        self.keeps_items() && !self.has_spare_memory()
    }

    /// Whether the next writes find free memory in the node, without evictions.
    #[inline]
    pub fn has_spare_memory(&self) -> bool {
        self.available() >= FULL_BYTES
    }

    /// Whether so much of the reserve is in use that nothing new may be stored, not even in gaps of the pages that came
    /// from it. Otherwise producers would keep these pages, until consumers can't work.
    pub fn is_reserve_low(&self, shares: ShareSet, held: &mut dyn Held) -> bool {
        let least = self.middle_of_reserve() - self.claimed.load(Relaxed).cast_signed();
        self.may_refuse(shares)
            && self.make_room(least, PAGES_PER_STEP, held) == Err(Shortage::Full)
            || !self.is_claimed(held) && !self.admits(Writes::Storing(0), shares, held)
    }

    /// The kinds of writes that a replica takes in a share. Compound and moving ones end where they end for its own clients.
    pub(crate) fn writes_as_replica(&self, share: ShareId, held: &mut dyn Held) -> WriteKind {
        if !self.is_full() {
            return WriteKind::Storing;
        }
        // Where the node can evict, replicated writes exceed the maximums.
        let shares = ShareSet::from_iter(self.keeps_items().then_some(share));
        let mut fits = |quarters: usize, writes| {
            !self.needs_more_reserve(self.reserve_bytes() / 4 * quarters, held)
                && self.admits(writes, shares, held)
        };
        // Single commands get a quarter of the reserve, since the same keys never take quite the same memory at a replica.
        if fits(1, Writes::Storing(self.shares()[share].reserve_bytes / 4)) {
            WriteKind::Storing
        } else if fits(2, Writes::Storing(0)) {
            WriteKind::Compound
        } else if fits(3, Writes::Freeing(0)) {
            WriteKind::Moving
        } else {
            WriteKind::Draining
        }
    }

    /// About how much they can store before half of the reserve is used. `cache` is one of the node's engines.
    pub(crate) fn bytes_as_replica(&self, share: ShareId, cache: &Cache) -> usize {
        let mut free = self.obtainable_bytes(self.limit()) - self.middle_of_reserve();
        if self.keeps_items() && !cache.policy_of(share).may_lose(true) {
            let spare = cache.unused_bytes() - cache.free_bytes();
            let above = spare + cache.shares()[share].reserve_bytes / 2;
            free = free.min(self.room_in(share).saturating_add_unsigned(above));
        }
        free.max(0).unsigned_abs().max(UNASKED_BYTES_MAX)
    }

    /// Whether the items take more of the reserve than this, and can't give it back.
    fn needs_more_reserve(&self, used_max: usize, held: &mut dyn Held) -> bool {
        let least = -(used_max + self.passing_bytes()).cast_signed();
        self.available() < least
            && !self.awaits_flash(held)
            && match self.make_room(least, PAGES_PER_STEP, held) {
                Ok(()) | Err(Shortage::Shrinking) => false,
                Err(Shortage::Busy) => {
                    self.available()
                        .saturating_add_unsigned(sum(&self.evictable))
                        < least
                }
                Err(Shortage::Full) => true,
            }
    }

    /// Whether the items alone take more than the present writes of a shard may use, and can give nothing back now.
    pub(crate) fn is_exceeded(&self, place: usize, held: &mut dyn Held) -> bool {
        let usable_bytes = self.reserve_bytes() - self.withheld_bytes(place);
        let least = usable_bytes + self.passing_bytes() + self.claimed.load(Relaxed);
        self.needs_claims()
            && (self.make_room(-least.cast_signed(), PAGES_PER_STEP, held))
                .is_err_and(|shortage| shortage != Shortage::Shrinking)
    }

    /// The memory that is kept for writes which must not fail on a full server.
    pub fn reserve_bytes(&self) -> usize {
        if self.has_reserve() {
            bounded_reserve(self.limit() / RESERVE_DIVISOR, self.limit())
        } else {
            0
        }
    }

    /// The last part of the reserve, which only admitted writes get. The same keys never take quite the same memory at a
    /// replica or after a restart.
    pub fn margin_bytes(&self) -> usize {
        let bytes = self.reserve_bytes();
        (bytes / MARGIN_DIVISOR)
            .max(MARGIN_BYTES_MIN)
            .min(bytes / 4)
    }

    /// The part of the reserve that the present writes of a shard don't get even with a claim.
    pub(in crate::memory) fn withheld_bytes(&self, place: usize) -> usize {
        match self.admitted_claims[place].load(Relaxed) {
            0 => self.margin_bytes(),
            _ => 0,
        }
    }

    /// Whether the items take more than half of the reserve.
    pub(crate) fn is_deep_in_reserve(&self) -> bool {
        self.available() < self.middle_of_reserve()
    }

    /// What is available when the items take half of the reserve.
    fn middle_of_reserve(&self) -> isize {
        -(self.reserve_bytes() / 2 + self.passing_bytes()).cast_signed()
    }

    /// The buffers that must not decide whether a write fails, since they come and go.
    pub(in crate::memory) fn passing_bytes(&self) -> usize {
        self.buffers_bytes()
            .min(OVERDRAFT_BYTES_MAX + self.loan_bytes())
    }
}
