//! Attributes and hidden items, in all layouts and against a model.

use std::collections::BTreeMap;

use crate::attributes::{Attributes, Freshness, Version};
use crate::cache::Cache;
use crate::collection::CollectionType;
use crate::config::Config;
use crate::eviction::Eviction;
use crate::item::Item;
use crate::key::{Database, Key, KeyHasher};
use crate::time::{Expiry, Time};

const HASHER: KeyHasher = KeyHasher::new([1, 2, 3, 4]);
const NOW: Time = Time(1);

fn cache(bytes_max: usize) -> Cache {
    Cache::new(Config::new(bytes_max as _, HASHER)).expect("address space")
}

fn with_version(client_flags: u32) -> Attributes {
    Attributes {
        version: Some(Version(u64::MAX - 1)),
        ..Attributes::with_flags(client_flags)
    }
}

#[test]
fn attributes_cost_their_bytes_only_where_they_are_used() {
    let mut cache = cache(16 << 20);
    let key = cache.key(b"0123456789abcdef");
    for (attributes, bytes) in [
        (Attributes::NONE, 64),
        (Attributes::with_flags(1), 64),
        (with_version(1), 72),
        (Attributes::NONE, 64),
    ] {
        cache
            .set_with(&key, &[7; 32], Expiry::Never, attributes, NOW)
            .expect("fits");
        assert_eq!(cache.footprint(&key, NOW), Some(bytes));
    }
}

#[test]
fn an_edit_keeps_only_the_flags() {
    type Edit = fn(&mut Cache, &Key<'_>);
    let edits: [(&[u8], Edit); 5] = [
        (b"5", |cache, key| {
            _ = cache.incr(key, 1, NOW).expect("a number");
        }),
        (b"short", |cache, key| {
            _ = cache.append(key, b"", NOW).expect("fits");
        }),
        (b"short", |cache, key| {
            _ = cache.append(key, &[1; 9_000], NOW).expect("fits");
        }),
        (&[1; 9_000], |cache, key| {
            _ = cache.append(key, b"more", NOW).expect("fits");
        }),
        (&[1; 9_000], |cache, key| {
            _ = cache.set_range(key, 0, b"new", NOW).expect("fits");
        }),
    ];
    for (value, edit) in edits {
        for attributes in [with_version(0), with_version(9), Attributes::with_flags(9)] {
            let mut cache = cache(16 << 20);
            let key = cache.key(b"key");
            cache
                .set_with(&key, value, Expiry::Never, attributes, NOW)
                .expect("fits");
            edit(&mut cache, &key);
            let left = cache.peek(&key, NOW).expect("live").attributes();
            assert_eq!(left, Attributes::with_flags(attributes.client_flags));
            cache.check_integrity();
        }
    }
}

#[test]
fn a_stale_value_gives_way_only_to_a_write_that_succeeds() {
    type Write = fn(&mut Cache, &Key<'_>) -> bool;
    const LATER: Time = Time(10);
    const STALE: &[u8] = &[7; 1_000];
    let writes: [Write; 8] = [
        |cache, key| cache.set(key, &[1; 2_000], Expiry::Never, LATER).is_ok(),
        |cache, key| cache.set(key, &[1; 9_000], Expiry::Never, LATER).is_ok(),
        |cache, key| (cache.set_with(key, b"new", Expiry::Never, with_version(1), LATER)).is_ok(),
        |cache, key| cache.incr(key, 1, LATER).is_ok(),
        |cache, key| cache.append(key, b"new", LATER).is_ok(),
        |cache, key| cache.set_range(key, 9_000, b"new", LATER).is_ok(),
        |cache, key| {
            let edited = cache.edit_collection(key, CollectionType::Hash, LATER, |editor| {
                editor.put(b"field", b"new").is_ok()
            });
            edited == Ok(true)
        },
        |cache, key| {
            let share = cache.share_of(key);
            let mut draft = cache.draft_begin(share, CollectionType::Hash);
            let mut editor = cache.draft_editor(&mut draft).expect("it is new");
            editor.put(b"field", b"new").expect("it is packed");
            cache.set_draft(key, draft, Expiry::Never, LATER).is_ok()
        },
    ];
    let name_of = |number: u32| format!("{number:0200}").into_bytes();
    for (index, write) in writes.into_iter().enumerate() {
        for others_count in [0, 20_000] {
            let mut config = Config::new(2 << 20, HASHER);
            config.eviction = Eviction::Never;
            let (mut cache, name) = (Cache::new(config).expect("address space"), name_of(0));
            let key = cache.key(&name);
            let attributes = Attributes {
                freshness: Freshness::Fresh { grace_ms: 60_000 },
                ..Attributes::NONE
            };
            cache
                .set_with(&key, STALE, Expiry::At(Time(2)), attributes, NOW)
                .expect("fits");
            let refused = (1..=others_count).map(name_of).filter(|name| {
                let other = cache.key(name);
                !write(&mut cache, &other)
            });
            let is_full = refused.take(100).count() > 0;
            assert_eq!(write(&mut cache, &key), !is_full, "write {index}");
            let item = cache.peek_any(&key, LATER).expect("the key has a value");
            let is_stale = item.string().is_some_and(|value| value.to_vec() == STALE);
            assert_eq!(is_stale, is_full, "write {index}");
            assert!(is_full || cache.len() == 1, "write {index}");
            cache.check_integrity();
        }
    }
}

type Stored = (Vec<u8>, Option<Time>, Attributes);

fn stored(item: Item<'_>) -> Stored {
    (item.value().to_vec(), item.deadline(), item.attributes())
}

/// What has become of an item by `now`.
fn aged((value, deadline, attributes): Stored, now: Time) -> Option<Stored> {
    match deadline {
        Some(past) if past <= now => {
            let end = Time(past.0 + u64::from(attributes.grace_ms()));
            (end > now).then(|| (value, Some(end), attributes.expired()))
        }
        _ => Some((value, deadline, attributes)),
    }
}

fn any_attributes(rng: &mut fastrand::Rng) -> Attributes {
    let freshness = match rng.u8(..8) {
        0..4 => Freshness::FRESH,
        4..7 => Freshness::Fresh {
            grace_ms: rng.u32(..400),
        },
        _ => Freshness::from_numbers(rng.u8(1..5), rng.u32(..)).expect("a code"),
    };
    Attributes {
        client_flags: rng.u32(..2) * rng.u32(..),
        version: rng.bool().then(|| Version(rng.u64(1..))),
        freshness,
        locked_until: (rng.u8(..6) == 0).then(|| Time(rng.u64(1..))),
        read_at: (rng.u8(..6) == 0).then(|| Time(rng.u64(..1 << 20) * 1_000)),
    }
}

#[test]
fn attributes_and_hidden_items_agree_with_a_model() {
    for seed in 0..12 {
        // Every other cache is full, and may lack any item.
        let (mut rng, may_evict) = (fastrand::Rng::with_seed(seed), seed % 2 == 1);
        let mut cache = cache(if may_evict { 2 << 20 } else { 32 << 20 });
        let (mut model, mut now, mut leases) =
            (BTreeMap::<Vec<u8>, Stored>::new(), NOW, Vec::new());
        for step in 0..1_500 {
            now.0 += rng.u64(..12);
            model = (model.into_iter())
                .filter_map(|(key, one)| Some((key, aged(one, now)?)))
                .collect();
            let bytes = vec![rng.u8(..12); [1, 300][rng.usize(..2)]];
            let (key, attributes) = (cache.key(&bytes), any_attributes(&mut rng));
            let deadline =
                [None, Some(now.0 + 1 + rng.u64(..300)), Some(1 << 40)][rng.usize(..3)].map(Time);
            let expiry = deadline.map_or(Expiry::Never, Expiry::At);
            let live = model.get(&bytes).filter(|one| !one.2.is_hidden()).cloned();
            let result = match rng.u8(..9) {
                0 | 1 => {
                    let value = vec![rng.u8(..); [0, 32, 3_700, 4_060, 70_000][rng.usize(..5)]];
                    model.insert(bytes.clone(), (value.clone(), deadline, attributes));
                    cache.set_with(&key, &value, expiry, attributes, now)
                }
                2 | 3 => {
                    model
                        .entry(bytes.clone())
                        .and_modify(|one| (one.1, one.2) = (deadline, attributes));
                    cache
                        .set_attributes(&key, expiry, attributes, now)
                        .map(drop)
                }
                4 => {
                    model.extend(live.map(|(value, _, attributes)| {
                        (bytes.clone(), (value, deadline, attributes))
                    }));
                    cache.set_expiry(&key, expiry, now).map(drop)
                }
                5 => {
                    model.remove(&bytes);
                    assert!(cache.delete(&key, now) == live.is_some() || may_evict);
                    Ok(())
                }
                6 => {
                    leases.extend(cache.lease(&key, now));
                    leases
                        .drain(..leases.len().saturating_sub(2))
                        .for_each(|lease| cache.release(lease));
                    Ok(())
                }
                7 => Ok(_ = cache.advance(now, 100)),
                _ => {
                    let found = cache.get(&key, now).map(stored);
                    assert!(
                        found == live || may_evict && found.is_none(),
                        "seed {seed}, step {step}"
                    );
                    Ok(())
                }
            };
            if result.is_err() {
                assert!(may_evict);
                cache.delete(&key, now);
            }
            let found = cache.look_up_any(&key, now).map(stored);
            assert!(
                found.as_ref() == model.get(&bytes) || may_evict && found.is_none(),
                "seed {seed}, step {step}"
            );
            if found.is_none() {
                model.remove(&bytes);
            }
            if step % 50 == 0 {
                cache.check_integrity();
                let (mut live_count, mut all_count) = (0, 0);
                cache.walk(Database::FIRST, 0, 1 << 20, now, &mut |_| {
                    live_count += 1;
                });
                cache.walk_range_any(0, 0, 1 << 20, now, &mut |_| all_count += 1);
                let fresh = model.values().filter(|one| !one.2.is_hidden());
                assert!((live_count, all_count) == (fresh.count(), model.len()) || may_evict);
            }
        }
        leases.into_iter().for_each(|lease| cache.release(lease));
    }
}
