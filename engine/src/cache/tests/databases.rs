//! Several databases in one cache, against a map for each.

use std::collections::HashMap;

use proptest::collection::vec;
use proptest::prelude::{Just, ProptestConfig, Strategy, prop_oneof, proptest};

use crate::cache::Cache;
use crate::cache::tests::operation::eviction;
use crate::config::Config;
use crate::error::StoreError;
use crate::eviction::Eviction;
use crate::key::{Database, Key, KeyHasher};
use crate::limits::{ADVANCE_WORK_MAX, DATABASES_COUNT_MAX};
use crate::time::{Expiry, Time};

const HASHER: KeyHasher = KeyHasher::new([1, 2, 3, 4]);
const DATABASES_COUNT: u8 = 4;
const RANGES_COUNT: u16 = 8;
const NEVER: Expiry = Expiry::Never;

#[derive(Clone, Debug)]
enum Step {
    Set {
        database: u8,
        first: u16,
        count: u16,
        bytes_count: usize,
        ms: Option<u64>,
    },
    Delete(u8, u16),
    SetExpiry(u8, u16, Option<u64>),
    Swap(u8, u8),
    FlushDatabase(u8),
    Flush,
    Advance(u64),
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let database = || 0..DATABASES_COUNT;
    let ms = || proptest::option::of(1u64..2_000);
    let set = (database(), 0u16..2_000, 1u16..900, 0usize..300, ms());
    let set = set.prop_map(|(database, first, count, bytes_count, ms)| Step::Set {
        database,
        first,
        count,
        bytes_count,
        ms,
    });
    let step = prop_oneof![
        8 => set,
        3 => (database(), 0u16..2_000).prop_map(|(database, key)| Step::Delete(database, key)),
        3 => (database(), 0u16..2_000, ms())
            .prop_map(|(database, key, ms)| Step::SetExpiry(database, key, ms)),
        3 => (database(), database()).prop_map(|(one, two)| Step::Swap(one, two)),
        2 => database().prop_map(Step::FlushDatabase),
        1 => (0u8..4).prop_map(|number| match number {
            0 => Step::Flush,
            _ => Step::Advance(0),
        }),
        3 => (0u64..500).prop_map(Step::Advance),
    ];
    vec(step, 1..40)
}

/// Values and deadlines by key.
type Map = HashMap<u16, (Vec<u8>, Option<Time>)>;

fn range_of(key: &[u8]) -> u16 {
    u16::from(key[0]) % RANGES_COUNT
}

fn key_in(database: u8, bytes: &[u8]) -> Key<'_> {
    Key::new(bytes, range_of(bytes), HASHER.hash(bytes)).in_database(Database(database))
}

fn cache(memory_bytes_max: usize, eviction: Eviction, databases_count: u8) -> Cache {
    let mut config = Config::new(memory_bytes_max, HASHER);
    config.databases_count = databases_count;
    config.ranges_count = RANGES_COUNT;
    config.range_of = range_of;
    config.eviction = eviction;
    Cache::new(config).expect("enough memory")
}

fn run(cache: &mut Cache, maps: &mut [Map], step: &Step, now: &mut Time, seed: u8) {
    let expiry = |ms: Option<u64>| ms.map_or(NEVER, |ms| Expiry::At(Time(now.0 + ms)));
    let deadline = |ms: Option<u64>| ms.map(|ms| Time(now.0 + ms));
    match *step {
        Step::Set {
            database,
            first,
            count,
            bytes_count,
            ms,
        } => {
            for number in first..first + count {
                let bytes = number.to_le_bytes();
                let value = vec![seed; bytes_count];
                let key = key_in(database, &bytes);
                match cache.set(&key, &value, expiry(ms), *now) {
                    Ok(()) => _ = maps[usize::from(database)].insert(number, (value, deadline(ms))),
                    Err(error) => {
                        assert_eq!(error, StoreError::OutOfMemory);
                        assert!(!cache.config.eviction.may_lose(false), "others can go");
                    }
                }
            }
        }
        Step::Delete(database, number) => {
            cache.delete(&key_in(database, &number.to_le_bytes()), *now);
            maps[usize::from(database)].remove(&number);
        }
        Step::SetExpiry(database, number, ms) => {
            let bytes = number.to_le_bytes();
            let is_set = cache.set_expiry(&key_in(database, &bytes), expiry(ms), *now);
            let held = maps[usize::from(database)].get_mut(&number);
            if let Some((_, held)) = held.filter(|_| is_set == Ok(true)) {
                *held = deadline(ms);
            }
        }
        Step::Swap(one, two) => {
            cache.swap_databases(Database(one), Database(two));
            maps.swap(one.into(), two.into());
        }
        Step::FlushDatabase(database) => {
            cache.flush_database(Database(database));
            maps[usize::from(database)].clear();
        }
        Step::Flush => {
            cache.flush();
            maps.iter_mut().for_each(Map::clear);
        }
        Step::Advance(ms) => {
            now.0 += ms;
            cache.advance(*now, 100);
        }
    }
}

/// Checks that present items are correct, that missing ones were evictable, and that walks agree.
fn compare(cache: &Cache, maps: &mut [Map], now: Time) {
    let has_evicted = cache.stats().evicted > 0;
    for (database, map) in (0..).zip(maps) {
        map.retain(|_, (_, deadline)| deadline.is_none_or(|deadline| now < deadline));
        map.retain(|number, (value, deadline)| {
            let bytes = number.to_le_bytes();
            let item = cache.peek(&key_in(database, &bytes), now);
            let held = item.map(|item| (item.plain_slice(), item.deadline()));
            let is_held = held == Some((Some(value), *deadline));
            let may_miss = has_evicted && cache.config.eviction.may_lose(deadline.is_some());
            assert!(is_held || held.is_none() && may_miss, "{database} {number}");
            is_held
        });
        let (mut cursor, mut seen) = (0, 0);
        loop {
            cursor = cache.scan(Database(database), cursor, 50, now, &mut |item| {
                let number = u16::from_le_bytes(item.key().try_into().expect("2 bytes"));
                assert!(map.contains_key(&number), "{database} {number}");
                seen += 1;
            });
            if cursor == 0 {
                break;
            }
        }
        assert_eq!(seen, map.len());
        let random = cache.random(Database(database), 7, now);
        assert_eq!(random.is_some(), !map.is_empty());
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: if cfg!(miri) { 1 } else { 60 },
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn each_database_agrees_with_a_map(
        steps in steps(),
        memory_kib in 500usize..2_000,
        eviction in eviction(),
        databases_count in prop_oneof![Just(DATABASES_COUNT), Just(DATABASES_COUNT_MAX)],
    ) {
        let mut cache = cache(memory_kib * 1_024, eviction, databases_count);
        let mut maps = vec![Map::new(); DATABASES_COUNT.into()];
        let mut now = Time(0);
        for (seed, step) in (0..).zip(&steps) {
            run(&mut cache, &mut maps, step, &mut now, seed);
            cache.check_integrity();
            compare(&cache, &mut maps, now);
        }
        cache.flush();
        assert_eq!(cache.stats().pages_in_use, 0);
    }
}

#[test]
fn flushed_databases_are_empty_at_once_and_removed_step_by_step() {
    let mut cache = cache(16 << 20, Eviction::Lru, DATABASES_COUNT);
    for number in 0..60_000u32 {
        let bytes = number.to_le_bytes();
        let key = key_in(bytes[0] % 3, &bytes);
        cache.set(&key, b"value", NEVER, Time(0)).expect("fits");
    }
    let len = |cache: &Cache, database| cache.database_len(Database(database));
    let kept = len(&cache, 0);
    for database in [1, 2] {
        cache.flush_database(Database(database));
        assert_eq!((len(&cache, 0), len(&cache, database)), (kept, 0));
    }
    assert!(cache.len() > 55_000, "the calls took a part of them");
    let mut held = cache.len();
    while cache.advance(Time(1), ADVANCE_WORK_MAX) {
        assert!(held - cache.len() <= ADVANCE_WORK_MAX + 100);
        held = cache.len();
    }
    assert_eq!((cache.len(), len(&cache, 0)), (kept, kept));
    assert_eq!(cache.stats().flushed, 60_000 - kept as u64);
    cache.check_integrity();
    // The only database with items is freed at once.
    cache.swap_databases(Database(0), Database(2));
    cache.flush_database(Database(2));
    assert_eq!((cache.len(), cache.stats().pages_in_use), (0, 0));
    cache.check_integrity();
}

/// This holds although the policy protects them all, and `advance` has not removed them yet.
#[test]
fn flushed_items_make_room_before_a_write_is_refused() {
    for eviction in [Eviction::Never, Eviction::VolatileLru] {
        let mut cache = cache(8 << 20, eviction, DATABASES_COUNT);
        let fill = |cache: &mut Cache, database, bytes_count: usize| {
            let numbers = (0..).map(u32::to_le_bytes);
            let is_stored = |bytes: &[u8; 4]| {
                let key = key_in(database, bytes);
                { cache.set(&key, &vec![7; bytes_count], NEVER, Time(0)) }.is_ok()
            };
            numbers.take_while(is_stored).count()
        };
        fill(&mut cache, 0, 3_000);
        for number in 0..200u32 {
            cache.delete(&key_in(0, &number.to_le_bytes()), Time(0));
        }
        let held = cache.database_len(Database(0));
        let count = fill(&mut cache, 1, 20);
        assert!(count > 4 * ADVANCE_WORK_MAX, "{count} items");
        cache.flush_database(Database(1));
        assert!(fill(&mut cache, 2, 100) > count / 3, "by {eviction:?}");
        assert_eq!(cache.database_len(Database(0)), held);
        assert_eq!(cache.stats().evicted, 0);
        cache.check_integrity();
    }
}

/// Other databases cost nothing while only the first is used.
#[test]
fn a_database_takes_memory_from_its_first_item_until_it_is_flushed() {
    let mut cache = cache(16 << 20, Eviction::Lru, DATABASES_COUNT);
    let side_bytes = cache.side_bytes();
    assert!(cache.peek(&key_in(3, b"a"), Time(0)).is_none());
    assert_eq!(cache.side_bytes(), side_bytes);
    for database in [0, 3] {
        let key = key_in(database, b"a");
        cache.set(&key, b"value", NEVER, Time(0)).expect("fits");
    }
    assert!(cache.side_bytes() > side_bytes);
    cache.flush_database(Database(3));
    assert!(cache.peek(&key_in(0, b"a"), Time(0)).is_some());
    let ranges_bytes = usize::from(RANGES_COUNT) * 64;
    assert!(cache.side_bytes() < side_bytes + ranges_bytes);
}

/// A cache with as many ranges as a server has, of which the keys of `spread_key` use all.
fn cache_of_all_ranges(eviction: Eviction) -> Cache {
    let mut config = Config::new(8 << 20, HASHER);
    (config.databases_count, config.ranges_count) = (16, 2_048);
    (config.range_of, config.eviction) = (spread_range_of, eviction);
    Cache::new(config).expect("enough memory")
}

fn spread_range_of(bytes: &[u8]) -> u16 {
    u16::from_le_bytes([bytes[0], bytes[1]]) % 2_048
}

fn spread_key(database: u8, bytes: &[u8]) -> Key<'_> {
    Key::new(bytes, spread_range_of(bytes), HASHER.hash(bytes)).in_database(Database(database))
}

#[test]
fn a_database_takes_memory_only_for_the_ranges_that_it_uses() {
    let (mut cache, now) = (cache_of_all_ranges(Eviction::Lru), Time(0));
    let side_bytes = cache.side_bytes();
    let names = |database: u8| {
        let numbers = (0..40).map(move |number| number * 331 + u16::from(database));
        numbers.map(u16::to_le_bytes)
    };
    for database in 0..4 {
        for name in names(database) {
            let stored = cache.set(&spread_key(database, &name), b"x", NEVER, now);
            assert_eq!(stored, Ok(()));
        }
    }
    let mut origins = [0, 1, 2, 3, 4];
    for (one, two) in [(0, 1), (2, 3), (4, 0), (0, 2), (1, 0)] {
        cache.swap_databases(Database(one), Database(two));
        origins.swap(one.into(), two.into());
        for (database, origin) in (0..).zip(origins) {
            for name in names(origin) {
                let found = cache.peek(&spread_key(database, &name), now);
                assert_eq!(found.is_some(), origin < 4);
            }
        }
        assert!(cache.side_bytes() < side_bytes + (16 << 10));
        cache.check_integrity();
    }
}

#[test]
fn a_full_cache_evicts_or_refuses_for_the_ranges_of_other_databases() {
    for eviction in [Eviction::Lru, Eviction::Never] {
        let (mut cache, now) = (cache_of_all_ranges(eviction), Time(0));
        // They leave gaps for the later keys.
        let small = || (0..30_000_u16).map(u16::to_le_bytes);
        for name in small() {
            assert_eq!(cache.set(&spread_key(0, &name), b"x", NEVER, now), Ok(()));
        }
        for name in (30_000..33_000_u16).map(u16::to_le_bytes) {
            _ = cache.set(&spread_key(0, &name), &[7; 3_000], NEVER, now);
        }
        for name in small().step_by(3) {
            cache.delete(&spread_key(0, &name), now);
        }
        let mut last = Ok(());
        for database in 1..16 {
            for name in small().take(2_048) {
                last = cache.set(&spread_key(database, &name), b"x", NEVER, now);
                assert!(last.is_ok() || eviction == Eviction::Never);
            }
            while cache.advance(now, ADVANCE_WORK_MAX) {}
            assert!(!cache.is_above_limit());
        }
        if eviction == Eviction::Never {
            assert_eq!(last, Err(StoreError::OutOfMemory));
        }
        cache.check_integrity();
    }
}
