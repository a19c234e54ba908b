//! Emptying a whole page, so that another class or the system can have it.
//!
//! The class evicts the items whose turn it is, wherever they lie, and what else is in the page moves to the
//! chunks that this frees. That takes several calls, each of which looks at a bounded number of chunks.
//! Meanwhile the page is sealed: it hands out no chunks.

use crate::cache::Cache;
use crate::cache::donor::{self, Donor};
use crate::collection::tree::{relink_blob, relink_node};
use crate::item::{Extensions, Kind, Meta, Segments};
use crate::limits::{CHUNKS_PER_NODE, EVACUATED_CHUNKS_MAX, EVICTION_SKIPS_MAX, PARTIAL_PAGES_MAX};
use crate::order::{ListId, ListKind, Queues};
use crate::slab::{ClassId, Handle};

/// Chunks that are prefetched together.
const BATCH: usize = 16;

/// A page that is being emptied.
#[derive(Clone, Copy, Debug)]
pub(super) struct Evacuation {
    /// A chunk of it.
    page: Handle,
    /// Its chunks before this place are free.
    done: usize,
    /// The class that needs the page.
    needy: Option<ClassId>,
}

impl Cache {
    /// Empties one page and gives it to the pool, or evicts one item if that is impossible. False if nothing
    /// can be evicted. Evicts and moves at most two pages' chunks each.
    pub(super) fn give_up_page(&mut self) -> bool {
        let given_up = self.stats.pages_given_up;
        let (items_count, had_dead) = (self.len(), self.has_dead_trees());
        let mut found = self.evacuation.is_some() || self.evacuate_any();
        while self.evacuation.is_some() && self.stats.pages_given_up == given_up {
            found = self.evacuate(EVACUATED_CHUNKS_MAX);
        }
        // If the rest of a page belongs to trees, another class may still have one to give.
        found || had_dead || self.len() < items_count
    }

    /// Starts to empty a page of the class that the policy in `donor` names. If all pages that hold
    /// evictable items also hold pinned ones, evicts one item instead. False if nothing can be
    /// evicted, or where some items stay whatever happens, no page can be emptied.
    pub(super) fn evacuate_any(&mut self) -> bool {
        if self.reclaim_dead_page(None) {
            return true;
        }
        let donors = donor::by_preference(&self.lists, &self.slab);
        { donors }.any(|donor| self.start_evacuation(donor, None))
            || self.lists.queues() != Queues::Parted
                && ClassId::all().any(|class| self.evict_next(class))
    }

    /// Frees some of the dead trees, and starts to empty a page of nodes if the others have room for its content. So
    /// no item is evicted for a page while they last. False if there are none.
    pub(super) fn reclaim_dead_page(&mut self, needy: Option<ClassId>) -> bool {
        let (class, has_some) = (ClassId::NODE, self.free_some_dead());
        let has_spare = self.slab.free_chunks_count(class) >= class.chunks_per_page();
        if has_some && has_spare && !self.slab.has_free_page() {
            let list = ListId::new(class, ListKind::First);
            self.start_evacuation(Donor { list, has_spare }, needy);
        }
        has_some
    }

    /// Chooses a page of a class and seals it; false if the class has none that can be emptied. If a chunk
    /// fills a whole page, its item is evicted at once.
    pub(super) fn start_evacuation(&mut self, donor: Donor, needy: Option<ClassId>) -> bool {
        debug_assert!(self.evacuation.is_none());
        let class = donor.list.class();
        if class.chunks_per_page() == 1 {
            return self.evict_next(class);
        }
        let page = if donor.has_spare {
            self.slab.emptiest_page(class, PARTIAL_PAGES_MAX)
        } else {
            self.unpinned_chunk(donor.list)
        };
        if let Some(page) = page {
            self.slab.seal_page(page);
            let done = 0;
            self.evacuation = Some(Evacuation { page, done, needy });
        }
        page.is_some() || class == ClassId::NODE && !donor.has_spare && self.evict_next(class)
    }

    /// Continues emptying the page during a write of `bytes` bytes. Handles at least `chunks_min` chunks, and enough to
    /// finish before writes have filled another page.
    pub(super) fn evacuate_for(&mut self, bytes: usize, chunks_min: usize) {
        if let Some(Evacuation { page, .. }) = self.evacuation
            && self.slab.is_page_sealed(page)
        {
            // Each chunk may cost an eviction and a move. It is a little more than needed, to be early.
            let chunks = 2 * bytes / self.slab.class_of(page).chunk_bytes();
            self.evacuate(chunks_min.max(chunks + chunks / 4));
        } else {
            self.evacuate(chunks_min);
        }
    }

    /// Goes on with the page that is being emptied, if there is one. Stops if another page has become free,
    /// or if something in this one is pinned. False if there is no room for items that must stay.
    pub(super) fn evacuate(&mut self, chunks_max: usize) -> bool {
        let Some(Evacuation { page, done, needy }) = self.evacuation else {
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
            if self.slab.is_page_pinned(page) || self.slab.has_free_page() {
                self.stop_evacuation();
                return true;
            }
            self.evacuation = Some(Evacuation { page, done, needy });
            let batch = self.slab.page_chunks(page).skip(done).take(BATCH);
            self.prefetch_chunks(batch.clone());
            for chunk in batch {
                if !self.empty_chunk(chunk, &mut steps_left) {
                    return self.evacuation.is_some();
                }
                if !self.slab.is_page_sealed(page) {
                    self.evacuation = None;
                    self.stats.pages_given_up += 1;
                    if let Some(needy) = needy.filter(|_| self.slab.has_free_page()) {
                        self.slab.assign_page(needy);
                    }
                    self.continue_shrinking();
                    return true;
                }
            }
        }
        let done = end;
        self.evacuation = Some(Evacuation { page, done, needy });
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
    /// is often pinned, by the item that just took its first chunk: so look past one page.
    fn unpinned_chunk(&self, list: ListId) -> Option<Handle> {
        let class = list.class();
        let mut at = self.lists.tail(list);
        for _ in 0..EVICTION_SKIPS_MAX + class.chunks_per_page() {
            let handle = at?;
            if !self.slab.meta(handle).has(Meta::LEASED) {
                let chunk = self.chunk_in_class(handle, class);
                if chunk.is_some_and(|chunk| !self.slab.is_page_pinned(chunk)) {
                    return chunk;
                }
            }
            at = self.slab.previous(handle).some();
        }
        None
    }

    /// The chunk of an item that is of the class whose list it is in. A tree that is being renamed has none.
    fn chunk_in_class(&self, handle: Handle, class: ClassId) -> Option<Handle> {
        let meta = self.slab.meta(handle);
        if !meta.has(Meta::CHAIN) {
            return Some(handle);
        }
        let mut segment = Extensions::chain(&self.slab, handle, meta).first.some()?;
        while self.slab.class_of(segment) != class {
            segment = self.slab.next(segment);
        }
        Some(segment)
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
    fn empty_chunk(&mut self, chunk: Handle, steps_left: &mut usize) -> bool {
        let class = self.slab.class_of(chunk);
        while self.slab.meta(chunk).kind() != Kind::Free {
            if *steps_left == 0 {
                return false;
            }
            *steps_left -= 1;
            // The root of a tree that was just evicted can't move.
            if class == ClassId::NODE && self.slab.is_page_pinned(chunk) {
                self.stop_evacuation();
                return false;
            }
            if let Some(elsewhere) = self.slab.allocate(class) {
                self.move_chunk(chunk, elsewhere, class);
                if class == ClassId::NODE {
                    *steps_left = steps_left.saturating_sub(CHUNKS_PER_NODE - 1);
                }
            } else if !self.evict_next(class) && !self.free_some_dead() {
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
                if !self.may_evict(owner) {
                    self.stop_evacuation();
                    return false;
                }
                self.evict(owner);
                self.stats.evicted_early += 1;
            }
        }
        true
    }

    /// Moves an item or a segment to a free chunk of its class. O(1).
    fn move_chunk(&mut self, from: Handle, to: Handle, class: ClassId) {
        self.slab.copy((from, 0), (to, 0), class.chunk_bytes());
        if class == ClassId::NODE {
            let hasher = &self.config.hasher;
            relink_node(&mut self.slab, hasher, &mut self.trees, (from, to));
        } else if self.slab.meta(from).kind() == Kind::Segment {
            self.relink_segment(from, to);
        } else {
            self.relink_item(from, to);
        }
        self.slab.free(from);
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
        let list = self.list_of(from, meta);
        self.lists.replace(&mut self.slab, list, from, to);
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
        }
        let (range, hash) = self.range_and_hash(from);
        self.index.replace(&mut self.slab, range, hash, from, to);
    }

    /// The item that a chunk belongs to, unless that is a tree. O(segments before it).
    fn owner_of(&self, chunk: Handle) -> Option<Handle> {
        let mut at = chunk;
        while self.slab.meta(at).kind() == Kind::Segment {
            if self.slab.meta(at).is_node() {
                return None;
            }
            at = self.slab.previous(at);
        }
        (!self.slab.meta(at).is_tree()).then_some(at)
    }
}
