//! Evicts stubs: since the file or their share of it is full, or since their records could not be written.

use std::sync::Arc;

use super::Reclaim;
use crate::cache::donor::{self, Candidates};
use crate::cache::{Cache, s3_fifo};
use crate::flash::Quota;
use crate::item::Meta;
use crate::order::{ListId, ListKind, Moment, Queues};
use crate::slab::{Bin, ClassId};
use crate::{ShareId, ShareSet};

const EVICTIONS_PER_STEP: usize = 128;

impl Cache {
    /// Whether the cache can give up a page only by evicting stubs that should stay.
    pub fn has_only_stubs(&self) -> bool {
        self.flash.is_some() && self.has_only_stubs_in(self.candidates(None).evicting)
    }

    /// The same for some of its shares.
    pub(in crate::cache) fn has_only_stubs_in(&self, shares: ShareSet) -> bool {
        let bins = self.flash.iter().flat_map(|_| shares.iter());
        let mut evictable = bins
            .flat_map(|share| self.slab.bins_of(share))
            .filter(|&bin| self.lists.pages_to_go(&self.slab, bin) > 0)
            .peekable();
        evictable.peek().is_some() && evictable.all(|bin| self.slab.spares_stubs_of(bin))
    }

    /// Whether the next page to be emptied would cost stubs that should stay.
    pub(in crate::cache) fn are_stubs_next(&self) -> bool {
        self.flash.is_some()
            && self.evacuation.is_none()
            && (self.spared_donor(self.candidates(None)))
                .is_some_and(|bin| !self.awaits_unpinning(bin))
    }

    /// The bin that would give up the next page, if that costs stubs that should stay.
    pub(in crate::cache) fn spared_donor(&self, candidates: Candidates) -> Option<Bin> {
        (self.flash_stats().items > 0).then_some(())?;
        let donor = donor::by_preference(self, candidates).next()?;
        Some(donor.list.bin()).filter(|&bin| !donor.has_spare && self.slab.spares_stubs_of(bin))
    }

    /// Whether a share's next page may be one with the keys of values on flash.
    pub fn may_lose_stubs(&self, share: ShareId) -> bool {
        self.flash.is_some() && self.slab.has_many_stubs(share)
            || self.has_only_stubs_in(ShareSet::EMPTY.with(share))
    }

    /// Whether a bin has stubs that would go only because their share's other pages are pinned. One page of them stands for megabytes.
    pub(in crate::cache) fn awaits_unpinning(&self, bin: Bin) -> bool {
        let may_give =
            |other: Bin| !other.has_stubs() && self.lists.pages_to_go(&self.slab, other) > 0;
        bin.has_stubs()
            && self.stats.leased_bytes + self.stats.uncommitted_bytes > 0
            && self.slab.spares_stubs_of(bin)
            && (self.stats.uncommitted_bytes > 0 || self.slab.bins_of(bin.share).any(may_give))
    }

    /// The last resort before a write fails.
    pub(in crate::cache) fn evict_stub_of(&mut self, share: ShareId) -> bool {
        ClassId::of_stubs().any(|class| {
            let bin = Bin::new(share, class);
            self.awaits_unpinning(bin) && self.evict_next(bin)
        })
    }

    pub(super) fn evict_for_quota(&mut self) -> Reclaim {
        let Some((quota, mut bytes_left)) = self.tier().take_quota() else {
            return Reclaim::Done;
        };
        let (lists, log) = (self.oldest_stub_lists(&quota), Arc::clone(&self.tier().log));
        for _ in 0..EVICTIONS_PER_STEP {
            let tails = lists
                .iter()
                .filter_map(|&list| Some((list, self.item(self.lists.tail(list)?).stub()?)));
            // Their ages are alike, and the order of the file empties whole regions.
            let next = tails
                .min_by_key(|(_, stub)| log.regions.order_of(stub.position))
                .filter(|_| bytes_left > 0);
            let Some((list, _)) = next else {
                self.report_oldest_stubs();
                self.tier().end_task(quota);
                return Reclaim::More;
            };
            // S3-FIFO would evict one of many used stubs, to bound the time of a write.
            let losing = self.losing_list(list.bin());
            if self
                .lists
                .tail(losing)
                .is_some_and(|tail| self.slab.meta(tail).has(Meta::USED))
                && !self.is_tail_idle(losing)
            {
                continue;
            }
            let Some((victim, stub)) = self
                .next_victim(list.bin())
                .and_then(|one| Some((one, self.item(one).stub()?)))
            else {
                // All are leased or spared. The next tick offers them again.
                self.tier().mailbox.report_oldest(list.bin().share, None);
                self.tier().end_task(quota);
                return Reclaim::More;
            };
            log.regions
                .note_eviction(stub.position, stub.record_bytes());
            bytes_left = bytes_left.saturating_sub(stub.record_bytes());
            self.discard(victim);
        }
        self.tier().quota = Some((quota, bytes_left));
        Reclaim::More
    }

    /// Those whose tails are about as old as the oldest in any cache.
    fn oldest_stub_lists(&self, quota: &Quota) -> Vec<ListId> {
        let known = self
            .lists
            .shares()
            .filter(|&share| quota.shares.contains(share));
        known
            .flat_map(|share| self.stub_tails(share))
            .filter(|&(_, ms)| ms >= quota.idle_ms_min)
            .map(|(list, _)| list)
            .collect()
    }

    /// Tells its log what it would evict next. A tick does that too.
    pub fn report_oldest_stubs(&mut self) {
        for share in self.lists.shares() {
            let ms = self.stub_tails(share).map(|(_, ms)| ms).max();
            self.tier().mailbox.report_oldest(share, ms);
        }
    }

    /// The lists from which a share's stubs go next, and for how long their tails have been unused.
    fn stub_tails(&self, share: ShareId) -> impl Iterator<Item = (ListId, u64)> {
        let lists = ClassId::of_stubs().map(move |class| self.losing_list(Bin::new(share, class)));
        lists
            .filter(|&list| self.lists.count(list) > 0)
            .map(|list| {
                let since = self.lists.tail_used_since(&self.slab, list);
                (
                    list,
                    since.map_or(0, |since| Moment::of(self.latest).ms_since(since)),
                )
            })
    }

    fn losing_list(&self, bin: Bin) -> ListId {
        match self.lists.queues(bin.share) {
            Queues::Fifo => s3_fifo::next_list(&self.lists, bin),
            Queues::One | Queues::Parted => ListId::new(bin, ListKind::First),
        }
    }

    pub(super) fn evict_unwritten(&mut self) -> Reclaim {
        let Some((failed, page)) = self.tier().take_purge() else {
            return Reclaim::Done;
        };
        let mut next_page = Some(page);
        for (handle, stub) in self.next_stubs(&mut next_page) {
            if failed
                .iter()
                .any(|segment| segment.contains(&stub.position))
            {
                self.discard(handle);
            }
        }
        self.tier().purge = next_page.map(|page| (failed, page));
        Reclaim::More
    }
}
