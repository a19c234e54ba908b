//! The keys of one range that were written since some point, as records that can be sent as they are.
//!
//! ```text
//! record:  scope u8, plus 0x80 if it reaches only cached values | database u8 | length u16 | key or pattern
//! ```

use std::hash::{BuildHasher, RandomState};

use bytes::{Buf, BufMut};
use hashbrown::HashTable;

use super::MergeStore;
use crate::replication::limits::{CHANGED_PATTERNS_MAX, KEY_BYTES_MAX, MERGE_STEP_BYTES};

const CACHED_VALUES: u8 = 0x80;

/// Which keys a change is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Scope {
    /// One key.
    Key,
    /// Those of one database that match a pattern.
    Pattern,
    /// Those of one database.
    Database,
    /// Those of all databases.
    All,
    /// Any, since there were too many to remember.
    Unknown,
    /// Those of a database that was swapped with another.
    Swap,
    /// One key that was deleted, and that the policy may protect. It is remembered for longer than its [`Key`](Self::Key).
    Deletion,
    /// Any, since there were too many deletions to remember.
    UnknownDeletions,
    /// Like a deletion, but the key was renamed or has lost its last element. Other copies may have further elements.
    Removal,
}

/// What a set no longer knows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Forgotten {
    /// It knows all changes.
    #[default]
    Nothing,
    /// Which keys were written. A protected key that is missing, and was not deleted, is still known to be unchanged.
    Writes,
    /// Also which were deleted.
    Deletions,
}

/// Which older values a change outdates.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Reach {
    /// Strings and hashes that may be evicted.
    CachedValues,
    /// Also queues, and keys that the policy protects.
    Everything,
}

/// A write, without what it wrote.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[expect(missing_docs, reason = "names that say enough have no comment")]
pub struct KeyChange<'a> {
    pub scope: Scope,
    pub reach: Reach,
    pub database: u8,
    /// The key or the pattern.
    pub text: &'a [u8],
}

impl<'a> KeyChange<'a> {
    /// A change that reaches everything.
    pub const fn new(scope: Scope, database: u8, text: &'a [u8]) -> Self {
        Self {
            scope,
            reach: Reach::Everything,
            database,
            text,
        }
    }

    /// The same change, for cached values only.
    #[must_use]
    pub const fn of_cached_values(self) -> Self {
        Self {
            reach: Reach::CachedValues,
            ..self
        }
    }

    /// The changes in `records`, up to the first that is invalid.
    pub(super) fn decode_all(mut records: &'a [u8]) -> impl Iterator<Item = Self> {
        std::iter::from_fn(move || Self::decode(&mut records))
    }

    pub(super) fn decode(input: &mut &'a [u8]) -> Option<Self> {
        let scopes = [
            Scope::Key,
            Scope::Pattern,
            Scope::Database,
            Scope::All,
            Scope::Unknown,
            Scope::Swap,
            Scope::Deletion,
            Scope::UnknownDeletions,
            Scope::Removal,
        ];
        let (kind, database) = (input.try_get_u8().ok()?, input.try_get_u8().ok()?);
        let length = usize::from(input.try_get_u16_le().ok()?);
        let text = input
            .split_off(..length)
            .filter(|_| length <= KEY_BYTES_MAX)?;
        let change = Self::new(
            *scopes.get(usize::from(kind & !CACHED_VALUES))?,
            database,
            text,
        );
        Some(if kind < CACHED_VALUES {
            change
        } else {
            change.of_cached_values()
        })
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        let reach = if self.reach == Reach::CachedValues {
            CACHED_VALUES
        } else {
            0
        };
        out.put_slice(&[self.scope as u8 | reach, self.database]);
        out.put_u16_le(u16::try_from(self.text.len()).expect("at most KEY_BYTES_MAX"));
        out.put_slice(self.text);
    }

    /// Whether a key is known to be among those that it is about.
    pub(super) fn includes(&self, (database, key): (u8, &[u8]), store: &dyn MergeStore) -> bool {
        match self.scope {
            Scope::Key | Scope::Deletion | Scope::Removal => {
                (self.database, self.text) == (database, key)
            }
            Scope::Pattern => self.database == database && store.is_match(self.text, key),
            Scope::Database | Scope::Swap => self.database == database,
            Scope::All => true,
            Scope::Unknown | Scope::UnknownDeletions => false,
        }
    }
}

/// A set of changes. Its records are only appended to, until it overflows.
#[derive(Debug, Default)]
pub(in crate::replication) struct ChangedKeys {
    records: Vec<u8>,
    /// Where each record begins.
    index: HashTable<u32>,
    /// Where those begin that are about more than one key.
    wide: Vec<u32>,
    /// The length of the records of written keys, and of deleted ones.
    key_bytes: [usize; 2],
    hasher: RandomState,
    forgotten: Forgotten,
}

fn change_at(records: &[u8], offset: u32) -> KeyChange<'_> {
    KeyChange::decode(&mut &records[offset as usize..]).expect("it was encoded here")
}

impl ChangedKeys {
    pub(super) fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    /// Whether it has forgotten keys. It still knows flushes, and most patterns.
    pub(super) fn is_overflowed(&self) -> bool {
        self.forgotten > Forgotten::Nothing
    }

    /// Whether it still has something to forget.
    pub(super) fn is_tracking(&self) -> bool {
        !self.is_overflowed() || self.has_single_keys()
    }

    pub(super) fn has_single_keys(&self) -> bool {
        self.key_bytes(Forgotten::Nothing) > 0
    }

    pub(super) fn key_bytes(&self, without: Forgotten) -> usize {
        self.key_bytes[without as usize..].iter().sum()
    }

    /// Whether it has the deletion or removal of this key, or has forgotten deletions.
    pub(super) fn may_have_deletion(&self, database: u8, key: &[u8]) -> bool {
        self.forgotten == Forgotten::Deletions
            || [Scope::Deletion, Scope::Removal]
                .iter()
                .any(|&scope| self.contains(KeyChange::new(scope, database, key)))
    }

    pub(super) fn heap_bytes(&self) -> usize {
        self.records.capacity() + self.index.allocation_size()
    }

    pub(super) fn contains(&self, change: KeyChange<'_>) -> bool {
        let is_same = |&offset: &u32| change_at(&self.records, offset) == change;
        self.index
            .find(self.hasher.hash_one(change), is_same)
            .is_some()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = KeyChange<'_>> {
        KeyChange::decode_all(&self.records)
    }

    /// The changes of more than one key.
    pub(super) fn wide(&self) -> impl Iterator<Item = KeyChange<'_>> {
        self.wide
            .iter()
            .map(|&offset| change_at(&self.records, offset))
    }

    pub(super) fn extend(&mut self, other: &Self) {
        other.iter().for_each(|change| self.insert(change));
    }

    pub(super) fn insert(&mut self, change: KeyChange<'_>) {
        match change.scope {
            Scope::Key if self.is_overflowed() => {}
            Scope::Deletion | Scope::Removal | Scope::Pattern
                if self.forgotten == Forgotten::Deletions => {}
            _ if self.contains(change) => {}
            Scope::Unknown => self.forget(Forgotten::Writes),
            Scope::UnknownDeletions => self.forget(Forgotten::Deletions),
            Scope::Pattern
                if self.wide.len() >= CHANGED_PATTERNS_MAX || change.text.len() > KEY_BYTES_MAX =>
            {
                self.forget(Forgotten::Deletions);
            }
            _ => self.append(change),
        }
    }

    fn append(&mut self, change: KeyChange<'_>) {
        let offset = u32::try_from(self.records.len()).expect("no more than a log has");
        change.encode(&mut self.records);
        let hash_at = |&offset: &u32| self.hasher.hash_one(change_at(&self.records, offset));
        self.index.insert_unique(hash_at(&offset), offset, hash_at);
        let bytes = self.records.len() - offset as usize;
        match change.scope {
            Scope::Key => self.key_bytes[0] += bytes,
            Scope::Deletion | Scope::Removal => self.key_bytes[1] += bytes,
            _ => self.wide.push(offset),
        }
    }

    /// Frees the memory of single keys.
    pub(super) fn forget(&mut self, what: Forgotten) {
        if self.forgotten < what {
            *self = self.without(what);
        }
    }

    pub(super) fn without(&self, what: Forgotten) -> Self {
        let mut rest = Self {
            forgotten: self.forgotten.max(what),
            ..Self::default()
        };
        let is_mark =
            |one: &KeyChange<'_>| matches!(one.scope, Scope::Unknown | Scope::UnknownDeletions);
        self.wide()
            .filter(|one| !is_mark(one))
            .for_each(|change| rest.append(change));
        if self.key_bytes(what) > 0 {
            self.iter()
                .filter(|one| !is_mark(one))
                .for_each(|change| rest.insert(change));
        }
        for (scope, from) in [
            (Scope::Unknown, Forgotten::Writes),
            (Scope::UnknownDeletions, Forgotten::Deletions),
        ] {
            if rest.forgotten >= from {
                rest.append(KeyChange::new(scope, 0, &[]));
            }
        }
        rest
    }

    /// The next few records, which are none at the end.
    pub(super) fn read(&self, cursor: &mut RecordCursor) -> &[u8] {
        if std::mem::replace(&mut cursor.forgotten, self.forgotten) != self.forgotten {
            cursor.offset = 0;
        }
        let unread = &self.records[cursor.offset..];
        let mut rest = unread;
        while unread.len() - rest.len() < MERGE_STEP_BYTES && KeyChange::decode(&mut rest).is_some()
        {
        }
        cursor.offset += unread.len() - rest.len();
        &unread[..unread.len() - rest.len()]
    }
}

/// How far one set was read.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::replication) struct RecordCursor {
    offset: usize,
    forgotten: Forgotten,
}

#[cfg(test)]
mod tests {
    use super::{CHANGED_PATTERNS_MAX, ChangedKeys, Forgotten, KeyChange, RecordCursor, Scope};

    fn copy_rest(from: &ChangedKeys, cursor: &mut RecordCursor, to: &mut ChangedKeys) {
        while let records @ [_, ..] = from.read(cursor) {
            KeyChange::decode_all(records).for_each(|change| to.insert(change));
        }
    }

    #[test]
    fn a_reader_gets_each_change_once_and_notices_an_overflow() {
        let (mut set, mut copy, mut cursor) = Default::default();
        let keys = Vec::from_iter((0..9_000).map(|number| format!("key:{}", number % 5_000)));
        for some in keys.chunks(4_000) {
            for key in some {
                ChangedKeys::insert(&mut set, KeyChange::new(Scope::Key, 3, key.as_bytes()));
            }
            copy_rest(&set, &mut cursor, &mut copy);
        }
        let key = KeyChange::new(Scope::Key, 3, b"key:4999");
        assert_eq!((set.iter().count(), copy.iter().count()), (5_000, 5_000));
        assert!(copy.contains(key) && !copy.contains(key.of_cached_values()));
        assert!(!copy.contains(KeyChange { database: 0, ..key }));
        let flush = KeyChange::new(Scope::Database, 1, &[]).of_cached_values();
        set.insert(flush);
        set.forget(Forgotten::Writes);
        set.insert(key);
        copy_rest(&set, &mut cursor, &mut copy);
        assert!(copy.is_overflowed() && copy.contains(flush) && !copy.contains(key));
        assert!(copy.heap_bytes() < 100);
    }

    #[test]
    fn deletions_are_forgotten_last_and_a_reader_knows_when() {
        let (mut set, mut copy, mut cursor) = (
            ChangedKeys::default(),
            ChangedKeys::default(),
            RecordCursor::default(),
        );
        let keys = [b"a", b"b", b"c"];
        set.insert(KeyChange::new(Scope::Deletion, 0, keys[0]));
        for (what, has_third) in [(Forgotten::Writes, false), (Forgotten::Deletions, true)] {
            set.forget(what);
            set.insert(KeyChange::new(Scope::Deletion, 0, keys[1]));
            copy_rest(&set, &mut cursor, &mut copy);
            assert_eq!(
                keys.map(|key| copy.may_have_deletion(0, key)),
                [true, true, has_third]
            );
        }
        assert!(!copy.has_single_keys());
    }

    #[test]
    fn too_many_or_too_long_patterns_overflow_it() {
        for (count, length) in [(CHANGED_PATTERNS_MAX + 1, 9), (1, 70_000)] {
            let mut set = ChangedKeys::default();
            for number in 0..count {
                assert!(!set.is_overflowed());
                set.insert(KeyChange::new(
                    Scope::Pattern,
                    0,
                    &vec![b'*'; length + number],
                ));
            }
            assert!(set.is_overflowed());
        }
    }
}
