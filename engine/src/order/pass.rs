//! A pass over all lists, each from its head, that tells the age of each item. With that the item can change lists without
//! becoming younger.
//!
//! The cursor is at the next item. Like an age mark, it moves to the next older one when that leaves its place. So a pass ends, and
//! misses the items that are used before their turn.

use super::{ListId, Lists};
use crate::item::Meta;
use crate::slab::{Handle, Slab};

/// The clock of the oldest mark since which an item was not used.
#[derive(Clone, Copy, Debug)]
pub(crate) struct UnusedSince(u64);

pub(super) struct Pass {
    /// The last one is being passed.
    lists: Vec<ListId>,
    pub(super) next: Handle,
    since: UnusedSince,
}

impl Lists {
    /// Begins with the largest class, in place of any other pass.
    pub(crate) fn begin_pass(&mut self, slab: &mut Slab) {
        self.pass_from(
            slab,
            self.all().filter(|&list| self.count(list) > 0).collect(),
        );
    }

    fn pass_from(&mut self, slab: &mut Slab, lists: Vec<ListId>) {
        let next = lists
            .last()
            .map(|list| mark(slab, self.lists[list.index()].head()));
        self.pass = next.map(|next| Pass {
            lists,
            next,
            since: UnusedSince(self.clock()),
        });
    }

    /// `None` at the end. Not during a walk.
    pub(crate) fn next_of_pass(&mut self, slab: &mut Slab) -> Option<(Handle, UnusedSince)> {
        debug_assert!(self.cursors.is_empty());
        while let Some(Pass { mut lists, .. }) = self.pass.take_if(|pass| pass.next.is_none()) {
            lists.pop();
            self.pass_from(slab, lists);
        }
        let pass = self.pass.as_mut()?;
        let (list, handle) = (*pass.lists.last()?, pass.next);
        match self.ages.first_mark_at(list, handle) {
            Some(made) => pass.since.0 = pass.since.0.min(made),
            None => slab.set_meta(handle, slab.meta(handle).without(Meta::MARKED)),
        }
        pass.next = mark(slab, slab.next(handle));
        Some((handle, pass.since))
    }

    /// Adds an item as the oldest of those between the same two age marks. Not during a walk.
    pub(crate) fn insert(
        &mut self,
        slab: &mut Slab,
        list: ListId,
        handle: Handle,
        since: UnusedSince,
    ) {
        let (older, is_marked) = self.ages.insert(list, handle, since.0);
        if is_marked {
            mark(slab, handle);
        }
        self.lists[list.index()].insert_before(slab, older, handle);
    }
}

fn mark(slab: &mut Slab, handle: Handle) -> Handle {
    if !handle.is_none() {
        slab.set_meta(handle, slab.meta(handle).with(Meta::MARKED));
    }
    handle
}
