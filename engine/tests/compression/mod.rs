//! Compressed strings: that they stay what they were, and keep their order of eviction.

mod model;

use std::ops::Range;

use fulmar_engine::{Arrival, Cache, Effort, Eviction, Expiry, Recency, Time};

use self::model::{Kind, NOW, cache, text};

fn write(cache: &mut Cache, kind: usize, numbers: Range<usize>) {
    for number in numbers {
        let value = text(kind, number, 600 + number * 7_919 % 2_400);
        cache
            .set(
                &cache.key(&number.to_le_bytes()),
                &value,
                Expiry::Never,
                NOW,
            )
            .expect("it fits");
    }
}

fn compress_all(cache: &mut Cache, kind: usize, effort: Effort) {
    while cache.queued_bytes() > 0 || cache.pass_effort().is_some_and(|least| least <= effort) {
        cache.compress_step(effort, &mut Kind(kind));
    }
}

/// The age of the youngest key that is gone and of the oldest that is left, in percent of the keys that are left.
fn ages_at_eviction(cache: &Cache, end: usize) -> (usize, usize) {
    let mut are_there = (0..end)
        .rev()
        .map(|number| cache.peek(&cache.key(&number.to_le_bytes()), NOW).is_some());
    let ages = [
        are_there.clone().position(|is| !is),
        are_there.rposition(|is| is),
    ];
    ages.map(|age| 100 * age.expect("some are gone") / cache.len())
        .into()
}

#[test]
fn random_calls_agree_with_the_map() {
    for seed in
        0..std::env::var("FULMAR_SEEDS").map_or(40, |count| count.parse().expect("a number"))
    {
        println!("seed {seed}");
        let mut data = vec![0; 8_000];
        fastrand::Rng::with_seed(seed).fill(&mut data);
        model::run(&data);
    }
}

#[test]
fn a_full_cache_is_compressed_without_evictions_and_keeps_its_order() {
    let mut cache = cache(32 << 20, Eviction::Lru);
    write(&mut cache, 0, 0..20_000);
    let count = cache.len();
    cache.begin_compressing();
    compress_all(&mut cache, 0, Effort::Fast);
    let fast = cache.stats();
    compress_all(&mut cache, 0, Effort::Thorough);
    assert!(cache.len() > count / 100 * 95, "{} of {count}", cache.len());
    assert!(cache.stats().saved_bytes > fast.saved_bytes && fast.compressed_items == fast.items);
    cache.check_integrity();

    let mut order = Vec::new();
    cache.sweep_begin();
    cache.sweep(usize::MAX, NOW, &mut |_, item, _| {
        order.push(20_000 - usize::from_le_bytes(item.key().try_into().expect("a number")));
        true
    });
    for (place, age) in order.into_iter().rev().enumerate() {
        assert!(
            place.abs_diff(age) < age / 3 + count / 16,
            "a key of age {age} is number {place}"
        );
    }
}

#[test]
fn new_strings_are_not_evicted_for_being_alone_in_their_class() {
    let mut cache = cache(16 << 20, Eviction::Lru);
    cache.begin_compressing();
    for start in (0..90_000).step_by(450) {
        write(&mut cache, 0, start..start + 450);
        compress_all(&mut cache, 0, Effort::Fast);
    }
    let ages = ages_at_eviction(&cache, 90_000);
    assert!(
        cache.len() > 25_000 && ages.0 > 50,
        "{} keys, {ages:?}",
        cache.len()
    );
}

#[test]
fn the_last_strings_of_an_old_dictionary_give_it_up() {
    let mut cache = cache(32 << 20, Eviction::Never);
    for kind in 0..2 {
        write(&mut cache, kind, 1_000 * kind..1_000 * (kind + 1));
        cache.begin_compressing();
        compress_all(&mut cache, kind, Effort::Thorough);
    }
    assert_eq!(
        (cache.dictionaries().count(), cache.stats().compressed_items),
        (2, 2_000)
    );
    write(&mut cache, 1, 10..1_000);
    compress_all(&mut cache, 1, Effort::Fast);
    compress_all(&mut cache, 1, Effort::Thorough);
    cache.tick(NOW);
    assert_eq!((cache.dictionaries().count(), cache.len()), (1, 2_000));
}

#[test]
fn strings_with_ages_are_compressed_while_the_lists_are_sorted() {
    let mut cache = cache(32 << 20, Eviction::Never);
    cache.begin_compressing();
    write(&mut cache, 0, 0..100);
    cache.tick(Time(NOW.0 + 9_000));
    for number in 0..100_usize {
        let name = number.to_le_bytes();
        let (recency, now) = (Recency::idle(2_000), cache.time());
        cache.backdate(&cache.key(&name), recency, Arrival::Unordered, now);
    }
    cache.set_eviction(Eviction::Lru);
    compress_all(&mut cache, 0, Effort::Fast);
    while cache.advance(cache.time(), 1_000) {}
    assert!(cache.stats().compressed_items > 0);
    cache.check_integrity();
}
