//! Drops the cached values that another node's discarded writes have deleted or replaced.

use super::MergeStore;
use super::changed_keys::{KeyChange, Reach, Scope};
use crate::replication::limits::KEY_BYTES_MAX;
use crate::replication::{Replication, Store};
use crate::{Range, Time};

/// The changes that are about many keys. One that has forgotten its keys means all.
fn wide_changes(records: &[u8]) -> impl Iterator<Item = KeyChange<'_>> {
    KeyChange::decode_all(records).filter_map(|change| match change.scope {
        Scope::Key => None,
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

/// The next few names that such changes include, and the next cursor.
fn included_from(
    (range, cursor): (Range, u64),
    wide: &[KeyChange<'_>],
    store: &dyn MergeStore,
) -> (Vec<Box<[u8]>>, u64) {
    let (mut names, next) = store.names_from(range, cursor);
    names.retain(|name| {
        let (database, key) = store.resolve(range, name);
        wide.iter()
            .any(|one| one.includes(database, key, |pattern, key| store.is_match(pattern, key)))
    });
    (names, next)
}

/// False for what may be a queue, and for what the policy protects. `None` if the key is missing.
pub(super) fn is_cached(range: Range, name: &[u8], store: &dyn MergeStore) -> Option<bool> {
    let head = store.head(range, name)?;
    Some(store.is_value(range, name) && store.may_evict(range, name, head.ttl_ms))
}

/// A follower's part of a flush or pattern: the primary can't name the keys that it has evicted. O(the range's keys).
#[cold]
#[inline(never)]
pub(in crate::replication) fn follow_invalidation(
    range: Range,
    records: &[u8],
    store: &mut dyn Store,
) {
    let Some(store) = store.for_merges() else {
        return;
    };
    let (wide, mut cursor) = (Vec::from_iter(wide_changes(records)), Some(0));
    while let Some((names, next)) =
        cursor.map(|cursor| included_from((range, cursor), &wide, store))
    {
        for name in names {
            let may_evict = store
                .head(range, &name)
                .is_some_and(|head| store.may_evict(range, &name, head.ttl_ms));
            if may_evict
                && (wide.iter().all(|one| one.reach == Reach::Everything)
                    || store.is_value(range, &name))
            {
                store.delete(range, &name);
            }
        }
        cursor = (next != 0).then_some(next);
    }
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
                    self.drop_cached(range, &name, store, now);
                }
                // A late copy must not bring the old value either.
                self.track(range, change.of_cached_values(), false);
            }
            for change in wide.iter().map(|one| one.of_cached_values()) {
                self.track(range, change, false);
                self.tell_followers(range, change, store.has_evicted(), now);
            }
        }
        if wide.is_empty() {
            return 0;
        }
        let (names, next) = included_from((range, cursor), &wide, store);
        for name in names {
            self.drop_cached(range, &name, store, now);
        }
        next
    }

    /// To be called before this primary deletes all keys that `change` includes: its followers may have more of them.
    /// If it `has_evicted` any keys, a node that is away now will need a full sync.
    pub fn tell_followers(
        &mut self,
        range: Range,
        change: KeyChange<'_>,
        has_evicted: bool,
        now: Time,
    ) {
        if self.can_merge() && self.is_primary(range) && change.text.len() <= KEY_BYTES_MAX {
            let mut record = Vec::new();
            change.encode(&mut record);
            self.senders
                .iter_mut()
                .for_each(|sender| sender.note_invalidation(range, &record));
            if self
                .copies
                .get(range)
                .is_some_and(|copy| copy.branch.is_none())
            {
                self.log_nothing(range, now);
            }
            if let Some(copy) = self.copies.get_mut(range).filter(|_| has_evicted) {
                copy.swept_at = copy.seq;
            }
        }
    }

    /// Logs a write that changes nothing, so that WAIT, a hand-over and a failover count what was sent beside the log.
    pub(super) fn log_nothing(&mut self, range: Range, now: Time) {
        self.begin_command();
        self.spare_other_copies();
        self.log_change(range, range.any_key().as_bytes(), now);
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
