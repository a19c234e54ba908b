//! Changes of the limit, and returning memory to the system.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use crate::cache::Cache;
use crate::config::Config;
use crate::eviction::Eviction;
use crate::key::{Key, KeyHasher};
use crate::limits::{PAGE_BYTES, RETURNED_PAGES_MAX};
use crate::time::{Expiry, Time};
use crate::{Need, Supply};

const HASHER: KeyHasher = KeyHasher::new([5, 6, 7, 8]);
const MIB: usize = 1 << 20;

fn key(bytes: &[u8]) -> Key<'_> {
    Key::new(bytes, 0, HASHER.hash(bytes))
}

fn set(cache: &mut Cache, number: u32, now: Time) {
    let bytes = number.to_le_bytes();
    let stored = cache.set(&key(&bytes), &[1; 500], Expiry::Never, now);
    stored.expect("fits");
}

/// Writes more than the cache holds. Returns how many items stay.
fn fill(cache: &mut Cache, now: Time) -> usize {
    for number in 0..40_000 {
        set(cache, number, now);
    }
    cache.len()
}

fn resident_bytes(cache: &Cache) -> usize {
    let stats = cache.stats();
    usize::try_from(stats.pages_resident).expect("64 bits") * PAGE_BYTES
}

#[test]
fn a_limit_rises_to_what_was_agreed_and_falls() {
    let mut config = Config::new(4 * MIB, HASHER);
    config.growth_bytes_max = 16 * MIB;
    let mut cache = Cache::new(config).expect("address space");
    let few = fill(&mut cache, Time(0));
    assert_eq!(cache.growth_bytes(), 12 * MIB);
    cache.set_memory_bytes_max(20 * MIB);
    assert_eq!(cache.stats().memory_bytes_max, 16 * MIB as u64);
    let many = fill(&mut cache, Time(0));
    assert!(many > few * 4, "{few} items, then {many}");
    cache.set_memory_bytes_max(4 * MIB);
    assert_eq!(cache.stats().memory_bytes_max, 4 * MIB as u64);
    while cache.advance(Time(0), usize::MAX) {}
    assert!(!cache.is_above_limit());
    assert!(resident_bytes(&cache) <= 4 * MIB);
    cache.check_integrity();
    let again = fill(&mut cache, Time(0));
    assert!(again * 20 > few * 19, "{few} items, then {again}");
}

/// Gives what it has, but only for one kind of need.
struct Pool(Arc<AtomicUsize>, Need);

impl Supply for Pool {
    fn take(&mut self, bytes_max: usize, need: Need) -> usize {
        let bytes = if need == self.1 {
            bytes_max.min(self.free_bytes())
        } else {
            0
        };
        self.0.fetch_sub(bytes, Relaxed);
        bytes
    }

    fn has_claim(&self) -> bool {
        false
    }

    fn free_bytes(&self) -> usize {
        self.0.load(Relaxed)
    }
}

/// Both a value that the limit can't hold at all, and one whose segments take the last pages.
#[test]
fn a_new_long_value_stays_while_old_items_make_up_for_a_lowered_limit() {
    let mut cache = Cache::new(Config::new(16 * MIB, HASHER)).expect("address space");
    fill(&mut cache, Time(1));
    let long = vec![2; MIB];
    let set_long = |cache: &mut Cache, name| {
        let stored = cache.set(&key(name), &long, Expiry::Never, Time(1));
        stored.expect("fits");
    };
    set_long(&mut cache, b"first");
    cache.set_memory_bytes_max(14 * MIB);
    assert!(cache.is_above_limit());
    set_long(&mut cache, b"second");
    assert!(cache.peek(&key(b"first"), Time(1)).is_some());
    cache.check_integrity();
}

#[test]
fn the_limit_rises_by_what_the_supply_gives() {
    let mut config = Config::new(4 * MIB, HASHER);
    config.growth_bytes_max = 16 * MIB;
    for (len, need) in (2 * MIB..14 * MIB)
        .step_by(100_000)
        .zip([Need::Growth, Need::LastResort].into_iter().cycle())
    {
        let mut cache = Cache::new(config).expect("address space");
        set(&mut cache, 1, Time(0));
        let (long, free) = (vec![7; len], Arc::new(AtomicUsize::new(11 * MIB)));
        cache.set_supply(Box::new(Pool(Arc::clone(&free), need)));
        cache
            .set(&key(b"long"), &long, Expiry::Never, Time(0))
            .expect("it gets what is missing");
        let taken = 11 * MIB - free.load(Relaxed);
        assert_eq!(cache.stats().memory_bytes_max, (4 * MIB + taken) as u64);
        assert!(
            taken <= (len + len / 8).saturating_sub(2 * MIB),
            "{taken} for {len}"
        );
        assert!(
            need == Need::LastResort || cache.stats().evicted == 0,
            "nothing is evicted while the supply gives"
        );
        while cache.give_up(usize::MAX) > 0 {}
        assert!(cache.peek(&key(b"long"), Time(0)).is_some(), "{len} bytes");
        assert!(!cache.is_above_limit() && cache.free_bytes() == 0);
        cache.check_integrity();
    }
}

#[test]
fn free_pages_go_back_once_nobody_needed_them_for_long_enough() {
    let mut config = Config::new(8 * MIB, HASHER);
    config.return_after_ms = Some(1_000);
    let mut cache = Cache::new(config).expect("address space");
    fill(&mut cache, Time(0));
    assert!(!cache.advance(Time(500), usize::MAX));
    cache.flush();
    let full = resident_bytes(&cache);
    // The first second is over. At one moment in it nearly all pages were needed.
    assert!(!cache.advance(Time(1_000), usize::MAX));
    assert!(!cache.advance(Time(1_999), usize::MAX));
    let mut before = resident_bytes(&cache);
    assert!(before + 4 * PAGE_BYTES > full, "it may be needed again");
    while cache.advance(Time(2_000), usize::MAX) {
        let now = resident_bytes(&cache);
        assert!(before - now <= RETURNED_PAGES_MAX * PAGE_BYTES);
        before = now;
    }
    assert_eq!(resident_bytes(&cache), PAGE_BYTES, "the reserve stays");
    fill(&mut cache, Time(2_000));
    assert!(resident_bytes(&cache) + 4 * PAGE_BYTES > full);
    cache.check_integrity();
}

/// The oldest items of an idle cache age as other caches are used.
#[test]
fn the_age_of_the_oldest_is_told_in_what_all_caches_used() {
    let mut cache = Cache::new(Config::new(8 * MIB, HASHER)).expect("address space");
    assert_eq!(cache.oldest_idle_bytes(), 0);
    let mut in_others = 0;
    for number in 0..100_000 {
        set(&mut cache, number, Time(0));
        if number % 1_000 == 0 {
            // Other caches use three times as many bytes.
            in_others = 3 * cache.used_bytes_ever();
            cache.observe_used_in_all(in_others + cache.used_bytes_ever());
        }
    }
    let held = cache.len() as u64 * cache.used_bytes_ever() / 100_000;
    let told = cache.oldest_idle_bytes();
    let about = |bytes: u64| bytes * 9 / 10..bytes * 11 / 10;
    assert!(
        about(4 * held).contains(&told),
        "{told}, but {held} of its own"
    );
    cache.observe_used_in_all(in_others + cache.used_bytes_ever() + 1_000_000_000);
    let later = cache.oldest_idle_bytes();
    assert!(about(told + 1_000_000_000).contains(&later), "{later}");
}

/// These items take only a few pages, and all others are new.
#[test]
fn a_few_old_items_do_not_make_a_cache_old() {
    for eviction in [Eviction::Lru, Eviction::S3Fifo] {
        let mut config = Config::new(16 * MIB, HASHER);
        config.eviction = eviction;
        let mut cache = Cache::new(config).expect("address space");
        let set = |cache: &mut Cache, number: u32, value: &[u8]| {
            let bytes = number.to_le_bytes();
            let stored = cache.set(&key(&bytes), value, Expiry::Never, Time(0));
            stored.expect("fits");
        };
        (0..500).for_each(|number| set(&mut cache, number, &[7; 300]));
        let in_others = 1_000_000_000;
        cache.observe_used_in_all(in_others);
        let before = cache.used_bytes_ever();
        (500..200_000).for_each(|number| set(&mut cache, number, &[7; 4]));
        assert_eq!(cache.len(), 200_000, "nothing had to go");
        let used = cache.used_bytes_ever() - before;
        cache.observe_used_in_all(in_others + used);
        let told = cache.oldest_idle_bytes();
        let about = used * 3 / 4..=used;
        assert!(about.contains(&told), "{told}, not {used}, by {eviction:?}");
    }
}
