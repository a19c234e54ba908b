//! The order in which items are evicted: lists per bin, with marks that tell how long ago their items
//! were added or moved to the front.

mod age_table;
mod ages;
mod cursors;
mod id;
mod insert;
mod list;
mod moment;
mod next;
mod pass;

use ages::Ages;
pub use ages::Arrival;
pub(crate) use ages::Idle;
use cursors::Cursor;
use id::LISTS_PER_SHARE;
pub(crate) use id::{ListId, ListKind};
use list::List;
pub(crate) use moment::Moment;

use crate::item::{Meta, Stored};
use crate::limits::PAGE_BYTES;
use crate::slab::{Bin, CLASSES_COUNT, Handle, Slab};
use crate::{ShareId, Time};

/// Which lists a bin has, and what for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Queues {
    /// One, in the order of use.
    One,
    /// S3-FIFO's two.
    Fifo,
    /// Two, each in the order of use: the first of what may go, the main one of what stays.
    Parted,
}

impl Queues {
    const fn kinds_count(self) -> usize {
        match self {
            Self::One => 1,
            Self::Fifo | Self::Parted => ListKind::COUNT,
        }
    }
}

/// The lists of all bins, and a clock that counts what is put at their heads.
pub(crate) struct Lists {
    lists: Vec<List>,
    ages: Ages,
    /// Of each share.
    queues: Vec<Queues>,
    /// The same while there is one share.
    only_queues: Option<Queues>,
    /// One for each list during a walk.
    cursors: Vec<Cursor>,
    pass: Option<pass::Pass>,
    table: Option<Box<age_table::AgeTable>>,
}

impl Lists {
    /// Bytes beside the struct's own, at the start.
    pub(crate) const fn bytes_for(queues: Queues) -> usize {
        LISTS_PER_SHARE * size_of::<List>()
            + queues.kinds_count() * CLASSES_COUNT * Ages::BYTES_PER_LIST
    }

    /// The same now.
    pub(crate) fn bytes(&self) -> usize {
        size_of_val(&*self.lists) + self.ages.bytes()
    }

    pub(crate) fn new(queues: Queues) -> Self {
        Self {
            lists: vec![List::EMPTY; LISTS_PER_SHARE],
            ages: Ages::new(queues.kinds_count() * CLASSES_COUNT),
            queues: vec![queues],
            only_queues: Some(queues),
            cursors: Vec::new(),
            pass: None,
            table: None,
        }
    }

    /// Makes lists for so many shares, which are several.
    pub(crate) fn divide(&mut self, shares_count: usize) {
        self.only_queues = None;
        self.queues.resize(shares_count, Queues::One);
        self.lists
            .resize(shares_count * LISTS_PER_SHARE, List::EMPTY);
        self.ages.resize(self.lists.len());
        if !self.cursors.is_empty() {
            self.cursors.resize(self.lists.len(), Cursor::START);
        }
    }

    /// The shares that have lists.
    pub(crate) fn shares(&self) -> impl Iterator<Item = ShareId> + use<> {
        ShareId::all().take(self.queues.len())
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = ListId> + use<> {
        self.shares().flat_map(ListId::of_share)
    }

    /// Which lists a share uses.
    #[inline]
    pub(crate) fn queues(&self, share: ShareId) -> Queues {
        self.queues[share.index()]
    }

    /// The same for the default share; `None` if there are others.
    #[inline(always)]
    pub(crate) fn only_queues(&self) -> Option<Queues> {
        self.only_queues
    }

    /// A share uses other lists from now on. Lists that are no longer used must be empty.
    pub(crate) fn set_queues(&mut self, share: ShareId, queues: Queues) {
        let lists_count = queues.kinds_count() * CLASSES_COUNT;
        debug_assert!(
            ListId::of_share(share)
                .skip(lists_count)
                .all(|list| self.count(list) == 0)
        );
        self.queues[share.index()] = queues;
        if let Some(only) = &mut self.only_queues {
            *only = queues;
            self.ages.resize(lists_count);
        }
    }

    /// The lists of a bin that items go from.
    pub(crate) fn losing(&self, bin: Bin) -> impl Iterator<Item = ListId> + '_ {
        let is_parted = self.queues(bin.share) == Queues::Parted;
        ListId::of_bin(bin).filter(move |list| !is_parted || list.kind() == ListKind::First)
    }

    /// The last item of a list.
    #[inline]
    pub(crate) fn tail(&self, list: ListId) -> Option<Handle> {
        self.lists[list.index()].tail()
    }

    /// Number of items in a list.
    #[inline]
    pub(crate) fn count(&self, list: ListId) -> usize {
        self.lists[list.index()].count()
    }

    /// Adds an item at the front.
    #[inline]
    pub(crate) fn push_front(&mut self, slab: &mut Slab, list: ListId, handle: Handle) {
        self.tick(slab, list, handle);
        self.lists[list.index()].push_front(slab, handle);
    }

    /// Moves an item to the front.
    #[inline(never)]
    pub(crate) fn move_to_front(&mut self, slab: &mut Slab, list: ListId, handle: Handle) {
        self.tick(slab, list, handle);
        self.pass_marks(slab, list, handle);
        self.lists[list.index()].move_to_front(slab, handle);
    }

    /// The same for a caller that has read the item's meta word. Most uses need no mark.
    #[inline(always)]
    pub(crate) fn move_used_to_front(
        &mut self,
        slab: &mut Slab,
        list: ListId,
        handle: Handle,
        meta: Meta,
    ) {
        if meta.has(Meta::CHAIN | Meta::MARKED) || self.ages.must_note_use() {
            return self.move_to_front(slab, list, handle);
        }
        self.ages.advance(list.bin().chunk_bytes());
        self.lists[list.index()].move_to_front(slab, handle);
    }

    /// Takes an item out.
    #[inline]
    pub(crate) fn remove(&mut self, slab: &mut Slab, list: ListId, handle: Handle) {
        self.pass_marks(slab, list, handle);
        self.lists[list.index()].remove(slab, handle);
    }

    /// Replaces `from` by its copy `to`.
    pub(crate) fn replace(&mut self, slab: &mut Slab, list: ListId, from: Handle, to: Handle) {
        if slab.meta(from).has(Meta::MARKED) {
            self.move_marks(list, from, to);
        }
        if let Some(table) = &mut self.table {
            table.note_move(slab, from, to);
        }
        self.lists[list.index()].replace(slab, from, to);
    }

    /// Forgets all items.
    pub(crate) fn clear(&mut self) {
        self.lists.fill(List::EMPTY);
        self.ages.clear();
        self.pass = None;
        self.cursors.fill(Cursor::START);
        self.end_table();
    }

    /// How long ago the last item was added or moved to the front; `None` for an empty list.
    pub(crate) fn tail_idle(&self, list: ListId) -> Option<Idle> {
        self.tail(list).map(|_| self.ages.tail_idle(list))
    }

    /// A lower bound of how long ago the first item was added or moved to the front.
    pub(crate) fn head_idle_min(&self, list: ListId) -> u64 {
        self.ages.idle_min(list, self.lists[list.index()].head())
    }

    /// Bytes of all that was used so far.
    pub(crate) fn clock(&self) -> u64 {
        self.ages.clock()
    }

    /// Sets the common clock of all caches.
    pub(crate) fn observe(&mut self, clock_of_all: u64) {
        self.ages.observe(clock_of_all);
    }

    /// The items of a list, from the front.
    pub(crate) fn iter<'a>(
        &self,
        slab: &'a Slab,
        list: ListId,
    ) -> impl Iterator<Item = Handle> + 'a {
        self.lists[list.index()].iter(slab)
    }

    /// Panics unless all lists are whole and their marks in order.
    pub(crate) fn check_integrity(&self, slab: &Slab) {
        for id in self.all() {
            let list = &self.lists[id.index()];
            list.check_integrity(slab);
            if list.count() > 0 {
                let order: Vec<Handle> = list.iter(slab).collect();
                self.ages.check_integrity(slab, id, &order);
            }
        }
    }

    #[inline(always)]
    fn tick(&mut self, slab: &mut Slab, list: ListId, handle: Handle) {
        if self.ages.must_note_use() {
            self.note_use(slab, handle);
        }
        let meta = slab.meta(handle);
        let segments_bytes = match meta.has(Meta::CHAIN) {
            // Using the newest item again makes no other one older.
            true if self.lists[list.index()].head() == handle => return self.ages.advance(1),
            true => Stored::new(slab, handle, meta).len(),
            false => 0,
        };
        let chunk_bytes = list.bin().chunk_bytes();
        self.ages.advance(chunk_bytes.max(segments_bytes));
    }

    #[cold]
    fn note_use(&mut self, slab: &mut Slab, handle: Handle) {
        if self.ages.is_due() {
            self.mark_heads(slab);
        }
        if let Some(table) = &mut self.table {
            table.note_use(slab, handle);
        }
    }

    pub(crate) fn set_time(&mut self, slab: &mut Slab, now: Time) {
        if self.ages.set_time(now) {
            self.mark_heads(slab);
        }
        if self
            .table
            .as_mut()
            .is_some_and(|table| table.set_time(self.ages.now()).is_none())
        {
            self.end_table();
        }
    }

    pub(crate) fn unused_since(&self, list: ListId, handle: Handle) -> Option<Moment> {
        self.ages.unused_since(list, handle)
    }

    #[cold]
    fn mark_heads(&mut self, slab: &mut Slab) {
        let all_bytes = slab.in_use_count() * PAGE_BYTES;
        let in_use_count = self
            .only_queues
            .map_or(self.lists.len(), |only| only.kinds_count() * CLASSES_COUNT);
        let heads = self.lists[..in_use_count].iter().map(List::head);
        for head in heads.clone().filter_map(Handle::some) {
            let meta = slab.meta(head).with(Meta::MARKED);
            slab.set_meta(head, meta);
        }
        self.ages.mark(heads, all_bytes);
    }

    /// An item leaves its place, so its marks move to the next older one.
    #[inline]
    fn pass_marks(&mut self, slab: &mut Slab, list: ListId, handle: Handle) {
        let meta = slab.meta(handle);
        if meta.has(Meta::MARKED) {
            self.pass_on(slab, list, handle);
        }
    }

    #[cold]
    fn pass_on(&mut self, slab: &mut Slab, list: ListId, handle: Handle) {
        let meta = slab.meta(handle).without(Meta::MARKED);
        slab.set_meta(handle, meta);
        let next = slab.next(handle);
        if self.move_marks(list, handle, next) && !next.is_none() {
            let meta = slab.meta(next).with(Meta::MARKED);
            slab.set_meta(next, meta);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use proptest::prelude::{Strategy, any, proptest};

    use super::{ListId, ListKind, Lists, Queues};
    use crate::item::Meta;
    use crate::slab::{ClassId, Handle, Slab};

    /// The lists, and an oracle of when each item was last used.
    struct Pair {
        slab: Slab,
        lists: Lists,
        used_at: [HashMap<Handle, u64>; 2],
        uses: u64,
    }

    impl Pair {
        fn new() -> Self {
            Self {
                slab: Slab::new(16).expect("address space"),
                lists: Lists::new(Queues::One),
                used_at: [HashMap::new(), HashMap::new()],
                uses: 0,
            }
        }

        fn list(which: usize) -> ListId {
            let class = ClassId::fitting([24, 64][which]).expect("small");
            ListId::new(class.into(), ListKind::First)
        }

        fn nth(&self, which: usize, number: usize) -> Option<Handle> {
            let count = self.lists.count(Self::list(which));
            let order = || self.lists.iter(&self.slab, Self::list(which));
            (count > 0).then(|| order().nth(number % count).expect("in the list"))
        }

        fn add(&mut self, which: usize) {
            let handle = self.slab.allocate(Self::list(which).bin()).expect("room");
            self.slab.set_meta(handle, Meta::item(0, 0, 0));
            self.uses += Self::list(which).bin().chunk_bytes() as u64;
            self.lists
                .push_front(&mut self.slab, Self::list(which), handle);
            self.used_at[which].insert(handle, self.uses);
        }

        fn touch(&mut self, which: usize, number: usize) {
            if let Some(handle) = self.nth(which, number) {
                self.uses += Self::list(which).bin().chunk_bytes() as u64;
                self.lists
                    .move_to_front(&mut self.slab, Self::list(which), handle);
                self.used_at[which].insert(handle, self.uses);
            }
        }

        fn remove(&mut self, which: usize, number: usize) {
            if let Some(handle) = self.nth(which, number) {
                self.lists.remove(&mut self.slab, Self::list(which), handle);
                self.slab.free(handle);
                self.used_at[which].remove(&handle);
            }
        }

        fn relocate(&mut self, which: usize, number: usize) {
            if let Some(from) = self.nth(which, number) {
                let list = Self::list(which);
                let class = list.bin();
                let to = self.slab.allocate(class).expect("room");
                self.slab.copy((from, 0), (to, 0), class.chunk_bytes());
                self.lists.replace(&mut self.slab, list, from, to);
                self.slab.free(from);
                let used_at = self.used_at[which].remove(&from).expect("known");
                self.used_at[which].insert(to, used_at);
            }
        }

        fn check(&self) {
            self.lists.check_integrity(&self.slab);
            for which in 0..2 {
                let list = Self::list(which);
                let Some(tail) = self.lists.tail(list) else {
                    assert!(self.lists.tail_idle(list).is_none());
                    continue;
                };
                let idle = self.lists.tail_idle(list).expect("an item");
                let truth = self.uses - self.used_at[which][&tail];
                assert!(idle.min <= truth, "{idle:?}, but {truth}");
                assert!(truth <= idle.max, "{idle:?}, but {truth}");
                let head = self.nth(which, 0).expect("an item");
                let truth = self.uses - self.used_at[which][&head];
                assert!(self.lists.head_idle_min(list) <= truth);
            }
        }
    }

    proptest! {
        #[test]
        fn ages_hold_the_truth(
            steps in proptest::collection::vec(
                (0usize..10, any::<bool>(), any::<proptest::sample::Index>(), 1usize..200)
                    .prop_map(|(kind, which, number, repeats)| {
                        (kind, usize::from(which), number, repeats)
                    }),
                1..60,
            ),
        ) {
            let mut pair = Pair::new();
            for (kind, which, number, repeats) in steps {
                let number = number.index(1 << 20);
                match kind {
                    0..=2 => (0..repeats.min(60)).for_each(|_| pair.add(which)),
                    3 => pair.touch(which, 0),
                    4..=6 => (0..repeats).for_each(|step| pair.touch(which, number + step * 7)),
                    7 => (0..repeats / 20).for_each(|step| pair.remove(which, number + step)),
                    8 => (0..repeats / 20).for_each(|_| pair.remove(which, usize::MAX - 1)),
                    _ => pair.relocate(which, number),
                }
                pair.check();
            }
        }
    }

    /// However old, the bounds stay near each other.
    #[test]
    fn ages_are_known_within_a_third() {
        let mut pair = Pair::new();
        for _ in 0..500 {
            pair.add(0);
            pair.add(1);
        }
        for round in 0..500 {
            for step in 0..500 {
                pair.touch(0, step % 8);
            }
            let idle = pair.lists.tail_idle(Pair::list(1)).expect("items");
            if round > 20 {
                assert!(
                    idle.max == u64::MAX || idle.max < idle.min * 4 / 3,
                    "{idle:?}"
                );
                assert!(idle.min > (pair.uses - 1_000) * 3 / 4, "{idle:?}");
            }
        }
        pair.check();
    }
}
