//! Writes after which an item may have the version, the deadline and the stamp that it had before, so that another node's
//! WATCH could miss them: a deadline that does not move later, a version that the client has chosen, and SWAPDB.

use std::collections::BTreeMap;

use fulmar_engine::{Database, Key};

use super::WHOLE_DATABASES_COUNT;

/// With more keys, all count as written.
const KEYS_MAX: usize = 8_192;

/// Numbers those writes, and keeps the last number of each key and database.
#[derive(Default)]
pub(crate) struct UnversionedWrites {
    /// Until a number has been asked for, nobody can miss a write.
    is_wanted: bool,
    count: u64,
    /// By [`Key::id`].
    keys: BTreeMap<u64, u64>,
    databases: [u64; WHOLE_DATABASES_COUNT as usize],
}

impl UnversionedWrites {
    /// A number that grows with each such write of this key.
    pub(crate) fn last(&mut self, key: &Key<'_>) -> u64 {
        self.is_wanted = true;
        let of_database = self.databases[usize::from(key.database().0)];
        of_database.max(self.keys.get(&key.id()).copied().unwrap_or(0))
    }

    #[cold]
    pub(super) fn note_key(&mut self, key: &Key<'_>) {
        if !self.is_wanted {
            return;
        }
        self.count += 1;
        self.keys.insert(key.id(), self.count);
        if self.keys.len() > KEYS_MAX {
            self.keys.clear();
            self.databases.fill(self.count);
        }
    }

    pub(super) fn note_swap(&mut self, both: [Database; 2]) {
        self.count += 1;
        for database in both {
            self.databases[usize::from(database.0)] = self.count;
        }
    }
}

#[cfg(test)]
mod tests {
    use fulmar_engine::{Database, Key};

    use super::{KEYS_MAX, UnversionedWrites};

    #[test]
    fn a_write_changes_only_its_key_and_outlasts_a_full_table() {
        let (mut writes, key) = (UnversionedWrites::default(), Key::new(b"", 0, 0));
        let before = writes.last(&key);
        writes.note_key(&key.in_database(Database(1)));
        writes.note_swap([Database(1), Database(2)]);
        assert_eq!(writes.last(&key), before);
        for hash in 0..=KEYS_MAX as u64 {
            writes.note_key(&Key::new(b"", 0, hash));
        }
        assert!(writes.keys.len() < KEYS_MAX);
        assert!(writes.last(&key) > before);
    }
}
