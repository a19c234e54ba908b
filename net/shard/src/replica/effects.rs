//! Chooses how an edit of a large value reaches the followers: as an effect in the log, as one beside it, or as the whole value.

use fulmar_cluster::FormatLevel;
use fulmar_cluster::replication::HeldBytes;
use fulmar_cluster::replication::limits::EFFECT_BYTES_MAX;
use fulmar_engine::{Cache, Key};

use super::Replica;
use crate::Now;

/// A transaction's effects take at most about this fraction of the log, or they would push out its first entries.
const TRANSACTION_LOG_DIVISOR: usize = 8;
/// The same for the entries of its spilled effects.
const SPILLING_LOG_DIVISOR: usize = 3;
/// An effect is spilled only if its value is this many times as large. Followers may have no room for that twice.
const SPILLED_VALUE_FACTOR: usize = 4;
/// One effect has at most this many times the log's size, which is a quarter of the shard's memory.
const SPILLED_LOG_FACTOR: usize = 5;
/// A command sends whole strings as a precaution only up to this size, which followers can hold back.
const PRECAUTION_BYTES_MAX: usize = 16 << 20;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Way {
    InLog,
    Spilled,
    WholeValue,
}

impl Replica {
    /// The longest changes that may be sent as an effect.
    pub(crate) fn effect_bytes_max(&self) -> usize {
        match self.replication.format_level() >= FormatLevel::HOLDS {
            true => (SPILLED_LOG_FACTOR * self.replication.log_bytes_max()).min(EFFECT_BYTES_MAX),
            false => self.replication.logged_effect_bytes_max(),
        }
    }

    pub(super) fn way_of(
        &mut self,
        key: &Key<'_>,
        changed_bytes: usize,
        cache: &Cache,
        now: Now,
    ) -> Way {
        let logged_bytes =
            u64::from(self.is_transaction) * (self.replication.log_head().0 - self.command_at.0);
        let log_bytes = self.replication.log_bytes_max();
        // A follower that has yet to answer is probably set up like this node.
        if (cache.has_flash() || self.replication.has_follower_with_flash())
            && self.recent_edits.note(key, changed_bytes, cache, now.time)
            && self.command_bytes < PRECAUTION_BYTES_MAX
        {
            Way::WholeValue
        } else if changed_bytes <= self.replication.logged_effect_bytes_max()
            && logged_bytes <= (log_bytes / TRANSACTION_LOG_DIVISOR) as u64
        {
            Way::InLog
        } else if logged_bytes <= (log_bytes / SPILLING_LOG_DIVISOR) as u64
            && cache.footprint(key, now.time) >= Some(SPILLED_VALUE_FACTOR * changed_bytes)
            && self.charge_spilled(changed_bytes, cache)
        {
            Way::Spilled
        } else {
            Way::WholeValue
        }
    }

    /// Counts the memory of the spilled effects, with so many more bytes if there is room for these.
    pub(super) fn charge_spilled(&mut self, more_bytes: usize, cache: &Cache) -> bool {
        let mut set = |more_bytes| {
            let bytes = HeldBytes {
                buffered: self.replication.spilled_bytes() + more_bytes,
                staged: 0,
            };
            self.spilled.set(bytes, self.budget.as_ref(), cache)
        };
        let fits = set(more_bytes);
        if !fits {
            set(0);
        }
        fits
    }
}
