//! Policies that never evict some items: those without a deadline, or all.
//!
//! Unevictable items have their own lists, so the search for a victim need not skip them. An item changes lists when it
//! is used or its deadline changes. Each victim is checked against the policy, whatever list it is in.
//!
//! After a policy change, existing items are moved to the right lists, a bounded number per call. An eviction also
//! moves the items that it meets.

use crate::ShareId;
use crate::cache::Cache;
use crate::cache::donor::Candidates;
use crate::eviction::Eviction;
use crate::ghost::Ghost;
use crate::item::Meta;
use crate::limits::{ADVANCE_WORK_MAX, COMPARED_ITEMS_MAX, PASSED_OVER_MAX};
use crate::order::{ListId, ListKind, Queues};
use crate::shadows::Comparison;
use crate::slab::{Bin, Handle};
use crate::time::Time;

/// One search for a page sorts at most as much as so many calls of `advance`.
const STEPS_AHEAD_MAX: usize = 64;

impl Cache {
    /// The policy by which it evicts now, where a share has none of its own; never `Auto`.
    pub fn eviction(&self) -> Eviction {
        self.config.eviction
    }

    /// Evicts by another policy from now on.
    ///
    /// Items that the new policy protects are safe at once. `advance` has to sort all existing items; until then a
    /// write may run out of memory although there are evictable items, and many items count as just used.
    pub fn set_eviction(&mut self, eviction: Eviction) {
        self.is_choosing = eviction == Eviction::Auto;
        match (eviction, self.config.eviction) {
            (Eviction::Auto, Eviction::Lru) => {}
            (Eviction::Auto, _) => self.switch_to(Eviction::S3Fifo),
            _ => self.switch_to(eviction),
        }
    }

    /// If the policy is `Auto`, changes to the one that this shows to be better.
    pub fn choose_eviction(&mut self, comparison: &Comparison) {
        if let Some((better, _)) = comparison.winner().filter(|_| self.is_choosing) {
            self.switch_to(better);
        }
    }

    /// Whether the policy is `Auto`.
    pub fn is_choosing(&self) -> bool {
        self.is_choosing
    }

    /// Sets whether all shares evict by LRU, whatever their policies say.
    pub fn suspend_policies(&mut self, are_suspended: bool) {
        self.are_policies_suspended = are_suspended;
        self.follow_policies();
    }

    fn switch_to(&mut self, eviction: Eviction) {
        if std::mem::replace(&mut self.config.eviction, eviction) != eviction {
            self.follow_policies();
        }
    }

    /// Gives each share the lists that its policy needs.
    pub(super) fn follow_policies(&mut self) {
        for share in self.lists.shares() {
            let eviction = if self.are_policies_suspended {
                Eviction::Lru
            } else {
                self.policy_of(share)
            };
            if std::mem::replace(&mut self.policies[share.index()], eviction) != eviction {
                self.begin_sorting(share, eviction);
            }
        }
        let ghost = self.ghost.take();
        self.ghost = self
            .policies
            .contains(&Eviction::S3Fifo)
            .then(|| ghost.unwrap_or_else(|| Ghost::new(self.config.memory_bytes_max)));
        self.fit_tables();
    }

    fn begin_sorting(&mut self, share: ShareId, eviction: Eviction) {
        self.unsorted
            .iter_mut()
            .for_each(|lists| lists.retain(|(list, _)| list.bin().share != share));
        if eviction == Eviction::S3Fifo {
            // S3-FIFO can start from any two lists.
            return self.lists.set_queues(share, Queues::Fifo);
        }
        self.lists.set_queues(share, Queues::Parted);
        // Under LRU all items belong in the first lists; items already there keep their order.
        let lists = ListId::of_share(share)
            .filter(|list| eviction != Eviction::Lru || list.kind() == ListKind::Main);
        // Sorting would take the ages of the items that are loaded into an empty list meanwhile.
        let counts = lists.map(|list| (list, self.lists.count(list)));
        let unsorted = self.unsorted.get_or_insert_default();
        unsorted.extend(counts.filter(|&(_, count)| count > 0));
        // The last list is sorted first. Stubs must not be the only evictable items meanwhile.
        unsorted.sort_by_key(|(list, _)| !list.bin().has_stubs());
    }

    /// That by which the share evicts in whose page an item lies.
    fn policy_at(&self, handle: Handle) -> Eviction {
        self.policies[self.slab.bin_of(handle).share.index()]
    }

    /// Recomputes the sizes of the side tables and the reserve.
    fn fit_tables(&mut self) {
        self.side_bytes = Self::tables_bytes(self.policies.len())
            + self.lists.bytes()
            + self.ghost.as_ref().map_or(0, Ghost::bytes);
        self.set_memory_bytes_max(self.config.memory_bytes_max);
    }

    /// Sorts up to `items_max` items into their lists after a policy change; true if more are left.
    pub(super) fn sort(&mut self, items_max: usize) -> bool {
        if self.sort_items(items_max) {
            return true;
        }
        if self.unsorted.take().is_some() {
            for share in self.lists.shares() {
                self.lists
                    .set_queues(share, self.policies[share.index()].queues());
            }
            self.fit_tables();
        }
        false
    }

    /// Evictions can outrun `advance` and use up the sorted values. This sorts more of them, or the next page would be one of stubs.
    pub(super) fn sort_ahead_of_stubs(&mut self, candidates: Candidates) {
        let may_give = |(list, _): &(ListId, usize)| {
            !list.bin().has_stubs() && candidates.evicting.contains(list.bin().share)
        };
        for _ in 0..STEPS_AHEAD_MAX {
            let has_values = (self.unsorted.as_ref()).is_some_and(|all| all.iter().any(may_give));
            if !has_values || self.spared_donor(candidates).is_none() {
                return;
            }
            self.sort_items(ADVANCE_WORK_MAX);
        }
    }

    /// True if more are left.
    fn sort_items(&mut self, items_max: usize) -> bool {
        let mut items_left = items_max;
        while let Some((list, left)) = self.unsorted.as_mut().and_then(|lists| lists.last_mut()) {
            if items_left == 0 {
                return true;
            }
            match self.lists.tail(*list).filter(|_| *left > 0) {
                Some(tail) => {
                    *left -= 1;
                    items_left -= 1;
                    self.put_in_its_list(tail, true);
                }
                None => _ = self.unsorted.as_mut().and_then(Vec::pop),
            }
        }
        false
    }

    /// Records a use. If items are evicted by deadline, the item keeps its place.
    #[cold]
    pub(super) fn touch_parted(&mut self, handle: Handle) {
        self.put_in_its_list(handle, self.policy_at(handle) != Eviction::VolatileTtl);
    }

    /// Puts an item into the right list. It moves to the front if it changes lists or `is_to_front` is set.
    pub(super) fn put_in_its_list(&mut self, handle: Handle, is_to_front: bool) {
        let meta = self.slab.meta(handle);
        let from = self.list_of(handle, meta);
        let to = ListId::new(from.bin(), self.kind_for(handle));
        if from != to {
            self.lists.remove(&mut self.slab, from, handle);
            self.set_list_kind(handle, to.kind());
            self.lists.push_front(&mut self.slab, to, handle);
        } else if is_to_front {
            self.lists.move_to_front(&mut self.slab, to, handle);
        }
    }

    /// Puts a complete item into its list.
    #[cold]
    pub(super) fn enlist_parted(&mut self, handle: Handle) {
        let list = self.choose_list(handle);
        self.lists.push_front(&mut self.slab, list, handle);
    }

    /// The list for an item that is in none, as if it were new.
    pub(super) fn choose_list(&mut self, handle: Handle) -> ListId {
        self.set_list_kind(handle, self.kind_for(handle));
        self.list_of(handle, self.slab.meta(handle))
    }

    fn kind_for(&self, handle: Handle) -> ListKind {
        match self.may_evict(handle) {
            true => ListKind::First,
            false => ListKind::Main,
        }
    }

    fn set_list_kind(&mut self, handle: Handle, kind: ListKind) {
        let meta = self.slab.meta(handle).without(Meta::FIFO_FLAGS);
        let flags = match kind {
            ListKind::First => 0,
            ListKind::Main => Meta::MAIN,
        };
        self.slab.set_meta(handle, meta.with(flags));
    }

    /// Whether the policy allows evicting an item.
    pub(super) fn may_evict(&self, handle: Handle) -> bool {
        let has_deadline = self.slab.meta(handle).has(Meta::TTL);
        self.policy_at(handle).may_lose(has_deadline)
    }

    /// Whether the policy allows evicting an item, and it is not leased.
    fn is_evictable(&self, handle: Handle) -> bool {
        self.may_evict(handle) && !self.slab.meta(handle).has(Meta::LEASED)
    }

    /// A bin's next victim; `None` if a bounded search finds no evictable item.
    #[cold]
    pub(super) fn victim_of_parted(&mut self, bin: Bin) -> Option<Handle> {
        if self.policies[bin.share.index()] == Eviction::VolatileTtl
            && let Some(handle) = self.ending_soonest(bin)
        {
            return Some(handle);
        }
        for _ in 0..PASSED_OVER_MAX {
            let tail = |kind| self.lists.tail(ListId::new(bin, kind));
            // Some evictable items may not be in the first list yet.
            let unsorted = || self.unsorted.as_ref().and_then(|_| tail(ListKind::Main));
            let handle = tail(ListKind::First).or_else(unsorted)?;
            if self.is_evictable(handle) {
                return Some(handle);
            }
            self.put_in_its_list(handle, true);
        }
        None
    }

    /// The item that expires soonest among those at the tail of a bin's list. The later half of them moves to the
    /// front, so items that expire soon gather at the tail.
    fn ending_soonest(&mut self, bin: Bin) -> Option<Handle> {
        let mut compared = [(Time(u64::MAX), Handle::NONE); COMPARED_ITEMS_MAX];
        let mut count = 0;
        for (place, item) in compared.iter_mut().zip(self.oldest_items(bin)) {
            let deadline = self.deadline(item).filter(|_| self.is_evictable(item));
            *place = (deadline.unwrap_or(Time(u64::MAX)), item);
            count += 1;
        }
        let compared = &mut compared[..count];
        compared.sort_by_key(|&(deadline, _)| deadline);
        for &(_, later) in &compared[count.div_ceil(2)..] {
            self.put_in_its_list(later, true);
        }
        let soonest = compared.first().map(|&(_, item)| item);
        soonest.filter(|&item| self.is_evictable(item))
    }

    /// The times to live of the oldest and the newest items in a bin's first list.
    pub(super) fn sampled_ms_left(&self, bin: Bin) -> impl Iterator<Item = u64> {
        let (list, count) = (ListId::new(bin, ListKind::First), COMPARED_ITEMS_MAX / 2);
        let newest = self.lists.iter(&self.slab, list).take(count);
        let deadlines =
            (self.oldest_items(bin).take(count).chain(newest)).map(|item| self.deadline(item));
        deadlines.map(|at| at.map_or(u64::MAX, |at| at.0.saturating_sub(self.latest.0)))
    }

    fn oldest_items(&self, bin: Bin) -> impl Iterator<Item = Handle> {
        let tail = self.lists.tail(ListId::new(bin, ListKind::First));
        std::iter::successors(tail, |&item| self.slab.previous(item).some())
    }
}
