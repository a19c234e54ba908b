//! The age of the items that a cache would evict next, as one number, so that several caches can be compared.

use crate::ShareId;
use crate::order::{ListId, ListKind, Lists, Queues};
use crate::slab::{Bin, ClassId, Slab};

/// The oldest bins are ignored as long as they have less than this fraction of the pages together: they
/// say little about the rest.
const PASSED_OVER_DIVISOR: usize = 16;

impl Lists {
    /// How many bytes were used in all caches since the items that a share would evict next were last used. O(classes).
    pub(crate) fn next_idle_in_all(&self, slab: &Slab, share: ShareId) -> u64 {
        let mut bins = Vec::new();
        let (mut idle, idle_of_trees) = (
            0,
            self.idle_without_a_page(slab, Bin::new(share, ClassId::NODE)),
        );
        for bin in slab.bins_of(share).filter(|bin| !bin.has_stubs()) {
            // A bin without items holds segments of long values, whose items are in another bin's list:
            // it counts as old as the bin before it, or as the trees.
            let inherited = idle.max(idle_of_trees.unwrap_or(0));
            idle = self.idle_without_a_page(slab, bin).unwrap_or(inherited);
            bins.push((idle, self.pages_to_go(slab, bin)));
        }
        bins.sort_unstable();
        let mut pages_left = self.pages_to_go_of(slab, share) / PASSED_OVER_DIVISOR;
        for (idle, pages_count) in bins.into_iter().rev() {
            if pages_count > pages_left {
                return idle;
            }
            pages_left -= pages_count;
        }
        0
    }

    /// Pages that would be free without a share's evictable items. O(classes).
    pub(crate) fn pages_to_go_of(&self, slab: &Slab, share: ShareId) -> usize {
        if self.queues(share) != Queues::Parted {
            return slab.pages_of(share);
        }
        slab.bins_of(share)
            .map(|bin| self.pages_to_go(slab, bin))
            .sum()
    }

    /// The same for one bin. If it also has unevictable items, a proportional part of its pages.
    pub(crate) fn pages_to_go(&self, slab: &Slab, bin: Bin) -> usize {
        let pages_count = slab.owned_count(bin);
        if self.queues(bin.share) != Queues::Parted {
            return pages_count;
        }
        let count = |kind| self.count(ListId::new(bin, kind));
        let (going, staying) = (count(ListKind::First), count(ListKind::Main));
        pages_count * going / (going + staying).max(1)
    }

    /// `next_idle_in_all` for one bin with one page less; `None` if it has no evictable items.
    fn idle_without_a_page(&self, slab: &Slab, bin: Bin) -> Option<u64> {
        let lists = || self.losing(bin).filter(|&list| self.count(list) > 0);
        let items_count: usize = lists().map(|list| self.count(list)).sum();
        let idle = |list| u128::from(self.ages.tail_idle_in_all(list));
        let idles = lists().map(|list| self.count(list) as u128 * idle(list));
        let mean = idles.sum::<u128>().checked_div(items_count as u128)?;
        let pages_count = self.pages_to_go(slab, bin).max(1) as u128;
        u64::try_from(mean * (pages_count - 1) / pages_count).ok()
    }
}
