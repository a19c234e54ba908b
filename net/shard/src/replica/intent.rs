//! What a write says about the key's values in other copies, in case these have parted from this one.

use fulmar_cluster::Range;
use fulmar_cluster::replication::limits::KEY_BYTES_MAX;
use fulmar_cluster::replication::{KeyChange, Scope};
use fulmar_engine::{Cache, Database, Expiry, Key, Time};

use super::{Replica, range_of};
use crate::{Cause, KeyEvent, Now, Shard};

/// A TTL that follows a count or a lock within this time belongs to it.
const FOLLOWING_MS: u64 = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Intent {
    /// It deletes, replaces or expires the value, so other cached values are wrong.
    Invalidates,
    /// It has found the key missing. It may have been meant to invalidate, or only to pop a job.
    FindsNothing,
    /// It counts, pushes, takes a lock or the like. If it is lost, the other value is as good as any.
    Builds,
    /// Clients see no write.
    Annotates,
}

impl Intent {
    #[inline(always)]
    pub(super) fn of(cause: Cause) -> Self {
        use KeyEvent::{
            Append, CopyTo, Del, Expire, HDel, HExpire, HSet, MoveFrom, MoveTo, RenameFrom,
            RenameTo, Restore, Set, SetRange,
        };
        match cause {
            Cause::Command(
                None
                | Some(Set | Del | Expire | Append | SetRange | Restore | HSet | HDel | HExpire),
            )
            | Cause::Command(Some(CopyTo | MoveFrom | MoveTo | RenameFrom | RenameTo)) => {
                Self::Invalidates
            }
            Cause::Annotation => Self::Annotates,
            _ => Self::Builds,
        }
    }
}

/// What the events of writes don't tell.
#[derive(Default)]
pub(super) struct Hints {
    /// The next write only builds, as `SET NX` does.
    pub(super) is_next_building: bool,
    /// The hash of the last key that was written so, and when.
    last_built: Option<(u64, Time)>,
    /// The next flush may have been done by other nodes.
    is_flush_repeated: bool,
}

impl Replica {
    /// Tells replication of a write if it wants to know. Returns whether the write invalidates.
    #[inline]
    pub(super) fn track_write(&mut self, key: &Key<'_>, mut intent: Intent, now: Now) -> bool {
        if std::mem::take(&mut self.hints.is_next_building) {
            intent = Intent::Builds;
        }
        if intent == Intent::Builds {
            self.hints.last_built = Some((key.hash(), now.time));
        }
        let invalidates = matches!(intent, Intent::Invalidates | Intent::FindsNothing);
        if self.replication.is_tracking() && intent != Intent::Annotates {
            let change = KeyChange::new(Scope::Key, key.database().0, key.bytes());
            let change = if intent == Intent::FindsNothing {
                change.of_cached_values()
            } else {
                change
            };
            self.replication.track(range_of(key), change, invalidates);
        }
        invalidates
    }

    /// A gap that has forgotten its writes takes no evictable key, so it needs only the deletions of the others.
    #[inline(never)]
    pub(super) fn track_deletion(&mut self, key: &Key<'_>, event: Option<KeyEvent>, cache: &Cache) {
        if !cache.may_lose(key, false) {
            let scope = match event {
                Some(KeyEvent::Del) => Scope::Deletion,
                _ => Scope::Removal,
            };
            let change = KeyChange::new(scope, key.database().0, key.bytes());
            self.replication.track(range_of(key), change, false);
        }
    }

    /// All keys of a database were deleted, or those of all. Returns whether that invalidates.
    pub(super) fn track_flush(&mut self, database: Option<Database>) -> bool {
        let invalidates = !std::mem::take(&mut self.hints.is_flush_repeated);
        let (scope, number) = database.map_or((Scope::All, 0), |one| (Scope::Database, one.0));
        Range::all().for_each(|range| {
            self.replication
                .track(range, KeyChange::new(scope, number, &[]), invalidates);
        });
        invalidates
    }
}

impl Shard {
    /// The next write of the present command happens only because something is missing, so it replaces no value.
    #[inline]
    pub(crate) fn expect_addition(&mut self) {
        self.replica
            .iter_mut()
            .for_each(|replica| replica.hints.is_next_building = true);
    }

    /// If the next flush is discarded, it must not drop what other nodes have stored since they did the same flush.
    pub(crate) fn expect_repeated_flush(&mut self) {
        self.replica
            .iter_mut()
            .for_each(|replica| replica.hints.is_flush_repeated = true);
    }

    /// The next write only sets a deadline. That invalidates if it makes a cached value end sooner.
    pub(crate) fn expect_expiry(&mut self, key: &Key<'_>, expiry: Expiry, now: Now) {
        if let Some(replica) = &mut self.replica
            && let Some(item) = self.cache.peek_any(key, now.time)
        {
            let ends_sooner =
                matches!(expiry, Expiry::At(new) if item.deadline().is_none_or(|old| new < old));
            let was_built =
                |(hash, at): (u64, Time)| hash == key.hash() && now.time.0 <= at.0 + FOLLOWING_MS;
            replica.hints.is_next_building =
                !ends_sooner || replica.hints.last_built.is_some_and(was_built);
            // A deadline can only return to an earlier value through such a step. A stamp changes by itself.
            let is_same = item.deadline().map(Expiry::At) == Some(expiry);
            if (ends_sooner || is_same)
                && item.stamp().is_none()
                && item.attributes().version.is_some()
            {
                replica.unversioned.note_key(key);
            }
        }
    }

    /// The next write gives a key a version that it may have had before.
    pub(crate) fn expect_chosen_version(&mut self, key: &Key<'_>) {
        if let Some(replica) = &mut self.replica {
            replica.unversioned.note_key(key);
        }
    }

    /// The keys of `key`'s range that match these patterns are about to be deleted.
    pub(crate) fn track_patterns(&mut self, key: &Key<'_>, patterns: &crate::Patterns, now: Now) {
        if let Some(replica) = &mut self.replica {
            let (range, database) = (range_of(key), key.database());
            let change = KeyChange::new(Scope::Pattern, database.0, patterns.as_bytes());
            replica.replication.track(range, change, true);
            // An entry of the log is no longer than a key.
            for part in patterns.parts(KEY_BYTES_MAX) {
                let change = KeyChange::new(Scope::Pattern, database.0, part.as_bytes());
                let label = replica.labels.of(database);
                (replica.replication).log_sweep(range, change, label, now.cluster_time());
            }
        }
    }
}
