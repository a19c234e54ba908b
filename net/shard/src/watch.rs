//! Watched keys: their versions tell EXEC whether they have changed.
//!
//! ```text
//! WATCH key -> Watched { key, version, watchers } <- index by hash <- every write of the key
//!          \-> WatchToken { shard, place, version, existed }          bumps `version`
//! ```
//!
//! Invariants:
//! 1. An entry is in the index exactly while it has watchers; otherwise it is in the free list.
//! 2. Every write of a key's value or deadline increases its version. The end of an item (deletion, expiry,
//!    eviction, flush) need not, because EXEC also compares whether the key exists, and a key that exists
//!    again was written.
//! 3. The size is bounded by [`WATCHED_KEYS_MAX`] and [`WATCHED_BYTES_MAX`].

use std::collections::BTreeMap;

use fulmar_cluster::ShardIndex;
use fulmar_engine::{Cache, Database, FieldDeadline, Key, Time};
use hashbrown::HashTable;

use crate::change::Consumer;
use crate::field_expiry::has_field_expiring;
use crate::{Change, Now};

/// The most watched keys of a shard.
pub const WATCHED_KEYS_MAX: usize = 65_536;
/// The most bytes of watched keys of a shard.
pub const WATCHED_BYTES_MAX: usize = 16 * 1024 * 1024;
/// The most free entries that are kept while nothing is watched.
const IDLE_PLACES_MAX: usize = 256;

/// The state of a watched key when a client began to watch it.
///
/// It must be given back to the shard that it came from ([`Shard::unwatch`](crate::Shard::unwatch)), or the
/// entry leaks.
#[derive(Debug)]
#[must_use]
pub struct WatchToken {
    shard: ShardIndex,
    place: u32,
    version: u64,
    existed: bool,
    /// A hash field that expires after this has changed the key, even before it is removed.
    since: FieldDeadline,
}

impl WatchToken {
    /// The shard that it came from.
    pub fn shard(&self) -> ShardIndex {
        self.shard
    }

    /// The same, as if it was made before the key's last write.
    pub(crate) fn outdated(self) -> Self {
        Self {
            version: self.version.wrapping_sub(1),
            ..self
        }
    }

    /// Whether both are for the same key, and `self` notices every write that `other` notices.
    pub fn covers(&self, other: &Self) -> bool {
        self.shard == other.shard && self.place == other.place
    }
}

/// No more keys can be watched; see [`WATCHED_KEYS_MAX`] and [`WATCHED_BYTES_MAX`]. Nothing changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WatchesFull;

/// The watched keys of one shard.
#[derive(Debug, Default)]
pub(crate) struct Watches {
    places: Vec<Watched>,
    free: Vec<u32>,
    index: HashTable<u32>,
    /// How often each range has changed hands. This is added to the versions of its keys.
    moves: BTreeMap<u16, u64>,
    bytes: usize,
}

#[derive(Debug)]
struct Watched {
    key: Box<[u8]>,
    hash: u64,
    range: u16,
    version: u64,
    watchers: u32,
}

impl Watched {
    fn key(&self) -> Key<'_> {
        Key::new(&self.key, self.range, self.hash)
    }
}

impl Watches {
    /// Begins to watch `key`.
    pub(crate) fn watch(
        &mut self,
        shard: ShardIndex,
        key: &Key<'_>,
        existed: bool,
        now: Now,
    ) -> Result<WatchToken, WatchesFull> {
        let place = match self.find(key) {
            Some(place) => place,
            None => self.insert(key)?,
        };
        self.places[place as usize].watchers += 1;
        Ok(WatchToken {
            shard,
            place,
            version: self.version(&self.places[place as usize]),
            existed,
            since: now.for_fields(),
        })
    }

    /// Whether the key was written, created or removed since the token was made.
    pub(crate) fn is_dirty(&self, token: &WatchToken, cache: &Cache, now: Now) -> bool {
        let watched = &self.places[token.place as usize];
        debug_assert!(watched.watchers > 0, "a token keeps its place registered");
        let item = cache.peek(&watched.key(), now.time);
        self.version(watched) != token.version
            || item.is_some() != token.existed
            || item.is_some_and(|item| has_field_expiring(&item, token.since, now.for_fields()))
    }

    pub(crate) fn key(&self, token: &WatchToken) -> (Database, &[u8]) {
        let key = self.places[token.place as usize].key();
        (key.database(), key.bytes())
    }

    /// Ends the watch of a key.
    pub(crate) fn unwatch(&mut self, token: &WatchToken) {
        let watched = &mut self.places[token.place as usize];
        assert!(watched.watchers > 0, "a token is given back once");
        watched.watchers -= 1;
        if watched.watchers > 0 {
            return;
        }
        let hash = watched.hash;
        self.bytes -= watched.key.len();
        watched.key = Box::default();
        match self.index.find_entry(hash, |&place| place == token.place) {
            Ok(entry) => drop(entry.remove()),
            Err(_) => unreachable!("a watched place is in the index"),
        }
        self.free.push(token.place);
        if self.index.is_empty() && self.places.len() > IDLE_PLACES_MAX {
            // Versions can start again, because there is no token left to compare them with.
            *self = Self::default();
        }
    }

    /// Counts a write of all watched keys that exist in either of two databases that are being swapped.
    fn bump_databases(&mut self, databases: [Database; 2], cache: &Cache, now: Time) {
        for watched in self.places.iter_mut().filter(|one| one.watchers > 0) {
            let key = watched.key();
            let is_in = |database| cache.peek(&key.in_database(database), now).is_some();
            if databases.contains(&key.database()) && databases.into_iter().any(is_in) {
                watched.version += 1;
            }
        }
    }

    /// Keys watched right now.
    pub(crate) fn keys_count(&self) -> usize {
        self.index.len()
    }

    fn version(&self, watched: &Watched) -> u64 {
        watched.version + self.moves.get(&watched.range).unwrap_or(&0)
    }

    fn find(&self, key: &Key<'_>) -> Option<u32> {
        let is_key = |&place: &u32| {
            let watched = &self.places[place as usize];
            *watched.key == *key.bytes() && watched.range == key.range()
        };
        self.index.find(key.hash(), is_key).copied()
    }

    fn insert(&mut self, key: &Key<'_>) -> Result<u32, WatchesFull> {
        let bytes = self.bytes + key.bytes().len();
        if self.index.len() >= WATCHED_KEYS_MAX || bytes > WATCHED_BYTES_MAX {
            return Err(WatchesFull);
        }
        self.bytes = bytes;
        let (hash, range) = (key.hash(), key.range());
        let place = match self.free.pop() {
            Some(place) => {
                let watched = &mut self.places[place as usize];
                watched.key = key.bytes().into();
                (watched.hash, watched.range) = (hash, range);
                place
            }
            None => {
                let place = u32::try_from(self.places.len()).expect("bounded by WATCHED_KEYS_MAX");
                let key = key.bytes().into();
                self.places.push(Watched {
                    key,
                    hash,
                    range,
                    version: 0,
                    watchers: 0,
                });
                place
            }
        };
        let places = &self.places;
        self.index
            .insert_unique(hash, place, |&place| places[place as usize].hash);
        Ok(place)
    }
}

impl Consumer for Watches {
    fn is_active(&self) -> bool {
        !self.index.is_empty()
    }

    fn consume(&mut self, change: &Change<'_>, cache: &mut Cache, now: Time) {
        if let Change::Swap(databases) = *change {
            self.bump_databases(databases, cache, now);
        } else if let Change::Range(range) = *change {
            // Later writes at another primary may never come here.
            *self.moves.entry(range.index()).or_default() += 1;
        } else if let Some(place) = change.outdated_key().and_then(|(key, _)| self.find(key)) {
            self.places[place as usize].version += 1;
        }
    }
}
