//! Adds items by their ages instead of at the head. A walk may miss these.

use super::pass::mark;
use super::{Arrival, ListId, Lists, Moment};
use crate::item::{Meta, Stored};
use crate::limits::PAGE_BYTES;
use crate::slab::{Handle, Slab};

/// So many items at a tail don't count for its age. They may have arrived only to be evicted next.
const TAIL_SKIPS: usize = 64;

impl Lists {
    /// Adds an item as the oldest of those between the same two age marks.
    pub(crate) fn insert(&mut self, slab: &mut Slab, list: ListId, handle: Handle, since: Moment) {
        self.insert_at(slab, (list, handle), since, false);
    }

    /// Adds an item that was just written, but last used `idle_ms` before `now`. Returns since when it counts as unused, unless it is at the head.
    pub(crate) fn backdate(
        &mut self,
        slab: &mut Slab,
        (list, handle): (ListId, Handle),
        (now, idle_ms): (Moment, u64),
        arrival: Arrival,
    ) -> Option<Moment> {
        let bytes = Stored::new(slab, handle, slab.meta(handle))
            .len()
            .max(list.bin().chunk_bytes());
        let since = self.ages.backdate(
            (now, idle_ms),
            arrival,
            (bytes, slab.in_use_count() * PAGE_BYTES),
        );
        match since {
            Some(since) => {
                self.insert_at(slab, (list, handle), since, arrival == Arrival::OldestFirst);
            }
            None => self.lists[list.index()].push_front(slab, handle),
        }
        since
    }

    fn insert_at(
        &mut self,
        slab: &mut Slab,
        (list, handle): (ListId, Handle),
        since: Moment,
        is_youngest: bool,
    ) {
        let (older, is_marked) = self.ages.insert(list, handle, since, is_youngest);
        if is_marked {
            mark(slab, handle);
        }
        if is_youngest {
            self.unmark(slab, list, older);
        }
        self.lists[list.index()].insert_before(slab, older, handle);
        if let Some(table) = &mut self.table {
            table.note_insertion(slab, handle, since);
        }
    }

    /// The items near a list's tail were used after this moment; `None` if no mark tells.
    pub(crate) fn tail_used_since(&self, slab: &Slab, list: ListId) -> Option<Moment> {
        let last = std::iter::successors(self.tail(list), |&handle| slab.previous(handle).some());
        let marked = last
            .take(TAIL_SKIPS.min(self.count(list) / 8))
            .filter(|&handle| slab.meta(handle).has(Meta::MARKED));
        let newest = marked
            .chain([Handle::NONE])
            .filter_map(|handle| self.ages.last_mark_at(list, handle))
            .max();
        newest.or_else(|| self.ages.mark_after(Moment::EARLIEST))
    }
}
