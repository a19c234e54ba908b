//! Items keep their order of use when they are copied to another cache.

use fulmar_engine::{Arrival, Cache, Config, Eviction, Expiry, Idleness, KeyHasher, Recency, Time};

const POLICIES: [Eviction; 3] = [Eviction::Lru, Eviction::S3Fifo, Eviction::VolatileLru];
const HOUR_MS: u64 = 3_600_000;

fn cache(eviction: Eviction) -> Cache {
    Cache::new(Config {
        eviction,
        ..Config::new(8 << 20, KeyHasher::new([1, 2, 3, 4]))
    })
    .expect("a cache")
}

fn store(cache: &mut Cache, name: &str, number: u64, now: Time) {
    let value = &[7; 900][..[200, 500, 900][usize::try_from(number % 3).expect("small")]];
    let name = format!("{name}:{number}");
    cache
        .set(
            &cache.key(name.as_bytes()),
            value,
            Expiry::At(Time(100 * HOUR_MS)),
            now,
        )
        .expect("room");
}

fn count(cache: &Cache, name: &str, numbers: impl Iterator<Item = u64>) -> usize {
    numbers
        .filter(|number| {
            cache
                .peek(&cache.key(format!("{name}:{number}").as_bytes()), Time(0))
                .is_some()
        })
        .count()
}

/// Writes 10,000 keys in ten seconds, and then reads each fifth.
fn used(name: &str, eviction: Eviction) -> Cache {
    let mut cache = cache(eviction);
    for number in 0..10_000 {
        cache.tick(Time(number));
        store(&mut cache, name, number, Time(number));
    }
    cache.tick(Time(11_000));
    for number in (0..10_000).step_by(5) {
        cache.touch(
            &cache.key(format!("{name}:{number}").as_bytes()),
            Time(11_000),
        );
    }
    cache.tick(Time(12_000));
    cache
}

/// In no order, and by clocks that differ.
fn copy((from, sent): (&mut Cache, Time), (to, now): (&mut Cache, Time), name: &str) {
    while from.lacks_ages() {
        from.fill_age_table(100, sent);
    }
    for number in (0..10_000).map(|number| number * 7_919 % 10_000) {
        let key = format!("{name}:{number}");
        let recency = from
            .recency(&from.key(key.as_bytes()), sent)
            .expect("it is there");
        store(to, name, number, now);
        to.backdate(&to.key(key.as_bytes()), recency, Arrival::Unordered, now);
    }
    to.check_integrity();
}

#[test]
fn a_new_cache_evicts_copied_keys_in_their_old_order() {
    for (first, second) in POLICIES
        .into_iter()
        .flat_map(|first| POLICIES.map(|second| (first, second)))
    {
        let mut to = cache(second);
        copy(
            (&mut used("a", first), Time(HOUR_MS)),
            (&mut to, Time(5)),
            "a",
        );
        (0..8_000).for_each(|number| store(&mut to, "new", number, Time(6)));
        let unread = |numbers: std::ops::Range<u64>| {
            count(&to, "a", numbers.filter(|number| number % 5 > 0))
        };
        let counts = (
            count(&to, "a", (0..10_000).step_by(5)),
            unread(0..2_000),
            unread(9_000..10_000),
        );
        assert_eq!(counts, (2_000, 0, 800), "from {first:?} to {second:?}");
    }
}

#[test]
fn a_full_cache_keeps_the_read_keys_of_both() {
    for policy in POLICIES {
        let (mut to, now) = (used("own", policy), Time(13_000));
        copy((&mut used("a", policy), now), (&mut to, now), "a");
        (0..6_000).for_each(|number| store(&mut to, "new", number, now));
        assert_eq!(
            ["own", "a"].map(|name| count(&to, name, (0..10_000).step_by(5))),
            [2_000; 2],
            "{policy:?}"
        );
    }
}

#[test]
fn a_long_value_is_declined_only_if_it_is_colder_than_what_it_would_evict() {
    let (mut cache, now) = (used("a", Eviction::Lru), Time(13_000));
    let mut declines = |bytes, idle_ms| {
        cache.declines(
            &cache.key(b"long"),
            (bytes, false),
            Recency::idle(idle_ms),
            now,
        )
    };
    assert_eq!(
        [
            declines(4 << 20, HOUR_MS),
            declines(4 << 20, 1_000),
            declines(100_000, HOUR_MS)
        ],
        [true, false, false]
    );
}

#[test]
fn a_sweep_visits_items_that_arrive_behind_it() {
    let (mut to, now, mut count) = (cache(Eviction::Lru), Time(HOUR_MS), 0);
    store(&mut to, "b", 0, now);
    to.sweep_begin();
    to.sweep(1, now, &mut |_, _, _| true);
    copy((&mut used("a", Eviction::Lru), now), (&mut to, now), "a");
    to.sweep(usize::MAX, now, &mut |_, _, recency| {
        count += usize::from(recency.idle_ms > HOUR_MS / 2);
        true
    });
    assert_eq!((count, to.is_swept()), (10_000, true));
}

#[test]
fn many_searches_make_a_table_that_follows_uses_and_then_goes() {
    let (mut cache, now) = (used("a", Eviction::Lru), Time(HOUR_MS));
    let (before, key) = (cache.side_bytes(), cache.key(b"a:5001"));
    let found = (0..30_000).map(|_| cache.idleness(&key, 1, now)).last();
    assert!(
        matches!(found, Some(Idleness::For(ms)) if (HOUR_MS - 7_000..HOUR_MS - 5_000).contains(&ms)),
        "{found:?}"
    );
    cache.touch(&key, now);
    assert_eq!(cache.idleness(&key, 1, now), Idleness::For(0));
    assert!(cache.side_bytes() > before);
    cache.tick(Time(2 * HOUR_MS));
    assert_eq!(cache.side_bytes(), before);
}
