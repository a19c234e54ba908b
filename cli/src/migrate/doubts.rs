//! The keys that may differ between the source and the target, although the target gets the same writes.
//!
//! The target may refuse a write. It also lets keys expire by itself, which a replica does not: a write that came just
//! in time at the source may find its key gone. Such a key is copied again.

use std::collections::{HashMap, HashSet, VecDeque};
use std::hash::{BuildHasher, RandomState};

/// The clocks of the target and of this program may differ by this much.
const SKEW_MS: i64 = 1_000;

/// A database and a key.
pub(super) type Name = (u64, Vec<u8>);

#[derive(Default)]
pub(super) struct Doubts {
    hasher: RandomState,
    /// By the hash of a name: the deadlines of the source's keys.
    deadlines: HashMap<u64, i64>,
    /// The hashes of keys that can't be copied.
    hopeless: HashSet<u64>,
    /// What stands for a database in those hashes, where a swap has changed that.
    labels: HashMap<u64, u64>,
    doubtful: HashSet<Name>,
    /// Those of them that the source has not been asked for.
    unasked: VecDeque<Name>,
}

impl Doubts {
    fn label(&self, database: u64) -> u64 {
        self.labels.get(&database).copied().unwrap_or(database)
    }

    fn hash(&self, (database, key): &Name) -> u64 {
        self.hasher.hash_one((self.label(*database), key))
    }

    pub(super) fn count(&self) -> usize {
        self.doubtful.len()
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &Name> {
        self.doubtful.iter()
    }

    pub(super) fn set_deadline(&mut self, name: &Name, deadline: Option<i64>) {
        match deadline {
            Some(deadline) => self.deadlines.insert(self.hash(name), deadline),
            None => self.deadlines.remove(&self.hash(name)),
        };
    }

    /// Whether a write that has been applied by now has found this key as it was at the source.
    pub(super) fn was_right(&self, name: &Name, unix_ms: i64) -> bool {
        let is_live = |&deadline: &i64| deadline > unix_ms + SKEW_MS;
        self.deadlines.get(&self.hash(name)).is_none_or(is_live) && !self.doubtful.contains(name)
    }

    pub(super) fn add(&mut self, name: Name) {
        if !self.hopeless.contains(&self.hash(&name)) && self.doubtful.insert(name.clone()) {
            self.unasked.push_back(name);
        }
    }

    pub(super) fn next_to_ask(&mut self) -> Option<Name> {
        self.unasked.pop_front()
    }

    /// The key has been copied again, or can't be.
    pub(super) fn settle(&mut self, name: &Name, is_hopeless: bool) {
        self.doubtful.remove(name);
        self.hopeless.extend(is_hopeless.then(|| self.hash(name)));
    }

    pub(super) fn note_deletion(&mut self, name: &Name) {
        self.set_deadline(name, None);
        self.hopeless.remove(&self.hash(name));
    }

    pub(super) fn note_swap(&mut self, one: u64, two: u64) {
        self.labels
            .extend([(one, self.label(two)), (two, self.label(one))]);
        let moved = self
            .names()
            .filter(|(database, _)| [one, two].contains(database));
        let moved: Vec<Name> = moved
            .map(|(database, key)| (database ^ one ^ two, key.clone()))
            .collect();
        moved.into_iter().for_each(|name| self.add(name));
    }
}
