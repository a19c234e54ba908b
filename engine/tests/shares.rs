//! Two caches with the same shares, as in a node of two shards.

use std::collections::HashMap;
use std::sync::Arc;

use fastrand::Rng;
use fulmar_engine::limits::PAGE_BYTES;
use fulmar_engine::{
    Cache, CollectionType, Config, Database, Eviction, Expiry, Key, KeyHasher, Share, ShareId,
    Shares, StoreError, Time,
};

const MIB: usize = 1 << 20;
const NOW: Time = Time(0);

struct Node {
    caches: [Cache; 2],
    shares: Arc<Shares>,
}

/// Its keys begin with its name.
fn share(name: &str, (min, max): (usize, usize), eviction: Eviction) -> Share {
    Share {
        prefixes: vec![name.into()],
        bytes_min: min * MIB,
        bytes_max: max * MIB,
        eviction: Some(eviction),
        ..Share::named(name)
    }
}

impl Node {
    /// With 16 MiB.
    fn new(shares: Vec<Share>) -> Self {
        let config = Config {
            databases_count: 2,
            ..Config::new(8 * MIB, KeyHasher::new([1, 2, 3, 4]))
        };
        let mut node = Self {
            caches: [(); 2].map(|()| Cache::new(config).expect("valid")),
            shares: Arc::default(),
        };
        node.set_shares(shares);
        node
    }

    fn set_shares(&mut self, shares: Vec<Share>) {
        self.shares = Arc::new(self.shares.replaced_by(shares));
        self.caches
            .iter_mut()
            .for_each(|cache| cache.set_shares(&self.shares));
    }

    fn place<'k>(&mut self, name: &'k str) -> (&mut Cache, Key<'k>) {
        let key = self.caches[0].key(name.as_bytes());
        (
            &mut self.caches[usize::from(name.as_bytes()[name.len() - 1] % 2)],
            key,
        )
    }

    fn set(&mut self, name: &str, len: usize) -> Result<(), StoreError> {
        let (cache, key) = self.place(name);
        cache.set(&key, &vec![7; len], Expiry::Never, NOW)
    }

    fn write(&mut self, prefix: &str, count: usize, len: usize) {
        for number in 0..count {
            self.set(&format!("{prefix}{number:06}"), len)
                .expect("room");
        }
    }

    fn flood(&mut self, prefix: &str) {
        for len in [3_000, 400, 200_000, 9_000] {
            self.write(&format!("{prefix}{len}:"), 20 * MIB / len, len);
        }
    }

    fn count(&mut self, prefix: &str, numbers: std::ops::Range<usize>) -> usize {
        numbers
            .filter(|number| {
                let name = format!("{prefix}{number:06}");
                let (cache, key) = self.place(&name);
                cache.peek(&key, NOW).is_some()
            })
            .count()
    }

    fn used(&self, name: &str) -> usize {
        self.shares
            .usage()
            .bytes_of(self.shares.find(name).expect("a share"))
    }

    fn settle(&mut self) {
        for cache in &mut self.caches {
            for _ in 0..10 {
                cache.tick(NOW);
                while cache.advance(NOW, 1_000) {}
            }
            assert!(!cache.has_strays());
            cache.check_integrity();
        }
    }
}

#[test]
fn a_key_belongs_to_its_database_or_its_longest_prefix() {
    let mut all =
        Vec::from(["a", "a:long:prefix", "a\0"].map(|name| share(name, (0, 16), Eviction::Lru)));
    all.push(Share {
        databases: vec![Database(1)],
        ..Share::named("one")
    });
    let shares = Shares::default().replaced_by(all);
    let name =
        |database, key: &str| &*shares[shares.of_key(Database(database), key.as_bytes())].name;
    assert_eq!(
        [
            "",
            "a",
            "a\0",
            "a:long:prefi",
            "a:long:prefiy",
            "a:long:prefix:1"
        ]
        .map(|key| name(0, key)),
        ["default", "a", "a\0", "a", "a", "a:long:prefix"]
    );
    assert_eq!(name(1, "a"), "one");
    assert_eq!(
        [b"a:", b"ab"].map(|prefix| shares.of_prefix(Database(0), prefix)),
        [None, shares.find("a")]
    );
}

#[test]
fn a_minimum_is_lent_and_comes_back_for_good() {
    for eviction in [Eviction::Lru, Eviction::S3Fifo, Eviction::Never] {
        let mut node = Node::new(vec![share("shop", (6, 6), eviction)]);
        node.write("flood", 20_000, 1_000);
        assert!(node.used("default") > 14 * MIB);
        node.write("shop", 5_000, 1_000);
        node.flood("flood");
        assert_eq!(node.count("shop", 0..5_000), 5_000, "{eviction:?}");
        node.settle();
    }
}

#[test]
fn a_borrower_is_left_with_its_minimum_and_its_newest_items() {
    let mut node = Node::new(vec![share("shop", (4, 16), Eviction::Lru)]);
    node.write("shop", 12_000, 1_000);
    node.flood("flood");
    assert_eq!(
        (node.used("shop"), node.count("shop", 9_000..12_000)),
        (4 * MIB, 3_000)
    );
}

#[test]
fn at_its_maximum_a_share_evicts_its_own_items_or_refuses() {
    let mut node = Node::new(vec![
        share("pages", (0, 4), Eviction::Lru),
        share("jobs", (2, 2), Eviction::Never),
    ]);
    node.write("old", 5_000, 1_000);
    node.flood("pages");
    node.write("pages", 8_000, 1_000);
    assert!(node.used("pages").abs_diff(4 * MIB) <= PAGE_BYTES);
    assert_eq!(
        node.count("pages", 5_500..8_000),
        2_500,
        "pages have followed the sizes"
    );
    let stored = (0..)
        .find(|number| node.set(&format!("jobs{number:06}"), 1_000).is_err())
        .expect("an end");
    assert_eq!(
        (node.used("jobs"), node.count("jobs", 0..stored)),
        (2 * MIB, stored)
    );
    assert_eq!(
        (node.set("other", 1_000), node.count("old", 0..5_000)),
        (Ok(()), 5_000)
    );
    node.settle();
}

#[test]
fn a_late_cache_gives_up_nothing_for_an_excess_that_is_gone() {
    let mut node = Node::new(vec![share("pages", (0, 8), Eviction::Lru)]);
    node.write("pages", 6_000, 1_000);
    node.set_shares(vec![share("pages", (0, 5), Eviction::Lru)]);
    let (id, excess) = (
        node.shares.find("pages").expect("a share"),
        node.used("pages") - 5 * MIB,
    );
    node.caches[0].shrink_share(id, excess);
    node.caches[1].shrink_share(id, excess / 2);
    node.settle();
    assert_eq!(node.used("pages"), 5 * MIB);
}

#[test]
fn a_new_rule_protects_items_before_they_have_moved() {
    let mut node = Node::new(Vec::new());
    node.write("shop", 3_000, 400);
    node.set_shares(vec![share("shop", (4, 16), Eviction::Lru)]);
    node.flood("flood");
    assert_eq!(
        (node.used("shop"), node.count("shop", 0..3_000)),
        (0, 3_000)
    );
    node.settle();
    assert!(node.used("shop") > MIB && node.count("shop", 0..3_000) == 3_000);
}

#[test]
fn a_full_cache_moves_to_a_share_in_its_order_and_nearly_whole() {
    let mut node = Node::new(Vec::new());
    node.write("shop", 20_000, 1_000);
    let before = node.count("shop", 0..20_000);
    node.set_shares(vec![share("shop", (12, 16), Eviction::Lru)]);
    node.settle();
    assert!(node.used("default") == 0 && node.count("shop", 0..20_000) > before * 95 / 100);
    node.write("shop:new", 6_000, 1_000);
    assert_eq!(node.count("shop", 15_000..20_000), 5_000);
}

#[test]
fn a_move_keeps_the_order_although_a_sweep_runs() {
    let mut node = Node::new(Vec::new());
    node.write("shop", 10_000, 1_000);
    for number in 0..2_000 {
        let name = format!("shop{number:06}");
        let (cache, key) = node.place(&name);
        cache.touch(&key, NOW);
    }
    node.set_shares(vec![share("shop", (0, 16), Eviction::Lru)]);
    for cache in &mut node.caches {
        cache.advance(NOW, 100);
        cache.sweep_begin();
        while cache.advance(NOW, 1_000) {}
        cache.sweep_end();
    }
    node.settle();
    node.write("shop:new", 9_000, 1_000);
    assert_eq!(node.count("shop", 0..2_000), 2_000);
}

#[test]
fn a_full_cache_moves_to_a_share_that_protects_all_its_keys() {
    let mut node = Node::new(Vec::new());
    node.write("shop", 20_000, 1_000);
    let before = node.count("shop", 0..20_000);
    node.set_shares(vec![share("shop", (0, 16), Eviction::Never)]);
    node.settle();
    assert_eq!(
        (node.used("default"), node.count("shop", 0..20_000)),
        (0, before)
    );
}

#[test]
fn shares_that_swap_their_keys_lose_none() {
    let mut all = Vec::from(["a", "b"].map(|name| share(name, (6, 6), Eviction::Lru)));
    let mut node = Node::new(all.clone());
    node.write("a", 5_000, 1_000);
    node.write("b", 5_000, 1_000);
    (all[0].prefixes, all[1].prefixes) = (vec!["b".into()], vec!["a".into()]);
    node.set_shares(all);
    node.settle();
    assert_eq!(
        ["a", "b"].map(|name| node.count(name, 0..5_000)),
        [5_000; 2]
    );
}

#[test]
fn near_misses_are_those_that_twice_the_memory_would_hit() {
    let (mut node, mut rng) = (
        Node::new(vec![share("shop", (0, 4), Eviction::Lru)]),
        Rng::with_seed(1),
    );
    // A quarter of the keys fit.
    for step in 0..160_000 {
        let name = format!("shop{:06}", rng.usize(..40_000));
        let (cache, key) = node.place(&name);
        if cache.get(&key, NOW).is_none() {
            node.set(&name, 390).expect("room");
        }
        if step % 10_000 == 0 && step <= 80_000 {
            node.settle();
            node.caches[0].reset_stats();
        }
    }
    let stats = node.caches[0].share_stats(node.shares.find("shop").expect("a share"));
    for count in [stats.hits, stats.near_misses] {
        assert!(
            (21..29).contains(&(100 * count / (stats.hits + stats.misses))),
            "{stats:?}"
        );
    }
}

/// Keys that begin with `a` or `b` always have a minimum that they fit.
fn any_shares(rng: &mut Rng) -> Vec<Share> {
    let mut all =
        Vec::from(["a", "b"].map(|name| share(name, (5, 5), Eviction::ALL[rng.usize(..5)])));
    if rng.bool() {
        let removed = all.swap_remove(rng.usize(..2));
        all[0].prefixes.extend(removed.prefixes);
    }
    all.extend(
        rng.bool()
            .then(|| share("c", (0, rng.usize(2..16)), Eviction::ALL[rng.usize(..2)])),
    );
    all
}

/// Writes a string or a list in some way. Returns its length, in bytes or in elements.
fn write_any(
    cache: &mut Cache,
    key: &Key<'_>,
    is_list: bool,
    rng: &mut Rng,
) -> Result<usize, StoreError> {
    let value = vec![7; [10, 900, 5_000, 30_000][rng.usize(..4 - usize::from(is_list))]];
    match rng.u8(..4) {
        _ if is_list => cache.edit_collection(key, CollectionType::List, NOW, |list| {
            list.remove_range(list.view().len().min(20)..list.view().len());
            list.insert(0, &value).map(|()| list.view().len())
        })?,
        0 => cache.append(key, &value[..value.len().min(900)], NOW),
        1 => {
            let mut chain = cache.chain_begin(ShareId::DEFAULT, 0);
            cache.chain_push(&mut chain, &value)?;
            cache
                .set_chain(key, chain, Expiry::Never, NOW)
                .map(|()| value.len())
        }
        _ => cache
            .set(key, &value, Expiry::At(Time(1_000)), NOW)
            .map(|()| value.len()),
    }
}

#[test]
fn no_change_of_rules_loses_or_damages_a_protected_key() {
    for seed in 0..4 {
        let rng = &mut Rng::with_seed(seed);
        let (mut node, mut lengths, mut lease) = (Node::new(any_shares(rng)), HashMap::new(), None);
        for step in 0..20_000 {
            let prefix = ["a", "b", "c", "c", "d", "d"][rng.usize(..6)];
            let number = rng.usize(..if prefix < "c" { 16 } else { 3_000 });
            let name = format!("{prefix}{number}");
            let (cache, key) = node.place(&name);
            let found = cache.get(&key, NOW).map(|item| {
                item.collection().map_or_else(
                    || {
                        item.value()
                            .to_vec()
                            .iter()
                            .take_while(|&&byte| byte == 7)
                            .count()
                    },
                    |list| list.len(),
                )
            });
            assert!(
                found == lengths.get(&name).copied() || found.is_none() && prefix >= "c",
                "{name} in step {step} of seed {seed}"
            );
            lengths.insert(
                name.clone(),
                write_any(cache, &key, number.is_multiple_of(3), rng).expect("room"),
            );
            match rng.u16(..600) {
                0 => node.set_shares(any_shares(rng)),
                1 => cache.check_integrity(),
                2 => cache.sweep_begin(),
                3..5 => cache.sweep_end(),
                5..15 => cache.sweep(100, NOW, &mut |_, _, _| true),
                15..25 => cache.tick(NOW),
                25..35 if number.is_multiple_of(2) => {
                    std::mem::replace(&mut lease, cache.lease(&key, NOW))
                        .into_iter()
                        .for_each(|old| cache.release(old));
                }
                400.. => _ = cache.advance(NOW, 500),
                _ => {}
            }
        }
        lease
            .into_iter()
            .for_each(|old| node.caches[0].release(old));
        node.caches.iter_mut().for_each(Cache::sweep_end);
        node.settle();
    }
}
