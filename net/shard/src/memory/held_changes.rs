//! The memory of the changes that a follower holds back until their transactions are whole.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use fulmar_cluster::replication::HeldBytes;
use fulmar_cluster::replication::limits::{BATCH_BYTES_MAX, LOG_MEMORY_DIVISOR};
use fulmar_engine::Cache;

use super::{Account, Budget, Charge};

/// A node gives them as much as its logs and at least this, but no more than this fraction of its limit.
const BYTES_MIN: usize = 32 << 20;
const LIMIT_DIVISOR: usize = 4;
/// A shard applies its buffers in one step.
const BUFFERED_BYTES_MAX: usize = 64 << 20;

/// One shard's part.
#[derive(Default)]
pub(crate) struct HeldChanges {
    /// A primary's spilled effects have the same limit, but are counted apart.
    is_spilled: bool,
    bytes: HeldBytes,
    charge: Option<Charge>,
}

impl HeldChanges {
    pub(crate) fn spilled() -> Self {
        Self {
            is_spilled: true,
            ..Self::default()
        }
    }

    /// Returns some of the buffers' memory to the node, before the next count.
    pub(crate) fn free(&mut self, bytes: usize) {
        if let Some(charge) = &mut self.charge {
            charge.set(charge.bytes().saturating_sub(bytes));
        }
    }

    /// Counts what is held now. False if that is too much.
    pub(crate) fn set(
        &mut self,
        bytes: HeldBytes,
        budget: Option<&Arc<Budget>>,
        cache: &Cache,
    ) -> bool {
        let more = bytes
            .total()
            .wrapping_sub(std::mem::replace(&mut self.bytes, bytes).total());
        let charge = self
            .charge
            .get_or_insert_with(|| Charge::new(Account::Replication, budget));
        charge.set(bytes.buffered);
        let (of_node, limit, has_room) = match budget {
            Some(budget) => (
                budget.held_changes[usize::from(self.is_spilled)]
                    .fetch_add(more, Relaxed)
                    .wrapping_add(more),
                budget.limit(),
                budget.can_cover_overdraft(),
            ),
            None => (bytes.total(), super::room::limit_of(cache), true),
        };
        let bytes_max = (limit / LOG_MEMORY_DIVISOR)
            .max(BYTES_MIN)
            .min(limit / LIMIT_DIVISOR);
        bytes.total() <= BATCH_BYTES_MAX
            || has_room && of_node <= bytes_max && bytes.buffered <= BUFFERED_BYTES_MAX
    }
}

impl Budget {
    fn can_cover_overdraft(&self) -> bool {
        let of_shards = self
            .unused
            .iter()
            .chain(&self.evictable)
            .map(|one| one.load(Relaxed));
        !self.needs_claims() || self.available().saturating_add_unsigned(of_shards.sum()) >= 0
    }
}
