//! The walk of a full sync over a range's items.

use super::batch::SendContext;
use crate::replication::limits::SYNC_ITEMS_PER_STEP;
use crate::{Range, Seq};

/// The progress of a walk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Walk {
    At(u64),
    Ended,
}

/// A sync under way, or interrupted.
pub(super) struct FullSync {
    pub(super) id: u64,
    walk: Walk,
    /// Keys that the walk found and that are not sent yet: length and key of each, one behind the other.
    found: Vec<u8>,
    found_at: usize,
    /// Where a walk would have to start to find those again.
    walk_of_found: Walk,
    pub(super) acked: Walk,
    /// The sync ends when this is reached.
    pub(super) end: Option<Seq>,
}

const LENGTH_BYTES: usize = 2;

impl FullSync {
    pub(super) fn new(id: u64) -> Self {
        Self {
            id,
            walk: Walk::At(0),
            found: Vec::new(),
            found_at: 0,
            walk_of_found: Walk::At(0),
            acked: Walk::At(0),
            end: None,
        }
    }

    /// One that has only its end to send. No follower has its name, so a later session can't go on with it.
    pub(super) fn finished() -> Self {
        Self {
            walk: Walk::Ended,
            ..Self::new(u64::MAX)
        }
    }

    /// Goes back to what was acknowledged.
    pub(super) fn rewind(&mut self) {
        self.walk = self.acked;
        self.walk_of_found = self.acked;
        self.found.clear();
        self.found_at = 0;
        self.end = None;
    }

    /// From where a later session can go on if everything sent so far arrives.
    pub(super) fn resume_point(&self, is_item_under_way: bool) -> Walk {
        if self.found_at < self.found.len() || is_item_under_way {
            self.walk_of_found
        } else {
            self.walk
        }
    }

    /// Finds more keys; false at the end.
    pub(super) fn find(&mut self, context: &SendContext<'_>, range: Range) -> bool {
        let Walk::At(cursor) = self.walk else {
            return false;
        };
        self.found.clear();
        self.found_at = 0;
        let found = &mut self.found;
        let next = context
            .store
            .walk_range(range, cursor, SYNC_ITEMS_PER_STEP, &mut |item| {
                let length = u16::try_from(item.key.len()).expect("keys are shorter than 16 KiB");
                found.extend_from_slice(&length.to_le_bytes());
                found.extend_from_slice(item.key);
            });
        self.walk_of_found = self.walk;
        self.walk = if next == 0 {
            Walk::Ended
        } else {
            Walk::At(next)
        };
        true
    }

    pub(super) fn next_key(&self) -> Option<&[u8]> {
        self.next_keys().next()
    }

    pub(super) fn next_keys(&self) -> impl Iterator<Item = &[u8]> {
        let mut rest = &self.found[self.found_at..];
        std::iter::from_fn(move || {
            let length = rest.split_off(..LENGTH_BYTES)?.try_into().ok()?;
            rest.split_off(..usize::from(u16::from_le_bytes(length)))
        })
    }

    pub(super) fn skip_key(&mut self) {
        let key_bytes = self.next_key().map_or(0, <[u8]>::len);
        self.found_at += LENGTH_BYTES + key_bytes;
    }
}
