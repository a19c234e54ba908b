//! The keys that may differ between the source and the target, although the target gets the same writes.
//!
//! The target may refuse a write. It may have had the key before. And it evicts keys and lets them expire by itself,
//! which a replica does not, so a write may find its key gone. Such a key is copied again.

use std::collections::{HashMap, HashSet, VecDeque};
use std::hash::{BuildHasher, RandomState};

use fulmar_commands::rdb::Entry;
use redis::Value;

use super::pipeline::error_in;

/// The clocks of the target and of this program may differ by this much.
const SKEW_MS: i64 = 1_000;
const NEVER: i64 = i64::MAX;

/// A database and a key.
pub(super) type Name = (u64, Vec<u8>);

/// A command that was sent to the target.
pub(super) struct Write {
    pub(super) command: &'static str,
    pub(super) names: Vec<Name>,
    /// What it adds to a hash's field.
    pub(super) increment: Option<i64>,
}

#[derive(Default)]
pub(super) struct Doubts {
    hasher: RandomState,
    /// By the hash of a name: the source's keys, with their deadlines or [`NEVER`].
    deadlines: HashMap<u64, i64>,
    /// The hashes of keys that can't be copied.
    hopeless: HashSet<u64>,
    /// Those of hashes in which an increment has created a field, perhaps only in the target. If the source had it,
    /// its expiry there deletes it again, unless it is prolonged.
    restarted: HashSet<u64>,
    /// Some of the source's hashes have or had fields that expire.
    pub(super) has_field_ttls: bool,
    /// What stands for a database in those hashes, where a swap or a flush has changed that.
    labels: HashMap<u64, u64>,
    flushes_count: u64,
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

    /// `None` for a key that the source does not have.
    fn set_deadline(&mut self, name: &Name, deadline: Option<i64>) {
        match deadline {
            Some(deadline) => self.deadlines.insert(self.hash(name), deadline),
            None => self.deadlines.remove(&self.hash(name)),
        };
    }

    /// Whether the source has this key, and it can't have expired by this time.
    pub(super) fn is_live(&self, name: &Name, unix_ms: i64) -> bool {
        (self.deadlines.get(&self.hash(name))).is_some_and(|&deadline| deadline > unix_ms + SKEW_MS)
    }

    /// Whether a write that has been applied by now has found this key as it was at the source.
    fn was_right(&self, name: &Name, was_there: bool, unix_ms: i64) -> bool {
        let is_same = match was_there {
            true => self.is_live(name, unix_ms),
            false => !self.deadlines.contains_key(&self.hash(name)),
        };
        is_same && !self.doubtful.contains(name)
    }

    /// The source has this key, or not.
    pub(super) fn note_copy(&mut self, entry: &Entry, is_there: bool) {
        let deadline = is_there.then(|| entry.deadline.unwrap_or(NEVER));
        self.set_deadline(&(entry.database, entry.key.clone()), deadline);
    }

    /// `replies` are those to TOUCH for each key, to the write, and to PEXPIRETIME for each key.
    pub(super) fn note_write(
        &mut self,
        Write {
            command,
            names,
            increment,
        }: Write,
        replies: &[Value],
        unix_ms: i64,
    ) {
        let (before, reply, after) = (replies, &replies[names.len()], &replies[names.len() + 1..]);
        let has_failed = replies.iter().any(|one| error_in(one).is_some());
        if matches!(command, "del" | "unlink") && !has_failed {
            return names.iter().for_each(|name| self.note_deletion(name));
        }
        self.has_field_ttls |= matches!(command, "hpexpireat" | "hsetex");
        // The source sends only writes that had an effect.
        let is_in_vain = |one: &Value| matches!(one, Value::Int(..=0));
        let misses_field = match (command, &names[..], increment) {
            ("hpexpireat" | "hpersist", [name], _) => {
                let is_missed = |all: &[Value]| all.iter().any(is_in_vain);
                self.restarted.remove(&self.hash(name)) | reply.as_sequence().is_some_and(is_missed)
            }
            ("hsetex" | "move", ..) => is_in_vain(reply),
            // The source's hash may still have a field, and with that its own TTL.
            ("hdel", ..) => self.has_field_ttls && after[0] == Value::Int(-2),
            ("rename" | "renamenx" | "copy", [from, _], _) => {
                self.restarted.contains(&self.hash(from))
            }
            (_, [name], Some(sum)) if *reply == Value::Int(sum) && before[0] == Value::Int(1) => {
                self.restarted.insert(self.hash(name));
                false
            }
            _ => false,
        };
        let was_right = |(name, exists): (&Name, &Value)| {
            self.was_right(name, *exists == Value::Int(1), unix_ms)
        };
        let is_right = !has_failed && !misses_field && names.iter().zip(before).all(was_right);
        let sets_deadline = matches!(command, "set" | "restore")
            || command.ends_with("setex")
            || command.contains("expire");
        for (name, deadline) in names.into_iter().zip(after) {
            let deadline = match *deadline {
                Value::Int(unix_ms @ 0..) => Some(unix_ms),
                Value::Int(-1) => Some(NEVER),
                // It had passed on arrival, but the source may have the key.
                _ => sets_deadline.then_some(0),
            };
            self.set_deadline(&name, deadline);
            if !is_right {
                self.add(name);
            }
        }
    }

    pub(super) fn add(&mut self, name: Name) {
        if self.doubtful.insert(name.clone()) {
            self.unasked.push_back(name);
        }
    }

    /// Whether it can't be copied. Then what a write has left of it is only deleted.
    pub(super) fn is_hopeless(&self, name: &Name) -> bool {
        self.hopeless.contains(&self.hash(name))
    }

    pub(super) fn ask_again(&mut self, names: Vec<Name>) {
        self.unasked.extend(names);
    }

    pub(super) fn next_to_ask(&mut self) -> Option<Name> {
        self.unasked.pop_front()
    }

    /// The key has been copied again, or can't be.
    pub(super) fn settle(&mut self, name: &Name, is_hopeless: bool) {
        self.doubtful.remove(name);
        self.hopeless.extend(is_hopeless.then(|| self.hash(name)));
    }

    fn note_deletion(&mut self, name: &Name) {
        self.set_deadline(name, None);
        self.hopeless.remove(&self.hash(name));
        self.restarted.remove(&self.hash(name));
    }

    /// Of one database, or of all.
    pub(super) fn note_flush(&mut self, database: Option<u64>) {
        self.flushes_count += 1;
        match database {
            Some(database) => _ = self.labels.insert(database, self.flushes_count << 32),
            None => (self.deadlines, self.hopeless, self.restarted) = Default::default(),
        }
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

#[cfg(test)]
mod tests {
    use fulmar_commands::rdb::Entry;
    use redis::Value::{Array, Int};

    use super::{Doubts, Write};

    #[test]
    fn a_field_that_may_have_expired_early_is_doubted_when_it_is_prolonged() {
        for (sum, doubts_count) in [(8, 0), (1, 1)] {
            let (mut doubts, key) = (Doubts::default(), b"hash".to_vec());
            let write = |command, increment| Write {
                command,
                names: vec![(0, key.clone())],
                increment,
            };
            let entry = Entry {
                key: key.clone(),
                ..Entry::default()
            };
            doubts.note_copy(&entry, true);
            doubts.note_write(write("hincrby", Some(1)), &[Int(1), Int(sum), Int(-1)], 0);
            assert_eq!(doubts.count(), 0);
            doubts.note_write(
                write("hpexpireat", None),
                &[Int(1), Array(vec![Int(1)]), Int(-1)],
                0,
            );
            assert_eq!(doubts.count(), doubts_count);
        }
    }
}
