//! Random sequences; every failure prints its shrunk sequence. 128 of them (fewer in a debug build), or as
//! many as `PROPTEST_CASES` in the environment says.

use proptest::prelude::{ProptestConfig, any, proptest};

use crate::cache::tests::model::Pair;
use crate::cache::tests::operation::{Operation, Ttl, eviction, operations};
use crate::eviction::Eviction;

const OPERATIONS_MAX: usize = if cfg!(miri) { 20 } else { 120 };

fn config() -> ProptestConfig {
    ProptestConfig {
        cases: match () {
            () if cfg!(miri) => 2,
            () if cfg!(debug_assertions) => 40,
            () => 128,
        },
        failure_persistence: None,
        max_shrink_iters: 2_000,
        ..ProptestConfig::default()
    }
}

proptest! {
    #![proptest_config(config())]

    #[test]
    fn cache_agrees_with_the_model(
        operations in operations(OPERATIONS_MAX),
        memory_kib in 470usize..1200,
        has_many_ranges in any::<bool>(),
        eviction in eviction(),
    ) {
        let mut pair = Pair::new(memory_kib * 1024, has_many_ranges, eviction);
        for operation in operations {
            pair.run(operation);
        }
        pair.finish();
    }
}

#[test]
fn items_expire_while_a_cache_without_eviction_is_over_its_limit() {
    let (mut pair, ms) = (Pair::new(703 * 1024, false, Eviction::Never), 6_366_808_320);
    pair.run(Operation::SetMany {
        first: 0,
        count: 17,
        len: 12_253,
        ttl: Ttl::In(ms),
    });
    pair.run(Operation::SetExpiry(17, Ttl::Never));
    pair.run(Operation::Reserve(35_641));
    pair.run(Operation::Advance { ms, work_max: 0 });
    pair.run(Operation::Get(0));
    pair.run(Operation::Advance {
        ms: 32,
        work_max: 100,
    });
    pair.run(Operation::Get(0));
    pair.finish();
}

/// The generator must reach the cases that the model checks.
#[test]
fn a_class_that_evicts_for_itself_is_proven_exact() {
    let mut pair = Pair::new(720 * 1024, true, Eviction::Lru);
    for round in 0..6 {
        pair.run(Operation::SetMany {
            first: 0,
            count: 290,
            len: 3_000,
            ttl: Ttl::Never,
        });
        for key in (round..290).step_by(37) {
            pair.run(Operation::Get(key));
        }
    }
    assert!(
        pair.exact_evictions > 300,
        "{} evictions proven",
        pair.exact_evictions
    );
    pair.finish();
}

/// Eviction within a class is exact LRU even when pages move between classes.
#[test]
fn what_a_page_costs_is_proven_exact() {
    let mut pair = Pair::new(650 * 1024, true, Eviction::Lru);
    for (first, len) in [(0, 3_000), (150, 900), (0, 1_800), (150, 3_800), (0, 400)].repeat(2) {
        pair.run(Operation::SetMany {
            first,
            count: 150,
            len,
            ttl: Ttl::Never,
        });
        for key in (0..300).step_by(7) {
            pair.run(Operation::Get(key));
        }
    }
    let given_up = pair.pages_given_up();
    assert!(given_up >= 10, "{given_up} pages changed hands");
    assert!(
        pair.exact_evictions > 100,
        "{} evictions proven",
        pair.exact_evictions
    );
    pair.finish();
}

/// Pages that were pinned when others took memory are given up as soon as they can be.
#[test]
fn limit_holds_again_once_nothing_is_pinned() {
    for eviction in [Eviction::Lru, Eviction::S3Fifo] {
        limit_holds_again_under(eviction);
    }
}

fn limit_holds_again_under(eviction: Eviction) {
    let mut pair = Pair::new(460 * 1024, false, eviction);
    pair.run(Operation::ChainBegin);
    pair.run(Operation::ChainBegin);
    pair.run(Operation::ChainPush {
        chain: 1,
        len: 60_000,
    });
    pair.run(Operation::ChainPush {
        chain: 0,
        len: 60_000,
    });
    pair.run(Operation::Reserve(182_181));
    pair.run(Operation::SetChain {
        chain: 1,
        key: 7,
        ttl: Ttl::Never,
    });
    pair.finish();
}

#[test]
fn reading_a_version_is_no_use_of_the_item() {
    let mut pair = Pair::new(556 * 1024, false, Eviction::Lru);
    let set_many = |first, count, len, ttl| Operation::SetMany {
        first,
        count,
        len,
        ttl,
    };
    pair.run(set_many(229, 75, 3_900, Ttl::Never));
    pair.run(Operation::Version(266));
    pair.run(Operation::AppendMany {
        key: 4,
        count: 9,
        len: 454,
    });
    pair.run(Operation::Version(266));
    pair.run(Operation::Touch(1));
    pair.run(set_many(5, 55, 7_921, Ttl::In(1)));
    pair.run(set_many(5, 1, 0, Ttl::Keep));
    pair.finish();
}
