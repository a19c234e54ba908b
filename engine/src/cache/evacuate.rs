//! Emptying a whole page, so that another bin or the system can have it.
//!
//! The bin evicts the items whose turn it is, wherever they lie, and what else is in the page moves to the
//! chunks that this frees. That takes several calls, each of which looks at a bounded number of chunks.
//! Meanwhile the page is sealed: it hands out no chunks.

use crate::ShareId;
use crate::cache::Cache;
use crate::cache::donor::{self, Candidates, Donor};
use crate::collection::tree::{relink_blob, relink_node};
use crate::item::{Extensions, Kind, Meta, Segments};
use crate::limits::{CHUNKS_PER_NODE, EVACUATED_CHUNKS_MAX, EVICTION_SKIPS_MAX, PARTIAL_PAGES_MAX};
use crate::order::{ListId, ListKind, Queues};
use crate::slab::{Bin, Handle};

/// Chunks that are prefetched together.
const BATCH: usize = 16;
/// The most items that a search for a page skips because of values that are arriving.
const PINNED_SKIPS_MAX: usize = 4_096;

/// A page that is being emptied.
#[derive(Clone, Copy, Debug)]
pub(super) struct Evacuation {
    /// A chunk of it.
    page: Handle,
    /// Its chunks before this place are free.
    done: usize,
    taker: Taker,
}

/// For whom a page is emptied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Taker {
    Anybody,
    Bin(Bin),
    /// The share that has it must do with a page less, even if others are free.
    OwnShare,
}

impl Cache {
    /// Empties one page and gives it to the pool, or evicts one item if that is impossible. False if nothing
    /// can be evicted. Evicts and moves at most two pages' chunks each.
    pub(super) fn give_up_page(&mut self) -> bool {
        self.empty_at_once(|cache| cache.evacuation.is_some() || cache.evacuate_any())
    }

    /// The same for a page of one share, whatever its minimum.
    pub fn empty_page_of(&mut self, share: ShareId) -> bool {
        // Its free chunks are of use again.
        let was_sealed = self.evacuation.is_some_and(|one| {
            self.slab.is_page_sealed(one.page) && self.slab.bin_of(one.page).share == share
        });
        self.stop_evacuation();
        self.free_dead_of(share)
            || self.empty_at_once(|cache| {
                cache.evacuate_among(Candidates::only(share), Taker::OwnShare)
            })
            || was_sealed
            || self.drop_flushed()
            || self.give_up_kept_tree(Some(share))
    }

    /// Completes the evacuation that `start` begins. False if no room was made.
    pub(super) fn empty_at_once(&mut self, start: impl FnOnce(&mut Self) -> bool) -> bool {
        let given_up = self.stats.pages_given_up;
        let (items_count, had_dead) = (self.len(), self.has_dead_trees());
        let demoted = self.flash_stats().demoted;
        let mut found = start(self);
        let had_dead = had_dead && found;
        while self.evacuation.is_some() && self.stats.pages_given_up == given_up {
            found = self.evacuate(EVACUATED_CHUNKS_MAX);
        }
        // If the rest of a page belongs to trees, another bin may still have one to give.
        found || had_dead || self.len() < items_count || self.flash_stats().demoted > demoted
    }

    /// Starts to empty a page of the bin that the policy in `donor` names. If all pages that hold
    /// evictable items also hold pinned ones, evicts one item instead. False if nothing can be
    /// evicted, or where some items stay whatever happens, no page can be emptied.
    pub(super) fn evacuate_any(&mut self) -> bool {
        self.reclaim_dead_page(Taker::Anybody)
            || self.evacuate_among(self.candidates(None), Taker::Anybody)
    }

    fn evacuate_among(&mut self, candidates: Candidates, taker: Taker) -> bool {
        self.sort_ahead_of_stubs(candidates);
        donor::by_preference(self, candidates).any(|donor| {
            (donor.has_spare || !self.awaits_unpinning(donor.list.bin()))
                && self.start_evacuation(donor, taker)
        }) || candidates.evicting.iter().any(|share| {
            self.lists.queues(share) != Queues::Parted
                && Bin::all_of(share).any(|bin| !self.awaits_unpinning(bin) && self.evict_next(bin))
        })
    }

    /// Frees some of the dead trees, and starts to empty a page of nodes if the others have room for its content. So
    /// no item is evicted for a page while they last. False if there are none.
    pub(super) fn reclaim_dead_page(&mut self, taker: Taker) -> bool {
        let Some(bin) = self.bin_of_dead() else {
            return false;
        };
        self.free_some_dead();
        let has_spare = self.slab.free_chunks_count(bin) >= bin.chunks_per_page();
        if has_spare && !self.slab.has_free_page() {
            let list = ListId::new(bin, ListKind::First);
            self.start_evacuation(Donor { list, has_spare }, taker);
        }
        true
    }

    /// Turns free chunks of a bin into a page if there is no free one, so that nothing is evicted while they last.
    pub(super) fn compact(&mut self, bin: Bin) {
        let donor = Donor {
            list: ListId::new(bin, ListKind::First),
            has_spare: self.spare_bytes_of(bin) > 0,
        };
        let taker = if self.is_at_maximum(bin.share) {
            Taker::OwnShare
        } else {
            Taker::Anybody
        };
        if donor.has_spare
            && self.evacuation.is_none()
            && (taker == Taker::OwnShare || !self.slab.has_free_page())
        {
            self.empty_at_once(|cache| cache.start_evacuation(donor, taker));
        }
    }

    /// Takes a step to turn free chunks, and what is left of deleted keys, into free pages. False if there is none to take.
    pub fn gather_spare(&mut self) -> bool {
        if self.drop_flushed() {
            return true;
        }
        let in_use_count = self.slab.in_use_count();
        self.stop_evacuation();
        let bins = self
            .lists
            .shares()
            .flat_map(|share| self.slab.bins_of(share));
        let roomy = Vec::from_iter(bins.filter(|&bin| self.spare_bytes_of(bin) > 0));
        roomy.into_iter().any(|bin| {
            let donor = Donor {
                list: ListId::new(bin, ListKind::First),
                has_spare: true,
            };
            self.empty_at_once(|cache| cache.start_evacuation(donor, Taker::Anybody));
            self.slab.in_use_count() < in_use_count
        })
    }

    /// Chooses a page of a bin and seals it; false if the bin has none that can be emptied. If a chunk
    /// fills a whole page, its item is evicted at once.
    pub(super) fn start_evacuation(&mut self, donor: Donor, taker: Taker) -> bool {
        debug_assert!(self.evacuation.is_none());
        let bin = donor.list.bin();
        if bin.chunks_per_page() == 1 {
            return self.evict_next(bin);
        }
        let page = if donor.has_spare {
            self.slab.emptiest_page(bin, PARTIAL_PAGES_MAX)
        } else {
            self.unpinned_chunk(donor.list)
        };
        if let Some(page) = page {
            self.slab.seal_page(page);
            let done = 0;
            self.evacuation = Some(Evacuation { page, done, taker });
        }
        page.is_some() || bin.has_nodes() && !donor.has_spare && self.evict_next(bin)
    }

    /// Continues emptying the page during a write of `bytes` bytes. Handles at least `chunks_min` chunks, and enough to
    /// finish before writes have filled another page.
    pub(super) fn evacuate_for(&mut self, bytes: usize, chunks_min: usize) {
        if let Some(Evacuation { page, .. }) = self.evacuation
            && self.slab.is_page_sealed(page)
        {
            // Each chunk may cost an eviction and a move. It is a little more than needed, to be early.
            let chunks = 2 * bytes / self.slab.bin_of(page).chunk_bytes();
            self.evacuate(chunks_min.max(chunks + chunks / 4));
        } else {
            self.evacuate(chunks_min);
        }
    }

    /// Goes on with the page that is being emptied, if there is one. Stops if another page has become free,
    /// or if something in this one is pinned. False if there is no room for items that must stay.
    pub(super) fn evacuate(&mut self, chunks_max: usize) -> bool {
        let Some(Evacuation { page, done, taker }) = self.evacuation else {
            return true;
        };
        if !self.slab.is_page_sealed(page) {
            // The rest of its items left by themselves.
            self.evacuation = None;
            return true;
        }
        let end = done + chunks_max.next_multiple_of(BATCH);
        let mut steps_left = chunks_max;
        for done in (done..end).step_by(BATCH) {
            if self.slab.is_page_pinned(page)
                || self.slab.has_free_page() && taker != Taker::OwnShare
            {
                self.stop_evacuation();
                return true;
            }
            self.evacuation = Some(Evacuation { page, done, taker });
            let batch = self.slab.page_chunks(page).skip(done).take(BATCH);
            self.prefetch_chunks(batch.clone());
            for chunk in batch {
                if !self.empty_chunk(chunk, taker, &mut steps_left) {
                    return self.evacuation.is_some();
                }
                if !self.slab.is_page_sealed(page) {
                    self.evacuation = None;
                    self.stats.pages_given_up += 1;
                    if let Taker::Bin(bin) = taker
                        && self.slab.has_free_page()
                    {
                        self.slab.assign_page(bin);
                    }
                    self.continue_shrinking();
                    return true;
                }
            }
        }
        let done = end;
        self.evacuation = Some(Evacuation { page, done, taker });
        true
    }

    /// Leaves the page as it is.
    pub(super) fn stop_evacuation(&mut self) {
        if let Some(Evacuation { page, .. }) = self.evacuation.take()
            && self.slab.is_page_sealed(page)
        {
            self.slab.unseal_page(page);
        }
    }

    /// A chunk of an item near a list's tail, in a page without pinned chunks. The tail's own page
    /// is often pinned, by the item that just took its first chunk: so look past one page. Values that are arriving
    /// have taken the places of the last victims, and pin more.
    fn unpinned_chunk(&self, list: ListId) -> Option<Handle> {
        let bin = list.bin();
        let mut at = self.lists.tail(list);
        let arriving_count = self.arriving_bytes() / bin.chunk_bytes();
        let pinned_count = (arriving_count * bin.chunks_per_page()).min(PINNED_SKIPS_MAX);
        for _ in 0..EVICTION_SKIPS_MAX + bin.chunks_per_page() + pinned_count {
            let handle = at?;
            if !self.slab.meta(handle).has(Meta::LEASED) {
                let chunk = self.chunk_in_bin(handle, bin);
                if chunk.is_some_and(|chunk| !self.slab.is_page_pinned(chunk)) {
                    return chunk;
                }
            }
            at = self.slab.previous(handle).some();
        }
        None
    }

    /// The chunk of an item that is of the bin whose list it is in. A tree that is being renamed has none, and a value that changes
    /// shares may have none.
    fn chunk_in_bin(&self, handle: Handle, bin: Bin) -> Option<Handle> {
        let meta = self.slab.meta(handle);
        if !meta.has(Meta::CHAIN) {
            return Some(handle);
        }
        let mut segment = Extensions::chain(&self.slab, handle, meta).first.some()?;
        while self.slab.class_of(segment) != bin.class {
            segment = self.slab.next(segment);
        }
        (self.slab.bin_of(segment) == bin).then_some(segment)
    }

    /// Starts to load what moving these chunks will read.
    fn prefetch_chunks(&self, chunks: impl Iterator<Item = Handle>) {
        for chunk in chunks {
            if self.slab.meta(chunk).kind() == Kind::Item {
                let (range, hash) = self.range_and_hash_in_first(chunk);
                self.index.prefetch(&self.slab, range, hash);
                self.slab.prefetch_neighbours(chunk);
            }
        }
    }

    /// Frees a chunk of a sealed page: moves its content, or evicts until it is free. False if that took all
    /// the steps that are left, or is impossible: then the evacuation is over. Evicted items that lie in the
    /// page itself make no room outside it, but they free chunks of the page, so there is at most one eviction
    /// for each chunk that becomes free.
    fn empty_chunk(&mut self, chunk: Handle, taker: Taker, steps_left: &mut usize) -> bool {
        let bin = self.slab.bin_of(chunk);
        while self.slab.meta(chunk).kind() != Kind::Free {
            if *steps_left == 0 {
                return false;
            }
            *steps_left -= 1;
            // The root of a tree that was just evicted can't move.
            if bin.has_nodes() && self.slab.is_page_pinned(chunk) {
                self.stop_evacuation();
                return false;
            }
            let free = if taker == Taker::OwnShare {
                self.slab.allocate_free(bin)
            } else {
                self.slab.allocate(bin)
            };
            if let Some(elsewhere) = free {
                self.move_chunk(chunk, elsewhere);
                self.note_moved(elsewhere);
                if bin.has_nodes() {
                    *steps_left = steps_left.saturating_sub(CHUNKS_PER_NODE - 1);
                }
            } else if !self.may_lose_for(bin.share, taker) {
                self.stop_evacuation();
                return false;
            } else if !self.evict_next(bin) && !self.free_some_dead() {
                // One chunk must not cost a whole collection.
                let Some(owner) = self.owner_of(chunk) else {
                    self.stop_evacuation();
                    return false;
                };
                if self.slab.meta(owner).has(Meta::LEASED) {
                    // The call for which this page is emptied has pinned the item.
                    self.pin_segments(owner);
                    return false;
                }
                if !self.may_evict(owner) || self.is_spared_stray(owner, bin.share) {
                    self.stop_evacuation();
                    return false;
                }
                self.evict(owner);
                self.stats.evicted_early += 1;
            }
        }
        true
    }

    /// Moves an item or a segment to a free chunk of its class. An item must stay in its bin. O(1).
    pub(super) fn move_chunk(&mut self, from: Handle, to: Handle) {
        let is_item = self.slab.meta(from).kind() == Kind::Item;
        self.copy_chunk(from, to);
        if is_item {
            let list = self.list_of(from, self.slab.meta(from));
            self.lists.replace(&mut self.slab, list, from, to);
        }
        self.slab.free(from);
    }

    /// Puts a copy in the place of a chunk, everywhere but in the lists.
    pub(super) fn copy_chunk(&mut self, from: Handle, to: Handle) {
        let bin = self.slab.bin_of(from);
        self.slab.copy((from, 0), (to, 0), bin.chunk_bytes());
        if bin.has_nodes() {
            let hasher = &self.config.hasher;
            relink_node(&mut self.slab, hasher, &mut self.trees, (from, to));
        } else if self.slab.meta(from).kind() == Kind::Segment {
            self.relink_segment(from, to);
        } else {
            self.relink_item(from, to);
        }
        self.handle_generation += 1;
    }

    fn relink_segment(&mut self, from: Handle, to: Handle) {
        let (previous, next) = (self.slab.previous(to), self.slab.next(to));
        let meta = self.slab.meta(previous);
        if meta.is_node() {
            relink_blob(&mut self.slab, previous, (from, to));
        } else if meta.kind() == Kind::Segment {
            self.slab.set_next(previous, to);
        } else {
            let chain = Extensions::chain(&self.slab, previous, meta);
            let chain = Segments { first: to, ..chain };
            Extensions::set_chain(&mut self.slab, previous, meta, chain);
        }
        // The last segment of a blob has no link.
        let Some(meta) = next.some().map(|next| self.slab.meta(next)) else {
            return;
        };
        if meta.kind() == Kind::Segment {
            self.slab.set_previous(next, to);
        } else {
            let chain = Extensions::chain(&self.slab, next, meta);
            let chain = Segments { last: to, ..chain };
            Extensions::set_chain(&mut self.slab, next, meta, chain);
        }
    }

    fn relink_item(&mut self, from: Handle, to: Handle) {
        let meta = self.slab.meta(from);

        if let Some(sweep) = &mut self.sweep {
            sweep.relocate(from, to);
        }
        if meta.has(Meta::TTL) {
            self.wheel.replace(&mut self.slab, from, to);
        }
        if meta.has(Meta::ENCODED) {
            self.field_timers.hand_over(from, to);
        }
        if meta.has(Meta::CHAIN) {
            let chain = Extensions::chain(&self.slab, to, meta);
            self.give_segments(to, chain);
            self.long_reads.hand_over(from, to);
        }
        let (range, hash) = self.range_and_hash(from);
        self.index.replace(&mut self.slab, range, hash, from, to);
    }

    /// The item that a chunk belongs to, unless that is a tree. O(segments before it).
    fn owner_of(&self, chunk: Handle) -> Option<Handle> {
        self.path_to_item(chunk).last().filter(|&item| {
            self.slab.meta(item).kind() != Kind::Segment && !self.slab.meta(item).is_tree()
        })
    }

    /// A chunk and those that it hangs under. The last is its item, if it has one.
    pub(super) fn path_to_item(&self, chunk: Handle) -> impl Iterator<Item = Handle> {
        std::iter::successors(Some(chunk), |&at| {
            (self.slab.meta(at).kind() == Kind::Segment).then(|| self.slab.previous(at).some())?
        })
    }
}
