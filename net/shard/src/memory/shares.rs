//! The shares of a node's memory: how they reach the shards, and what a full one admits.
//!
//! A share whose policy keeps items has a reserve above its maximum, which claims use as they use the node's.

use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicUsize};
use std::sync::{Arc, Mutex, PoisonError};

use fulmar_engine::limits::{PAGE_BYTES, SHARES_MAX};
use fulmar_engine::{Cache, Eviction, ShareId, ShareSet, Shares, Usage};

use super::policy::FULL_BYTES;
use super::{Budget, Held, Shortage, Writes};

/// The most pages that are emptied at a time to refill the reserve.
const REFILLED_PAGES_MAX: usize = 32;

/// The shares, and what writes must know of them without a lock.
#[derive(Debug)]
pub(super) struct Division {
    shares: Mutex<Arc<Shares>>,
    usage: Usage,
    /// Those that have a maximum, and whose policies keep items.
    refusing: AtomicU16,
    /// Those that have `CONFIRM replicas`, and whose policies keep items.
    confirmed: AtomicU16,
    maximums: [AtomicUsize; SHARES_MAX],
    claimed: [AtomicUsize; SHARES_MAX],
    pub(super) has_minimums: AtomicBool,
    /// A shard has older shares, or has taken from the reserve what another can evict.
    pub(super) is_unsettled: AtomicBool,
}

impl Division {
    pub(super) fn new() -> Self {
        let shares = Shares::default();
        Self {
            usage: shares.usage().clone(),
            shares: Mutex::new(Arc::new(shares)),
            refusing: AtomicU16::new(0),
            confirmed: AtomicU16::new(0),
            maximums: std::array::from_fn(|_| AtomicUsize::new(usize::MAX)),
            claimed: Default::default(),
            has_minimums: AtomicBool::new(false),
            is_unsettled: AtomicBool::new(false),
        }
    }

    pub(super) fn add_claimed(&self, shares: ShareSet, bytes: isize) {
        for share in shares.iter() {
            self.claimed[share.index()].fetch_add(bytes.cast_unsigned(), Relaxed);
        }
    }

    /// With what is claimed.
    fn used_bytes(&self, share: ShareId) -> usize {
        self.usage.bytes_of(share) + self.claimed[share.index()].load(Relaxed)
    }

    /// Those of `among` that would refuse so many more bytes, but for their reserves.
    #[inline]
    fn lacking(&self, among: ShareSet, bytes: usize) -> impl Iterator<Item = ShareId> {
        ShareSet(among.0 & self.refusing.load(Relaxed))
            .iter()
            .filter(move |&share| {
                self.used_bytes(share) + bytes > self.maximums[share.index()].load(Relaxed)
            })
    }

    #[inline(never)]
    pub(super) fn has_full_share(&self) -> bool {
        self.lacking(ShareSet(u16::MAX), FULL_BYTES.unsigned_abs())
            .next()
            .is_some()
    }
}

impl Budget {
    /// The present shares.
    pub fn shares(&self) -> Arc<Shares> {
        Arc::clone(
            &self
                .division
                .shares
                .lock()
                .unwrap_or_else(PoisonError::into_inner),
        )
    }

    /// Sets the node's policy, and [later shares](Shares::replaced_by). A shard that is in use gets them before its next commands.
    pub fn set_policies(&self, eviction: Eviction, shares: Shares) {
        let division = &self.division;
        let keeping = shares
            .iter()
            .filter(|(_, share)| share.keeps_items(eviction));
        self.keeps_items.store(!eviction.may_lose(false), Relaxed);
        self.needs_claims
            .store(keeping.clone().next().is_some(), Relaxed);
        shares
            .iter()
            .for_each(|(id, share)| division.maximums[id.index()].store(share.bytes_max, Relaxed));
        let confirmed: ShareSet = (keeping.clone())
            .filter_map(|(id, share)| share.confirmed_since.and(Some(id)))
            .collect();
        division.confirmed.store(confirmed.0, Relaxed);
        let refusing: ShareSet = keeping
            .filter(|(_, share)| share.may_refuse(eviction))
            .map(|(id, _)| id)
            .collect();
        division.refusing.store(refusing.0, Relaxed);
        division
            .has_minimums
            .store(shares.iter().any(|(_, share)| share.bytes_min > 0), Relaxed);
        *division
            .shares
            .lock()
            .unwrap_or_else(PoisonError::into_inner) = Arc::new(shares);
        self.settle_now(&mut ());
    }

    /// Does what had to wait for a shard that was in use. To be called between commands.
    #[inline]
    pub fn settle(&self, held: &mut dyn Held) {
        if self.division.is_unsettled.load(Relaxed) {
            self.settle_now(held);
        }
    }

    #[cold]
    fn settle_now(&self, held: &mut dyn Held) {
        self.division.is_unsettled.swap(false, Acquire);
        let missed_count = (0..self.shards_count())
            .filter(|&place| {
                self.with_shares(place, held, |_| ()).is_none() && self.has_older_shares(place)
            })
            .count();
        let is_owed = self.division.has_minimums.load(Relaxed)
            && self
                .make_room(
                    -self.passing_bytes().cast_signed(),
                    REFILLED_PAGES_MAX,
                    held,
                )
                .is_err_and(|shortage| shortage != Shortage::Full);
        if missed_count > 0 || is_owed {
            self.division.is_unsettled.store(true, Release);
        }
    }

    /// False for an engine that was in use during a change of the policy or the shares, and might evict keys that are protected by now.
    pub(super) fn has_current_rules(&self, cache: &Cache) -> bool {
        let has_older_policy = self.keeps_items() && cache.eviction().may_lose(false);
        let has_older_shares = self.division.is_unsettled.load(Relaxed)
            && !Arc::ptr_eq(cache.shares(), &self.shares());
        !(has_older_policy || has_older_shares)
    }

    fn has_older_shares(&self, place: usize) -> bool {
        self.given_shares[place].load(Relaxed) != Arc::as_ptr(&self.shares()).addr()
    }

    /// Like [`with`](Self::with), for an engine that has the present shares.
    pub(super) fn with_shares<R>(
        &self,
        place: usize,
        held: &mut dyn Held,
        work: impl FnOnce(&mut Cache) -> R,
    ) -> Option<R> {
        self.with(place, held, |cache| {
            cache.set_shares(&self.shares());
            self.given_shares[place].store(Arc::as_ptr(cache.shares()).addr(), Relaxed);
            work(cache)
        })
    }

    /// Whether writes to these shares can fail for lack of memory.
    #[inline]
    pub fn may_refuse(&self, shares: ShareSet) -> bool {
        self.keeps_items() || shares.0 & self.division.refusing.load(Relaxed) != 0
    }

    /// Whether some share can be full while the node is not.
    #[inline]
    pub fn has_refusing_shares(&self) -> bool {
        self.division.refusing.load(Relaxed) != 0
    }

    /// The protected shares that have `CONFIRM replicas`.
    #[inline]
    pub(crate) fn confirmed_shares(&self) -> ShareSet {
        ShareSet(self.division.confirmed.load(Relaxed))
    }

    /// Whether each of these shares has room for the writes, after it has made what room it can.
    pub fn admits(&self, writes: Writes, shares: ShareSet, held: &mut dyn Held) -> bool {
        self.make_room_in(
            shares,
            writes,
            writes.needs().map_or(0, |(bytes, _)| bytes),
            held,
        )
    }

    /// The same for writes of which only `bytes` are not claimed yet.
    pub(super) fn make_room_in(
        &self,
        shares: ShareSet,
        writes: Writes,
        bytes: usize,
        held: &mut dyn Held,
    ) -> bool {
        let Some((_, quarters)) = writes.needs() else {
            return true;
        };
        self.division.lacking(shares, bytes).all(|share| {
            let limits = &self.shares()[share];
            let start = match writes {
                Writes::Freeing(_) | Writes::Growing(_) => self.division.usage.reserve_start(share),
                _ => limits.bytes_max,
            };
            let used_max = start.saturating_add(limits.reserve_bytes / 4 * quarters);
            self.shrink_share(
                share,
                || (self.division.used_bytes(share) + bytes).saturating_sub(used_max),
                |_| true,
                held,
            )
        })
    }

    /// How far a share is below its maximum.
    pub(crate) fn room_in(&self, share: ShareId) -> isize {
        let bytes_max = self.division.maximums[share.index()].load(Relaxed);
        let used = self.division.usage.bytes_of(share);
        isize::try_from(bytes_max).unwrap_or(isize::MAX) - used.cast_signed()
    }

    /// Takes pages from the shards with its oldest items until there is no excess; false if that is impossible.
    pub(super) fn shrink_share(
        &self,
        share: ShareId,
        excess_bytes: impl Fn() -> usize,
        may_give: impl Fn(&Cache) -> bool,
        held: &mut dyn Held,
    ) -> bool {
        while excess_bytes() > 0 {
            let part = |place| {
                self.with_shares(place, held, |cache| {
                    may_give(cache).then(|| {
                        let bytes = cache.evictable_bytes_of(share);
                        (cache.idle_bytes_of(share), bytes, place)
                    })
                })?
            };
            let mut parts = Vec::from_iter((0..self.shards_count()).filter_map(part));
            parts.sort_unstable();
            let evicts_in_vain = (1..excess_bytes())
                .contains(&parts.iter().map(|&(_, bytes, _)| bytes).sum::<usize>());
            let give_page = |cache: &mut Cache| {
                let is_emptied = cache.empty_page_of(share);
                // The writer may be another shard.
                self.take_free(cache, PAGE_BYTES);
                is_emptied
            };
            let gives_page =
                |&(.., place): &(_, _, _)| self.with(place, held, give_page) == Some(true);
            if evicts_in_vain || !parts.iter().rev().any(gives_page) {
                return false;
            }
        }
        true
    }

    /// A longer value can't fit into a share without taking what is promised to others.
    pub fn value_bytes_max(&self, cache: &Cache, share: ShareId) -> usize {
        let others = cache.shares().iter().filter(|&(id, _)| id != share);
        let promised: usize = others.map(|(_, other)| other.bytes_min).sum();
        self.limit()
            .saturating_sub(promised)
            .min(cache.shares()[share].bytes_max)
    }
}
