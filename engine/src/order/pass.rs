//! A pass over all lists, each from its head, that tells the age of each item. With that the item can change lists without
//! becoming younger.
//!
//! The cursor is at the next item. Like an age mark, it moves to the next older one when that leaves its place. So a pass ends, and
//! misses the items that are used before their turn.

use super::{ListId, Lists, Moment};
use crate::item::Meta;
use crate::slab::{Handle, Slab};

pub(super) struct Pass {
    /// The last one is being passed.
    lists: Vec<ListId>,
    pub(super) next: Handle,
    /// That item was not used since then.
    since: Moment,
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
            since: self.ages.now(),
        });
    }

    /// `None` at the end. Not during a walk.
    pub(crate) fn next_of_pass(&mut self, slab: &mut Slab) -> Option<(Handle, Moment)> {
        debug_assert!(self.cursors.is_empty());
        while let Some(Pass { mut lists, .. }) = self.pass.take_if(|pass| pass.next.is_none()) {
            lists.pop();
            self.pass_from(slab, lists);
        }
        let pass = self.pass.as_mut()?;
        let (list, handle) = (*pass.lists.last()?, pass.next);
        let since = self
            .ages
            .unused_since(list, handle)
            .map_or(pass.since, |made| made.min(pass.since));
        (pass.next, pass.since) = (mark(slab, slab.next(handle)), since);
        self.unmark(slab, list, handle);
        Some((handle, since))
    }
}

pub(super) fn mark(slab: &mut Slab, handle: Handle) -> Handle {
    if !handle.is_none() {
        slab.set_meta(handle, slab.meta(handle).with(Meta::MARKED));
    }
    handle
}
