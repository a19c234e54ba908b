//! The memory of buffers, which returns to the budget when its owner is dropped.

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::Budget;

/// What a buffer is counted under.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Account {
    /// The input and output of clients and of links, their jobs, and the tracking table.
    Connections,
    /// Copies that a command or transaction makes while it runs.
    Commands,
    /// Long messages and replies that wait for their readers.
    Messages,
    /// The data of running scripts.
    Scripts,
    /// Pieces of large values, and old values for replicas.
    Replication,
    /// Blocks on their way to or from the disk, and what is set aside for them.
    Snapshots,
    /// The values from which dictionaries are being learnt.
    Samples,
    /// Strings that are being read from flash, or wait for their commands.
    Flash,
    /// The blocks of those reads, and the dictionaries of the strings on flash.
    FlashFile,
    /// Users and the slow log.
    Records,
}

impl Account {
    /// All accounts, with their names in metrics.
    pub const ALL: [(Self, &str); 10] = [
        (Self::Connections, "connections"),
        (Self::Commands, "commands"),
        (Self::Messages, "messages"),
        (Self::Scripts, "scripts"),
        (Self::Replication, "replication"),
        (Self::Snapshots, "snapshots"),
        (Self::Samples, "samples"),
        (Self::Flash, "flash"),
        (Self::FlashFile, "flash_file"),
        (Self::Records, "records"),
    ];
}

/// One owner's part of an account.
#[derive(Debug)]
#[must_use]
pub struct Charge {
    /// `None` for a shard without a node, whose buffers have no limit.
    pub(super) budget: Option<Arc<Budget>>,
    account: Account,
    bytes: usize,
    in_transit: usize,
}

impl Charge {
    /// A charge of no bytes.
    pub fn new<'b>(account: Account, budget: impl Into<Option<&'b Arc<Budget>>>) -> Self {
        Self {
            budget: budget.into().cloned(),
            account,
            bytes: 0,
            in_transit: 0,
        }
    }

    /// The memory that is counted.
    #[inline]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Counts memory that is in use already. A long buffer is [reserved](Self::reserve) before it is allocated instead.
    pub fn set(&mut self, bytes: usize) {
        let more = bytes.wrapping_sub(std::mem::replace(&mut self.bytes, bytes));
        if let Some(budget) = self.budget.as_ref().filter(|_| more != 0) {
            budget.accounts[self.account as usize].fetch_add(more, Relaxed);
            budget.free.fetch_sub(more.cast_signed(), Relaxed);
        }
    }

    pub(super) fn in_transit(&self) -> usize {
        self.in_transit
    }

    /// Says how much of the owner's memory is [in transit](Budget::in_transit_bytes).
    pub fn set_in_transit(&mut self, bytes: usize) {
        let more = bytes.wrapping_sub(std::mem::replace(&mut self.in_transit, bytes));
        if let Some(budget) = self.budget.as_ref().filter(|_| more != 0) {
            budget.in_transit.fetch_add(more, Relaxed);
        }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.set(0);
        self.set_in_transit(0);
    }
}

/// Bytes that count towards the memory limit for as long as they exist.
#[derive(Debug)]
pub struct Buffer {
    bytes: Vec<u8>,
    charge: Charge,
}

impl Buffer {
    /// Takes bytes, and counts them.
    pub fn new(bytes: Vec<u8>, account: Account, budget: Option<&Arc<Budget>>) -> Self {
        let mut charge = Charge::new(account, budget);
        charge.set(bytes.len());
        if account == Account::Messages {
            charge.set_in_transit(bytes.len());
        }
        Self { bytes, charge }
    }

    pub(crate) fn extend_from_slice(&mut self, bytes: &[u8]) {
        self.bytes.extend_from_slice(bytes);
        self.charge.set(self.bytes.len());
    }

    /// Moves the bytes and their charge into another buffer.
    pub(crate) fn take(&mut self) -> Self {
        let empty = Self::new(Vec::new(), self.charge.account, self.charge.budget.as_ref());
        std::mem::replace(self, empty)
    }

    /// Whether the buffer was given a budget.
    pub fn is_counted(&self) -> bool {
        self.charge.budget.is_some()
    }
}

impl Deref for Buffer {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.bytes
    }
}

impl AsRef<[u8]> for Buffer {
    fn as_ref(&self) -> &[u8] {
        self
    }
}
