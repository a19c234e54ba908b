//! The age of the items that a cache would evict next, as one number, so that several caches can be compared.

use crate::order::{ListId, ListKind, Lists, Queues};
use crate::slab::{CLASSES_COUNT, ClassId, Slab};

/// The oldest classes are ignored as long as they have less than this fraction of the pages together: they
/// say little about the rest.
const PASSED_OVER_SHARE: usize = 16;

impl Lists {
    /// How many bytes were used in all caches since the next items to be evicted were last used. O(classes).
    pub(crate) fn next_idle_in_all(&self, slab: &Slab) -> u64 {
        let mut classes = [(0, 0); CLASSES_COUNT];
        let (mut idle, idle_of_trees) = (0, self.idle_without_a_page(slab, ClassId::NODE));
        for class in ClassId::all() {
            // A class without items holds segments of long values, whose items are in another class's list:
            // it counts as old as the class before it, or as the trees.
            let inherited = idle.max(idle_of_trees.unwrap_or(0));
            idle = self.idle_without_a_page(slab, class).unwrap_or(inherited);
            classes[class.index()] = (idle, self.pages_to_go(slab, class));
        }
        classes.sort_unstable();
        let mut pages_left = self.pages_to_go_in_all(slab) / PASSED_OVER_SHARE;
        for (idle, pages_count) in classes.into_iter().rev() {
            if pages_count > pages_left {
                return idle;
            }
            pages_left -= pages_count;
        }
        0
    }

    /// Pages that would be free without the evictable items. O(classes).
    pub(crate) fn pages_to_go_in_all(&self, slab: &Slab) -> usize {
        { ClassId::all() }
            .map(|class| self.pages_to_go(slab, class))
            .sum()
    }

    /// The same for one class. If it also has unevictable items, a proportional share of its pages.
    pub(crate) fn pages_to_go(&self, slab: &Slab, class: ClassId) -> usize {
        let pages_count = slab.owned_count(class);
        if self.queues() != Queues::Parted {
            return pages_count;
        }
        let count = |kind| self.count(ListId::new(class, kind));
        let (going, staying) = (count(ListKind::First), count(ListKind::Main));
        pages_count * going / (going + staying).max(1)
    }

    /// `next_idle_in_all` for one class with one page less; `None` if it has no evictable items.
    fn idle_without_a_page(&self, slab: &Slab, class: ClassId) -> Option<u64> {
        let lists = || self.losing(class).filter(|&list| self.count(list) > 0);
        let items_count: usize = lists().map(|list| self.count(list)).sum();
        let idle = |list| u128::from(self.ages.tail_idle_in_all(list));
        let idles = lists().map(|list| self.count(list) as u128 * idle(list));
        let mean = idles.sum::<u128>().checked_div(items_count as u128)?;
        let pages_count = self.pages_to_go(slab, class).max(1) as u128;
        u64::try_from(mean * (pages_count - 1) / pages_count).ok()
    }
}
