//! Measures the longest calls of the engine with ten million items: growth, eviction, pages that move to
//! another class, expiry, long values, collections, flush.
//!
//! `cargo bench -p fulmar-benches --bench engine_pauses`; it takes 1.5 GiB. `pauses` explains the columns.
//! The first row shows the machine without the engine: as many calls as there
//! are items, each as long as one of the engine. Run as a test, it uses a thousand items.

use std::hint::black_box;
use std::sync::mpsc;
use std::thread;

use fulmar_benches::{HASHER, VALUE, empty, items_count, key_bytes, key_of, with_key};
use fulmar_engine::{
    Cache, CollectionType, Config, Direction, Expiry, Key, Populate, Progress, ShareId, Time,
    VALUE_BYTES_MAX,
};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use crate::pauses::{Calls, Rounds};

mod pauses;

const LONG_BYTES: usize = 500 << 20;
/// The number of bytes that the server appends at a time.
const PIECE_BYTES: usize = 16 << 10;

/// Another thread makes the memory resident, as in the server.
fn populate_elsewhere(cache: &mut Cache) {
    let (sender, begun) = mpsc::channel();
    thread::spawn(move || begun.into_iter().for_each(Populate::run));
    cache.populate_by(move |populate| drop(sender.send(populate)));
}

/// Measures calls that only read memory, to show the effect of the machine.
fn on_nothing(rounds: &mut Rounds, calls_count: u64, bytes: usize) {
    const READS: usize = 8;
    let memory: Vec<usize> = (0..bytes / size_of::<usize>()).collect();
    let mut rng = SmallRng::seed_from_u64(1);
    let mut calls = rounds.begin("nothing: 8 reads at random places of 1 GiB");
    for _ in 0..calls_count {
        calls.time(|| {
            let mut at = rng.random_range(0..memory.len());
            for _ in 0..READS {
                at = rng.random_range(0..memory.len()) ^ (memory[at] & 1);
            }
            black_box(memory[at])
        });
    }
    rounds.end(calls);
}

/// Sets new keys, from the number `first` on.
fn set_new(
    calls: &mut Calls,
    cache: &mut Cache,
    first: u64,
    count: u64,
    value: &[u8],
    expiry: Expiry,
) {
    for number in first..first + count {
        let bytes = key_bytes(number);
        let key = key_of(&bytes);
        calls
            .time(|| cache.set(&key, value, expiry, Time(0)))
            .expect("fits");
    }
}

fn on_items(rounds: &mut Rounds, items: u64) {
    // The cache is full when all items are in it, so further ones evict others.
    let bytes = usize::try_from(items).expect("64 bits") * 72;
    let mut cache = empty(bytes.max(16 << 20));
    populate_elsewhere(&mut cache);
    let mut rng = SmallRng::seed_from_u64(1);
    let (large, mut next) = (vec![7; 1_000], items);

    let mut calls = rounds.begin("set, new, while the index grows");
    set_new(&mut calls, &mut cache, 0, items, &VALUE, Expiry::Never);
    rounds.end(calls);

    let mut calls = rounds.begin("get");
    for _ in 0..items / 10 {
        let number = rng.random_range(0..items);
        calls.time(|| with_key(number, |key| cache.get(key, Time(0)).is_some()));
    }
    rounds.end(calls);

    let mut calls = rounds.begin("set, new, at the limit");
    set_new(
        &mut calls,
        &mut cache,
        next,
        items / 2,
        &VALUE,
        Expiry::Never,
    );
    next += items / 2;
    rounds.end(calls);

    for (name, value) in [
        ("set, 1,000 B where 32 B were", &large[..]),
        ("set, 32 B where 1,000 B were", &VALUE),
        ("set, 8 B where 32 B were", &VALUE[..8]),
        ("set, 1,000 B where 8 B were", &large),
    ] {
        let count = (bytes / (value.len() + 100)) as u64;
        let mut calls = rounds.begin(name);
        set_new(&mut calls, &mut cache, next, count, value, Expiry::Never);
        next += count;
        rounds.end(calls);
    }

    let mut calls = rounds.begin("set_reserved_bytes, 1 MiB more");
    for mib in 1..=bytes >> 22 {
        calls.time(|| cache.set_reserved_bytes(mib << 20));
    }
    rounds.end(calls);
    cache.set_reserved_bytes(0);

    let mut calls = rounds.begin("set with a deadline");
    let expiry = Expiry::At(Time(1_000));
    set_new(&mut calls, &mut cache, next, items, &VALUE, expiry);
    rounds.end(calls);

    let mut calls = rounds.begin("advance, 128 items");
    while calls.time(|| cache.advance(Time(1_100), 128)) {}
    rounds.end(calls);

    let mut calls = rounds.begin("delete");
    for number in next - items / 20..next {
        calls.time(|| with_key(number, |key| cache.delete(key, Time(0))));
    }
    rounds.end(calls);
}

/// A key for a cache of one range.
fn with_long_key<R>(number: u64, call: impl FnOnce(&Key<'_>) -> R) -> R {
    let bytes = key_bytes(number);
    call(&Key::new(&bytes, 0, HASHER.hash(&bytes)))
}

fn on_long_values(rounds: &mut Rounds, long_bytes: usize) {
    let mut config = Config::new(3 * long_bytes, HASHER);
    config.value_bytes_max = VALUE_BYTES_MAX;
    let mut cache = Cache::new(config).expect("address space");
    populate_elsewhere(&mut cache);
    let piece = vec![7; PIECE_BYTES];
    let mut push = rounds.begin("chain_push, 16 KiB");
    let mut commit = rounds.begin("set_chain over a 500 MiB value");
    for round in 0..6 {
        let mut chain = cache.chain_begin(ShareId::DEFAULT, 0);
        for _ in 0..long_bytes / PIECE_BYTES {
            push.time(|| cache.chain_push(&mut chain, &piece))
                .expect("fits");
        }
        with_long_key(round % 2, |key| {
            commit.time(|| cache.set_chain(key, chain, Expiry::Never, Time(0)))
        })
        .expect("fits");
    }
    rounds.end(push);
    rounds.end(commit);
    let mut rng = SmallRng::seed_from_u64(1);
    let (mut edit, mut append) = (
        rounds.begin("set_range, 100 B in 500 MiB"),
        rounds.begin("append, 100 B to 500 MiB"),
    );
    for round in 0..200 {
        let offset = rng.random_range(0..long_bytes - 100);
        with_long_key(round % 2, |key| {
            edit.time(|| cache.set_range(key, offset, &piece[..100], Time(0)))
                .expect("fits");
            append
                .time(|| cache.append(key, &piece[..100], Time(0)))
                .expect("fits");
        });
    }
    rounds.end(edit);
    rounds.end(append);
    let mut calls = rounds.begin("append, 100 B to what was appended");
    for _ in 0..long_bytes / 5_000 {
        with_long_key(2, |key| {
            calls.time(|| cache.append(key, &piece[..100], Time(0)))
        })
        .expect("fits");
    }
    rounds.end(calls);
    let mut calls = rounds.begin("delete of a 500 MiB value");
    for number in 0..2 {
        calls.time(|| with_long_key(number, |key| cache.delete(key, Time(0))));
    }
    rounds.end(calls);
}

/// Gives the first key a collection with `count` elements.
fn fill_collection(calls: &mut Calls, cache: &mut Cache, kind: CollectionType, count: u64) {
    for number in 0..count {
        let (name, score) = (key_bytes(number), (number * 7_919 % count) as f64);
        let add = |key: &Key<'_>| {
            cache.edit_collection(key, kind, Time(0), |editor| match kind {
                CollectionType::List => editor.insert(editor.view().len(), &name),
                _ => editor.put(&name, &score.to_le_bytes()).map(drop),
            })
        };
        calls
            .time(|| with_long_key(0, add))
            .expect("opens")
            .expect("fits");
    }
}

fn read_collection(calls: &mut Calls, cache: &mut Cache, count: u64) {
    const ELEMENTS_PER_STEP: usize = 4_096;
    with_long_key(0, |key| {
        let ranks = 0..usize::try_from(count).expect("64 bits");
        let snapshot = cache.long_read_begin(key, (ranks, Direction::Forward), Time(0));
        let mut visited = 0;
        let mut visit = |_: fulmar_engine::Element<'_>| {
            visited += 1;
            visited % ELEMENTS_PER_STEP != 0
        };
        while calls.time(|| cache.long_read_step((key, snapshot), Time(0), &mut visit))
            == Progress::More
        {}
    });
}

/// One collection of each kind fills most of a cache, and goes in another way.
fn on_collections(rounds: &mut Rounds, count: u64) {
    let mut add = rounds.begin("collections: add an element");
    let mut read = rounds.begin("collections: read 4,096 elements of a snapshot");
    let mut gone = rounds.begin("collections: rename, delete, expire, free in steps");
    let mut evict = rounds.begin("collections: set, which evicts one");
    let bytes = (usize::try_from(count).expect("64 bits") * 64).max(16 << 20);
    for kind in [
        CollectionType::Hash,
        CollectionType::SortedSet,
        CollectionType::List,
    ] {
        let mut cache = Cache::new(Config::new(bytes, HASHER)).expect("address space");
        populate_elsewhere(&mut cache);
        fill_collection(&mut add, &mut cache, kind, count);
        read_collection(&mut read, &mut cache, count);
        with_long_key(1, |to| {
            with_long_key(0, |from| gone.time(|| cache.rename_tree(from, to, Time(0))))
                .expect("fits");
            gone.time(|| cache.delete(to, Time(0)));
        });
        while gone.time(|| cache.advance(Time(0), 128)) {}
        fill_collection(&mut add, &mut cache, kind, count);
        for number in 1..bytes as u64 / 1_000 {
            with_long_key(number, |key| {
                evict.time(|| cache.set(key, &[7; 1_000], Expiry::Never, Time(0)))
            })
            .expect("fits");
        }
        fill_collection(&mut add, &mut cache, kind, count);
        with_long_key(0, |key| cache.set_expiry(key, Expiry::At(Time(1)), Time(0))).expect("fits");
        while gone.time(|| cache.advance(Time(1_000), 128)) {}
    }
    for calls in [add, read, gone, evict] {
        rounds.end(calls);
    }
}

fn on_flush(rounds: &mut Rounds, items: u64) {
    let mut cache = empty(usize::try_from(items).expect("64 bits") * 80);
    let (mut calls, mut after) = (rounds.begin("flush"), rounds.begin("advance after it"));
    for _ in 0..3 {
        for number in 0..items {
            with_key(number, |key| cache.set(key, &VALUE, Expiry::Never, Time(0))).expect("fits");
        }
        calls.time(|| cache.flush());
        while after.time(|| cache.advance(Time(0), 128)) {}
    }
    rounds.end(calls);
    rounds.end(after);
}

fn main() {
    let items = items_count(10_000_000);
    println!("{items} items of 16 B keys; times in us");
    Rounds::run(|rounds| {
        on_nothing(
            rounds,
            items,
            if items < 10_000 { 1 << 20 } else { 1 << 30 },
        );
        on_items(rounds, items);
        on_collections(rounds, items);
        on_flush(rounds, items.max(10_000));
        on_long_values(rounds, if items < 10_000 { 1 << 20 } else { LONG_BYTES });
    });
}
