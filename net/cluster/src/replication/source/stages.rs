//! Long values that are arriving in parts, out of sight until they are complete.

use crate::replication::{ItemHead, Lane, StageId, Store};
use crate::{Range, Time};

/// The values under way from one primary's core, by lane.
#[derive(Default)]
pub(in crate::replication) struct Stages([Option<Staged>; Lane::COUNT]);

pub(super) struct Staged {
    range: Range,
    key: Box<[u8]>,
    head: ItemHead,
    /// When it began, by the receiver's clock.
    begun: Time,
    pub(super) pushed_bytes: usize,
    /// `None` if there was no room for the value.
    place: Option<StageId>,
}

/// An entry continues a value that has not begun, so something was lost.
pub(in crate::replication) struct NotBegun;

impl Stages {
    pub(in crate::replication) fn begin(
        &mut self,
        lane: Lane,
        range: Range,
        key: &[u8],
        head: ItemHead,
        store: &mut dyn Store,
        now: Time,
    ) {
        self.abort(lane, store);
        self.0[lane.index()] = Some(Staged {
            range,
            key: key.into(),
            head,
            begun: now,
            pushed_bytes: 0,
            place: Some(store.stage_begin(range, key, head)),
        });
    }

    /// Takes a lane's value out, and puts another in.
    pub(super) fn replace(&mut self, lane: Lane, value: Option<Staged>) -> Option<Staged> {
        std::mem::replace(&mut self.0[lane.index()], value)
    }

    /// Drops the parts of a lane's value as they come, as if there were no room.
    pub(super) fn decline(&mut self, lane: Lane, store: &mut dyn Store) {
        if let Some(place) = self.0[lane.index()]
            .as_mut()
            .and_then(|staged| staged.place.take())
        {
            store.stage_abort(place);
        }
    }

    pub(in crate::replication) fn push(
        &mut self,
        lane: Lane,
        bytes: &[u8],
        store: &mut dyn Store,
    ) -> Result<(), NotBegun> {
        let staged = self.0[lane.index()].as_mut().ok_or(NotBegun)?;
        staged.pushed_bytes += bytes.len();
        if let Some(place) = staged
            .place
            .take_if(|place| !store.stage_push(*place, bytes))
        {
            store.stage_abort(place);
        }
        Ok(())
    }

    pub(in crate::replication) fn edit(
        &mut self,
        lane: Lane,
        changes: &[u8],
        store: &mut dyn Store,
    ) -> Result<(), NotBegun> {
        let staged = self.0[lane.index()].as_mut().ok_or(NotBegun)?;
        if let Some(place) = staged
            .place
            .take_if(|place| !store.stage_edit(*place, changes))
        {
            store.stage_abort(place);
        }
        Ok(())
    }

    /// Stores a lane's value, or deletes its key if that is not possible. Returns the key, and whether it is lost
    /// although it may not be evicted.
    pub(in crate::replication) fn end(
        &mut self,
        lane: Lane,
        range: Range,
        (head, attributes): (Option<ItemHead>, &[u8]),
        store: &mut dyn Store,
        now: Time,
    ) -> Result<(Box<[u8]>, bool), NotBegun> {
        let staged = self.0[lane.index()].take_if(|staged| staged.range == range);
        let staged = staged.ok_or(NotBegun)?;
        let passed_ms = now.ms_since(staged.begun);
        let head = head.unwrap_or_else(|| ItemHead {
            ttl_ms: staged.head.ttl_ms.map(|ms| ms.saturating_sub(passed_ms)),
            ..staged.head
        });
        let is_expired = head.ttl_ms == Some(0);
        // The store counts a collection's elements.
        let is_whole = head.elements_count > 0 || staged.pushed_bytes == head.value_bytes;
        let is_stored = match staged.place {
            Some(place) if is_whole && !is_expired => {
                store.stage_end(place, range, &staged.key, head, attributes)
            }
            place => {
                place.into_iter().for_each(|place| store.stage_abort(place));
                store.delete(range, &staged.key);
                false
            }
        };
        let is_lost =
            !is_stored && !is_expired && !store.may_evict(range, &staged.key, head.ttl_ms);
        Ok((staged.key, is_lost))
    }

    pub(in crate::replication) fn abort(&mut self, lane: Lane, store: &mut dyn Store) {
        if let Some(staged) = self.replace(lane, None) {
            staged.free(store);
        }
    }

    /// Frees the values of the ranges that `is_over` selects.
    pub(in crate::replication) fn abort_all(
        &mut self,
        is_over: impl Fn(Range) -> bool,
        store: &mut dyn Store,
    ) {
        for stage in &mut self.0 {
            if let Some(staged) = stage.take_if(|staged| is_over(staged.range)) {
                staged.free(store);
            }
        }
    }
}

impl Staged {
    pub(super) fn free(self, store: &mut dyn Store) {
        if let Some(place) = self.place {
            store.stage_abort(place);
        }
    }
}
