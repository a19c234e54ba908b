//! Long values that are arriving in parts, out of sight until they are complete.
//!
//! If a protected key's new value has no room beside its old one, the old one is dropped only if that makes enough room.
//! Otherwise it is smaller than the new one, and stays for a failover.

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
    shortfall: Shortfall,
}

/// Compares the parts that had no room with the key's old value. That is measured as they come, so no step takes long.
struct Shortfall {
    lacking_bytes: usize,
    /// What the old value would take as parts. Of a collection: up to the cursor.
    old_bytes: usize,
    old_cursor: Option<u64>,
}

/// What has become of a long value.
pub(in crate::replication) struct Ended {
    pub(in crate::replication) key: Box<[u8]>,
    /// It is not stored, although it may not be evicted. The key may have its old value, as after [`Store::set`].
    pub(in crate::replication) is_lost: bool,
    /// It is lost, and the old value was dropped for another attempt.
    pub(super) has_made_room: bool,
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
            shortfall: Shortfall {
                lacking_bytes: 0,
                old_bytes: 0,
                old_cursor: Some(0),
            },
        });
    }

    /// The key of a lane's value.
    pub(super) fn key(&self, lane: Lane) -> Option<&[u8]> {
        Some(&self.0[lane.index()].as_ref()?.key)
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
        if staged.place.is_none() {
            staged.note_lacking(bytes.len(), store);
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

    /// Stores a lane's value. Fails like [`Store::set`].
    pub(in crate::replication) fn end(
        &mut self,
        lane: Lane,
        range: Range,
        (head, attributes): (Option<ItemHead>, &[u8]),
        store: &mut dyn Store,
        now: Time,
    ) -> Result<Ended, NotBegun> {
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
        let is_protected = !is_expired && !store.may_evict(range, &staged.key, head.ttl_ms);
        let had_value = is_protected && store.head(range, &staged.key).is_some();
        let keeps_value = had_value && staged.shortfall.lacking_bytes > staged.shortfall.old_bytes;
        let is_stored = match staged.place {
            Some(place) if is_whole && !is_expired => {
                store.stage_end(place, range, &staged.key, head, attributes)
            }
            place => {
                place.into_iter().for_each(|place| store.stage_abort(place));
                if !keeps_value {
                    store.delete(range, &staged.key);
                }
                false
            }
        };
        Ok(Ended {
            key: staged.key,
            is_lost: is_protected && !is_stored,
            has_made_room: had_value && !keeps_value && !is_stored,
        })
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
    /// A part of this length has found no room.
    #[cold]
    fn note_lacking(&mut self, bytes: usize, store: &dyn Store) {
        if store.may_evict(self.range, &self.key, self.head.ttl_ms) {
            return;
        }
        let (shortfall, is_string) = (&mut self.shortfall, self.head.elements_count == 0);
        shortfall.lacking_bytes += bytes;
        store.read(self.range, &self.key, &mut |old| {
            shortfall.old_bytes = match old.elements {
                None if is_string => old.head.value_bytes,
                Some(elements) if !is_string => {
                    let bytes_min = shortfall.lacking_bytes.saturating_sub(shortfall.old_bytes);
                    (shortfall.old_bytes)
                        .saturating_add(elements.skip(&mut shortfall.old_cursor, bytes_min))
                }
                // Their lengths don't tell which takes more memory.
                _ => usize::MAX,
            };
        });
    }

    pub(super) fn free(self, store: &mut dyn Store) {
        if let Some(place) = self.place {
            store.stage_abort(place);
        }
    }
}
