//! Buffers and claims, in a node whose items have taken all memory.

use fulmar_engine::{Cache, Eviction, Expiry, Time};
use fulmar_shard::{Account, Charge, Held, OVERDRAFT_BYTES_MAX, Purpose, Shortage, Writes};

use super::{MIB, Setup, Walk};

struct First<'c>(&'c mut Cache);

impl Held for First<'_> {
    fn engine(&mut self, place: usize) -> Option<&mut Cache> {
        (place == 0).then_some(self.0)
    }
}

fn try_set(walk: &Walk, cache: &mut Cache, number: u64) -> bool {
    cache
        .set(
            &walk.key(&number.to_le_bytes()),
            &[7; 1_000],
            Expiry::Never,
            Time(0),
        )
        .is_ok()
}

fn reserve(walk: &Walk, bytes: usize) -> Result<Charge, Shortage> {
    let mut charge = Charge::new(Account::Commands, &walk.budget);
    charge
        .reserve(bytes, Purpose::Work, &mut ())
        .map(|()| charge)
}

fn full(eviction: Eviction) -> Walk {
    let walk = Walk::new(Setup {
        limit: 64 * MIB,
        shards_count: 2,
        value_bytes_max: MIB,
        eviction,
    });
    for number in 0..80_000 {
        try_set(
            &walk,
            &mut walk.caches.at(usize::from(number % 2 == 1)),
            number,
        );
    }
    walk
}

#[test]
fn items_make_room_before_a_buffer_is_granted_and_get_it_back() {
    let walk = full(Eviction::Lru);
    let charge = reserve(&walk, 30 * MIB).unwrap();
    assert!(walk.caches.limits() + charge.bytes() <= 64 * MIB + OVERDRAFT_BYTES_MAX);
    assert_eq!(
        reserve(&walk, 30 * MIB).unwrap_err(),
        Shortage::Full,
        "buffers never get all"
    );
    drop(charge);
    (100_000..180_000).for_each(|number| assert!(try_set(&walk, &mut walk.caches.at(0), number)));
    assert!((63 * MIB..=64 * MIB).contains(&walk.caches.limits()));
}

#[test]
fn a_reply_in_pieces_evicts_no_more_when_room_is_made_between_them() {
    for (purpose, evicted_max) in [(Purpose::Reply, 2 * MIB), (Purpose::Computed, 8 * MIB)] {
        let walk = full(Eviction::Lru);
        let mut charge = Charge::new(Account::Commands, &walk.budget);
        while charge.reserve(MIB / 8, purpose, &mut ()).is_ok() {
            let _ = walk.budget.cover_buffers(usize::MAX);
        }
        let evicted = 64 * MIB - walk.caches.limits();
        assert!(evicted <= evicted_max + MIB / 4, "{purpose:?}: {evicted}");
        assert!(charge.bytes() >= 12 * MIB + evicted_max - MIB / 4);
    }
}

#[test]
fn without_eviction_buffers_get_only_the_overdraft() {
    let walk = full(Eviction::Never);
    let items_count = walk.caches.all().map(|cache| cache.len()).sum::<usize>();
    assert!(reserve(&walk, OVERDRAFT_BYTES_MAX / 2).is_ok());
    assert_eq!(
        reserve(&walk, 2 * OVERDRAFT_BYTES_MAX).unwrap_err(),
        Shortage::Full
    );
    assert_eq!(
        walk.caches.all().map(|cache| cache.len()).sum::<usize>(),
        items_count
    );
}

#[test]
fn whatever_is_claimed_can_be_written_until_claims_are_refused() {
    let walk = full(Eviction::Never);
    let (mut cache, mut numbers, mut claims_count) = (walk.caches.at(0), 100_000.., 0);
    assert!(!try_set(&walk, &mut cache, 99_999), "it is full");
    while let Some(_claim) = walk
        .budget
        .claim(Writes::Storing(50_000), &mut First(&mut cache))
    {
        numbers
            .by_ref()
            .take(40)
            .for_each(|number| assert!(try_set(&walk, &mut cache, number)));
        claims_count += 1;
    }
    assert!(
        (10..30).contains(&claims_count),
        "{claims_count} claims got half of the reserve"
    );
    assert!(
        walk.budget
            .claim(Writes::Freeing(0), &mut First(&mut cache))
            .is_some()
    );
    drop(cache);
    walk.limit_holds();
}

#[test]
fn a_higher_limit_can_be_used_at_once() {
    let walk = full(Eviction::Never);
    walk.budget.set_limit(80 * MIB);
    (100_000..112_000).for_each(|number| assert!(try_set(&walk, &mut walk.caches.at(1), number)));
}

#[test]
fn nothing_is_evicted_while_the_budget_has_free_memory() {
    for eviction in [Eviction::Lru, Eviction::S3Fifo] {
        let mut walk = Walk::new(Setup {
            limit: 64 * MIB,
            shards_count: 4,
            value_bytes_max: MIB,
            eviction,
        });
        for number in 0..200_000 {
            let bytes_max = if number % 500 == 0 { 300_000 } else { 60 };
            let (key, len) = (
                number << 8 | walk.random.u64(0..4),
                walk.random.usize(0..bytes_max),
            );
            if walk.budget.available() > MIB.cast_signed() {
                walk.set(key, len, None);
                walk.pass(0.01);
            }
        }
        assert_eq!(
            walk.caches
                .all()
                .map(|cache| cache.stats().evicted)
                .sum::<u64>(),
            0
        );
    }
}

#[test]
fn one_shard_gets_what_another_has_freed_before_it_evicts() {
    let mut walk = Walk::new(Setup {
        limit: 64 * MIB,
        shards_count: 4,
        value_bytes_max: MIB,
        eviction: Eviction::Lru,
    });
    (0..70_000).for_each(|number| walk.set(number << 8, 1_000, None));
    walk.caches.at(0).flush();
    walk.pass(100.0);
    (0..50_000).for_each(|number| walk.set((number << 8) + 1, 1_000, None));
    assert_eq!(walk.caches.at(1).len(), 50_000);
}
