//! Moves memory between the shards of a node, as [`Balance`] decides.
//!
//! A shard first gives up the memory that it loses, and only then another gets it. So the sum stays below the
//! node's limit, except for loans. When the node's limit changes, so do those of all shards, and each then
//! empties what exceeds its own.

use std::sync::Arc;

use fulmar_engine::Cache;
use fulmar_engine::limits::LOAN_BYTES;

use crate::balance::{Balance, KEPT_DIVISOR, Losable, Share, Transfer};
use crate::loans::Loans;

/// At most this fraction of the node's memory is lent.
const LOANS_DIVISOR: usize = 4;
/// The most transfers at a time, so that a shard that fills fast gets memory from several others.
const TRANSFERS_MAX: usize = 8;

/// The engines of the shards, any of which may be in use.
pub trait Engines {
    /// The number of engines.
    fn count(&self) -> usize;

    /// Calls `work` with the engine at this index, unless it is in use.
    fn with<R>(&mut self, place: usize, work: impl FnOnce(&mut Cache) -> R) -> Option<R>;
}

/// The state of the transfers between a node's shards.
#[derive(Debug)]
pub struct Balancer {
    balance: Balance,
    /// The memory limit of all shards together.
    memory_bytes_max: usize,
    loans: Arc<Loans>,
    /// The shares when each shard was last available.
    shares: Vec<Share>,
    /// The shards that were in use at the last tick. Nothing is decided before all have reported: by an older
    /// report a shard could lose the same memory twice.
    unavailable: Vec<usize>,
    /// Memory that shards have lost and are still emptying.
    pending: Vec<Transfer>,
}

impl Balancer {
    /// For the shards of `loans` with `memory_bytes_max` together, and values of up to this length.
    pub fn new(loans: Arc<Loans>, memory_bytes_max: usize, value_bytes_max: usize) -> Self {
        Self {
            balance: Balance::new(value_bytes_max),
            memory_bytes_max,
            shares: vec![Share::default(); loans.shards_count()],
            loans,
            unavailable: Vec::new(),
            pending: Vec::new(),
        }
    }

    /// Sets the memory limit of all shards together, which applies from the next tick on.
    pub fn set_memory_bytes_max(&mut self, bytes: usize) {
        self.memory_bytes_max = bytes;
    }

    /// Starts the transfers that are worth it. To be called ten times a second. Returns true if an engine was
    /// in use: then [`resume`](Self::resume) must be called soon.
    pub fn tick(&mut self, engines: &mut impl Engines) -> bool {
        if engines.count() == 1 {
            let bytes = self.memory_bytes_max;
            let fit = |cache: &mut Cache| match limit_of(cache) == bytes {
                true => {}
                false => cache.set_memory_bytes_max(bytes),
            };
            engines.with(0, fit);
            return false;
        }
        self.finish_transfers(engines);
        self.unavailable = (0..engines.count()).collect();
        self.resume(engines)
    }

    /// Continues with engines that were in use; true if some still are.
    pub fn resume(&mut self, engines: &mut impl Engines) -> bool {
        if self.unavailable.is_empty() {
            self.finish_transfers(engines);
        } else {
            self.update_shares(engines);
            if self.unavailable.is_empty() {
                self.decide(engines);
            }
        }
        !self.unavailable.is_empty() || !self.pending.is_empty()
    }

    fn finish_transfers(&mut self, engines: &mut impl Engines) {
        let mut pending = std::mem::take(&mut self.pending);
        pending.retain(|&transfer| !self.hand_over(engines, transfer));
        self.pending = pending;
    }

    /// Gives a shard the memory that another has lost, less what it owes; false if that isn't possible yet.
    fn hand_over(&self, engines: &mut impl Engines, transfer: Transfer) -> bool {
        let Transfer { from, to, bytes } = transfer;
        let mut is_returned = false;
        let is_given_up = engines.with(from, |cache| {
            // Its items can't be evicted: leased ones came since, or the policy was changed.
            is_returned = cache.is_above_limit() && cache.evictable_bytes() == 0;
            if is_returned {
                cache.set_memory_bytes_max(limit_of(cache) + bytes);
            }
            !cache.is_above_limit()
        });
        if is_returned {
            return true;
        }
        let raise = |cache: &mut Cache| {
            cache.set_memory_bytes_max(limit_of(cache) + self.loans.repay(to, bytes));
        };
        is_given_up == Some(true) && engines.with(to, raise).is_some()
    }

    /// Updates the shares, and tells each engine how much was used in all together, by which the age of items
    /// is measured.
    fn update_shares(&mut self, engines: &mut impl Engines) {
        let in_all = self.shares.iter().map(|share| share.used_bytes).sum();
        self.unavailable.retain(|&place| {
            let share = engines.with(place, |cache| {
                if self.shares[place] == Share::default() {
                    let loans = Arc::clone(&self.loans);
                    cache.lend_by(move |bytes| loans.lend(place, bytes));
                }
                cache.observe_used_in_all(in_all);
                Share::of(cache, self.loans.owed(place))
            });
            self.shares[place] = share.unwrap_or(self.shares[place]);
            share.is_none()
        });
    }

    fn decide(&mut self, engines: &mut impl Engines) {
        let mut shares = self.expected();
        self.balance.observe(&shares);
        let mut losable = self.balance.losable(&shares);
        let transfers_max = match self.fit(engines) {
            true => 0,
            false => TRANSFERS_MAX.saturating_sub(self.pending.len()),
        };
        for _ in 0..transfers_max {
            let Some(transfer) = self.balance.next_transfer(&shares) else {
                break;
            };
            let Transfer { from, to, bytes } = transfer;
            let lower = |cache: &mut Cache| cache.set_memory_bytes_max(limit_of(cache) - bytes);
            if engines.with(from, lower).is_some() {
                if !self.hand_over(engines, transfer) {
                    self.pending.push(transfer);
                }
                shares[from].free_bytes = shares[from].free_bytes.saturating_sub(bytes);
                losable[from].lose(bytes);
                shares[to].gain(bytes);
            }
            // Only one transfer per tick, even if this one failed.
            shares[from].is_giving = true;
        }
        let unpaid_bytes = shares.iter().map(|share| share.lent_bytes).sum();
        self.set_credits(&losable, unpaid_bytes);
    }

    /// Lets each shard borrow only what the others are sure to be able to lose.
    fn set_credits(&self, losable: &[Losable], unpaid_bytes: usize) {
        let sure_bytes: usize = losable.iter().map(|one| one.sure_bytes).sum();
        let possible_bytes: usize = losable.iter().map(|one| one.possible_bytes).sum();
        for (place, own) in losable.iter().enumerate() {
            let bytes_max =
                (self.memory_bytes_max / LOANS_DIVISOR).min(sure_bytes - own.sure_bytes);
            let is_exhausted = possible_bytes - own.possible_bytes < unpaid_bytes + LOAN_BYTES;
            self.loans.set_credit(place, bytes_max, is_exhausted);
        }
    }

    /// Makes the shards' limits add up to the node's; true if they did not.
    fn fit(&self, engines: &mut impl Engines) -> bool {
        let shards_count = self.shares.len();
        let sum = |bytes: fn(&Share) -> usize| self.shares.iter().map(bytes).sum::<usize>();
        let pending: usize = self.pending.iter().map(|transfer| transfer.bytes).sum();
        let all_bytes =
            (sum(|one| one.limit_bytes) + pending).saturating_sub(sum(|one| one.lent_bytes));
        let more_bytes = self.memory_bytes_max.saturating_sub(all_bytes) / shards_count;
        let excess_bytes = all_bytes.saturating_sub(self.memory_bytes_max);
        if more_bytes == 0 && excess_bytes == 0 {
            return false;
        }
        // Beyond the minimum, all lose the same fraction of their free memory, and then of the rest.
        let least_bytes = self.memory_bytes_max / shards_count / KEPT_DIVISOR;
        let beyond = |share: &Share| share.limit_bytes.saturating_sub(least_bytes);
        let free = |share: &Share| share.free_bytes.min(beyond(share));
        let all_free: usize = self.shares.iter().map(free).sum();
        let all_used = self.shares.iter().map(beyond).sum::<usize>() - all_free;
        let free_lost = excess_bytes.min(all_free);
        for (place, share) in self.shares.iter().enumerate() {
            let lost = part_of(free_lost, free(share), all_free)
                + part_of(
                    excess_bytes - free_lost,
                    beyond(share) - free(share),
                    all_used,
                );
            // A shard that is in use is changed at the next tick.
            engines.with(place, |cache| {
                cache.set_memory_bytes_max((limit_of(cache) + more_bytes).saturating_sub(lost));
            });
        }
        true
    }

    /// The shares as they will be after all transfers that have begun.
    fn expected(&self) -> Vec<Share> {
        let mut shares = self.shares.clone();
        for pending in &self.pending {
            shares[pending.from].is_giving = true;
            shares[pending.to].gain(pending.bytes);
        }
        shares
    }
}

/// The fraction `own / all` of `bytes`, rounded up.
fn part_of(bytes: usize, own: usize, all: usize) -> usize {
    let part = (bytes as u128 * own as u128).div_ceil(all.max(1) as u128);
    usize::try_from(part).expect("no more than all")
}

fn limit_of(cache: &Cache) -> usize {
    usize::try_from(cache.stats().memory_bytes_max).expect("64 bits")
}
