//! A shard's receipts, which make a write that is sent again happen once.

use fulmar_cluster::replication::{Fate, Receipt, WriteId};
use fulmar_cluster::{FormatLevel, Range, Seq};

use crate::memory::{Account, Charge};
use crate::{Now, Shard};

/// The most memory for the receipts of one shard.
pub(crate) const RECEIPTS_BYTES_MAX: usize = 8 << 20;

/// Nor do they take more than this fraction of its even share of the memory.
const SHARE_DIVISOR: usize = 16;

/// The budget is told of their memory in steps of this size.
const CHARGED_BYTES: usize = 16 << 10;

impl Shard {
    /// Whether a write must not be executed: it has been, or its sender has given it up.
    #[inline]
    pub fn is_settled(&self, id: WriteId) -> bool {
        self.receipts.is_settled(id)
    }

    /// Files the receipt of a write to `range`, before the token under which it was executed is released.
    pub fn file_receipt(&mut self, receipt: Receipt<'_>, range: Range, now: Now) {
        let seq = self
            .replication()
            .and_then(|one| one.last_write(range))
            .map_or(Seq(0), |write| write.seq);
        self.receipts
            .file(receipt, (range, seq), now.cluster_time());
        self.charge_receipts();
    }

    pub(crate) fn settle_write(&mut self, id: WriteId, range: Range, now: Now) -> Fate<'_> {
        match self.gets_receipts() {
            true => self.receipts.settle(id, range, now.cluster_time()),
            false => Fate::Unknown,
        }
    }

    pub(crate) fn note_missing_receipts(&mut self, now: Now) {
        if !self.cache.is_empty() {
            self.receipts.forget_until(now.cluster_time());
        }
    }

    /// False while members of its cluster send writes without their receipts.
    pub(crate) fn gets_receipts(&self) -> bool {
        self.replication()
            .is_none_or(|one| one.format_level() >= FormatLevel::RECEIPTS)
    }

    #[inline]
    pub(crate) fn charge_receipts(&mut self) {
        let bytes = self.receipts.heap_bytes() / CHARGED_BYTES * CHARGED_BYTES;
        if bytes != self.receipts_charge.as_ref().map_or(0, Charge::bytes) {
            if let Some(budget) = &self.budget {
                self.receipts.set_bytes_max(
                    RECEIPTS_BYTES_MAX.min(budget.limit() / budget.shards_count() / SHARE_DIVISOR),
                );
            }
            self.receipts_charge
                .get_or_insert_with(|| Charge::new(Account::Replication, &self.budget))
                .set(bytes);
        }
    }
}
