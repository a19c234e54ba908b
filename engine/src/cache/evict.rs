//! Making room: a class that needs a chunk gets a page from a class with older items, or evicts one of its
//! own items.

use crate::cache::{Cache, End, Need, donor};
use crate::error::StoreError;
use crate::limits::{
    DONORS_PER_LOOK_MAX, EVACUATED_AT_ONCE_BYTES, EVACUATED_BY_THE_WAY, EVACUATED_CHUNKS_MAX,
    EVICTIONS_PER_LOOK,
};
use crate::order::Queues;
use crate::probe::{self, Evicted};
use crate::slab::{ClassId, Handle};

impl Cache {
    /// Allocates a chunk of `class`, evicting if necessary.
    #[inline]
    pub(super) fn allocate(&mut self, class: ClassId) -> Result<Handle, StoreError> {
        if self.evacuation.is_some() && self.slab.free_chunks_count(class) > 0 {
            self.evacuate_for(class.chunk_bytes(), EVACUATED_BY_THE_WAY);
        }
        if let bytes @ 1.. = self.slab.lacking_bytes_ahead(class) {
            self.grow_ahead(bytes);
        }
        match self.slab.allocate(class) {
            Some(handle) => Ok(handle),
            None => self.allocate_by_evicting(class),
        }
    }

    #[cold]
    fn allocate_by_evicting(&mut self, class: ClassId) -> Result<Handle, StoreError> {
        while self.grow_limit(Need::Growth) {
            if let Some(handle) = self.slab.allocate(class) {
                return Ok(handle);
            }
        }
        if self.evacuation.is_none() {
            self.look_for_page(class);
        }
        let bytes = class.chunk_bytes().min(EVACUATED_AT_ONCE_BYTES);
        self.evacuate_for(bytes, EVACUATED_CHUNKS_MAX);
        let mut evictions_left = EVACUATED_CHUNKS_MAX;
        let mut bytes_left = class.chunk_bytes() - bytes;
        loop {
            if let Some(handle) = self.slab.allocate(class) {
                // Start now, so that another page is empty before this one is full.
                if self.evacuation.is_none() {
                    self.look_for_page(class);
                }
                return Ok(handle);
            }
            // Another page is being emptied, or is free already: it will refill the reserve.
            if self.evacuation.is_some() || self.slab.has_free_page() {
                if let Some(handle) = self.slab.allocate_ahead(class) {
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
                if let Some(handle) = self.slab.allocate(class) {
                    self.continue_shrinking();
                    return Ok(handle);
                }
                continue;
            }
            if (class.chunks_per_page() == 1 || self.may_have_young_victim(class))
                && self.spare_victim(class)
            {
                continue;
            }
            if self.evict_next(class) {
                evictions_left = evictions_left.saturating_sub(1);
                continue;
            }
            if self.slab.unassign_page() {
                continue;
            }
            if self.can_restore_reserve()
                && let Some(handle) = self.slab.allocate_reserved(class)
            {
                self.continue_shrinking();
                self.refill_reserve();
                return Ok(handle);
            }
            if !self.give_up_page() && !self.drop_flushed() && !self.grow_limit(Need::LastResort) {
                self.stats.out_of_memory += 1;
                return Err(StoreError::OutOfMemory);
            }
        }
    }

    /// Gets a page elsewhere for a class whose next victim is long or young; false if no other class has older items.
    /// One page is not enough while the cache is above a lowered limit.
    fn spare_victim(&mut self, class: ClassId) -> bool {
        if self.evacuation.is_none() {
            self.look_for_page_now(class);
        }
        self.evacuation.is_some() && self.give_up_page()
            || self.slab.has_free_page() && self.slab.unassign_page()
    }

    /// Whether a page can be emptied to make up for one of the reserve. If not, the reserve is kept for the index
    /// and for items that are there already.
    fn can_restore_reserve(&self) -> bool {
        self.lists.queues() != Queues::Parted
            || self.has_dead_trees()
            || donor::by_preference(&self.lists, &self.slab)
                .next()
                .is_some()
    }

    /// A chunk for what takes the place of an item, if need be from the reserve.
    pub(super) fn allocate_in_place(&mut self, class: ClassId) -> Result<Handle, StoreError> {
        let allocated = self.allocate(class);
        allocated.or_else(|error| self.slab.allocate_reserved(class).ok_or(error))
    }

    /// Starts to empty a page of a class whose items are older than those of `class`, if there is one. The
    /// search costs more than an eviction, so it is done only now and then.
    #[inline]
    pub(super) fn look_for_page(&mut self, class: ClassId) {
        let to_look = &mut self.evictions_to_look[class.index()];
        *to_look = to_look.saturating_sub(1);
        if *to_look == 0 {
            self.look_for_page_now(class);
        }
    }

    #[cold]
    fn look_for_page_now(&mut self, class: ClassId) {
        if self.reclaim_dead_page(Some(class)) {
            return;
        }
        let donors = donor::for_class(&self.lists, &self.slab, class);
        let donor = { donors.take(DONORS_PER_LOOK_MAX) }
            .find(|donor| donor.has_spare || self.is_tail_idle(donor.list));
        match donor {
            Some(_) if self.slab.has_free_page() => self.slab.assign_page(class),
            Some(donor) if self.start_evacuation(donor, Some(class)) => {}
            _ => {
                let per_page = u8::try_from(class.chunks_per_page()).unwrap_or(u8::MAX);
                self.evictions_to_look[class.index()] = EVICTIONS_PER_LOOK.min(per_page);
            }
        }
    }

    /// Evicts a class's next victim. False if it has no evictable item.
    #[inline]
    pub(super) fn evict_next(&mut self, class: ClassId) -> bool {
        if class == ClassId::NODE && self.free_some_dead() {
            return true;
        }
        let victim = self.victim(class);
        if let Some(handle) = victim {
            self.evict(handle);
        }
        victim.is_some()
    }

    pub(super) fn evict(&mut self, handle: Handle) {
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
            });
            self.sample_evicted(handle, hash);
            self.remember(handle, hash);
        }
        self.remove_entry(range, hash, handle);
    }
}
