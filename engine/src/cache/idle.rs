//! How long an item has not been used. Items have no time of their own, so that of the next younger mark in their list counts.

use super::Cache;
use crate::item::Meta;
use crate::{Database, Eviction, Key, Time};

/// What a search for that mark has found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Idleness {
    /// The item was not used since then. It may have been idle for about a quarter longer.
    Since(Time),
    /// It is at least as idle as this key, from which the search can go on.
    Behind(Database, Vec<u8>),
    /// The eviction policy does not keep the order of use.
    Untracked,
}

impl Cache {
    /// Looks at a key's item and at up to `count_max` younger ones. A missing key counts as used `now`.
    pub fn idleness(&self, key: &Key<'_>, count_max: usize, now: Time) -> Idleness {
        let share = self.share_of(key);
        if self.policy_of(share) == Eviction::S3Fifo {
            if !self.is_choosing || self.shares[share].eviction.is_some() {
                return Idleness::Untracked;
            }
            // A command must not begin to fail by itself, so `Auto` gives a lower bound.
            if self
                .find(key)
                .is_some_and(|handle| self.slab.meta(handle).has(Meta::USED))
            {
                return Idleness::Since(now);
            }
        }
        for (count, handle) in
            std::iter::successors(self.find(key), |&handle| self.slab.previous(handle).some())
                .enumerate()
        {
            let meta = self.slab.meta(handle);
            if meta.has(Meta::MARKED)
                && let Some(time) = self.lists.unused_since(self.list_of(handle, meta), handle)
            {
                return Idleness::Since(time);
            }
            if count >= count_max {
                let (database, _) = Database::of_range(self.range_and_hash(handle).0);
                if database.0 < self.config.databases_count {
                    return Idleness::Behind(database, self.item(handle).key().to_vec());
                }
            }
        }
        Idleness::Since(now)
    }
}
