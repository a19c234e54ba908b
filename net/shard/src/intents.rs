//! The keys that commands on several shards have read or mean to write, while their other parts run elsewhere.
//!
//! An intent makes nobody wait. Whoever conflicts with it aborts its owner, or finishes that one's part if it has committed.
//! It ends with its owner, so the shard need not be visited again.

use std::sync::{Arc, Weak};

use fulmar_engine::{Cache, Key, Time};
use hashbrown::HashTable;

use crate::change::{Change, Consumer};
use crate::{Bug, Now, Placement, Shard};

/// Ended intents are removed when the table has doubled, and grown by at least this many.
const ENDED_MAX: usize = 64;
/// Keys are not looked up for a deadline that must be further away.
const NEAR_MS: u64 = 1_000;

/// A command that has intents.
pub trait IntentOwner: Send + Sync {
    /// Keeps it from committing, unless it has.
    fn abort(&self);

    /// Whether it has committed before this cut of replication began, or may be doing so.
    fn is_before(&self, cut: u64) -> bool;

    /// Does its writes to this shard, if it has committed and they are not done.
    fn finish(&self, shard: &mut Shard, placement: &Placement<'_>);
}

/// By the hashes of their keys, which are the same in all databases.
#[derive(Default)]
struct Table {
    owners: HashTable<(u64, Weak<dyn IntentOwner>)>,
    live_count: usize,
}

impl Table {
    fn remove_ended(&mut self) {
        self.owners.retain(|(_, owner)| owner.strong_count() > 0);
        self.live_count = self.owners.len();
    }

    /// Aborts the owners of one key or of all, and returns them.
    fn abort(&self, key: Option<&Key<'_>>) -> Vec<Arc<dyn IntentOwner>> {
        let abort = |(_, owner): &(u64, Weak<dyn IntentOwner>)| {
            owner.upgrade().inspect(|owner| owner.abort())
        };
        match key.map(Key::hash) {
            _ if self.owners.is_empty() || Bug::IgnoresIntents.is_on() => Vec::new(),
            Some(hash) => self
                .owners
                .iter_hash(hash)
                .filter(|one| one.0 == hash)
                .filter_map(abort)
                .collect(),
            None => self.owners.iter().filter_map(abort).collect(),
        }
    }
}

#[derive(Default)]
pub(crate) struct Intents {
    reads: Table,
    writes: Table,
    /// None of the keys in `writes` expires before.
    writes_until: Option<Time>,
}

impl Intents {
    /// Their keys may change unseen from now on.
    pub(crate) fn abort_reads(&self) {
        self.reads.abort(None);
    }

    pub(crate) fn tick(&mut self) {
        for table in [&mut self.reads, &mut self.writes] {
            table.remove_ended();
            table.owners.shrink_to_fit(|one| one.0);
        }
    }
}

impl Consumer for Intents {
    fn is_active(&self) -> bool {
        !self.reads.owners.is_empty() || !self.writes.owners.is_empty()
    }

    fn consume(&mut self, change: &Change<'_>, _: &mut Cache, _: Time) {
        if let Change::Flush(_) | Change::Swap(_) | Change::Range(_) = change {
            self.abort_reads();
        } else if let Change::Key(key, ..) = change {
            // Also if it was missing: it may have been evicted since the read.
            self.reads.abort(Some(key));
        }
    }
}

impl Shard {
    /// Whether a command must look at its locks, waiters and intents first.
    #[inline]
    pub fn may_delay(&self) -> bool {
        self.has_locks() || self.has_waiters() || self.has_write_intents()
    }

    /// Whether split commands may have yet to write to it.
    #[inline]
    pub fn has_write_intents(&self) -> bool {
        !self.consumers.intents.writes.owners.is_empty()
    }

    /// Notes that `owner` reads these keys or will write them. Their earlier intents must be settled.
    /// None of them or their fields expires before the time that this returns.
    pub fn add_intents(
        &mut self,
        keys: &[Key<'_>],
        is_write: bool,
        owner: &Arc<impl IntentOwner + 'static>,
        now: Now,
    ) -> Time {
        let until = self.first_deadline(keys, now);
        let Intents {
            reads,
            writes,
            writes_until,
        } = &mut self.consumers.intents;
        let table = if is_write {
            // The write counts from its commit, which may be long before the change.
            keys.iter().for_each(|key| drop(reads.abort(Some(key))));
            *writes_until = Some(until.min(writes_until.unwrap_or(until)));
            writes
        } else {
            reads
        };
        if table.owners.len() > 2 * table.live_count + ENDED_MAX {
            table.remove_ended();
        }
        for key in keys {
            table.owners.insert_unique(
                key.hash(),
                (key.hash(), Arc::downgrade(owner) as _),
                |one| one.0,
            );
        }
        self.consumers.refresh();
        until
    }

    /// Aborts the commands that mean to write this key, or any. The caller must finish them, since they may have committed.
    #[must_use]
    pub fn abort_writers(&self, key: Option<&Key<'_>>) -> Vec<Arc<dyn IntentOwner>> {
        self.consumers.intents.writes.abort(key)
    }

    /// Finishes the commands that belong into a cut of replication.
    pub fn settle_intents_before(&mut self, cut: u64, placement: &Placement<'_>) {
        let owners = self
            .consumers
            .intents
            .writes
            .owners
            .iter()
            .filter_map(|(_, owner)| owner.upgrade());
        for owner in Vec::from_iter(owners.filter(|owner| owner.is_before(cut))) {
            // Then its cut is certain.
            owner.abort();
            if owner.is_before(cut) {
                owner.finish(self, placement);
            }
        }
    }

    /// Whether all intents must be settled before the engine learns this time, since one of their keys can expire.
    #[inline]
    pub fn take_due_intents(&mut self, now: Time) -> bool {
        self.consumers
            .intents
            .writes_until
            .take_if(|until| *until <= now)
            .is_some()
    }

    fn first_deadline(&self, keys: &[Key<'_>], now: Now) -> Time {
        let (near, has_fields) = (Time(now.time.0 + NEAR_MS), self.cache.has_field_deadlines());
        let may_be_near = has_fields
            || self.has_locks()
            || self.cache.next_deadline().is_some_and(|next| next < near);
        // What has just expired by this core's clock may not have by another's.
        keys.iter()
            .filter(|_| may_be_near)
            .filter_map(|key| self.cache.peek(key, Time(0)))
            .filter_map(|item| {
                if has_fields {
                    now.first_deadline_of(&item)
                } else {
                    item.deadline()
                }
            })
            .fold(near, Time::min)
    }
}
