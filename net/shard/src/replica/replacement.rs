//! What becomes of a protected key's old value when its new one, which has come in one piece, finds no room.
//!
//! The old value stays if it is no larger, so that a failover finds the key. The copy then takes no more memory than it will
//! when it has caught up, so this keeps no copy from catching up that has room for its primary's keys.

use fulmar_cluster::replication::{Elements, Stamp};
use fulmar_engine::{Cache, Key, probe};

use super::ShardStore;
use super::pieces::Source;
use crate::{Effect, Held, Writes};

/// About what a deadline adds to an item.
const DEADLINE_BYTES: usize = 16;

#[derive(Clone, Copy)]
pub(super) struct NewValue {
    /// The length of the string, or of the collection's piece.
    pub(super) bytes_count: usize,
    pub(super) has_deadline: bool,
    pub(super) stamp: Option<Stamp>,
}

impl ShardStore<'_> {
    /// Ends a write whose first `attempt` has failed. True if the value is stored after all.
    #[cold]
    pub(super) fn replace_when_full(
        &mut self,
        key: &Key<'_>,
        new: NewValue,
        attempt: &dyn Fn(&mut Self) -> bool,
    ) -> bool {
        let size = new.bytes_count + DEADLINE_BYTES * usize::from(new.has_deadline);
        let mut is_stored = false;
        if self.cache.may_lose(key, new.has_deadline) {
            probe::report_loss(key.bytes(), probe::Loss::Value);
        } else if let Some((old_size, is_plain)) = self.size_of(key, size) {
            let budget = self.budget.filter(|_| is_plain);
            if is_plain && size <= old_size {
                let _claim = budget.and_then(|budget| budget.claim(Writes::Freeing(0), self));
                is_stored = attempt(self);
            }
            if !is_stored && size >= old_size {
                return false;
            }
            if !is_stored {
                // The new value takes the old one's memory in the same step, so that no failover comes in between.
                self.cache.delete(key, self.time);
                let _claim = budget.and_then(|budget| budget.claim(Writes::Admitted, self));
                is_stored = attempt(self);
            }
        }
        self.end_write(key, is_stored, new.stamp, Effect::Whole);
        is_stored
    }

    /// The size of a string or a collection as it would arrive in one piece, and whether it takes that much memory.
    /// A collection is measured only until it exceeds `new_size`.
    fn size_of(&self, key: &Key<'_>, new_size: usize) -> Option<(usize, bool)> {
        let item = self.cache.peek_any(key, self.time)?;
        let deadline_bytes = DEADLINE_BYTES * usize::from(item.deadline().is_some());
        let Some(collection) = item.collection() else {
            let value = item.value();
            let is_plain = value.saved_bytes() == 0 && !value.is_on_flash();
            return Some((value.len() + deadline_bytes, is_plain));
        };
        let budget = self.budget;
        let piece_bytes = Source { collection, budget }.skip(&mut Some(0), new_size + 1);
        Some((piece_bytes + deadline_bytes, true))
    }
}

impl Held for ShardStore<'_> {
    fn engine(&mut self, place: usize) -> Option<&mut Cache> {
        (place == self.index.index()).then_some(self.cache)
    }
}
