//! Strings on flash.

mod model;
mod reclaiming;
mod records;

use fulmar_engine::limits::PAGE_BYTES;
use fulmar_engine::{Attributes, Eviction, Expiry, Freshness, Time};
use model::{NOW, Rig, value};

const LATER: Expiry = Expiry::At(Time(1 << 20));

fn name(number: usize) -> Vec<u8> {
    format!("key:{number:028}").into_bytes()
}

fn fill(
    rig: &mut Rig,
    numbers: std::ops::Range<usize>,
    len: impl Fn(usize) -> usize,
    expiry: Expiry,
) {
    for number in numbers {
        let _ = rig.cache.set(
            &rig.cache.key(&name(number)),
            &value(number, len(number)),
            expiry,
            NOW,
        );
        rig.turn();
    }
}

#[test]
fn no_value_is_wrong_or_old() {
    let hits_of = |seed| {
        let mut input = vec![0; 9_000];
        fastrand::Rng::with_seed(seed).fill(&mut input);
        records::decode(&input);
        model::run(&input)
    };
    assert!((0..40).map(hits_of).sum::<u64>() > 2_000);
}

#[test]
fn ten_times_the_memory_is_kept() {
    for eviction in [Eviction::Lru, Eviction::S3Fifo, Eviction::VolatileLru] {
        let (mut rig, len) = (Rig::new(16 << 20, 200 << 20, eviction), |number| {
            1_000 + number * 7_919 % 15_000
        });
        fill(&mut rig, 0..20_000, len, LATER);
        rig.cache.check_integrity();
        assert!(
            rig.cache.len() > 19_900,
            "{eviction:?} {:?}",
            rig.cache.flash_stats()
        );
        assert_eq!(rig.get(&name(500)), Some(value(500, len(500))));
        let beside_key = rig
            .cache
            .footprint(&rig.cache.key(&name(500)), NOW)
            .map(|bytes| bytes - name(500).len());
        assert_eq!(beside_key, Some(48));
    }
}

#[test]
fn the_second_read_brings_a_value_back() {
    let mut rig = Rig::new(4 << 20, 32 << 20, Eviction::Lru);
    fill(&mut rig, 0..5_000, |_| 2_000, LATER);
    for is_stub in [true, true, false] {
        assert_eq!(rig.cache.has_stub(&rig.cache.key(&name(1))), is_stub);
        assert_eq!(rig.get(&name(1)), Some(value(1, 2_000)));
    }
    assert_eq!(
        rig.cache
            .peek(&rig.cache.key(&name(1)), NOW)
            .and_then(|item| item.deadline()),
        Some(Time(1 << 20))
    );
}

#[test]
fn stale_values_go_to_flash_too() {
    let mut rig = Rig::new(4 << 20, 32 << 20, Eviction::Lru);
    let cases = [
        (Freshness::Invalidated, Expiry::Never),
        (Freshness::Expired { overhang_ms: 0 }, LATER),
    ];
    let names = [b"invalid", b"expired"];
    let attributes_of = |freshness| Attributes {
        freshness,
        ..Attributes::with_flags(7)
    };
    for (name, (freshness, expiry)) in names.into_iter().zip(cases) {
        let (key, attributes) = (rig.cache.key(name), attributes_of(freshness));
        let stored = (rig.cache).set_with(&key, &value(0, 2_000), expiry, attributes, NOW);
        stored.expect("there is room");
    }
    fill(&mut rig, 0..5_000, |_| 2_000, LATER);
    rig.cache.check_integrity();
    for (name, (freshness, _)) in names.into_iter().zip(cases) {
        let key = rig.cache.key(name);
        assert!(rig.cache.has_stub(&key) && rig.cache.peek(&key, NOW).is_none());
        let item = rig.cache.peek_any(&key, NOW).expect("it is kept");
        assert_eq!(item.attributes(), attributes_of(freshness));
    }
}

#[test]
fn short_and_protected_values_stay_away() {
    let cases = [
        (Eviction::Lru, 511, LATER),
        (Eviction::VolatileLru, 900, Expiry::Never),
        (Eviction::Never, 900, LATER),
    ];
    for (eviction, len, expiry) in cases {
        let mut rig = Rig::new(4 << 20, 32 << 20, eviction);
        fill(&mut rig, 0..12_000, |_| len, expiry);
        assert_eq!(
            (rig.cache.len() < 9_000, rig.cache.flash_stats().demoted),
            (true, 0)
        );
    }
}

#[test]
fn stubs_fill_most_of_the_file_and_take_half_of_the_memory_at_most() {
    let mut rig = Rig::new(4 << 20, 4 << 20, Eviction::Lru);
    fill(&mut rig, 0..20_000, |_| 1_000, LATER);
    assert!((3_200..3_900).contains(&rig.cache.flash_stats().items));
    let mut rig = Rig::new(4 << 20, 64 << 20, Eviction::Lru);
    fill(&mut rig, 0..80_000, |_| 600, LATER);
    let percent = 100 * 80 * rig.cache.flash_stats().items
        / (rig.cache.stats().pages_in_use * PAGE_BYTES as u64);
    assert!((45..56).contains(&percent), "{percent}");
}

#[test]
fn stubs_outlast_a_flood_that_the_disk_does_not_take() {
    let mut rig = Rig::new(4 << 20, 32 << 20, Eviction::Lru);
    fill(&mut rig, 0..9_000, |_| 2_000, LATER);
    for number in 9_000..60_000 {
        rig.cache
            .set(
                &rig.cache.key(&name(number)),
                &value(1, [40, 3_000][number % 2]),
                LATER,
                NOW,
            )
            .expect("it evicts");
    }
    assert!(rig.cache.flash_stats().skipped > 20_000);
    assert!((0..7_000).all(|number| rig.cache.has_stub(&rig.cache.key(&name(number)))));
}

#[test]
fn stubs_stay_while_leases_pin_the_other_pages() {
    let mut rig = Rig::new(4 << 20, 64 << 20, Eviction::Lru);
    fill(&mut rig, 0..4_000, |_| 8_000, LATER);
    let leases: Vec<_> = (3_000..4_000)
        .filter_map(|number| {
            let name = name(number);
            let key = rig.cache.key(&name);
            (!rig.cache.has_stub(&key)).then(|| rig.cache.hold(&key, NOW))?
        })
        .collect();
    rig.cache.set_reserved_bytes(512 << 10);
    for lease in leases {
        rig.turn();
        rig.cache.release(lease);
    }
    rig.turn();
    assert_eq!(
        (rig.cache.len(), rig.cache.is_above_limit()),
        (4_000, false)
    );
}

#[test]
fn stubs_stay_while_the_values_await_sorting() {
    for count in (4_000..4_800).step_by(100) {
        let mut rig = Rig::new(8 << 20, 64 << 20, Eviction::Lru);
        fill(&mut rig, 0..count, |_| 4_000, LATER);
        rig.cache.set_eviction(Eviction::Never);
        while rig.cache.advance(NOW, 128) {}
        rig.cache.set_eviction(Eviction::Lru);
        rig.cache.advance(NOW, 128);
        for _ in 0..20 {
            rig.cache.empty_page();
            rig.cache.give_up(usize::MAX);
            rig.write();
            rig.cache.trim_flash();
        }
        rig.cache.check_integrity();
        assert_eq!(rig.cache.len(), count, "{:?}", rig.cache.flash_stats());
    }
}
