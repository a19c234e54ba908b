//! Shares: parts of the key space, each with its own limits and its own policy.
//!
//! A key's share follows from its database or its longest prefix, so items need not store it.

mod id;
mod prefix;
mod usage;

use std::cmp::Reverse;

pub use self::id::{ShareId, ShareSet};
use self::prefix::{Prefix, first_word};
pub(crate) use self::usage::Strays;
pub use self::usage::Usage;
use crate::limits::{DATABASES_COUNT_MAX, SHARES_MAX};
use crate::{Database, Eviction};

/// The keys and the limits of one share. The limits hold for all caches of a process together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Share {
    /// Empty if its id is vacant.
    pub name: String,
    /// It has all keys of these databases,
    pub databases: Vec<Database>,
    /// and the keys with these prefixes in databases that no share has.
    pub prefixes: Vec<Vec<u8>>,
    /// Up to this it loses nothing to others.
    pub bytes_min: usize,
    /// From this on it evicts its own items, or refuses writes.
    pub bytes_max: usize,
    /// How far writes [with a claim](crate::Supply::has_claim) may exceed that.
    pub reserve_bytes: usize,
    /// Its minimum and its maximum on flash, in parts of the [whole](Self::WHOLE) file.
    pub flash_parts: [u64; 2],
    /// `None`: that of the cache. Never `Auto`.
    pub eviction: Option<Eviction>,
    /// Replies about its keys wait for the replicas, from this epoch of its cluster on.
    pub confirmed_since: Option<u64>,
}

impl Share {
    /// The name of the share that has all other keys.
    pub const DEFAULT_NAME: &str = "default";
    /// A hundred percent, in the unit of a rule.
    pub const WHOLE: u64 = 10_000;

    /// One without keys and limits.
    pub fn named(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            databases: Vec::new(),
            prefixes: Vec::new(),
            bytes_min: 0,
            bytes_max: usize::MAX,
            reserve_bytes: 0,
            flash_parts: [0, Self::WHOLE],
            eviction: None,
            confirmed_since: None,
        }
    }

    /// Whether its policy keeps some items, if that of the cache is `general`.
    pub fn keeps_items(&self, general: Eviction) -> bool {
        !self.eviction.unwrap_or(general).may_lose(false)
    }

    /// Whether writes to it can fail because of its maximum.
    pub fn may_refuse(&self, general: Eviction) -> bool {
        self.bytes_max < usize::MAX && self.keeps_items(general)
    }

    /// The most that it has while its victims wait for flash.
    pub fn overdrawn_bytes_max(&self) -> usize {
        self.bytes_max.saturating_mul(2)
    }
}

/// The shares of a process.
#[derive(Debug)]
pub struct Shares {
    /// By their ids. It never gets shorter.
    all: Vec<Share>,
    by_database: [Option<ShareId>; DATABASES_COUNT_MAX as usize + 1],
    /// The longest first.
    by_prefix: Vec<(Prefix, ShareId)>,
    usage: Usage,
}

impl Default for Shares {
    /// All keys are in the default share.
    fn default() -> Self {
        Self::new(vec![Share::named(Share::DEFAULT_NAME)], Usage::default())
    }
}

impl Shares {
    fn new(all: Vec<Share>, usage: Usage) -> Self {
        let (mut by_database, mut by_prefix) =
            ([None; DATABASES_COUNT_MAX as usize + 1], Vec::new());
        for (id, share) in ShareId::all().zip(&all) {
            share
                .databases
                .iter()
                .for_each(|database| by_database[usize::from(database.0)] = Some(id));
            by_prefix.extend(share.prefixes.iter().map(|bytes| (Prefix::new(bytes), id)));
        }
        by_prefix.sort_by_key(|(prefix, _)| Reverse(prefix.bytes.len()));
        Self {
            all,
            by_database,
            by_prefix,
            usage,
        }
    }

    /// Other shares for the same caches. Those that keep their names keep their ids.
    ///
    /// # Panics
    /// If there are more than [`SHARES_MAX`] with the default one.
    #[must_use]
    pub fn replaced_by(&self, mut shares: Vec<Share>) -> Self {
        let mut all = vec![Share::named(""); self.all.len()];
        all[0] = Share::named(Share::DEFAULT_NAME);
        shares.sort_by_key(|share| self.find(&share.name).is_none());
        for share in shares {
            // Items that have yet to leave a vacant id would count towards its new share.
            let is_usable = |id| self.usage.pages_of(id) == 0 || all.len() == SHARES_MAX;
            let vacant = || {
                ShareId::all()
                    .zip(&all)
                    .position(|(id, one)| one.name.is_empty() && is_usable(id))
            };
            match self.find(&share.name).map(ShareId::index).or_else(vacant) {
                Some(place) => all[place] = share,
                None => all.push(share),
            }
        }
        assert!(all.len() <= SHARES_MAX);
        Self::new(all, self.usage.clone())
    }

    /// The share of a key.
    #[inline]
    pub fn of_key(&self, database: Database, key: &[u8]) -> ShareId {
        self.by_database[usize::from(database.0) % self.by_database.len()].unwrap_or_else(|| {
            let word = first_word(key);
            self.by_prefix
                .iter()
                .find(|(prefix, _)| prefix.matches(key, word))
                .map_or(ShareId::DEFAULT, |&(_, id)| id)
        })
    }

    /// The share of all keys with this prefix; `None` if they are in several.
    pub fn of_prefix(&self, database: Database, prefix: &[u8]) -> Option<ShareId> {
        let share = self.of_key(database, prefix);
        let mut longer = self
            .by_prefix
            .iter()
            .filter(|(other, _)| other.bytes.starts_with(prefix));
        longer
            .all(|(other, _)| self.of_key(database, &other.bytes) == share)
            .then_some(share)
    }

    /// [`Share::confirmed_since`] of a key.
    #[inline]
    pub fn confirmed_since(&self, database: Database, key: &[u8]) -> Option<u64> {
        self[self.of_key(database, key)].confirmed_since
    }

    /// The earliest of all keys with this prefix.
    pub fn prefix_confirmed_since(&self, database: Database, prefix: &[u8]) -> Option<u64> {
        let all = self.by_prefix.iter().map(|(other, _)| &other.bytes[..]);
        all.filter(|other| other.starts_with(prefix))
            .chain([prefix])
            .filter_map(|key| self.confirmed_since(database, key))
            .min()
    }

    /// The share with this name.
    pub fn find(&self, name: &str) -> Option<ShareId> {
        self.iter()
            .find(|(_, share)| share.name == name)
            .map(|(id, _)| id)
    }

    /// All shares, the default one first.
    pub fn iter(&self) -> impl Iterator<Item = (ShareId, &Share)> + Clone {
        ShareId::all()
            .zip(&self.all)
            .filter(|(_, share)| !share.name.is_empty())
    }

    /// Whether there is any but the default one.
    pub fn are_several(&self) -> bool {
        self.iter().nth(1).is_some()
    }

    /// Their memory. It is counted once there were several.
    pub fn usage(&self) -> &Usage {
        &self.usage
    }

    /// Whether each key has the same share by both.
    pub fn divides_like(&self, other: &Self) -> bool {
        self.by_database == other.by_database && self.by_prefix == other.by_prefix
    }

    /// Whether a key has the same share in both databases.
    pub(crate) fn are_alike(&self, one: Database, two: Database) -> bool {
        self.by_database[usize::from(one.0)] == self.by_database[usize::from(two.0)]
    }

    /// The number of ids that were ever in use.
    pub(crate) fn ids_count(&self) -> usize {
        self.all.len()
    }
}

impl std::ops::Index<ShareId> for Shares {
    type Output = Share;

    #[inline]
    fn index(&self, id: ShareId) -> &Share {
        &self.all[id.index()]
    }
}
