//! A walk over all lists, from the item that was used longest ago, during which they go on changing.
//!
//! Each list has a cursor at the last item that was passed. Like an age mark, it moves to the next older item when
//! that one leaves its place. An item that is put at the head is therefore ahead of the cursor again.

use super::{ListId, Lists};
use crate::item::Meta;
use crate::slab::{Handle, Slab};

#[derive(Clone, Copy)]
pub(super) struct Cursor {
    pub(super) passed: Handle,
    /// The items ahead were used at this time or later.
    used_since: u64,
}

impl Lists {
    /// Puts the cursors before the tails.
    pub(crate) fn begin_walk(&mut self) {
        let mut cursors = vec![Cursor::at(0); self.lists.len()];
        for list in self.all() {
            let idle_bytes = self.tail_idle(list).map_or(0, |idle| idle.max);
            cursors[list.index()] = Cursor::at(self.clock() - idle_bytes);
        }
        self.cursors = cursors;
    }

    /// The cursors' items keep their marked bits, which does no harm.
    pub(crate) fn end_walk(&mut self) {
        self.cursors = Vec::new();
    }

    /// Passes the oldest items, which are those of one list up to its next age mark, as long as `visit` says true.
    /// False if all lists are at their ends.
    pub(crate) fn walk(
        &mut self,
        slab: &mut Slab,
        mut visit: impl FnMut(&Slab, Handle) -> bool,
    ) -> bool {
        let ahead = |list: ListId, passed: Handle| match passed.some() {
            Some(passed) => slab.previous(passed).some(),
            None => self.tail(list),
        };
        let unfinished = self
            .all()
            .map(|list| (list, self.cursors[list.index()]))
            .filter(|&(list, cursor)| ahead(list, cursor.passed).is_some());
        let Some((list, before)) = unfinished.min_by_key(|(_, cursor)| cursor.used_since) else {
            return false;
        };
        let mut cursor = before;
        while let Some(handle) = ahead(list, cursor.passed) {
            cursor.passed = handle;
            let goes_on = visit(slab, handle);
            let is_marked = slab.meta(handle).has(Meta::MARKED);
            if is_marked && let Some(made) = self.ages.last_mark_at(list, handle) {
                cursor.used_since = made;
                break;
            } else if !goes_on {
                break;
            }
        }
        if let Some(left) = before.passed.some()
            && self.ages.last_mark_at(list, left).is_none()
            && self.pass.as_ref().is_none_or(|pass| pass.next != left)
        {
            slab.set_meta(left, slab.meta(left).without(Meta::MARKED));
        }
        slab.set_meta(cursor.passed, slab.meta(cursor.passed).with(Meta::MARKED));
        self.cursors[list.index()] = cursor;
        true
    }

    /// Moves the age marks and the cursors at `from` to `to`; false if there are none.
    pub(super) fn move_marks(&mut self, list: ListId, from: Handle, to: Handle) -> bool {
        let cursor = (self.cursors.get_mut(list.index())).filter(|cursor| cursor.passed == from);
        let pass = self.pass.as_mut().filter(|pass| pass.next == from);
        cursor.map(|cursor| cursor.passed = to).is_some()
            | pass.map(|pass| pass.next = to).is_some()
            | self.ages.replace(list, from, to)
    }
}

impl Cursor {
    pub(super) const fn at(used_since: u64) -> Self {
        Self {
            passed: Handle::NONE,
            used_since,
        }
    }
}
