//! A walk over all lists, from the item that was used longest ago, during which they go on changing.
//!
//! Each list has a cursor at the last item that was passed. Like an age mark, it moves to the next older item when
//! that one leaves its place. An item that is put at the head is therefore ahead of the cursor again.

use super::{ListId, Lists, Moment};
use crate::item::Meta;
use crate::slab::{Handle, Slab};

#[derive(Clone, Copy)]
pub(super) struct Cursor {
    pub(super) passed: Handle,
    /// The items ahead were used after this.
    used_since: Moment,
}

impl Lists {
    /// Puts the cursors before the tails.
    pub(crate) fn begin_walk(&mut self) {
        let mut cursors = vec![Cursor::START; self.lists.len()];
        for list in self.all() {
            self.follow_marks(list, &mut cursors[list.index()]);
        }
        self.cursors = cursors;
    }

    fn follow_marks(&self, list: ListId, cursor: &mut Cursor) {
        cursor.used_since = self
            .ages
            .last_mark_at(list, cursor.passed)
            .unwrap_or(cursor.used_since);
    }

    /// The cursors' items keep their marked bits, which does no harm.
    pub(crate) fn end_walk(&mut self) {
        self.cursors = Vec::new();
    }

    /// Passes the oldest items, which are those of one list up to its next age mark, as long as `visit` says true.
    /// That also gets the time of this mark. False if all lists are at their ends.
    pub(crate) fn walk(
        &mut self,
        slab: &mut Slab,
        mut visit: impl FnMut(&Slab, Handle, Option<Moment>) -> bool,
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
        self.follow_marks(list, &mut cursor);
        let since = self.ages.mark_after(cursor.used_since);
        while let Some(handle) = ahead(list, cursor.passed) {
            cursor.passed = handle;
            let goes_on = visit(slab, handle, since);
            let is_marked = slab.meta(handle).has(Meta::MARKED);
            if is_marked && let Some(made) = self.ages.last_mark_at(list, handle) {
                cursor.used_since = made;
                break;
            } else if !goes_on {
                break;
            }
        }
        slab.set_meta(cursor.passed, slab.meta(cursor.passed).with(Meta::MARKED));
        self.cursors[list.index()] = cursor;
        self.unmark(slab, list, before.passed);
        true
    }

    /// Clears an item's marked bit, unless an age mark or a cursor is still there.
    pub(super) fn unmark(&self, slab: &mut Slab, list: ListId, handle: Handle) {
        let cursors = [
            self.cursors.get(list.index()).map(|cursor| cursor.passed),
            self.pass.as_ref().map(|pass| pass.next),
            self.table.as_ref().and_then(|table| Some(table.cursor?.0)),
        ];
        if !handle.is_none()
            && !cursors.contains(&Some(handle))
            && !self.ages.has_mark_at(list, handle)
        {
            slab.set_meta(handle, slab.meta(handle).without(Meta::MARKED));
        }
    }

    /// Moves the age marks and the cursors at `from` to `to`; false if there are none.
    pub(super) fn move_marks(&mut self, list: ListId, from: Handle, to: Handle) -> bool {
        let cursor = (self.cursors.get_mut(list.index())).filter(|cursor| cursor.passed == from);
        let pass = self.pass.as_mut().filter(|pass| pass.next == from);
        let table = self
            .table
            .as_mut()
            .and_then(|table| table.cursor.as_mut())
            .filter(|(next, _)| *next == from);
        cursor.map(|cursor| cursor.passed = to).is_some()
            | pass.map(|pass| pass.next = to).is_some()
            | table.map(|(next, _)| *next = to).is_some()
            | self.ages.replace(list, from, to)
    }
}

impl Cursor {
    pub(super) const START: Self = Self {
        passed: Handle::NONE,
        used_since: Moment::EARLIEST,
    };
}
