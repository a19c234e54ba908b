//! Invariants: copies are equal once replication is idle, and a follower has every write that it acknowledged.

use std::collections::BTreeMap;

use fulmar_cluster::Range;
use fulmar_cluster::replication::{Digest, DigestWalk};
use fulmar_engine::{CollectionType, Item, Time};

use super::world::{Node, World};

/// Items with their values and deadlines.
pub(crate) type Items = BTreeMap<Vec<u8>, (Vec<u8>, Option<Time>)>;

/// A string, or the elements of a collection in an order that is the same on all nodes.
pub(crate) fn bytes_of(item: &Item<'_>) -> Vec<u8> {
    let Some(collection) = item.collection() else {
        return item.value().to_vec();
    };
    let mut elements = Vec::new();
    collection
        .for_each(|one| elements.push([&one.name.bytes(), &b"="[..], &one.value.bytes()].concat()));
    if matches!(
        collection.kind(),
        CollectionType::Hash | CollectionType::Set
    ) {
        elements.sort_unstable();
    }
    elements.join(&b',')
}

/// A node's items in a range.
pub(crate) fn items(node: &Node, range: Range, now: Time) -> Items {
    let mut found = Items::new();
    let mut cursor = 0;
    loop {
        let cache = node.shard(range).cache();
        cursor = cache.walk_range(range.index(), cursor, 100, now, &mut |item| {
            found.insert(item.key().to_vec(), (bytes_of(&item), item.deadline()));
        });
        if cursor == 0 {
            return found;
        }
    }
}

impl World {
    /// Asserts, after `settle`, that each copy equals its primary, that deadlines differ by at most
    /// `deadline_slack_ms`, and that no other node holds items.
    pub(crate) fn assert_copies_equal(&mut self, deadline_slack_ms: u64) {
        for range in self.ranges.clone() {
            let copies = self.newest.copies(range).clone();
            let first = self.index_of(copies.primary);
            let expected = items(&self.nodes[first], range, self.now.time);
            let position = self.nodes[first].position(range).expect("it is held");
            assert!(position.is_complete);
            let digest = self.digest(first, range);
            for index in 0..self.nodes.len() {
                let node = &self.nodes[index];
                if !node.is_alive {
                    continue;
                }
                let held = items(node, range, self.now.time);
                if !copies.is_held_by(node.id) {
                    assert!(held.is_empty(), "{} holds {range:?}", node.id);
                    continue;
                }
                let at = node.position(range);
                assert_eq!(at, Some(position), "{} of {range:?}", node.id);
                assert_equal(&held, &expected, deadline_slack_ms, node, range);
                assert_eq!(self.digest(index, range), digest);
            }
        }
    }

    pub(crate) fn assert_integrity(&self) {
        for shard in self.nodes.iter().flat_map(|node| &node.shards) {
            shard.cache().check_integrity();
        }
        self.assert_states();
    }

    /// Asserts, after `settle`, that no value is kept for a follower, and no part of one at a follower.
    pub(crate) fn assert_nothing_is_pinned(&self) {
        for shard in self.nodes.iter().flat_map(|node| &node.shards) {
            let stats = shard.cache().stats();
            assert_eq!((stats.leased_bytes, stats.uncommitted_bytes), (0, 0));
        }
    }

    /// Asserts that each copy is in a valid state.
    pub(crate) fn assert_states(&self) {
        for shard in self.nodes.iter().flat_map(|node| &node.shards) {
            let replication = shard.replication().expect("it is replicated");
            replication.check_integrity();
        }
    }

    fn digest(&mut self, index: usize, range: Range) -> Digest {
        let now = self.now;
        let node = &mut self.nodes[index];
        let shard = node.shard_mut(range);
        let taken = shard.replicate(now, |replication, store| {
            let mut walk = DigestWalk::new(range, replication).expect("it is whole");
            loop {
                let step = walk.step(replication, store).expect("nothing moves");
                if let Some(digest) = step {
                    return digest;
                }
            }
        });
        taken.expect("it is replicated")
    }
}

fn assert_equal(held: &Items, expected: &Items, slack_ms: u64, node: &Node, range: Range) {
    let about = || format!("{} of {range:?}", node.id);
    for (key, (value, deadline)) in expected {
        let name = key.escape_ascii();
        let Some((other, other_deadline)) = held.get(key) else {
            panic!("{} lacks {:.40}", about(), name.to_string());
        };
        assert!(
            value == other,
            "{} has {} bytes ({}) of {name}, not {} ({})",
            about(),
            other.len(),
            other[..other.len().min(30)].escape_ascii(),
            value.len(),
            value[..value.len().min(30)].escape_ascii(),
        );
        match (deadline, other_deadline) {
            (None, None) => {}
            (Some(one), Some(other)) => {
                assert!(one.0.abs_diff(other.0) <= slack_ms, "{} {name}", about());
            }
            _ => panic!("{} {name}: {deadline:?} {other_deadline:?}", about()),
        }
    }
    for key in held.keys() {
        assert!(
            expected.contains_key(key),
            "{} has {}",
            about(),
            key.escape_ascii()
        );
    }
}
