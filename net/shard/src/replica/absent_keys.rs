//! Versions for missing keys that other nodes' clients watch, so that EXEC notices one that was created and removed again.
//!
//! A key that is forgotten gets another version, and so counts as changed.

use std::collections::BTreeMap;
use std::mem;

use fulmar_engine::{Cache, Database, Key, Time};

use super::Labels;

/// A generation ends with this many keys, or after this time.
const GENERATION_KEYS_MAX: usize = 8_192;
const GENERATION_MS: u64 = 300_000;

#[derive(Default)]
pub(crate) struct AbsentKeys {
    /// By [`name_of`] the key.
    young: BTreeMap<(u16, u64), u64>,
    old: BTreeMap<(u16, u64), u64>,
    began_ms: u64,
}

fn name_of(key: &Key<'_>) -> (u16, u64) {
    (key.range(), key.hash())
}

impl AbsentKeys {
    /// The version of a key that is missing; `fresh` if it has none yet.
    pub(crate) fn version(&mut self, key: &Key<'_>, fresh: u64) -> u64 {
        let name = name_of(key);
        let version = *self
            .young
            .entry(name)
            .or_insert_with(|| self.old.remove(&name).unwrap_or(fresh));
        if self.young.len() >= GENERATION_KEYS_MAX {
            self.old = mem::take(&mut self.young);
        }
        version
    }

    #[inline]
    pub(super) fn forget(&mut self, key: &Key<'_>) {
        for generation in [&mut self.young, &mut self.old]
            .into_iter()
            .filter(|one| !one.is_empty())
        {
            generation.remove(&name_of(key));
        }
    }

    pub(super) fn forget_range(&mut self, range: u16) {
        for generation in [&mut self.young, &mut self.old] {
            for number in Labels::databases().map(|one| one.range(range)) {
                let names = (number, 0)..=(number, u64::MAX);
                while let Some((&name, _)) = generation.range(names.clone()).next() {
                    generation.remove(&name);
                }
            }
        }
    }

    /// Forgets the keys that a swap of these databases brings into being.
    pub(super) fn forget_swapped(&mut self, both: [Database; 2], cache: &Cache, now: Time) {
        for generation in [&mut self.young, &mut self.old] {
            generation.retain(|&(number, hash), _| {
                let (database, range) = Database::of_range(number);
                let is_in = |one: Database| cache.has_hash(one.range(range), hash, now);
                !(both.contains(&database) && both.into_iter().any(is_in))
            });
        }
    }

    pub(crate) fn tick(&mut self, now: Time) {
        if now.0 >= self.began_ms + GENERATION_MS {
            (self.old, self.began_ms) = (mem::take(&mut self.young), now.0);
        }
    }
}
