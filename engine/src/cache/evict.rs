//! Making room: a bin that needs a chunk gets a page from a bin with older items, or evicts one of its
//! own items.

use crate::ShareId;
use crate::cache::donor::{self, Candidates, Donor, Needy};
use crate::cache::evacuate::Taker;
use crate::cache::{Cache, End};
use crate::error::StoreError;
use crate::limits::{
    DONORS_PER_LOOK_MAX, EVACUATED_AT_ONCE_BYTES, EVACUATED_BY_THE_WAY, EVACUATED_CHUNKS_MAX,
    EVICTIONS_PER_LOOK, EVICTIONS_PER_SEARCH, PAGE_BYTES,
};
use crate::order::Queues;
use crate::probe::{self, Evicted};
use crate::slab::{Bin, Handle};

impl Cache {
    /// Allocates a chunk of `bin`, evicting if necessary.
    #[inline]
    pub(super) fn allocate(&mut self, bin: Bin) -> Result<Handle, StoreError> {
        self.bursts.allocated_bytes += bin.chunk_bytes();
        if self.evacuation.is_some() && self.slab.free_chunks_count(bin) > 0 {
            self.evacuate_for(bin.chunk_bytes(), EVACUATED_BY_THE_WAY);
        }
        match self.slab.allocate_free(bin) {
            Some(handle) => Ok(handle),
            None => self.allocate_in_full(bin),
        }
    }

    /// The same for a bin whose pages are full.
    #[cold]
    fn allocate_in_full(&mut self, bin: Bin) -> Result<Handle, StoreError> {
        // A first item of its size takes a whole page.
        if self.slab.owned_count(bin) == 0 {
            self.bursts.allocated_bytes += PAGE_BYTES - bin.chunk_bytes();
        }
        if let bytes @ 1.. = self.slab.lacking_bytes_ahead() {
            self.grow_ahead(bytes);
        }
        if self.is_divided() {
            self.apply_limits(bin)
                .inspect_err(|_| self.stats.out_of_memory += 1)?;
        }
        self.slab
            .allocate(bin)
            .map_or_else(|| self.allocate_by_evicting(bin), Ok)
    }

    /// The same without a free page, and whatever the maximum of its share.
    #[cold]
    pub(super) fn allocate_by_evicting(&mut self, bin: Bin) -> Result<Handle, StoreError> {
        while self.grow_before_evicting() {
            if let Some(handle) = self.slab.allocate(bin) {
                return Ok(handle);
            }
        }
        if self.evacuation.is_none() {
            self.look_for_page(bin);
        }
        let bytes = bin.chunk_bytes().min(EVACUATED_AT_ONCE_BYTES);
        self.evacuate_for(bytes, EVACUATED_CHUNKS_MAX);
        let mut evictions_left = EVACUATED_CHUNKS_MAX;
        let mut bytes_left = bin.chunk_bytes() - bytes;
        loop {
            if let Some(handle) = self.slab.allocate(bin) {
                // Start now, so that another page is empty before this one is full.
                if self.evacuation.is_none() {
                    self.look_for_page(bin);
                }
                return Ok(handle);
            }
            // Another page is being emptied, or is free already: it will refill the reserve.
            if self.evacuation.is_some() || self.slab.has_free_page() {
                if let Some(handle) = self.slab.allocate_ahead(bin) {
                    return Ok(handle);
                }
                if bytes_left > 0 {
                    self.evacuate_for(std::mem::take(&mut bytes_left), 0);
                    continue;
                }
            }
            if evictions_left == 0 && self.evacuation.is_some() {
                // All evicted items were in the sealed page: unseal it and take one of its chunks.
                self.stop_evacuation();
                if let Some(handle) = self.slab.allocate(bin) {
                    self.continue_shrinking();
                    return Ok(handle);
                }
                continue;
            }
            if (bin.chunks_per_page() == 1 || bin.has_stubs() || self.may_have_young_victim(bin))
                && self.spare_victim(bin)
            {
                continue;
            }
            if self.evict_next(bin) {
                evictions_left = evictions_left.saturating_sub(1);
                continue;
            }
            if self.slab.unassign_page() {
                continue;
            }
            if self.can_restore_reserve()
                && let Some(handle) = self.slab.allocate_reserved(bin)
            {
                self.continue_shrinking();
                self.refill_reserve();
                return Ok(handle);
            }
            if !self.find_any_room(bin.share) {
                self.stats.out_of_memory += 1;
                return Err(StoreError::OutOfMemory);
            }
        }
    }

    /// Takes a step towards a free page for a share, whatever the ages of items; false if there is none.
    pub(super) fn find_any_room(&mut self, share: ShareId) -> bool {
        self.grow_before_emptying()
            || self.give_up_page()
            || self.drop_flushed()
            || self.is_divided() && self.empty_page_of(share)
            || self.grow_limit(self.last_need_of(share))
            || self.give_up_kept_tree(None)
            || self.evict_stub_of(share)
    }

    /// Gets a page elsewhere for a bin whose next victim is long or young; false if no other bin has older items.
    /// One page is not enough while the cache is above a lowered limit.
    fn spare_victim(&mut self, bin: Bin) -> bool {
        if self.evacuation.is_none() {
            self.look_for_page_now(bin);
        }
        self.evacuation.is_some() && self.give_up_page()
            || self.slab.has_free_page() && self.slab.unassign_page()
    }

    /// Whether a page can be emptied to make up for one of the reserve. If not, the reserve is kept for the index
    /// and for items that are there already.
    pub(super) fn can_restore_reserve(&self) -> bool {
        self.lists
            .only_queues()
            .is_some_and(|only| only != Queues::Parted)
            || self.has_dead_trees()
            || donor::by_preference(self, self.candidates(None))
                .next()
                .is_some()
    }

    /// A chunk for what takes the place of an item, if need be from the reserve.
    pub(super) fn allocate_in_place(&mut self, bin: Bin) -> Result<Handle, StoreError> {
        let allocated = self.allocate(bin);
        allocated.or_else(|error| {
            // A claim has had the supply's reserve. The last page must stay free, as it does while a snapshot is loaded.
            let handle = match self.has_claim() {
                true => self.slab.allocate_ahead(bin),
                false => self.slab.allocate_reserved(bin),
            };
            handle.ok_or(error)
        })
    }

    /// Starts to empty a page of a bin whose items are older than those of `bin`, if there is one. The
    /// search costs more than an eviction, so it is done only now and then.
    #[inline]
    pub(super) fn look_for_page(&mut self, bin: Bin) {
        if self.is_look_due(bin) {
            self.look_for_page_now(bin);
        }
    }

    /// Counts an eviction towards the next search.
    #[inline]
    pub(super) fn is_look_due(&mut self, bin: Bin) -> bool {
        let to_look = &mut self.evictions_to_look[bin.index()];
        *to_look = to_look.saturating_sub(1);
        *to_look == 0
    }

    /// A search has failed.
    pub(super) fn postpone_look(&mut self, bin: Bin) {
        let per_page = u8::try_from(bin.chunks_per_page()).unwrap_or(u8::MAX);
        self.evictions_to_look[bin.index()] = EVICTIONS_PER_LOOK.min(per_page);
    }

    /// A bin with free chunks, or with older items than `bin`.
    pub(super) fn donor_for(&mut self, bin: Bin, candidates: Candidates) -> Option<Donor> {
        let (needy, evicted) = (Needy::new(self, candidates, bin), self.victims_count());
        let is_recent =
            |at| bin.chunks_per_page() > 1 && evicted.wrapping_sub(at) < EVICTIONS_PER_SEARCH;
        if self
            .last_search
            .is_some_and(|(findings, at)| is_recent(at) && needy.is_hopeless(findings))
        {
            return None;
        }
        let (donors, findings) = needy.search(self);
        self.last_search = Some((findings, evicted));
        donors
            .take(DONORS_PER_LOOK_MAX)
            .find(|donor| donor.has_spare || self.is_tail_idle(donor.list))
    }

    #[cold]
    fn look_for_page_now(&mut self, bin: Bin) {
        if self.reclaim_dead_page(Taker::Bin(bin)) {
            return;
        }
        match self.donor_for(bin, self.candidates(Some(bin.share))) {
            Some(_) if self.slab.has_free_page() => self.slab.assign_page(bin),
            Some(donor) if self.start_evacuation(donor, Taker::Bin(bin)) => {}
            _ => self.postpone_look(bin),
        }
    }

    /// Evicts a bin's next victim. False if it has no evictable item.
    #[inline]
    pub(super) fn evict_next(&mut self, bin: Bin) -> bool {
        if bin.has_nodes() && self.free_dead_of(bin.share) {
            return true;
        }
        self.next_victim(bin)
            .inspect(|&victim| self.evict(victim))
            .is_some()
    }

    #[inline(always)]
    pub(super) fn next_victim(&mut self, bin: Bin) -> Option<Handle> {
        if self.has_strays() {
            self.victim_among_strays(bin)
        } else {
            self.victim(bin)
        }
    }

    /// Frees the chunks of a victim, whose string may go to flash.
    #[inline]
    pub(super) fn evict(&mut self, handle: Handle) {
        if self.flash.is_none() || !self.demote_victim(handle) {
            self.discard(handle);
        }
    }

    /// Removes an item, and counts it as evicted.
    pub(super) fn discard(&mut self, handle: Handle) {
        let expired = self
            .deadline(handle)
            .is_some_and(|deadline| deadline <= self.latest);
        let (range, hash) = self.range_and_hash(handle);
        if expired {
            self.report_end(range, handle, End::Expired);
            self.stats.expired += 1;
        } else {
            self.report_end(range, handle, End::Evicted);
            self.stats.evicted += 1;
            probe::report_eviction(|| Evicted {
                key: self.item(handle).key().to_vec(),
                has_deadline: self.deadline(handle).is_some(),
                loss: self
                    .item(handle)
                    .stub()
                    .map_or(probe::Loss::Value, |_| probe::Loss::Stub),
            });
            if self.is_divided() {
                self.count_eviction(handle, hash);
            }
            self.sample_evicted(handle, hash);
            self.remember(handle, hash);
            self.long_reads.give_up(handle);
        }
        self.remove_entry(range, hash, handle);
    }
}
