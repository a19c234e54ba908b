//! The memory of what a node keeps for its operator: the users, and the slow log.

use std::sync::Arc;

use super::policy::RECORDS_FREE_BYTES;
use super::{Account, Budget, Charge};

/// The memory of one kind of such records. Its first part comes from the process's fixed base.
#[derive(Debug)]
pub struct RecordsCharge {
    charge: Charge,
    bytes: usize,
}

impl RecordsCharge {
    /// A charge of no bytes. Without a budget it has no limit.
    pub fn new(budget: Option<&Arc<Budget>>) -> Self {
        let charge = Charge::new(Account::Records, budget);
        Self { charge, bytes: 0 }
    }

    /// What the records take.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Counts memory that is in use already. The items make room for it within a tick.
    pub fn set(&mut self, bytes: usize) {
        self.bytes = bytes;
        self.charge.set(bytes.saturating_sub(RECORDS_FREE_BYTES));
    }

    /// Whether the records may take so much.
    pub fn fits(&self, bytes: usize) -> bool {
        let more = bytes.saturating_sub(self.bytes.max(RECORDS_FREE_BYTES));
        more == 0 || (self.charge.budget.as_ref()).is_none_or(|one| one.fits_records(more, bytes))
    }
}
