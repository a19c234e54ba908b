//! The items of a shard that DBSIZE, KEYS, SCAN, RANDOMKEY and INFO include.
//!
//! Without replication these are all items. With it they are those of the ranges in which this node has one role: as a
//! rule, its replicas are counted by their primaries.

use fulmar_cluster::Range;
use fulmar_cluster::replication::{Replication, Role};
use fulmar_engine::{Database, Item};

use crate::{KeyCounts, Now, Shard};

/// The average TTL is that of the first items in the index, which are as good as random.
const TTL_SAMPLE_ITEMS: usize = 64;

impl Shard {
    /// Whether this node has this role for a key.
    #[inline]
    pub fn has_key_as(&self, role: Role, key: &[u8]) -> bool {
        self.replication()
            .is_none_or(|replication| has_role(replication, role, Range::of(key)))
    }

    /// Number of items of a database in such ranges, including expired ones that aren't reclaimed yet. O(1),
    /// or O(ranges) with replication.
    pub fn len_as(&self, role: Role, database: Database) -> usize {
        match self.replication() {
            Some(replication)
                if !replication.is_sole_primary() && self.cache.database_len(database) > 0 =>
            {
                ranges_of(replication, role)
                    .map(|range| self.cache.range_len(database.range(range.index())))
                    .sum()
            }
            _ => self.cache.database_len(database),
        }
    }

    /// The counts of a database for INFO.
    pub(crate) fn count_keys(&self, database: Database, now: Now) -> KeyCounts {
        let (keys, deadlines) = (
            self.len_as(Role::Primary, database),
            self.cache.database_deadlines(database),
        );
        let with_deadline = match self.replication() {
            None => deadlines,
            // Deadlines are not counted by range, so they are assumed to be as frequent in replicas as
            // elsewhere.
            Some(_) => deadlines * keys / self.cache.database_len(database).max(1),
        };
        let (mut sum, mut count) = (0_u64, 0);
        if deadlines > 0 {
            self.cache.walk(
                database,
                0,
                TTL_SAMPLE_ITEMS,
                now.time,
                &mut |item: Item<'_>| {
                    if let Some(deadline) = item.deadline() {
                        (sum, count) = (
                            sum.saturating_add(deadline.0.saturating_sub(now.time.0)),
                            count + 1,
                        );
                    }
                },
            );
        }
        KeyCounts {
            ttl_ms_sum: (sum / count.max(1)).saturating_mul(with_deadline as u64),
            keys: keys as u64,
            with_deadline: with_deadline as u64,
        }
    }

    /// A random live item of a database in such ranges. The work is bounded, so it may find none when nearly
    /// all items have expired and are not reclaimed yet.
    pub fn random_as(&mut self, role: Role, database: Database, now: Now) -> Option<Item<'_>> {
        let random = self.random.next();
        let Some(replication) = self.replication().filter(|one| !one.is_whole()) else {
            return self.cache.random(database, random, now.time);
        };
        let count = |range: Range| self.cache.range_len(range.index());
        let total: usize = ranges_of(replication, role).map(count).sum();
        // Weighted by size: the range that has the nth of all items. If all its items are expired, the next
        // one answers.
        let mut nth = usize::try_from(random % total.max(1) as u64).expect("below a usize");
        let is_behind = |range: &Range| {
            let is_before = nth >= count(*range);
            nth -= if is_before { count(*range) } else { nth };
            is_before
        };
        let behind = ranges_of(replication, role).skip_while(is_behind);
        let mut ranges = behind.chain(ranges_of(replication, role));
        ranges.find_map(|range| {
            self.cache
                .random_of_range(range.index(), random.rotate_left(32), now.time)
        })
    }
}

#[inline]
fn has_role(replication: &Replication, role: Role, range: Range) -> bool {
    match role {
        Role::Primary => replication.is_primary(range),
        // A replica's clients go on reading when it takes over.
        _ => replication.role(range) == role || replication.is_sole_primary(),
    }
}

/// The primary's are listed already, since every tick counts them.
fn ranges_of(replication: &Replication, role: Role) -> impl Iterator<Item = Range> {
    let listed = (role == Role::Primary).then(|| replication.primary_ranges());
    let found = listed
        .is_none()
        .then(|| Range::all().filter(move |&range| has_role(replication, role, range)));
    listed
        .into_iter()
        .flatten()
        .chain(found.into_iter().flatten())
}

#[cfg(test)]
mod tests {
    use fulmar_cluster::replication::{Limits, Replication, Role};
    use fulmar_cluster::topology::Parts;
    use fulmar_cluster::{
        ClusterId, HomeTable, Incarnation, Member, NodeId, RANGES_COUNT, Range, ShardIndex,
        Topology, Zone,
    };
    use fulmar_engine::{Config, Database, Key, KeyHasher, Time};

    use crate::{Now, Placement, RangeOf, Shard, Single};

    const HASHER: KeyHasher = KeyHasher::new([1, 2, 3, 4]);
    const NOW: Now = Now {
        time: Time(1),
        unix_ms: 1,
    };

    /// A shard that is the primary of every third range, and has an item in each of all ranges.
    fn shard() -> Shard {
        let mut config = Config::new(16 << 20, HASHER);
        config.ranges_count = RANGES_COUNT;
        config.range_of = |key| Range::of(key).index();
        let mut shard = Shard::new(ShardIndex(0), config, 7).expect("the limits are sane");
        let member = |id| Member {
            id: NodeId(id),
            incarnation: Incarnation(1),
            cores: 1,
            weight: 1,
            zone: Zone::default(),
            memory_mib: None,
        };
        let mut parts = Topology::founded(ClusterId(1), member(1), 1).to_parts();
        parts.members.push(member(2));
        for (number, copies) in parts.table.iter_mut().enumerate() {
            if number % 3 > 0 {
                copies.primary = NodeId(2);
                copies.replicas.push(NodeId(1));
            }
        }
        let topology = Topology::new(Parts { ..parts }).expect("consistent");
        let homes = HomeTable::even(1);
        let limits = Limits::for_memory(16 << 20);
        let replication =
            Replication::new(NodeId(1), Incarnation(1), ShardIndex(0), &homes, limits);
        shard.start_replication(replication, HASHER);
        shard.replicate(NOW, |replication, store| {
            replication.handle_topology(&topology, store);
        });
        for number in 0..40_000u32 {
            let key = number.to_le_bytes();
            let key = Key::new(&key, Range::of(&key).index(), HASHER.hash(&key));
            let never = fulmar_engine::Expiry::Never;
            shard.cache.set(&key, b"v", never, Time(0)).expect("fits");
        }
        shard
    }

    #[test]
    fn items_of_replicas_do_not_count() {
        let mut shard = shard();
        let is_own = |number: &u32| Range::of(&number.to_le_bytes()).index().is_multiple_of(3);
        let count = (0..40_000).filter(is_own).count();
        assert_eq!(shard.len_as(Role::Primary, Database::FIRST), count);
        assert_eq!(shard.stats(NOW).keys_count(), count as u64);
        let (homes, hasher, range_of) = (&HomeTable::even(1), HASHER, RangeOf::Tag);
        let placement = Placement {
            homes,
            hasher,
            range_of,
        };
        let mut shards = Single::new(&mut shard, None, &placement);
        let (mut keys, mut walked) = (crate::Keyspace::new(&mut shards, NOW), 0);
        keys.for_each_key(&mut |_| walked += 1);
        assert_eq!((keys.count(), walked), (count, count));
        let scanned = keys.scan(0, 1_000, &|_, _| true).1.count();
        assert!((100..600).contains(&scanned), "{scanned}");
        let mut random = std::collections::BTreeSet::new();
        for _ in 0..500 {
            let found = shard.random_as(Role::Primary, Database::FIRST, NOW);
            let key = found.expect("there are some").key();
            assert_eq!(Range::of(key).index() % 3, 0);
            random.insert(key.to_vec());
        }
        assert!(random.len() > 450, "{}", random.len());
    }
}
