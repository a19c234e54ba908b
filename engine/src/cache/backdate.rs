//! Items that come from another cache take their places by the time of their last use there.

use super::Cache;
use crate::item::Meta;
use crate::order::{Arrival, ListId, ListKind, Moment, Queues};
use crate::probe::{self, Evicted};
use crate::slab::{Bin, Handle};
use crate::{Key, Recency, ShareId, Time};

impl Cache {
    /// Moves an item that was just stored to the place of its last use. O(1), and O(lists) now and then.
    pub fn backdate(&mut self, key: &Key<'_>, recency: Recency, arrival: Arrival, now: Time) {
        if self.flash.is_some() && arrival == Arrival::Unordered {
            self.expect_cold_victims(now);
        }
        let Some(handle) = self.find(key) else { return };
        let mut list = self.list_of(handle, self.slab.meta(handle));
        self.lists.remove(&mut self.slab, list, handle);
        let idle_ms = if self.queues_of(handle) == Queues::Fifo {
            list = self.queue_for(list.bin(), recency);
            let main = if list.kind() == ListKind::Main {
                Meta::MAIN
            } else {
                0
            };
            let used = if recency.queue.is_some_and(|queue| queue.is_used) {
                Meta::USED
            } else {
                0
            };
            self.slab.set_meta(
                handle,
                self.slab
                    .meta(handle)
                    .without(Meta::FIFO_FLAGS)
                    .with(main | used),
            );
            recency.idle_ms
        } else {
            recency.unused_ms()
        };
        let now = Moment::of(self.observe(now));
        if let Some(since) =
            self.lists
                .backdate(&mut self.slab, (list, handle), (now, idle_ms), arrival)
        {
            self.note_insertion(key, list, since);
            self.backdate_queued((key, handle), since);
            self.fit_age_table();
        }
    }

    /// Gives a new stub the age of its string. This makes no room, so it may be a part of an eviction.
    pub(super) fn backdate_stub(&mut self, (key, handle): (&Key<'_>, Handle), idle_ms: u64) {
        let (list, now) = (
            self.list_of(handle, self.slab.meta(handle)),
            Moment::of(self.latest),
        );
        self.lists.remove(&mut self.slab, list, handle);
        if let Some(since) = self.lists.backdate(
            &mut self.slab,
            (list, handle),
            (now, idle_ms),
            Arrival::Unordered,
        ) {
            self.note_insertion(key, list, since);
        }
    }

    /// Tells those that count on lists to grow only at their heads.
    pub(super) fn note_insertion(&mut self, key: &Key<'_>, list: ListId, since: Moment) {
        if let Some(sweep) = &mut self.sweep {
            sweep.note_insertion(key, since);
        }
        if let Some((_, left)) = self
            .unsorted
            .iter_mut()
            .flatten()
            .find(|(one, _)| *one == list)
        {
            *left += 1;
        }
    }

    /// An item from LRU joins the longer queue, whose ages are most like those that it had.
    fn queue_for(&self, bin: Bin, recency: Recency) -> ListId {
        let [first, main] = [ListKind::First, ListKind::Main].map(|kind| ListId::new(bin, kind));
        let is_main = recency.queue.map_or_else(
            || self.lists.count(main) > self.lists.count(first),
            |queue| queue.is_main,
        );
        if is_main { main } else { first }
    }

    /// Whether an evictable value of `bytes` bytes would only take the room of younger items. If so, it counts as evicted.
    ///
    /// O(bins), so this is for long values. A short one is stored at the tail, where it makes room for the next.
    pub fn declines(
        &mut self,
        key: &Key<'_>,
        (bytes, has_deadline): (usize, bool),
        recency: Recency,
        now: Time,
    ) -> bool {
        let share = self.share_of(key);
        let has_room =
            !self.is_at_maximum(share) && self.spare_bytes() + self.supply_bytes() >= bytes;
        let evicting = self.candidates(Some(share)).evicting;
        if has_room
            || self.flash.is_some()
            || !self.may_lose(key, has_deadline)
            || !evicting.contains(share)
        {
            return false;
        }
        let donors = evicting
            .iter()
            .filter(|&one| one == share || !self.is_at_maximum(share));
        let oldest_ms = donors
            .filter_map(|one| self.eviction_age_ms(one, recency, now))
            .max();
        let is_colder = oldest_ms.is_some_and(|ms| recency.unused_ms() > ms);
        if is_colder {
            self.stats.evicted += 1;
            probe::report_eviction(|| Evicted {
                key: key.bytes().to_vec(),
                has_deadline,
                loss: probe::Loss::Value,
            });
        }
        is_colder
    }

    /// About how old items like this one get in a share's memory, going by its largest bin. O(classes).
    pub(super) fn eviction_age_ms(
        &self,
        share: ShareId,
        recency: Recency,
        now: Time,
    ) -> Option<u64> {
        let bins = self.slab.bins_of(share).filter(|bin| !bin.has_stubs());
        let lists = bins.map(|bin| match self.lists.queues(share) {
            Queues::Fifo => self.queue_for(bin, recency),
            Queues::One | Queues::Parted => ListId::new(bin, ListKind::First),
        });
        let largest = lists
            .filter(|&list| self.lists.count(list) > 0)
            .max_by_key(|list| self.lists.pages_to_go(&self.slab, list.bin()))?;
        Some(Moment::of(now).ms_since(self.lists.tail_used_since(&self.slab, largest)?))
    }
}
