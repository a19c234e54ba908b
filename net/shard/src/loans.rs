//! Memory that is lent to shards beyond their limits, because a value can be longer than all that its shard has.
//! They repay it when the balancer has made room in other shards.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

/// The loans of all shards. What a shard owes changes only while its engine is in use.
#[derive(Debug)]
pub struct Loans {
    lent_bytes: AtomicUsize,
    accounts: Box<[Account]>,
}

/// One shard's part in the loans.
#[derive(Debug, Default)]
struct Account {
    /// The most that all shards together may owe for it to get a further loan.
    bytes_max: AtomicUsize,
    /// The other shards can't free any memory for it.
    is_exhausted: AtomicBool,
    owed_bytes: AtomicUsize,
}

impl Loans {
    /// Nothing is lent until a balancer has seen the shards.
    pub fn new(shards_count: usize) -> Self {
        Self {
            lent_bytes: AtomicUsize::new(0),
            accounts: (0..shards_count).map(|_| Account::default()).collect(),
        }
    }

    /// Whether the shard at this index may soon get a loan that was just refused.
    pub fn is_worth_waiting(&self, place: usize) -> bool {
        !self.accounts[place].is_exhausted.load(Relaxed)
    }

    pub(crate) fn shards_count(&self) -> usize {
        self.accounts.len()
    }

    /// Lets the shard at this index take a loan only while all together owe at most `bytes_max`.
    pub(crate) fn set_credit(&self, place: usize, bytes_max: usize, is_exhausted: bool) {
        let account = &self.accounts[place];
        account.bytes_max.store(bytes_max, Relaxed);
        account.is_exhausted.store(is_exhausted, Relaxed);
    }

    /// Lends `bytes` to the shard at this index; false if that exceeds the limit.
    pub(crate) fn lend(&self, place: usize, bytes: usize) -> bool {
        let account = &self.accounts[place];
        let bytes_max = account.bytes_max.load(Relaxed);
        let more = |lent: usize| Some(lent + bytes).filter(|&lent| lent <= bytes_max);
        let is_lent = self.lent_bytes.fetch_update(Relaxed, Relaxed, more).is_ok();
        if is_lent {
            account.owed_bytes.fetch_add(bytes, Relaxed);
        }
        is_lent
    }

    /// What the shard at this index owes.
    pub(crate) fn owed(&self, place: usize) -> usize {
        self.accounts[place].owed_bytes.load(Relaxed)
    }

    /// The shard at this index gets `bytes`. Returns what is left of them after it has repaid its loan.
    pub(crate) fn repay(&self, place: usize, bytes: usize) -> usize {
        let repaid = bytes.min(self.owed(place));
        self.accounts[place].owed_bytes.fetch_sub(repaid, Relaxed);
        self.lent_bytes.fetch_sub(repaid, Relaxed);
        bytes - repaid
    }
}
