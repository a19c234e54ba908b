//! Consumers of changes that live outside of the shard.

use std::collections::BTreeMap;
use std::sync::Arc;

use fulmar_engine::{Cache, End, Key, Time};

use super::Consumer;
use crate::{Cause, Change, Effect, KeyEvent, Shard, ShardSet};

/// Called with each change, by the core that holds the shard.
pub type Listener = Arc<dyn Fn(&Change<'_>) + Send + Sync>;

/// The listeners of a shard, with their names.
#[derive(Clone, Default)]
pub(crate) struct Listeners(Vec<(&'static str, Listener)>);

impl Listeners {
    fn tell(&self, change: &Change<'_>) {
        self.0.iter().for_each(|(_, listener)| listener(change));
    }
}

impl Consumer for Listeners {
    #[inline]
    fn is_active(&self) -> bool {
        !self.0.is_empty()
    }

    fn consume(&mut self, change: &Change<'_>, _: &mut Cache, _: Time) {
        self.tell(change);
    }

    fn wants_new_keys(&self) -> bool {
        self.is_active()
    }
}

impl Shard {
    /// Adds, replaces or removes the listener of this name.
    pub fn set_listener(&mut self, name: &'static str, listener: Option<Listener>) {
        let listeners = &mut self.consumers.listeners;
        listeners.0.retain(|(other, _)| *other != name);
        listeners
            .0
            .extend(listener.map(|listener| (name, listener)));
        let all = listeners.clone();
        let tell_end = move |key: &Key<'_>, end| {
            let cause = match end {
                End::Expired => Cause::Expiry,
                End::Evicted => Cause::Eviction,
            };
            all.tell(&Change::Key(key, cause, Effect::Deleted));
        };
        self.cache
            .set_end_listener(listeners.is_active().then(|| Box::new(tell_end) as Box<_>));
        self.consumers.refresh();
    }

    /// Whether there is a listener of this name.
    pub fn has_listener(&self, name: &str) -> bool {
        self.consumers
            .listeners
            .0
            .iter()
            .any(|(other, _)| *other == name)
    }

    /// Tells the listeners of an event that no change carries.
    #[inline]
    pub(crate) fn report(&self, event: KeyEvent, key: &Key<'_>) {
        if self.consumers.listeners.is_active() {
            self.report_to_listeners(event, key);
        }
    }

    /// Tells the listeners that what clients have read of a key is outdated, although nothing was written.
    pub(crate) fn report_outdated(&self, key: &Key<'_>) {
        (self.consumers.listeners).tell(&Change::Key(key, Cause::Replication, Effect::Whole));
    }

    #[cold]
    fn report_to_listeners(&self, event: KeyEvent, key: &Key<'_>) {
        self.consumers.listeners.tell(&Change::Event(key, event));
    }
}

/// Emits [`Change::AllShards`]. A shard that was in use when a listener was added may not have it yet.
pub(crate) fn end_flush(shards: &mut dyn ShardSet) {
    let all = (0..shards.count()).flat_map(|index| shards.at(index).consumers.listeners.0.clone());
    for listener in all.collect::<BTreeMap<_, _>>().values() {
        listener(&Change::AllShards);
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
    use crate::{Cause, Now, Shard};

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
        let listener = move |change: &Change<'_>| {
            let text = match (change, change.outdated_key()) {
                (_, Some((key, Cause::Expiry))) => format!("end of {}", key.bytes().escape_ascii()),
                (_, Some((key, _))) => key.bytes().escape_ascii().to_string(),
                (Change::Range(range), _) => format!("range {}", range.index()),
                _ => return,
            };
            list.lock().expect("no panic").push(text);
        };
        shard.set_listener("test", Some(Arc::new(listener)));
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
        assert!(shard.delete(&key("a"), None, at(1)) && !shard.delete(&key("a"), None, at(1)));
        assert_eq!(told(), ["a"]);
        set(&mut shard, "b", Expiry::At(Time(1_000)));
        set(&mut shard, "c", Expiry::At(Time(1_000)));
        told();
        assert!(shard.cache.get(&key("b"), Time(1_000)).is_none());
        while shard.cache.advance(Time(2_000), 100) {}
        assert_eq!(told(), ["end of b", "end of c"]);
        shard.set_listener("test", None);
        set(&mut shard, "a", Expiry::Never);
        assert!(told().is_empty());
    }

    #[test]
    fn a_write_follows_its_boundary_and_the_end_of_the_old_value() {
        let ((mut shard, _), (sender, told)) = (shard(), std::sync::mpsc::channel());
        let stored = shard.store(
            None,
            &key("a"),
            Content::Bytes(b"1"),
            Expiry::At(Time(5)),
            at(1),
        );
        stored.expect("room");
        let listener = move |change: &Change<'_>| {
            let name = match change {
                Change::Boundary => "boundary",
                Change::Flush(None) => "flush",
                _ => change.event().map_or("silent", |(_, event)| event.name()),
            };
            sender.send(name).expect("it is heard");
        };
        shard.set_listener("events", Some(Arc::new(listener)));
        shard.begin_command(at(9));
        shard.incr(&key("a"), 1, at(9)).expect("a number");
        for _ in 0..2 {
            shard.delete(&key("a"), Some(crate::KeyEvent::Del), at(9));
        }
        shard.flush(None, at(9));
        assert_eq!(
            Vec::from_iter(told.try_iter()),
            [
                "boundary", "expired", "new", "incrby", "del", "silent", "flush"
            ]
        );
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
            memory_mib: None,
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
