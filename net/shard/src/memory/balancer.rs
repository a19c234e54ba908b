//! Moves memory between the shards of a node whose [`Budget`] is used up, as [`Balance`] decides.
//!
//! A shard first gives up the memory that it loses, and only then another gets it. So the sum stays below the
//! node's limit.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use fulmar_engine::limits::PAGE_BYTES;
use fulmar_engine::{Cache, ShareId};

use super::balance::{Allotment, Balance, Transfer};
use super::share_balance::ShareBalance;
use crate::memory::{Budget, limit_of};

/// The most transfers at a time, so that a shard that fills fast gets memory from several others.
const TRANSFERS_MAX: usize = 8;

/// The state of the transfers between a node's shards.
#[derive(Debug)]
pub struct Balancer {
    balance: Balance,
    shares: ShareBalance,
    /// What each shard has beside the shares.
    common_bytes: Vec<usize>,
    /// See [`Cache::kept_trees_bytes`](fulmar_engine::Cache::kept_trees_bytes).
    kept_trees_bytes: Vec<usize>,
    budget: Arc<Budget>,
    /// The allotments when each shard was last available.
    allotments: Vec<Allotment>,
    /// The shards that were in use at the last tick. Nothing is decided before all have reported: by an older
    /// report a shard could lose the same memory twice.
    unavailable: Vec<usize>,
    /// Memory that shards have lost and are still emptying.
    pending: Vec<Transfer>,
}

impl Balancer {
    /// For the shards of `budget`, with values of up to this length.
    pub fn new(budget: Arc<Budget>, value_bytes_max: usize) -> Self {
        Self {
            balance: Balance::new(value_bytes_max),
            shares: ShareBalance::new(budget.shards_count()),
            common_bytes: vec![0; budget.shards_count()],
            kept_trees_bytes: vec![0; budget.shards_count()],
            allotments: vec![Allotment::default(); budget.shards_count()],
            budget,
            unavailable: Vec::new(),
            pending: Vec::new(),
        }
    }

    /// Starts the transfers that are worth it. To be called ten times a second. Returns true if an engine was
    /// in use: then [`resume`](Self::resume) must be called soon.
    pub fn tick(&mut self) -> bool {
        self.budget.settle_loan();
        self.finish_transfers();
        self.unavailable = (0..self.allotments.len()).collect();
        self.resume()
    }

    /// The memory that no share can have, without the buffers.
    pub fn common_bytes(&self) -> usize {
        self.common_bytes.iter().sum::<usize>() + self.budget.reserve_bytes()
    }

    /// Continues with engines that were in use; true if some still are.
    pub fn resume(&mut self) -> bool {
        if self.unavailable.is_empty() {
            self.finish_transfers();
        } else {
            self.update_allotments();
            if self.unavailable.is_empty() && self.allotments.len() > 1 {
                self.decide();
            }
        }
        !self.unavailable.is_empty() || !self.pending.is_empty()
    }

    fn finish_transfers(&mut self) {
        let mut pending = std::mem::take(&mut self.pending);
        pending.retain(|&transfer| !self.hand_over(transfer));
        self.pending = pending;
    }

    /// Gives a shard the memory that another has lost; false if that isn't possible yet.
    fn hand_over(&self, Transfer { from, to, bytes }: Transfer) -> bool {
        let raise = |cache: &mut Cache| cache.set_memory_bytes_max(limit_of(cache) + bytes);
        let mut is_returned = false;
        let is_given_up = self.budget.with(from, &mut (), |cache| {
            // Its items can't be evicted: leased ones came since, or the policy was changed.
            is_returned = cache.is_above_limit() && cache.evictable_bytes() == 0;
            if is_returned {
                raise(cache);
            }
            !cache.is_above_limit()
        });
        is_returned || is_given_up == Some(true) && self.budget.with(to, &mut (), raise).is_some()
    }

    /// Updates the allotments, and tells each engine how much was used in all together, by which the age of items
    /// is measured.
    fn update_allotments(&mut self) {
        let in_all = self
            .allotments
            .iter()
            .map(|allotment| allotment.used_bytes)
            .sum();
        let even_bytes = self.budget.limit() / self.allotments.len();
        self.unavailable.retain(|&place| {
            let allotment = self.budget.with_shares(place, &mut (), |cache| {
                cache.size_ghost_for(
                    limit_of(cache).clamp(even_bytes, self.budget.limit().max(even_bytes)),
                );
                let kept = &mut self.kept_trees_bytes;
                let by_others = kept.iter().sum::<usize>() - kept[place];
                cache.set_kept_trees_bytes_max(
                    self.budget.kept_trees_bytes_max().saturating_sub(by_others),
                );
                kept[place] = cache.kept_trees_bytes();
                cache.observe_used_in_all(in_all);
                cache.begin_burst_period();
                self.budget.observe(place, cache);
                if !self.budget.is_deferring() {
                    self.shares.visit(place, cache);
                }
                self.common_bytes[place] = cache.common_bytes();
                self.budget.note_if_unused(cache);
                Allotment::of(cache)
            });
            self.allotments[place] = allotment.unwrap_or(self.allotments[place]);
            allotment.is_none()
        });
        for (share, age) in ShareId::all().zip(&self.budget.oldest_idle_bytes) {
            age.store(self.shares.oldest_idle_bytes(share), Relaxed);
        }
    }

    fn decide(&mut self) {
        let mut allotments = self.expected();
        self.balance.observe(&allotments);
        // While memory is free the shards take it themselves.
        let is_used_up = self.budget.available() < (allotments.len() * PAGE_BYTES).cast_signed();
        for _ in (self.pending.len()..TRANSFERS_MAX).filter(|_| is_used_up) {
            let Some(transfer) = self.balance.next_transfer(&allotments) else {
                break;
            };
            let Transfer { from, to, bytes } = transfer;
            // It may have given up memory since its report.
            let lower = |cache: &mut Cache| {
                let (limit, bytes) = (limit_of(cache), bytes.min(cache.lowerable_bytes()));
                (limit >= allotments[from].limit_bytes && bytes > 0).then(|| {
                    cache.set_memory_bytes_max(limit - bytes);
                    bytes
                })
            };
            if let Some(bytes) = self.budget.with(from, &mut (), lower).flatten() {
                let transfer = Transfer { from, to, bytes };
                if !self.hand_over(transfer) {
                    self.pending.push(transfer);
                }
                allotments[from].free_bytes = allotments[from].free_bytes.saturating_sub(bytes);
                allotments[to].gain(bytes);
            }
            // Only one transfer per tick, even if this one failed.
            allotments[from].is_giving = true;
        }
    }

    /// The allotments as they will be after all transfers that have begun.
    fn expected(&self) -> Vec<Allotment> {
        let mut allotments = self.allotments.clone();
        for pending in &self.pending {
            allotments[pending.from].is_giving = true;
            allotments[pending.to].gain(pending.bytes);
        }
        allotments
    }
}
