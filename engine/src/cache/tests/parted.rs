//! Policies that protect items without a deadline, or all items, and policy changes.

use crate::cache::Cache;
use crate::config::Config;
use crate::error::StoreError;
use crate::eviction::Eviction;
use crate::key::{Key, KeyHasher};
use crate::limits::PASSED_OVER_MAX;
use crate::order::Queues;
use crate::slab::ClassId;
use crate::time::{Expiry, Time};

const HASHER: KeyHasher = KeyHasher::new([5, 6, 7, 8]);
const MIB: usize = 1 << 20;
const SOON: Expiry = Expiry::At(Time(1_000_000));
/// Values of all kinds: short, long, and in several segments.
const LENGTHS: [usize; 8] = [8, 20, 100, 333, 1_000, 3_000, 9_000, 70_000];

fn cache(memory_bytes_max: usize, eviction: Eviction) -> Cache {
    let mut config = Config::new(memory_bytes_max, HASHER);
    config.eviction = eviction;
    Cache::new(config).expect("enough memory")
}

fn set(cache: &mut Cache, name: &str, len: usize, expiry: Expiry) -> Result<(), StoreError> {
    let key = Key::new(name.as_bytes(), 0, HASHER.hash(name.as_bytes()));
    cache.set(&key, &vec![7; len], expiry, Time(0))
}

fn has(cache: &Cache, name: &str) -> bool {
    let key = Key::new(name.as_bytes(), 0, HASHER.hash(name.as_bytes()));
    cache.peek(&key, Time(0)).is_some()
}

fn delete(cache: &mut Cache, name: &str) -> bool {
    let key = Key::new(name.as_bytes(), 0, HASHER.hash(name.as_bytes()));
    cache.delete(&key, Time(0))
}

/// Writes up to `count` items, cycling through `lengths`, until a write fails.
fn fill(cache: &mut Cache, name: &str, lengths: &[usize], expiry: Expiry, count: usize) -> usize {
    let lengths = lengths.iter().cycle().take(count).enumerate();
    let mut stored = lengths
        .map_while(|(number, &len)| set(cache, &format!("{name}{number}"), len, expiry).ok());
    stored.by_ref().count()
}

fn all_of(cache: &Cache, name: &str, count: usize) -> bool {
    (0..count).all(|number| has(cache, &format!("{name}{number}")))
}

/// Also, no write fails, and none takes much longer than when all items are evictable.
#[test]
fn what_has_no_deadline_survives_a_flood_of_all_sizes() {
    let mut departures_max = 0;
    for eviction in [Eviction::Lru, Eviction::VolatileLru, Eviction::VolatileTtl] {
        let mut cache = cache(16 * MIB, eviction);
        let locks = fill(&mut cache, "lock", &LENGTHS, Expiry::Never, 500);
        let mut most = 0;
        for number in 0..40_000 {
            let before = cache.handle_generation;
            // Some sizes first appear late.
            let len = LENGTHS[number % LENGTHS.len()] + number / 10_000 * 40;
            set(&mut cache, &format!("page{number}"), len, SOON).expect("others can go");
            most = most.max(cache.handle_generation - before);
        }
        cache.check_integrity();
        assert!(cache.stats().evicted > 20_000, "it was never full");
        if eviction == Eviction::Lru {
            assert!(!all_of(&cache, "lock", locks));
            departures_max = most * 3 / 2;
        } else {
            assert!(
                all_of(&cache, "lock", locks),
                "a lock is gone, by {eviction:?}"
            );
        }
        assert!(
            most <= departures_max,
            "{most} departures in one call, by {eviction:?}"
        );
    }
}

#[test]
fn where_nothing_may_go_writes_are_refused_and_all_else_goes_on() {
    for eviction in [Eviction::Never, Eviction::VolatileLru] {
        let mut cache = cache(8 * MIB, eviction);
        let count = fill(&mut cache, "a", &[100], Expiry::Never, usize::MAX);
        assert!(count > 8 * MIB / 170, "{count} items");
        assert_eq!(cache.stats().evicted, 0);
        assert!(all_of(&cache, "a", count));
        // A value can be overwritten in place, and gain or lose a deadline.
        set(&mut cache, "a7", 101, Expiry::Never).expect("it has the room");
        // Gaining a deadline needs more room, for which there is a reserve.
        for number in 0..400 {
            let name = format!("a{number}");
            let key = Key::new(name.as_bytes(), 0, HASHER.hash(name.as_bytes()));
            assert_eq!(cache.set_expiry(&key, SOON, Time(0)), Ok(true), "{number}");
            if eviction == Eviction::VolatileLru {
                assert_eq!(cache.set_expiry(&key, Expiry::Never, Time(0)), Ok(true));
            }
        }
        cache.check_integrity();
        assert!(all_of(&cache, "a", count));
        // Deleting items makes room, also for other sizes.
        assert_eq!(
            set(&mut cache, "b", 3_000, Expiry::Never),
            Err(StoreError::OutOfMemory)
        );
        for number in 0..count / 4 {
            assert!(delete(&mut cache, &format!("a{number}")));
        }
        let others = fill(&mut cache, "b", &[3_000], Expiry::Never, usize::MAX);
        assert!(others > 8 * MIB / 4 / 3_000 * 8 / 10, "{others} items");
        cache.check_integrity();
    }
}

#[test]
fn what_ends_soon_goes_first() {
    let mut cache = cache(8 * MIB, Eviction::VolatileTtl);
    let class = ClassId::fitting(130).expect("small");
    let (mut held, mut places) = (Vec::new(), Vec::new());
    for number in 0..30_000 {
        // Distinct deadlines in scrambled order.
        let ms = 1_000 + number * 7_919 % 1_000_003;
        set(&mut cache, &format!("{ms:07}"), 99, Expiry::At(Time(ms))).expect("there is room");
        held.insert(held.partition_point(|&other| other < ms), ms);
        if held.len() > 5_000 {
            let victim = cache.victim(class.into()).expect("there are some");
            let Time(ms) = cache.deadline(victim).expect("nothing else goes");
            cache.evict(victim);
            let place = held.binary_search(&ms).expect("it was there");
            held.remove(place);
            places.push(place as f64 / 5_000.0);
        }
    }
    let settled = &mut places[5_000..];
    settled.sort_by(f64::total_cmp);
    let mean = settled.iter().sum::<f64>() / settled.len() as f64;
    let nearly_all = settled[settled.len() * 99 / 100];
    assert!(mean < 0.07 && nearly_all < 0.2, "{mean}, {nearly_all}");
    cache.check_integrity();
}

#[test]
fn what_ends_late_outlasts_a_flood_of_another_size() {
    const LATE: Expiry = Expiry::At(Time(100_000_000));
    for (late_len, soon_len) in [(100, 2_000), (2_000, 100), (300, 70_000)] {
        for comes_first in [true, false] {
            let mut cache = cache(32 * MIB, Eviction::VolatileTtl);
            let (late_count, flood_count) = (MIB / late_len, 40 * MIB / soon_len);
            let flood = |cache: &mut Cache, prefix: &str| {
                for number in 0..flood_count {
                    set(cache, &format!("{prefix}{number:06}"), soon_len, SOON).expect("room");
                }
            };
            if !comes_first {
                flood(&mut cache, "a");
            }
            let names = Vec::from_iter((0..late_count).map(|number| format!("l{number:06}")));
            for name in &names {
                set(&mut cache, name, late_len, LATE).expect("room");
            }
            flood(&mut cache, "b");
            let kept = names.iter().filter(|name| has(&cache, name)).count();
            assert!(
                kept * 100 >= late_count * 97,
                "{kept} of {late_count}, {late_len}, {soon_len}"
            );
            cache.check_integrity();
        }
    }
}

#[test]
fn mixed_ttls_favour_no_size() {
    let mut cache = cache(32 * MIB, Eviction::VolatileTtl);
    let (lengths, mut lasting) = ([100, 700, 3_000], [const { Vec::new() }; 3]);
    for number in 0..130_000_u64 {
        let random = (HASHER.hash(&number.to_le_bytes()) % 9) as usize;
        let (size, ms) = (random % 3, [600_000, 3_600_000, 86_400_000][random / 3]);
        let name = format!("{number:06}");
        set(
            &mut cache,
            &name,
            lengths[size],
            Expiry::At(Time(ms + number)),
        )
        .expect("room");
        lasting[size].extend((ms > 3_600_000).then_some(name));
    }
    let kept = lasting.map(|names| names.iter().filter(|name| has(&cache, name)).count());
    assert!(kept[0] * 3 > kept[2] * 2, "{kept:?}");
}

/// For all policies, also if a second change comes before the work of the first is done.
#[test]
fn a_change_of_the_policy_keeps_its_promise_at_once() {
    for before in Eviction::ALL {
        for after in [
            Eviction::VolatileLru,
            Eviction::VolatileTtl,
            Eviction::Never,
        ] {
            let mut cache = cache(4 * MIB, before);
            for number in 0..40_000 {
                let (name, expiry) = match number % 3 {
                    0 => ("lock", Expiry::Never),
                    _ => ("page", SOON),
                };
                let stored = set(&mut cache, &format!("{name}{number}"), 100, expiry);
                assert!(stored.is_ok() || !before.may_lose(false));
            }
            let locks = |cache: &Cache| {
                let held = |number: &usize| has(cache, &format!("lock{number}"));
                (0..40_000).filter(held).count()
            };
            for between in Eviction::ALL {
                cache.set_eviction(between);
                cache.advance(Time(0), 100);
            }
            cache.set_eviction(after);
            let held = locks(&cache);
            for number in 0..60_000 {
                let stored = set(&mut cache, &format!("new{number}"), 100, SOON);
                if stored.is_err() {
                    cache.advance(Time(0), PASSED_OVER_MAX);
                }
            }
            assert_eq!(locks(&cache), held, "from {before:?} to {after:?}");
            while cache.advance(Time(0), usize::MAX) {}
            cache.check_integrity();
            let stored = set(&mut cache, "last", 100, SOON);
            assert!(
                stored.is_ok() || after == Eviction::Never,
                "from {before:?} to {after:?}"
            );
        }
    }
}

#[test]
fn after_a_change_to_lru_everything_can_go() {
    for before in Eviction::ALL {
        let mut cache = cache(4 * MIB, before);
        fill(&mut cache, "a", &LENGTHS, Expiry::Never, 5_000);
        cache.set_eviction(Eviction::Lru);
        fill(&mut cache, "b", &LENGTHS, Expiry::Never, 100);
        while cache.advance(Time(0), 100) {}
        assert_eq!(
            cache.lists.queues(crate::ShareId::DEFAULT),
            Queues::One,
            "it costs what it always did"
        );
        assert_eq!(
            fill(&mut cache, "c", &LENGTHS, Expiry::Never, 20_000),
            20_000
        );
        assert!(!has(&cache, "a0") && !has(&cache, "b0"));
        cache.check_integrity();
    }
}
