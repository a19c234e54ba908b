//! What the eviction policy does when an item is added, used or removed. LRU is small enough to be here; the
//! other policies are in `s3_fifo` and `parted`.

use crate::cache::{Cache, s3_fifo};
use crate::item::Meta;
use crate::key::Key;
use crate::limits::EVICTION_SKIPS_MAX;
use crate::order::{ListId, ListKind, Lists, Queues};
use crate::slab::{Bin, Handle, Slab};

impl Cache {
    /// Sets whether uses are ignored: then an item is evicted as early as if it had not been used.
    pub fn leave_untouched(&mut self, is_untouched: bool) {
        self.is_untouched = is_untouched;
    }

    /// See [`leave_untouched`](Self::leave_untouched).
    #[inline]
    pub fn is_untouched(&self) -> bool {
        self.is_untouched
    }

    /// An item is used.
    #[inline(never)]
    pub(super) fn touch_handle(&mut self, handle: Handle) {
        self.touch_item(handle, self.slab.meta(handle));
    }

    /// The same for a caller that has read the item's meta word.
    #[inline(always)]
    pub(super) fn touch_item(&mut self, handle: Handle, meta: Meta) {
        if self.is_untouched {
            return self.leave_in_place(handle);
        }
        match self.lists.only_queues() {
            Some(queues) => self.touch_in(queues, handle, meta, None),
            None => self.touch_in_share(handle, meta),
        }
    }

    /// The same for a read, which counts as a hit.
    #[inline(always)]
    pub(super) fn hit(&mut self, handle: Handle, meta: Meta) {
        self.stats.hits += 1;
        match self.lists.only_queues() {
            Some(_) => self.touch_item(handle, meta),
            None => self.hit_in_share(handle, meta),
        }
    }

    #[inline(never)]
    fn hit_in_share(&mut self, handle: Handle, meta: Meta) {
        let bin = self.list_bin_of(handle, meta);
        self.count_hit(bin.share);
        match self.is_untouched {
            true => self.leave_in_place(handle),
            false => self.touch_in(self.lists.queues(bin.share), handle, meta, Some(bin)),
        }
    }

    #[inline(never)]
    fn touch_in_share(&mut self, handle: Handle, meta: Meta) {
        let bin = self.list_bin_of(handle, meta);
        self.touch_in(self.lists.queues(bin.share), handle, meta, Some(bin));
    }

    /// Without shares there is no `bin`, and only LRU needs to find it.
    #[inline(always)]
    fn touch_in(&mut self, queues: Queues, handle: Handle, meta: Meta, bin: Option<Bin>) {
        match queues {
            Queues::One => {
                let bin = match bin {
                    Some(bin) => bin,
                    None => self.list_class_of(handle, meta).into(),
                };
                let list = ListId::new(bin, ListKind::First);
                self.lists
                    .move_used_to_front(&mut self.slab, list, handle, meta);
            }
            Queues::Fifo => s3_fifo::touch(&mut self.slab, handle, meta),
            Queues::Parted => self.touch_parted(handle),
        }
    }

    /// Those of the share in whose page an item lies.
    #[inline]
    pub(super) fn queues_of(&self, handle: Handle) -> Queues {
        self.lists
            .only_queues()
            .unwrap_or_else(|| self.lists.queues(self.slab.bin_of(handle).share))
    }

    /// Handles an access that must not count as a use.
    #[cold]
    fn leave_in_place(&mut self, handle: Handle) {
        if self.queues_of(handle) == Queues::Parted {
            // It may have another deadline now.
            self.put_in_its_list(handle, false);
        }
    }

    /// Puts a complete item, of which `old` is what its key had, into its list.
    #[inline]
    pub(super) fn enlist(&mut self, key: &Key<'_>, handle: Handle, old: Option<Handle>) {
        let list = match self.queues_of(handle) {
            Queues::One => ListId::new(
                self.list_bin_of(handle, self.slab.meta(handle)),
                ListKind::First,
            ),
            Queues::Fifo => {
                self.set_fifo_flags(key, handle, old);
                self.list_of(handle, self.slab.meta(handle))
            }
            Queues::Parted => return self.enlist_parted(handle),
        };
        self.lists.push_front(&mut self.slab, list, handle);
    }

    /// An item that replaces another takes over its FIFO flags, and counts as used unless the other was hidden, as a
    /// lock is. One whose key is in the ghost goes to the main list: coming back so soon, it has proved useful.
    #[inline(never)]
    fn set_fifo_flags(&mut self, key: &Key<'_>, handle: Handle, old: Option<Handle>) {
        let meta = self.slab.meta(handle);
        let items_count = self.index.len();
        let flags = match (old, &mut self.ghost) {
            (Some(old), _) if self.slab.meta(old).has(Meta::HIDDEN) => {
                self.slab.meta(old).0 & Meta::FIFO_FLAGS
            }
            (Some(old), _) => self.slab.meta(old).0 & Meta::MAIN | Meta::USED,
            (None, Some(ghost)) => {
                if ghost.take(key.hash(), items_count) {
                    Meta::MAIN
                } else {
                    0
                }
            }
            (None, None) => 0,
        };
        self.slab.set_meta(handle, meta.with(flags));
    }

    /// The item of a bin that goes next. Leased items are in use, so they are moved to the front instead.
    /// `None` if no other was found.
    #[inline]
    pub(super) fn victim(&mut self, bin: Bin) -> Option<Handle> {
        match self.lists.queues(bin.share) {
            Queues::One => least_recently_used(&mut self.lists, &mut self.slab, bin),
            Queues::Fifo => s3_fifo::victim(&mut self.lists, &mut self.slab, bin),
            Queues::Parted => self.victim_of_parted(bin),
        }
    }

    /// An item that is still in its list is about to be evicted.
    #[inline]
    pub(super) fn remember(&mut self, handle: Handle, hash: u64) {
        if let Some(ghost) = &mut self.ghost
            && !self.slab.meta(handle).has(Meta::MAIN)
            && self.lists.queues(self.slab.bin_of(handle).share) == Queues::Fifo
        {
            ghost.add(hash);
        }
    }

    /// Whether the item at a list's tail was not used since it came there. Items that were used are moved on
    /// first, a bounded number of them.
    pub(super) fn is_tail_idle(&mut self, list: ListId) -> bool {
        match self.lists.queues(list.bin().share) {
            Queues::One | Queues::Parted => true,
            Queues::Fifo => s3_fifo::is_tail_idle(&mut self.lists, &mut self.slab, list),
        }
    }
}

#[inline]
fn least_recently_used(lists: &mut Lists, slab: &mut Slab, bin: Bin) -> Option<Handle> {
    let list = ListId::new(bin, ListKind::First);
    for _ in 0..EVICTION_SKIPS_MAX {
        let tail = lists.tail(list)?;
        if !slab.meta(tail).has(Meta::LEASED) {
            return Some(tail);
        }
        lists.move_to_front(slab, list, tail);
    }
    None
}
