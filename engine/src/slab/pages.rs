//! The page table and the page pool: which pages belong to which bin, which to the index, and which are
//! free.
//!
//! The table lies outside the arena, 20 bytes per page of 64 KiB (0.03 %), so that no page has to be read to
//! decide about it.
//!
//! ```text
//! untouched --take--> in use --release--> free, resident --discard--> clean
//!                       ^  ^                  |                         |
//!                       |  +------ take ------+                         |
//!                       +--------------- take --------------------------+
//! ```
//! Untouched pages can be made resident before they are needed, one huge page at a time. Meanwhile they are
//! withheld; afterwards they are free and resident:
//!
//! ```text
//! untouched --start_populating--> withheld --end_populating--> free, resident
//!                                  |    ^
//!         where there is no other take  release before the end
//!                                  v    |
//!                                  in use
//! ```
//!
//! # Invariants
//! 1. `resident = in use + free and resident + withheld`; only those can hold memory.
//! 2. A page in use has `used > 0` chunks, except between `take` and its first allocation.
//! 3. A page in use with a free chunk is in its bin's partial list; a full or sealed one and the
//!    index's in no list; a page that is not in use is in one pool list (free and resident, clean or
//!    withheld) or above `untouched`.
//! 4. `take` never makes `resident` exceed `resident_max`, and takes neither the last `reserve` pages below
//!    that nor a withheld page. Those are for the index and for bins that have nothing else, withheld ones
//!    last: they get a page as long as fewer than `resident_max` are in use.
//! 5. A page that is being made resident, withheld or in use, is not discarded.

use std::ops::Range;

use crate::limits::{AHEAD_PAGES, PAGE_BYTES, SHARES_MAX};
use crate::slab::region::HUGE_PAGE_BYTES;
use crate::slab::{Bin, CLASSES_COUNT};
use crate::{ShareId, Usage};

/// Pages are made resident ahead of their use only if these are at most this fraction of the limit.
const AHEAD_DIVISOR: usize = 8;
/// Pages that are made resident together.
const HUGE_PAGE_PAGES: usize = HUGE_PAGE_BYTES / PAGE_BYTES;

/// No page, and no free chunk.
pub(super) const NO_PAGE: u32 = u32::MAX;
pub(super) const NO_CHUNK: u16 = u16::MAX;

/// One page's entry.
#[derive(Clone, Copy, Debug)]
pub(super) struct Page {
    /// Neighbours in the bin's partial list; `next` alone in a pool list.
    pub(super) previous: u32,
    pub(super) next: u32,
    /// First free chunk, in units of 8 bytes from the page's start.
    pub(super) free: u16,
    /// Chunks handed out at least once; those above were never touched.
    pub(super) bumped: u16,
    /// Chunks in use.
    pub(super) used: u16,
    /// Chunks in use that may neither move nor be evicted.
    pub(super) pinned: u16,
    /// The owner, if in use.
    pub(super) bin: Option<Bin>,
    /// It is being emptied, so its free chunks are not handed out.
    pub(super) sealed: bool,
    /// The index has it; `previous` is its place there, and nothing else is used.
    pub(super) is_index: bool,
}

impl Page {
    const UNUSED: Self = Self {
        previous: NO_PAGE,
        next: NO_PAGE,
        free: NO_CHUNK,
        bumped: 0,
        used: 0,
        pinned: 0,
        bin: None,
        sealed: false,
        is_index: false,
    };
}

const _: () = assert!(size_of::<Page>() == 20);

/// The pages of one bin.
#[derive(Clone, Copy)]
struct BinPages {
    /// The first of those with a free chunk.
    partial: u32,
    owned: u32,
    /// In pages that hand chunks out.
    free_chunks: u32,
}

impl BinPages {
    const NONE: Self = Self {
        partial: NO_PAGE,
        owned: 0,
        free_chunks: 0,
    };
}

/// Bytes of the table for each share.
pub(crate) const BINS_BYTES: usize = CLASSES_COUNT * size_of::<BinPages>();

/// The number of the page at this place.
#[expect(
    clippy::cast_possible_truncation,
    reason = "an arena has fewer than 2^19 pages"
)]
const fn number(place: usize) -> u32 {
    place as u32
}

/// All pages of the arena.
pub(super) struct PageTable {
    /// The pages that were touched. Capacity for all is reserved at the start; it takes memory only as it
    /// fills.
    pages: Vec<Page>,
    /// Pages of the whole arena.
    pages_count: usize,
    bins: Vec<BinPages>,
    /// The pages of each share here, and in all caches.
    by_share: [usize; SHARES_MAX],
    usage: Option<Usage>,
    /// If set, only this bin may take the last free page.
    assigned_to: Option<Bin>,
    /// Free pages that `take` must leave.
    reserve: usize,
    /// Pages that the index has.
    index_count: usize,
    resident_free: u32,
    clean: u32,
    /// Pages that are being made resident.
    populating: Range<u32>,
    /// How many of them are still withheld.
    withheld: u32,
    withheld_count: usize,
    in_use_count: usize,
    resident_count: usize,
    resident_max: usize,
}

impl PageTable {
    /// Bytes of the side table for this many pages.
    pub(super) const fn bytes_for(pages_count: usize) -> usize {
        pages_count * size_of::<Page>()
    }

    pub(super) fn new(pages_count: usize) -> Self {
        Self {
            pages: Vec::with_capacity(pages_count),
            pages_count,
            bins: vec![BinPages::NONE; CLASSES_COUNT],
            by_share: [0; SHARES_MAX],
            usage: None,
            assigned_to: None,
            reserve: 0,
            index_count: 0,
            resident_free: NO_PAGE,
            clean: NO_PAGE,
            populating: 0..0,
            withheld: NO_PAGE,
            withheld_count: 0,
            in_use_count: 0,
            resident_count: 0,
            resident_max: pages_count,
        }
    }

    pub(super) fn divide(&mut self, shares_count: usize, usage: &Usage) {
        self.bins
            .resize(shares_count * CLASSES_COUNT, BinPages::NONE);
        if self.usage.replace(usage.clone()).is_none() {
            usage.add(
                ShareId::DEFAULT,
                self.count_of(ShareId::DEFAULT).cast_signed(),
            );
        }
    }

    pub(super) fn count_of(&self, share: ShareId) -> usize {
        self.by_share[share.index()]
    }

    fn count_page(&mut self, bin: Bin, change: i8) {
        let (owned, of_share) = (
            &mut self.bins[bin.index()].owned,
            &mut self.by_share[bin.share.index()],
        );
        *owned = owned.wrapping_add_signed(change.into());
        *of_share = of_share.wrapping_add_signed(change.into());
        self.usage
            .iter()
            .for_each(|usage| usage.add(bin.share, change.into()));
    }

    #[inline]
    pub(super) fn get(&self, page: u32) -> &Page {
        &self.pages[page as usize]
    }

    #[inline]
    pub(super) fn get_mut(&mut self, page: u32) -> &mut Page {
        &mut self.pages[page as usize]
    }

    /// A page of `bin` with a free chunk.
    #[inline]
    pub(super) fn partial(&self, bin: Bin) -> Option<u32> {
        let page = self.bins[bin.index()].partial;
        (page != NO_PAGE).then_some(page)
    }

    /// The pages of `bin` with a free chunk, but for a sealed one.
    pub(super) fn partials(&self, bin: Bin) -> impl Iterator<Item = u32> + '_ {
        self.list(self.bins[bin.index()].partial)
    }

    /// The pages of the list that starts with this one.
    fn list(&self, head: u32) -> impl Iterator<Item = u32> + '_ {
        let some = |page: u32| (page != NO_PAGE).then_some(page);
        std::iter::successors(some(head), move |&page| some(self.get(page).next))
    }

    /// Pages that `bin` owns.
    pub(super) fn owned_count(&self, bin: Bin) -> usize {
        self.bins[bin.index()].owned as usize
    }

    /// Free chunks in the pages of `bin`, except those of a sealed one.
    pub(super) fn free_chunks_count(&self, bin: Bin) -> usize {
        self.bins[bin.index()].free_chunks as usize
    }

    /// A chunk of an unsealed page of `bin` was handed out.
    #[inline]
    pub(super) fn count_allocated(&mut self, bin: Bin) {
        self.bins[bin.index()].free_chunks -= 1;
    }

    /// Chunks of an unsealed page of `bin` came back.
    #[inline]
    pub(super) fn count_freed(&mut self, bin: Bin, count: u16) {
        self.bins[bin.index()].free_chunks += u32::from(count);
    }

    pub(super) fn keep_reserve(&mut self, pages_count: usize) {
        self.reserve = pages_count;
    }

    /// Whether a page beyond the reserve can be had without one being given up.
    pub(super) fn has_free(&self) -> bool {
        self.in_use_count + self.withheld_count + self.reserve < self.resident_max
    }

    /// Whether so many pages are in use that the reserve is not whole.
    #[inline]
    pub(super) fn is_over(&self) -> bool {
        self.in_use_count > self.resident_max.saturating_sub(self.reserve)
    }

    /// Keeps the last free page for a bin, until it takes one or the page is discarded.
    pub(super) fn assign_page(&mut self, bin: Bin) {
        self.assigned_to = Some(bin);
    }

    /// Lets anybody take the last free page; false if anybody could.
    pub(super) fn unassign_page(&mut self) -> bool {
        self.assigned_to.take().is_some()
    }

    /// Keeps a page from handing chunks out, until it is empty or unsealed.
    pub(super) fn seal(&mut self, page: u32) {
        let (bin, free_count) = self.owner_and_free(page);
        assert!(!self.get(page).sealed);
        self.get_mut(page).sealed = true;
        if free_count > 0 {
            self.unlink_partial(page, bin);
            self.bins[bin.index()].free_chunks -= free_count;
        }
    }

    /// Undoes `seal`.
    pub(super) fn unseal(&mut self, page: u32) {
        let (bin, free_count) = self.owner_and_free(page);
        assert!(self.get(page).sealed);
        self.get_mut(page).sealed = false;
        if free_count > 0 {
            self.link_partial(page, bin);
            self.bins[bin.index()].free_chunks += free_count;
        }
    }

    #[expect(clippy::cast_possible_truncation, reason = "a page has few chunks")]
    fn owner_and_free(&self, page: u32) -> (Bin, u32) {
        let entry = self.get(page);
        let bin = entry.bin.expect("a page in use has an owner");
        (bin, bin.chunks_per_page() as u32 - u32::from(entry.used))
    }

    pub(super) fn in_use_count(&self) -> usize {
        self.in_use_count
    }

    pub(super) fn index_count(&self) -> usize {
        self.index_count
    }

    pub(super) fn resident_count(&self) -> usize {
        self.resident_count
    }

    pub(super) fn untouched(&self) -> usize {
        self.pages.len()
    }

    /// Free resident pages beyond the reserve.
    pub(super) fn spare_count(&self) -> usize {
        let free_count = self.resident_count - self.in_use_count - self.withheld_count;
        free_count.saturating_sub(self.reserve)
    }

    /// Withheld pages.
    pub(super) fn withheld_count(&self) -> usize {
        self.withheld_count
    }

    pub(super) fn resident_max(&self) -> usize {
        self.resident_max
    }

    pub(super) fn set_resident_max(&mut self, pages_count: usize) {
        self.resident_max = pages_count.min(self.pages_count);
    }

    /// Gives a free page to `bin`, with all chunks free.
    pub(super) fn take(&mut self, bin: Bin) -> Option<u32> {
        let assigned = usize::from(self.assigned_to.is_some_and(|assigned| assigned != bin));
        self.take_but(assigned + self.reserve + self.withheld_count, bin)
    }

    /// As `take`, but also takes pages of the reserve, assigned and withheld ones. The first access to a
    /// withheld page may have to wait for the system.
    pub(super) fn take_reserved(&mut self, bin: Bin) -> Option<u32> {
        self.take_but(0, bin)
    }

    /// As `take`, if that leaves half of the reserve.
    pub(super) fn take_ahead(&mut self, bin: Bin) -> Option<u32> {
        self.take_but(self.reserve.div_ceil(2) + self.withheld_count, bin)
    }

    /// Takes a page if that leaves `kept` others.
    #[expect(clippy::cast_possible_truncation, reason = "a page has few chunks")]
    fn take_but(&mut self, kept: usize, bin: Bin) -> Option<u32> {
        let page = self.take_free(kept)?;
        self.get_mut(page).bin = Some(bin);
        if self.assigned_to == Some(bin) {
            self.assigned_to = None;
        }
        self.count_page(bin, 1);
        self.bins[bin.index()].free_chunks += bin.chunks_per_page() as u32;
        self.link_partial(page, bin);
        Some(page)
    }

    /// Gives a free page to the index, as `take_reserved` does to a bin.
    pub(super) fn take_for_index(&mut self) -> Option<u32> {
        let page = self.take_free(0)?;
        self.get_mut(page).is_index = true;
        self.index_count += 1;
        Some(page)
    }

    fn take_free(&mut self, kept: usize) -> Option<u32> {
        if self.in_use_count + kept >= self.resident_max {
            return None;
        }
        let page = if self.resident_free != NO_PAGE {
            let page = self.resident_free;
            self.resident_free = self.get(page).next;
            page
        } else if self.resident_count < self.resident_max {
            self.resident_count += 1;
            if self.clean == NO_PAGE {
                self.pages.push(Page::UNUSED);
                number(self.pages.len() - 1)
            } else {
                let page = self.clean;
                self.clean = self.get(page).next;
                page
            }
        } else {
            // No free page is left, so it must be a withheld one (1), which `kept` doesn't count.
            let page = self.withheld;
            self.withheld = self.get(page).next;
            self.withheld_count -= 1;
            page
        };
        *self.get_mut(page) = Page::UNUSED;
        self.in_use_count += 1;
        Some(page)
    }

    /// Withholds the next untouched huge page so that it can be made resident, if few free pages are resident
    /// and the limit has room for it beside the reserve. If the huge page before it is partly used, its rest
    /// stays available for calls that can't wait.
    pub(super) fn start_populating(&mut self) -> Option<u32> {
        debug_assert!(self.populating.is_empty());
        let untouched = self.pages.len();
        let from = untouched.next_multiple_of(HUGE_PAGE_PAGES);
        let end = from + HUGE_PAGE_PAGES;
        let free_count = self.resident_count - self.in_use_count;
        if free_count >= AHEAD_PAGES || self.lacking_to_populate() > 0 || end > self.pages_count {
            return None;
        }
        self.pages.resize(end, Page::UNUSED);
        for page in (number(untouched)..number(from)).rev() {
            self.get_mut(page).next = std::mem::replace(&mut self.clean, page);
        }
        for page in (number(from)..number(end)).rev() {
            self.get_mut(page).next = std::mem::replace(&mut self.withheld, page);
        }
        self.resident_count += HUGE_PAGE_PAGES;
        self.withheld_count = HUGE_PAGE_PAGES;
        self.populating = number(from)..number(end);
        Some(number(from))
    }

    /// By how many pages the limit is too low to make a huge page resident ahead of its use.
    pub(super) fn lacking_to_populate(&self) -> usize {
        let held_count = self.resident_count.max(self.in_use_count + self.reserve);
        let needed_count = (held_count + HUGE_PAGE_PAGES).max(AHEAD_PAGES * AHEAD_DIVISOR);
        needed_count.saturating_sub(self.resident_max)
    }

    pub(super) fn is_populating(&self) -> bool {
        !self.populating.is_empty()
    }

    /// Frees the withheld pages: they are resident now, or will be when they are touched.
    pub(super) fn end_populating(&mut self) {
        if let Some(last) = self.list(self.withheld).last() {
            self.get_mut(last).next = self.resident_free;
            self.resident_free = std::mem::replace(&mut self.withheld, NO_PAGE);
        }
        self.withheld_count = 0;
        self.populating = 0..0;
    }

    /// Gives an empty page back to the pool. It stays resident.
    #[expect(clippy::cast_possible_truncation, reason = "a page has few chunks")]
    pub(super) fn release(&mut self, page: u32) {
        let entry = *self.get(page);
        assert!(entry.used == 0);
        assert!(entry.pinned == 0);
        let bin = entry.bin.expect("a page in use has an owner");
        if !entry.sealed {
            self.unlink_partial(page, bin);
            self.bins[bin.index()].free_chunks -= bin.chunks_per_page() as u32;
        }
        self.count_page(bin, -1);
        self.give_back(page);
    }

    /// Gives a page of the index back to the pool.
    pub(super) fn release_of_index(&mut self, page: u32) {
        assert!(self.get(page).is_index);
        self.index_count -= 1;
        self.give_back(page);
    }

    fn give_back(&mut self, page: u32) {
        self.in_use_count -= 1;
        let list = if self.populating.contains(&page) {
            self.withheld_count += 1;
            &mut self.withheld
        } else {
            &mut self.resident_free
        };
        let next = std::mem::replace(list, page);
        *self.get_mut(page) = Page {
            next,
            ..Page::UNUSED
        };
    }

    /// A free page, perhaps the assigned one, whose memory the caller gives back to the system now.
    pub(super) fn discard(&mut self) -> Option<u32> {
        let page = self.resident_free;
        if page == NO_PAGE {
            return None;
        }
        debug_assert!(!self.populating.contains(&page), "invariant 5");
        self.resident_free = self.get(page).next;
        self.get_mut(page).next = self.clean;
        self.clean = page;
        self.resident_count -= 1;
        self.assigned_to = None;
        Some(page)
    }

    /// Puts a page that just got a free chunk where `partial` finds it.
    pub(super) fn link_partial(&mut self, page: u32, bin: Bin) {
        let head = self.bins[bin.index()].partial;
        let entry = self.get_mut(page);
        entry.previous = NO_PAGE;
        entry.next = head;
        if head != NO_PAGE {
            self.get_mut(head).previous = page;
        }
        self.bins[bin.index()].partial = page;
    }

    /// Removes a page that has no free chunk any more.
    pub(super) fn unlink_partial(&mut self, page: u32, bin: Bin) {
        let Page { previous, next, .. } = *self.get(page);
        if previous == NO_PAGE {
            debug_assert!(self.bins[bin.index()].partial == page);
            self.bins[bin.index()].partial = next;
        } else {
            self.get_mut(previous).next = next;
        }
        if next != NO_PAGE {
            self.get_mut(next).previous = previous;
        }
    }

    /// Pages that may have been in use.
    pub(super) fn touched(&self) -> Range<u32> {
        0..number(self.pages.len())
    }

    /// Panics unless invariants 1 to 3 hold.
    pub(super) fn check_integrity(&self) {
        let mut listed = vec![false; self.pages.len()];
        let mut list = |head: u32| {
            let (mut page, mut count) = (head, 0);
            while page != NO_PAGE {
                assert!(
                    !std::mem::replace(&mut listed[page as usize], true),
                    "page listed twice"
                );
                count += 1;
                page = self.get(page).next;
            }
            count
        };
        let resident_free = list(self.resident_free);
        let clean = list(self.clean);
        let withheld = list(self.withheld);
        for bin in &self.bins {
            list(bin.partial);
        }
        let mut in_use = 0;
        let (mut owned, mut sealed_count) = (vec![0; self.bins.len()], 0);
        let mut free_chunks = vec![0; self.bins.len()];
        let mut of_index = 0;
        for (index, page) in self.pages.iter().enumerate() {
            if page.is_index {
                assert!(page.bin.is_none());
                assert!(!listed[index], "page of the index is in a list");
                (in_use, of_index) = (in_use + 1, of_index + 1);
                continue;
            }
            let Some(bin) = page.bin else {
                assert!(listed[index], "page is lost");
                assert!(page.used == 0);
                continue;
            };
            in_use += 1;
            owned[bin.index()] += 1;
            let free = bin.chunks_per_page() - usize::from(page.used);
            sealed_count += usize::from(page.sealed);
            if !page.sealed {
                free_chunks[bin.index()] += u32::try_from(free).expect("few");
            }
            let is_partial = free > 0 && !page.sealed;
            assert!(page.used > 0, "empty page in use");
            assert!(page.pinned <= page.used, "more pins than chunks");
            assert_eq!(is_partial, listed[index], "page is in the wrong list");
        }
        assert!(sealed_count <= 1, "pages were left half empty");
        assert!(
            self.bins.iter().map(|bin| bin.free_chunks).eq(free_chunks),
            "free chunks"
        );
        assert!(
            self.bins.iter().map(|bin| bin.owned).eq(owned),
            "pages per bin"
        );
        assert_eq!(of_index, self.index_count, "pages of the index");
        assert_eq!(in_use, self.in_use_count, "pages in use");
        assert_eq!(
            in_use + resident_free + withheld,
            self.resident_count,
            "resident pages"
        );
        assert_eq!(
            in_use + resident_free + clean + withheld,
            self.pages.len(),
            "pages are lost"
        );
        assert!(self.pages.len() <= self.pages_count);
        assert_eq!(withheld, self.withheld_count, "withheld pages");
        let is_populating = |page: u32| self.populating.contains(&page);
        assert!(self.list(self.withheld).all(is_populating));
        assert!(!self.list(self.resident_free).any(is_populating));
        assert!(!self.list(self.clean).any(is_populating));
    }
}
