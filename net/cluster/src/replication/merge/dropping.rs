//! Drops the cached values that another node's discarded writes have deleted or replaced.

use super::MergeStore;
use super::changed_keys::{KeyChange, Reach, Scope};
use crate::replication::limits::KEY_BYTES_MAX;
use crate::replication::{LogKind, Replication, Store};
use crate::{Range, Time};

/// The changes that are about many keys. One that has forgotten its keys means all.
fn wide_changes(records: &[u8]) -> impl Iterator<Item = KeyChange<'_>> {
    KeyChange::decode_all(records).filter_map(|change| match change.scope {
        Scope::Key | Scope::Deletion | Scope::Removal | Scope::UnknownDeletions => None,
        Scope::Unknown => Some(KeyChange {
            scope: Scope::All,
            ..change
        }),
        _ => Some(change),
    })
}

/// The change in each database that may have its keys now. `swapped` has a bit for each that was ever swapped.
fn after_swaps(change: KeyChange<'_>, swapped: u32) -> impl Iterator<Item = KeyChange<'_>> {
    let is_swapped = move |database: u8| swapped.unbounded_shr(database.into()) & 1 == 1;
    let may_have = move |&other: &u8| {
        other == change.database || is_swapped(other) && is_swapped(change.database)
    };
    (0..32)
        .filter(may_have)
        .map(move |database| KeyChange { database, ..change })
}

/// The names of a range that are wanted. O(the range's keys).
pub(in crate::replication) fn names_where(
    range: Range,
    store: &dyn Store,
    is_wanted: impl Fn(&[u8]) -> bool,
) -> Vec<Box<[u8]>> {
    let steps = std::iter::successors(Some(store.names_from(range, 0)), |&(_, next)| {
        (next != 0).then(|| store.names_from(range, next))
    });
    steps
        .flat_map(|(names, _)| names)
        .filter(|name| is_wanted(name))
        .collect()
}

/// False for what may be a queue, and for what the policy protects. `None` if the key is missing.
pub(super) fn is_cached(range: Range, name: &[u8], store: &dyn MergeStore) -> Option<bool> {
    let head = store.head(range, name)?;
    Some(store.is_value(range, name) && store.may_evict(range, name, head.ttl_ms))
}

/// The change of a [`LogKind::Swept`]. `None` if that is not one valid record.
pub(super) fn swept_change<'r>(
    mut record: &'r [u8],
    store: &dyn MergeStore,
) -> Option<KeyChange<'r>> {
    let change = KeyChange::decode(&mut record).filter(|_| record.is_empty())?;
    Some(KeyChange {
        database: store.database_of(change.database),
        ..change
    })
}

/// What a follower has to drop for a sweep. The primary names the keys that may not be evicted, since it has them all.
pub(in crate::replication) fn swept_names(
    range: Range,
    record: &[u8],
    store: &dyn MergeStore,
) -> Option<Vec<Box<[u8]>>> {
    let change = swept_change(record, store)?;
    Some(names_where(range, store, |name| {
        change.includes(store.resolve(range, name), store)
            && store.is_evictable(range, name)
            && (change.reach == Reach::Everything || store.is_value(range, name))
    }))
}

impl Replication {
    /// Drops the cached values that `records` name. Patterns and flushes take steps, with a cursor that begins and ends as 0.
    pub(super) fn invalidate(
        &mut self,
        (range, cursor): (Range, u64),
        records: &[u8],
        store: &mut dyn MergeStore,
        now: Time,
    ) -> u64 {
        let swapped = self.merges.last_swap.map_or(0, |(_, bits)| bits);
        let wide = Vec::from_iter(wide_changes(records).flat_map(|one| after_swaps(one, swapped)));
        if cursor == 0 {
            let keys = KeyChange::decode_all(records).filter(|one| one.scope == Scope::Key);
            for change in keys.flat_map(|one| after_swaps(one, swapped)) {
                if let Some(name) = store.name_of(change.database, change.text) {
                    // Never a cached value, not even with a TTL. Its name would only crowd real deletions out of a gap.
                    if !store.may_evict(range, &name, Some(1)) {
                        continue;
                    }
                    self.drop_cached(range, &name, store, now);
                }
                // A late copy must not bring the old value either.
                self.track(range, change.of_cached_values(), false);
            }
            for change in wide.iter().map(|one| one.of_cached_values()) {
                self.track(range, change, false);
                self.log_sweep(range, change, store.label_of(change.database), now);
            }
        }
        if wide.is_empty() {
            return 0;
        }
        let (names, next) = store.names_from(range, cursor);
        for name in names {
            if wide
                .iter()
                .any(|one| one.includes(store.resolve(range, &name), store))
            {
                self.drop_cached(range, &name, store, now);
            }
        }
        next
    }

    /// To be called before this primary deletes all keys that `change` includes: its followers may have some that it has
    /// evicted. `label` is that of the database.
    pub fn log_sweep(&mut self, range: Range, change: KeyChange<'_>, label: u8, now: Time) {
        if self.can_merge() && change.text.len() <= KEY_BYTES_MAX {
            let mut record = Vec::new();
            KeyChange {
                database: label,
                ..change
            }
            .encode(&mut record);
            self.begin_command();
            self.log(range, LogKind::Swept(&record), now);
        }
    }

    /// Deletes a cached value in all copies.
    pub(super) fn drop_cached(
        &mut self,
        range: Range,
        name: &[u8],
        store: &mut dyn MergeStore,
        now: Time,
    ) {
        match is_cached(range, name, store) {
            Some(false) => return,
            Some(true) => {
                self.pin_if_sending(name, store);
                store.evict(range, name);
                self.counts.invalidated_keys += 1;
            }
            // A replica may have a key that is missing here.
            None => {}
        }
        self.begin_command();
        self.log_deletion(range, name, now);
    }
}
