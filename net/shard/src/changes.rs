//! Changes of keys, for clients that cache values and must know when these are out of date.
//!
//! Unlike a key event this does not say which command did what: it reports each change once, with only the
//! key.

use std::sync::Arc;

use fulmar_cluster::replication::Role;
use fulmar_cluster::{Range, Topology};
use fulmar_engine::Key;

use crate::{Now, Shard};

/// What may have changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change<'a> {
    /// A key was written or deleted.
    Key(&'a [u8]),
    /// A key has expired or was evicted, not by a client's command.
    End(&'a [u8]),
    /// Any key of a range, since another node has the range now, or had it before.
    Range(Range),
    /// Any key of the node, since databases were flushed or swapped.
    All,
}

/// Is called with each change.
pub type ChangeListener = Arc<dyn Fn(Change<'_>) + Send + Sync>;

impl Shard {
    /// Calls `listener` with all changes from now on; `None`: no longer.
    pub fn set_change_listener(&mut self, listener: Option<ChangeListener>) {
        self.changes = listener;
        self.update_end_listener();
    }

    /// Whether there is a listener for changes.
    pub fn has_change_listener(&self) -> bool {
        self.changes.is_some()
    }

    #[inline]
    pub(crate) fn note_change(&self, key: &Key<'_>) {
        if self.is_observed
            && let Some(listener) = &self.changes
        {
            listener(Change::Key(key.bytes()));
        }
    }

    /// Any key of the node may have changed, which one of its shards reports.
    pub(crate) fn note_all_changed(&self) {
        if let Some(listener) = &self.changes {
            listener(Change::All);
        }
    }

    /// Applies a new topology. Reports ranges whose role on this node changes, since cached values of their
    /// keys may become out of date.
    pub fn install(&mut self, topology: &Topology, now: Now) {
        let roles = |shard: &Self| -> Vec<Role> {
            let replication = shard.replication();
            let role = |range| replication.map_or(Role::None, |one| one.role(range));
            Range::all().map(role).collect()
        };
        let before = self.has_change_listener().then(|| roles(self));
        self.replicate(now, |replication, store| {
            replication.handle_topology(topology, store);
        });
        let Some((before, listener)) = before.zip(self.changes.as_ref()) else {
            return;
        };
        for (range, (before, after)) in Range::all().zip(before.into_iter().zip(roles(self))) {
            if before != after && matches!(before, Role::Primary | Role::Replica) {
                listener(Change::Range(range));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use fulmar_cluster::replication::{Limits, Replication};
    use fulmar_cluster::topology::Parts;
    use fulmar_cluster::{
        ClusterId, HomeTable, Incarnation, Member, NodeId, RANGES_COUNT, Range, ShardIndex,
        Topology, Zone,
    };
    use fulmar_engine::{Config, Expiry, Key, KeyHasher, Time};

    use super::Change;
    use crate::shard::Content;
    use crate::{Now, Shard};

    const HASHER: KeyHasher = KeyHasher::new([1, 2, 3, 4]);

    fn at(ms: u64) -> Now {
        Now {
            time: Time(ms),
            unix_ms: 1,
        }
    }

    fn key(text: &str) -> Key<'_> {
        let range = Range::of(text.as_bytes()).index();
        Key::new(text.as_bytes(), range, HASHER.hash(text.as_bytes()))
    }

    /// A shard, and a function that returns the changes reported since its last call.
    fn shard() -> (Shard, impl Fn() -> Vec<String>) {
        let mut config = Config::new(16 << 20, HASHER);
        config.ranges_count = RANGES_COUNT;
        config.range_of = |key| Range::of(key).index();
        let mut shard = Shard::new(ShardIndex(0), config, 7).expect("the limits are sane");
        let told = Arc::new(Mutex::new(Vec::new()));
        let list = Arc::clone(&told);
        shard.set_change_listener(Some(Arc::new(move |change| {
            list.lock().expect("no panic").push(match change {
                Change::Key(key) => String::from_utf8_lossy(key).into_owned(),
                Change::End(key) => format!("end of {}", String::from_utf8_lossy(key)),
                Change::Range(range) => format!("range {}", range.index()),
                Change::All => "all".to_owned(),
            });
        })));
        let take = move || std::mem::take(&mut *told.lock().expect("no panic"));
        (shard, take)
    }

    #[test]
    fn each_change_is_told_once() {
        let (mut shard, told) = shard();
        let set = |shard: &mut Shard, text: &str, expiry| {
            let stored = shard.store(
                Some(crate::KeyEvent::Set),
                &key(text),
                Content::Bytes(b"1"),
                expiry,
                at(1),
            );
            stored.expect("room");
        };
        set(&mut shard, "a", Expiry::At(Time(1_000)));
        assert_eq!(told(), ["a"]);
        shard.incr(&key("a"), 1, at(1)).expect("a number");
        let mut entry = crate::Entry::new(&mut shard, key("a"), at(1));
        entry.append(Content::Bytes(b"x")).expect("room");
        assert_eq!(entry.set_expiry(Expiry::Never), Ok(()));
        assert_eq!(told(), ["a", "a", "a"]);
        assert!(shard.delete(&key("a"), at(1)) && !shard.delete(&key("a"), at(1)));
        assert_eq!(told(), ["a"]);
        set(&mut shard, "b", Expiry::At(Time(1_000)));
        set(&mut shard, "c", Expiry::At(Time(1_000)));
        told();
        assert!(shard.cache.get(&key("b"), Time(1_000)).is_none());
        while shard.cache.advance(Time(2_000), 100) {}
        assert_eq!(told(), ["end of b", "end of c"]);
        shard.set_change_listener(None);
        set(&mut shard, "a", Expiry::Never);
        assert!(told().is_empty());
    }

    #[test]
    fn who_read_a_range_that_goes_is_told() {
        let (mut shard, told) = shard();
        let member = |id| Member {
            id: NodeId(id),
            incarnation: Incarnation(1),
            cores: 1,
            weight: 1,
            zone: Zone::default(),
        };
        let founded = Topology::founded(ClusterId(1), member(1), 1);
        let (homes, limits) = (HomeTable::even(1), Limits::for_memory(16 << 20));
        let replication =
            Replication::new(NodeId(1), Incarnation(1), ShardIndex(0), &homes, limits);
        shard.start_replication(replication, HASHER);
        shard.install(&founded, at(1));
        assert!(told().is_empty(), "nothing was there to be read");
        let mut parts = founded.to_parts();
        parts.members.push(member(2));
        parts.epoch = parts.epoch.next();
        parts.table[7].primary = NodeId(2);
        parts.table[7].term = parts.table[7].term.next();
        let moved = Topology::new(Parts { ..parts }).expect("consistent");
        shard.install(&moved, at(1));
        assert_eq!(told()[0], "range 7");
        shard.install(&moved, at(1));
        assert!(told().iter().all(|one| one == "range 7"), "emptied");
    }
}
