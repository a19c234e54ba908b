//! Shares within one cache. Each has its own pages and lists, so an item's page tells its share.
//!
//! | file | job |
//! |---|---|
//! | `limits` | who loses a page, and who may take one |
//! | `relocation`, `strays` | items that lie in the pages of another share: moving them, evicting them |
//! | `ledger` | counters |

mod ledger;
mod limits;
mod relocation;
mod strays;

use std::sync::Arc;

pub(super) use self::ledger::Ledger;
pub(super) use self::relocation::Relocation;
use crate::slab::{Bin, CLASSES_COUNT, ClassId};
use crate::{Cache, Eviction, Key, ShareId, Shares};

impl Cache {
    /// Replaces the shares by [later ones](Shares::replaced_by). Their limits hold at once, and
    /// [`advance`](Self::advance) moves the items.
    pub fn set_shares(&mut self, shares: &Arc<Shares>) {
        if Arc::ptr_eq(&self.shares, shares) {
            return;
        }
        let (old, count) = (
            std::mem::replace(&mut self.shares, Arc::clone(shares)),
            shares.ids_count(),
        );
        assert!(count >= old.ids_count());
        if count == 1 {
            return;
        }
        self.slab.divide(count, shares.usage());
        self.lists.divide(count);
        self.evictions_to_look.resize(count * CLASSES_COUNT, 0);
        self.policies.resize(count, Eviction::Lru);
        self.ledgers.resize_with(count, Ledger::new);
        for (id, share) in shares.iter() {
            self.shrink_share(id, 0);
            if old.find(&share.name) != Some(id) {
                self.forget_stray(id, id, usize::MAX);
                self.ledgers[id.index()] = Ledger::new();
            }
        }
        self.lower_reserves();
        if !old.divides_like(shares) && !self.is_empty() {
            self.begin_relocation();
        }
        // Until the other caches have estimated their strays all may look protected, and passing over them would spoil their order.
        let strays_to_pass = std::mem::take(&mut self.strays_to_pass);
        self.follow_policies();
        self.strays_to_pass = strays_to_pass;
    }

    /// Its shares.
    #[inline]
    pub fn shares(&self) -> &Arc<Shares> {
        &self.shares
    }

    /// The share of a key.
    #[inline(always)]
    pub fn share_of(&self, key: &Key<'_>) -> ShareId {
        if self.is_divided() {
            self.look_up_share(key)
        } else {
            ShareId::DEFAULT
        }
    }

    #[inline(never)]
    fn look_up_share(&self, key: &Key<'_>) -> ShareId {
        self.shares.of_key(key.database(), key.bytes())
    }

    /// The policy of a share; never `Auto`.
    pub fn policy_of(&self, share: ShareId) -> Eviction {
        self.shares[share].eviction.unwrap_or(self.config.eviction)
    }

    /// Whether the policy of a key's share lets it go.
    pub fn may_lose(&self, key: &Key<'_>, has_deadline: bool) -> bool {
        self.policy_of(self.share_of(key)).may_lose(has_deadline)
    }

    /// Whether it has ever had several shares.
    #[inline(always)]
    pub fn is_divided(&self) -> bool {
        self.lists.only_queues().is_none()
    }

    #[inline(always)]
    pub(super) fn bin_for(&self, key: &Key<'_>, class: ClassId) -> Bin {
        Bin::new(self.share_of(key), class)
    }

    /// True if there is more to do.
    pub(super) fn advance_shares(&mut self, work_max: usize) -> bool {
        self.relocate(work_max) | self.shrink_shares()
    }

    pub(super) fn tick_shares(&mut self) {
        self.resume_relocation();
        self.estimate_strays();
        self.lower_reserves();
        self.fit_ledgers();
    }
}
