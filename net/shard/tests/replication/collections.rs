//! Hashes, sets, sorted sets and lists: a write costs what it changed, and an element that moves is always in one place.

use fulmar_cluster::{FormatLevel, Time};

use super::cases::{pair, pass_one, range_a};
use super::random::Random;
use super::world::{ROOMY, Sizes, World};

/// A key, and the place of its type among hash, set, sorted set and list.
type Typed<'a> = (&'a [u8], usize);

/// Adds elements with these names.
pub(crate) fn add(world: &mut World, index: usize, (key, kind): Typed<'_>, names: &[Vec<u8>]) {
    let mut args: Vec<&[u8]> = vec![[&b"HSET"[..], b"SADD", b"ZADD", b"RPUSH"][kind], key];
    let score = names.len().to_string();
    for name in names {
        args.extend((kind == 2).then_some(score.as_bytes()));
        args.push(name);
        args.extend((kind == 0).then_some(score.as_bytes()));
    }
    world.run(index, &args);
}

fn numbered(count: usize) -> Vec<Vec<u8>> {
    (0..count)
        .map(|number| format!("{number:020}").into_bytes())
        .collect()
}

/// Runs a random command on a key.
pub(crate) fn change(world: &mut World, random: &mut Random, index: usize, (key, kind): Typed<'_>) {
    let name = |random: &mut Random| {
        let number = random.below(4_000);
        // The longest ones take several parts of a transfer.
        let padding = if number % 1_000 == 7 {
            150_000
        } else {
            number % 5 * 20
        };
        format!("{number}{}", ".".repeat(padding)).into_bytes()
    };
    let one = &name(random);
    let rank = &random.below(1_500).to_string().into_bytes();
    let args: &[&[u8]] = match (kind, random.below(40)) {
        (_, roll @ 0..12) => {
            let names: Vec<_> = (0..if roll == 0 { 2_000 } else { roll })
                .map(|_| name(random))
                .collect();
            return add(world, index, (key, kind), &names);
        }
        (_, 12) if random.one_in(3) => &[b"DEL", key],
        (_, 13) if random.one_in(3) => &[b"PEXPIRE", key, b"60"],
        (_, 14) => &[b"PEXPIRE", key, b"3600000"],
        (_, 15) => &[b"PERSIST", key],
        (1, 16) => &[b"SUNIONSTORE", key, key],
        (2, 16) => &[b"ZRANGESTORE", key, key, b"0", rank],
        (0, ..28) => &[b"HDEL", key, one],
        (0, _) => &[b"HINCRBY", key, one, rank],
        (1, ..28) => &[b"SREM", key, one],
        (1, _) => &[b"SPOP", key, b"3"],
        (2, ..24) => &[b"ZPOPMIN", key, b"3"],
        (2, _) => &[b"ZINCRBY", key, rank, one],
        (_, 16) => &[b"LTRIM", key, b"20", rank],
        (_, ..22) => &[b"LPUSH", key, one],
        (_, ..26) => &[b"LSET", key, rank, one],
        (_, ..30) => &[b"LREM", key, b"0", one],
        (_, ..34) => &[b"LMOVE", key, key, b"LEFT", b"RIGHT"],
        (_, ..37) => &[b"LPOP", key, b"2"],
        _ => &[b"RPOP", key],
    };
    world.run(index, args);
}

#[test]
fn a_write_to_a_large_collection_costs_what_it_changed() {
    let mut world = pair(ROOMY);
    for (kind, key) in [b"{a}h", b"{a}s", b"{a}z", b"{a}l"].into_iter().enumerate() {
        add(&mut world, 0, (key, kind), &numbered(30_000));
    }
    world.settle();
    let writes: [&[&[u8]]; 6] = [
        &[b"HSET", b"{a}h", b"field", b"value"],
        &[b"SPOP", b"{a}s"],
        &[b"ZINCRBY", b"{a}z", b"1", b"member"],
        &[b"LTRIM", b"{a}l", b"5000", b"-5000"],
        &[b"LPUSH", b"{a}l", b"element"],
        &[b"PEXPIRE", b"{a}z", b"600000"],
    ];
    for args in writes {
        let before = world.wire_bytes;
        world.run(0, args);
        world.settle();
        assert!(
            world.wire_bytes - before < 120,
            "{}",
            world.wire_bytes - before
        );
        world.assert_copies_equal(0);
    }
}

#[test]
fn a_large_collection_arrives_although_it_is_written_before_each_batch() {
    for kind in 0..4 {
        let (mut world, mut random, key) = (pair(ROOMY), Random(7), &b"{a}large"[..]);
        add(&mut world, 0, (key, kind), &numbered(30_000));
        let mut batches_count = 0;
        while world.value(1, key).is_none() {
            add(
                &mut world,
                0,
                (key, kind),
                &[random.next().to_le_bytes().to_vec()],
            );
            let removal = [&b"HDEL"[..], b"SREM", b"ZREM", b"LPOP"][kind];
            let name = format!("{:020}", random.below(30_000));
            world.run(
                0,
                &[removal, key, if kind == 3 { b"3" } else { name.as_bytes() }],
            );
            pass_one(&mut world);
            batches_count += 1;
            assert!(batches_count < 40, "it starts over");
        }
        assert!(batches_count > 5 && world.edits_under_way > 0);
        assert!(world.value(1, key) == world.value(0, key));
    }
}

/// The follower is many batches behind, and both lists are emptied and created again and again.
#[test]
fn an_element_that_moves_is_in_exactly_one_list_after_each_batch() {
    let (mut world, mut random) = (pair(ROOMY), Random(3));
    let lists = [&b"{a}waiting"[..], b"{a}active"];
    add(&mut world, 0, (lists[0], 3), &numbered(3));
    world.settle();
    for _ in 0..10_000 {
        let from = random.below(2);
        world.run(
            0,
            &[b"LMOVE", lists[from], lists[1 - from], b"LEFT", b"RIGHT"],
        );
        // So that commands don't end where batches do.
        if random.one_in(9) {
            world.run(0, &[b"HINCRBY", b"{a}counts", b"moves", b"1"]);
        }
    }
    let mut batches_count = 0;
    while pass_one(&mut world) {
        let both: Vec<_> = lists
            .iter()
            .filter_map(|list| world.value(1, list))
            .collect();
        let mut elements: Vec<_> = both
            .iter()
            .flat_map(|list| list.split(|&byte| byte == b','))
            .collect();
        elements.sort_unstable();
        assert!(
            elements.iter().map(|one| &one[..20]).eq(&numbered(3)),
            "{elements:?}"
        );
        batches_count += 1;
    }
    assert!(batches_count > 10);
}

#[test]
fn collections_wait_for_the_format_level() {
    let format_level = FormatLevel::FIRST;
    let mut world = pair(Sizes {
        format_level,
        ..ROOMY
    });
    for args in [
        &[&b"SADD"[..], b"{a}s", b"x"],
        &[b"SUNIONSTORE", b"{a}s", b"{a}t"],
    ] {
        assert!(
            world
                .run(0, args)
                .starts_with(b"-ERR hashes, sets, sorted sets and lists need format level 2")
        );
    }
    assert_eq!(world.run(0, &[b"SCARD", b"{a}s"]), b":0\r\n");
}

#[test]
fn a_full_sync_ends_although_writers_outrun_it() {
    let element = &[b'e'; 50_000][..];
    let push = [&[&b"RPUSH"[..], b"{a}live"][..], &[element; 8]].concat();
    let loads: [&[&[&[u8]]]; 2] = [
        &[&[
            b"SORT",
            b"{a}source",
            b"BY",
            b"nosort",
            b"STORE",
            b"{a}live",
        ]],
        &[&push, &[b"LTRIM", b"{a}live", b"-80", b"-1"]],
    ];
    for (number, load) in loads.into_iter().enumerate() {
        let mut sizes = ROOMY;
        sizes.limits.sync_bytes_per_second = 10 << 20;
        let mut world = World::new(&[1, 1], sizes);
        (0..10).for_each(|_| _ = world.run(0, &push));
        world.run(
            0,
            &[
                b"SORT",
                b"{a}live",
                b"BY",
                b"nosort",
                b"STORE",
                b"{a}source",
            ],
        );
        world.decide_copies(&[1, 2]);
        world.learn_all();
        let has_arrived = (0..400).any(|_| {
            let now = Time(world.now.time.0);
            let backlog =
                (world.nodes[0].replication(range_a())).backlog(Time(0), now, |_, _| true);
            if backlog.lagging.is_none() {
                load.iter().for_each(|args| _ = world.run(0, args));
            }
            world.advance();
            (0..4).for_each(|_| _ = pass_one(&mut world));
            world.advance_ms(10);
            let cache = world.nodes[1].shard(range_a()).cache();
            cache.peek(&cache.key(b"{a}live"), world.now.time).is_some()
        });
        assert!(has_arrived, "load {number}");
    }
}
