//! Who loses a page, and who may take one. What counts is a share's memory in all caches together.
//!
//! | a share that has | loses pages to others | makes room by |
//! |---|---|---|
//! | less than its minimum | no | a page of another share, whatever the ages |
//! | more | if its items are the oldest | the oldest items that anybody may lose |
//! | its maximum | the same | its own items |

use crate::cache::donor::Candidates;
use crate::cache::evacuate::Taker;
use crate::limits::PAGE_BYTES;
use crate::slab::Bin;
use crate::{Cache, Need, ShareId, StoreError};

impl Cache {
    /// Sets whether a share that can evict nothing may grow beyond its maximum, for items that were accepted before. Returns the
    /// old setting.
    pub fn exceed_maximums(&mut self, exceeds: bool) -> bool {
        std::mem::replace(&mut self.exceeds_maximums, exceeds)
    }

    /// Has [`advance`](Self::advance) take so much from a share, in place of what is left of the last such call.
    /// A share above its maximum shrinks only as far as that: if this cache is late, the others may have paid for it.
    pub fn shrink_share(&mut self, share: ShareId, bytes: usize) {
        let pages_max = self
            .slab
            .pages_of(share)
            .saturating_sub(bytes.div_ceil(PAGE_BYTES));
        let is_for_excess = bytes > 0 && self.has_excess(share);
        let ledger = &mut self.ledgers[share.index()];
        ledger.pages_max = (bytes > 0).then_some(pages_max);
        ledger.is_for_excess = is_for_excess;
    }

    /// What is left of the last [`shrink_share`](Self::shrink_share); 0 also if nothing more could be evicted.
    pub fn owed_bytes_of(&self, share: ShareId) -> usize {
        let pages_max = self.ledgers[share.index()].pages_max;
        let pages_count = self.slab.pages_of(share);
        pages_count.saturating_sub(pages_max.unwrap_or(pages_count)) * PAGE_BYTES
    }

    fn has_excess(&self, share: ShareId) -> bool {
        self.used_bytes(share)
            .saturating_sub(self.shares[share].bytes_max)
            >= PAGE_BYTES
    }

    /// [`oldest_idle_bytes`](Self::oldest_idle_bytes) for one share.
    pub fn idle_bytes_of(&self, share: ShareId) -> u64 {
        self.lists.next_idle_in_all(&self.slab, share)
    }

    /// How much of a share its policy lets go.
    pub fn evictable_bytes_of(&self, share: ShareId) -> usize {
        self.lists.pages_to_go_of(&self.slab, share) * PAGE_BYTES
    }

    /// Empties a page of a share that is to shrink; true if there may be more to do.
    pub(super) fn shrink_shares(&mut self) -> bool {
        let Some((share, pages_max)) = self
            .lists
            .shares()
            .filter(|&share| !self.is_below_minimum(share))
            .find_map(|share| Some((share, self.ledgers[share.index()].pages_max?)))
        else {
            return false;
        };
        let is_paid = self.ledgers[share.index()].is_for_excess && !self.has_excess(share);
        if is_paid || self.slab.pages_of(share) <= pages_max || !self.empty_page_of(share) {
            self.shrink_share(share, 0);
        }
        true
    }

    fn used_bytes(&self, share: ShareId) -> usize {
        self.shares.usage().bytes_of(share)
    }

    /// Puts a share's reserve above all that it has.
    pub(super) fn raise_reserve(&self, share: ShareId) {
        self.shares
            .usage()
            .move_reserve(share, |start| start.max(self.used_bytes(share)));
    }

    /// A reserve sinks with its share, down to the maximum.
    pub(super) fn lower_reserves(&self) {
        for share in self.lists.shares() {
            self.shares.usage().move_reserve(share, |start| {
                start
                    .min(self.used_bytes(share))
                    .max(self.shares[share].bytes_max)
            });
        }
    }

    fn is_below_minimum(&self, share: ShareId) -> bool {
        self.is_divided() && self.used_bytes(share) < self.shares[share].bytes_min
    }

    /// Whether it would still have its minimum with a page less.
    fn has_borrowed(&self, share: ShareId) -> bool {
        let bytes_min = self.shares[share].bytes_min;
        bytes_min == 0 || !self.is_divided() || self.used_bytes(share) >= bytes_min + PAGE_BYTES
    }

    pub(in crate::cache) fn is_at_maximum(&self, share: ShareId) -> bool {
        self.is_divided() && self.used_bytes(share) + PAGE_BYTES > self.shares[share].bytes_max
    }

    /// What this cache can take from a share for others.
    pub(in crate::cache) fn borrowed_bytes(&self, share: ShareId) -> usize {
        let above_minimum = if self.is_divided() {
            self.used_bytes(share)
                .saturating_sub(self.shares[share].bytes_min)
        } else {
            usize::MAX
        };
        self.evictable_bytes_of(share)
            .min(above_minimum / PAGE_BYTES * PAGE_BYTES)
    }

    /// Those that may give a page to a share, or to anybody.
    pub(in crate::cache) fn candidates(&self, needy: Option<ShareId>) -> Candidates {
        let evicts = |&share: &ShareId| {
            self.has_borrowed(share) || needy == Some(share) && !self.is_below_minimum(share)
        };
        Candidates {
            all: self.lists.shares().collect(),
            evicting: self.lists.shares().filter(evicts).collect(),
        }
    }

    /// Whether a share may evict now, for a page that is being emptied.
    #[inline]
    pub(in crate::cache) fn may_lose_for(&self, share: ShareId, taker: Taker) -> bool {
        match taker {
            Taker::OwnShare => true,
            Taker::Bin(bin) if bin.share == share => !self.is_below_minimum(share),
            Taker::Bin(_) | Taker::Anybody => self.has_borrowed(share),
        }
    }

    /// How a share asks the supply when nothing can be evicted here.
    pub(in crate::cache) fn last_need_of(&self, share: ShareId) -> Need {
        if self.is_below_minimum(share) {
            Need::Minimum
        } else if self.is_divided()
            && (self.policies[share.index()].may_lose(false) || self.has_strays())
        {
            Need::Loan
        } else {
            Need::LastResort
        }
    }

    /// Makes room for a bin whose pages are full, if its share is below its minimum or at its maximum.
    pub(in crate::cache) fn apply_limits(&mut self, bin: Bin) -> Result<(), StoreError> {
        if self.is_at_maximum(bin.share)
            && !self.compression.is_shrinking
            && !self.borrows_for(bin.share)
        {
            return self.make_room_within(bin);
        }
        while self.is_below_minimum(bin.share) && self.slab.free_chunks_count(bin) == 0 {
            if self.slab.has_free_page() {
                self.slab.assign_page(bin);
                break;
            } else if !(self.grow_before_evicting()
                || self.give_up_page()
                || self.drop_flushed()
                || self.grow_limit(Need::Minimum))
            {
                break;
            }
        }
        Ok(())
    }

    /// Frees a chunk of a bin, or a page of its share.
    fn make_room_within(&mut self, bin: Bin) -> Result<(), StoreError> {
        let (share, pages_count) = (bin.share, self.slab.pages_of(bin.share));
        if self.is_look_due(bin) && !self.free_dead_of(share) && !self.empty_older_page(bin) {
            self.postpone_look(bin);
        }
        while self.slab.free_chunks_count(bin) == 0 && self.slab.pages_of(share) >= pages_count {
            if self.free_dead_of(share) || self.evict_next(bin) || self.empty_page_of(share) {
                continue;
            }
            if self.borrows_from_others(share, Need::LastResort) {
                break;
            }
            if !self.evict_stub_of(share) {
                if self.exceeds_maximums {
                    // Not for pages that moves have freed again.
                    let used = self.used_bytes(share);
                    (self.shares.usage())
                        .move_reserve(share, |start| start.max(start.min(used) + PAGE_BYTES));
                    break;
                }
                return self
                    .may_exceed_maximum(share)
                    .then_some(())
                    .ok_or(StoreError::OutOfMemory);
            }
        }
        Ok(())
    }

    fn empty_older_page(&mut self, bin: Bin) -> bool {
        self.donor_for(bin, Candidates::only(bin.share))
            .is_some_and(|donor| {
                self.stop_evacuation();
                self.empty_at_once(|cache| cache.start_evacuation(donor, Taker::OwnShare))
            })
    }

    /// Whether a share that can evict nothing here gets another page.
    fn may_exceed_maximum(&self, share: ShareId) -> bool {
        let (limits, policy) = (&self.shares[share], self.policies[share.index()]);
        let beyond = |bytes| self.used_bytes(share).saturating_sub(bytes);
        self.has_claim() && beyond(self.shares.usage().reserve_start(share)) < limits.reserve_bytes
            // The other caches are about to make up for it, if they can.
            || policy.may_lose(true) && beyond(limits.bytes_max) <= limits.reserve_bytes / 2
            || policy.may_lose(false) && self.slab.pages_of(share) * PAGE_BYTES < limits.bytes_max
    }
}
