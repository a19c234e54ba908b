//! Long values: a write costs what it changed, a value that changes on its way arrives, and no key holds up another.

use fulmar_cluster::replication::{Control, ControlEncoder, ControlSink};
use fulmar_cluster::replication::{Limits, Unsaved};
use fulmar_cluster::{FormatLevel, NodeId};
use fulmar_engine::Eviction;

use super::cases::{core, last_write, pair, pass_one, range_a};
use super::transactions::is_read;
use super::world::{ROOMY, Sizes, World};

const LONG: &[u8] = b"{a}long";

fn at_level(format_level: FormatLevel) -> Sizes {
    Sizes {
        format_level,
        ..ROOMY
    }
}

fn with_long_value(sizes: Sizes) -> World {
    let mut world = pair(sizes);
    world.run(0, &[b"SET", LONG, &vec![0; 3 << 20]]);
    world
}

fn set_bit(world: &mut World, number: usize) {
    let bit = (number * 7_919_000 % (3 << 23)).to_string();
    assert_eq!(
        world.run(0, &[b"SETBIT", LONG, bit.as_bytes(), b"1"]),
        b":0\r\n"
    );
}

fn is_acknowledged(world: &World) -> bool {
    let write = last_write(world, 0).expect("it is the primary");
    world.nodes[0].replication(range_a()).acknowledged_by(write) == 1
}

#[test]
fn a_write_costs_what_it_changed() {
    let mut world = with_long_value(ROOMY);
    world.settle();
    let part = vec![b'p'; 300_000];
    let writes: [(&[&[u8]], usize); 8] = [
        (&[b"SETBIT", LONG, b"7000000", b"1"], 1),
        (&[b"APPEND", LONG, b"a line"], 6),
        (&[b"SETRANGE", LONG, b"3200000", b"behind a gap"], 12),
        (
            &[
                b"BITFIELD",
                LONG,
                b"SET",
                b"u8",
                b"#5",
                b"1",
                b"INCRBY",
                b"u8",
                b"#2000000",
                b"1",
            ],
            11,
        ),
        (&[b"PEXPIRE", LONG, b"600000"], 0),
        (&[b"GETEX", LONG, b"PX", b"900000"], 0),
        (&[b"PERSIST", LONG], 0),
        (&[b"APPEND", LONG, &part], part.len() + 200),
    ];
    for (args, changed_bytes) in writes {
        let before = world.wire_bytes;
        world.run(0, args);
        world.settle();
        let cost = world.wire_bytes - before;
        assert!(cost < changed_bytes + 80, "{cost}");
        world.assert_copies_equal(0);
    }
}

#[test]
fn a_value_that_is_written_before_each_batch_arrives_and_holds_up_nothing() {
    let replace: fn(&mut World, usize) = |world, number| {
        let byte = u8::try_from(number).expect("few");
        world.run(0, &[b"SET", LONG, &vec![byte; 3 << 20]]);
    };
    for level in [FormatLevel::FIRST, FormatLevel::NEWEST] {
        for write in [set_bit, replace] {
            let mut world = with_long_value(at_level(level));
            let first = last_write(&world, 0).expect("it is the primary");
            world.run(0, &[b"SET", b"{b}page", &vec![b'p'; 100_000]]);
            for number in 0..16 {
                write(&mut world, number);
                let small = number.to_string().into_bytes();
                world.run(0, &[b"SET", b"{b}small", &small]);
                assert!(pass_one(&mut world));
                assert_eq!(world.value(1, b"{b}small"), Some(small));
                let has_page = world.value(1, b"{b}page").is_some();
                assert!(has_page || number == 0 || level == FormatLevel::FIRST);
            }
            assert!(world.value(1, LONG).is_some() && world.value(1, b"{b}page").is_some());
            assert_eq!(
                world.nodes[0].replication(range_a()).acknowledged_by(first),
                1
            );
            world.settle();
            world.assert_copies_equal(0);
            world.assert_nothing_is_pinned();
        }
    }
}

#[test]
fn a_full_sync_of_a_busy_value_ends_and_keeps_its_pace() {
    let limits = Limits {
        sync_bytes_per_second: 10 << 20,
        ..ROOMY.limits
    };
    let mut world = World::new(&[1, 1], Sizes { limits, ..ROOMY });
    world.run(0, &[b"SET", LONG, &vec![0; 3 << 20]]);
    world.decide_copies(&[1, 2]);
    world.learn_all();
    let is_complete = |world: &World| {
        world.nodes[1]
            .position(range_a())
            .is_some_and(|one| one.is_complete)
    };
    let ms = (0..1_000).find(|&ms| {
        world.advance_ms(1);
        set_bit(&mut world, ms);
        world.advance();
        while pass_one(&mut world) {}
        is_complete(&world)
    });
    assert!(ms.is_some_and(|ms| (270..330).contains(&ms)), "{ms:?}");
    assert!(world.wire_bytes < (3 << 20) + 100_000);
    assert_eq!(world.value(1, LONG), world.value(0, LONG));
}

#[test]
fn a_write_to_a_value_that_the_follower_evicted_is_acknowledged_only_with_the_value() {
    for breaks_session in [false, true] {
        let mut world = with_long_value(ROOMY);
        world.settle();
        world.evict(1, LONG);
        set_bit(&mut world, 1);
        assert!(pass_one(&mut world));
        if breaks_session {
            world.cut(core(1), core(2), 0);
        }
        while world.value(1, LONG).is_none() {
            assert!(!is_acknowledged(&world));
            assert!(pass_one(&mut world));
        }
        world.settle();
        assert!(is_acknowledged(&world));
        world.assert_copies_equal(0);
    }
}

#[test]
fn a_follower_that_keeps_evicting_a_value_asks_less_and_less_often() {
    let mut world = with_long_value(ROOMY);
    world.settle();
    for number in 0..200 {
        world.evict(1, LONG);
        world.advance_ms(100);
        set_bit(&mut world, number);
        world.settle();
        assert!(is_acknowledged(&world));
    }
    // At once, then after 1, 2, 4 and 8 s.
    assert_eq!(world.misses, 5);
    world.advance_ms(16_000);
    world.settle();
    world.assert_copies_equal(0);
}

#[test]
fn a_follower_that_may_not_evict_acknowledges_nothing_without_the_value() {
    let mut world = with_long_value(ROOMY);
    world.nodes[1]
        .shard_mut(range_a())
        .set_eviction(Eviction::Never);
    world.settle();
    for number in 0..3 {
        world.evict(1, LONG);
        set_bit(&mut world, number);
        world.settle();
        assert!(is_acknowledged(&world));
        world.assert_copies_equal(0);
    }
}

#[test]
fn both_sides_know_what_a_failover_loses() {
    let mut world = pair(ROOMY);
    world.run(0, &[b"SET", b"{a}kept", b"1"]);
    world.settle();
    world.run(0, &[b"SET", LONG, &vec![0; 3 << 20]]);
    (1..10).for_each(|number| set_bit(&mut world, number));
    assert!(pass_one(&mut world));
    let mut unsaved = Unsaved::default();
    world.nodes[0]
        .replication(range_a())
        .count_unsaved(None, &mut unsaved);
    assert_eq!(
        unsaved,
        Unsaved {
            ranges: 0,
            writes: 10
        }
    );
    world.kill(0);
    world.decide(|_, _, copies| {
        copies.primary = NodeId(2);
        copies.replicas.clear();
    });
    world.learn_all();
    let promoted = world.nodes[1].replication(range_a());
    assert_eq!(promoted.counts().writes_behind, 10);
    promoted.count_unsaved(None, &mut unsaved);
    assert_eq!(
        unsaved,
        Unsaved {
            ranges: 1,
            writes: 10
        }
    );
    world.assert_nothing_is_pinned();
}

#[test]
fn a_write_that_a_rewind_has_undone_is_not_sent_after_a_promotion() {
    let lost: [&[&[u8]]; 3] = [
        &[b"SETBIT", LONG, b"9", b"1"],
        &[b"PEXPIRE", LONG, b"5000"],
        &[b"DEL", LONG],
    ];
    for write in lost {
        let mut world = with_long_value(ROOMY);
        world.settle();
        world.decide_copies(&[2, 1]);
        world.learn(1);
        world.run(0, write);
        world.learn(0);
        world.settle();
        world.decide_copies(&[1, 2]);
        world.learn_all();
        world.settle();
        world.assert_copies_equal(0);
    }
}

fn raise_format_level(world: &mut World) {
    world.sizes.format_level = FormatLevel::NEWEST;
    world.decide(|_, _, _| {});
    world.learn_all();
}

#[test]
fn a_busy_value_that_is_under_way_when_the_format_level_rises_arrives() {
    let mut world = with_long_value(at_level(FormatLevel::FIRST));
    assert!(pass_one(&mut world));
    raise_format_level(&mut world);
    for number in 0..40 {
        set_bit(&mut world, number);
        assert!(pass_one(&mut world));
    }
    assert_eq!(world.value(1, LONG), world.value(0, LONG));
}

/// Writes more long values than a follower can wait for, and returns their keys.
fn set_many(world: &mut World, key_bytes: usize) -> Vec<Vec<u8>> {
    let key = |number| format!("{{a}}{number:key_bytes$}").into_bytes();
    let keys: Vec<_> = (0..1_100).map(key).collect();
    for key in &keys {
        world.run(0, &[b"SET", key, &[b'v'; 5_000]]);
    }
    world.settle();
    keys
}

#[test]
fn the_first_changes_after_the_format_level_rises_lose_no_value() {
    let mut world = pair(at_level(FormatLevel::FIRST));
    let keys = set_many(&mut world, 4);
    raise_format_level(&mut world);
    for key in &keys {
        world.run(0, &[b"APPEND", key, b"more"]);
    }
    world.settle();
    assert_eq!(world.misses, 0);
    world.assert_copies_equal(0);
}

#[test]
fn requests_for_many_missing_values_with_long_keys_fit_into_frames() {
    let limits = Limits {
        window_bytes_max: 4 << 20,
        ..ROOMY.limits
    };
    let mut world = pair(Sizes { limits, ..ROOMY });
    let keys = set_many(&mut world, 2_000);
    for key in &keys[..1_000] {
        world.evict(1, key);
        world.run(0, &[b"APPEND", key, b"more"]);
    }
    // The follower gets all effects before it answers.
    while world.send_batch(core(1), core(2)) {}
    let pipe = world
        .pipes
        .get_mut(&(core(1), core(2)))
        .expect("they are connected");
    for batch in std::mem::take(&mut pipe.batches) {
        world.deliver_batch(&batch);
    }
    world.settle();
    assert_eq!(world.misses, 1_000);
    world.assert_copies_equal(0);
}

#[test]
fn a_short_value_that_is_kept_in_parts_is_sent_whole() {
    let mut world = pair(ROOMY);
    let key = [b"{a}".as_slice(), &[b'k'; 3_000]].concat();
    for _ in 0..60 {
        world.run(0, &[b"APPEND", &key, &[b'v'; 100]]);
        world.settle();
        world.assert_copies_equal(0);
    }
    // A deadline makes the primary keep these in parts. The follower never sees it.
    for value_bytes in 4_040..4_096 {
        world.run(0, &[b"SET", LONG, &vec![0; value_bytes], b"PX", b"9000"]);
        world.run(0, &[b"PERSIST", LONG]);
        world.settle();
        world.run(0, &[b"SETBIT", LONG, b"1", b"1"]);
        world.settle();
        world.assert_copies_equal(0);
    }
    assert_eq!(world.misses, 0);
}

#[test]
fn an_effect_has_the_deadline_of_its_own_time() {
    let mut world = with_long_value(ROOMY);
    world.settle();
    world.run(0, &[b"PEXPIRE", LONG, b"5000"]);
    world.run(0, &[b"SET", LONG, &vec![1; 3 << 20]]);
    assert!(pass_one(&mut world));
    assert_eq!(world.run(1, &[b"PTTL", LONG]), b":5000\r\n");
}

/// Fills the follower with keys of its own that it may not evict, and returns them.
fn fill_follower(world: &mut World) -> Vec<Vec<u8>> {
    let shard = world.nodes[1].shard_mut(range_a());
    shard.set_eviction(Eviction::Never);
    let mut keys = Vec::new();
    for value_bytes in [1 << 20, 30_000, 3_000] {
        loop {
            let key = format!("{{own}}{}", keys.len()).into_bytes();
            if world.run(1, &[b"SET", &key, &vec![b'f'; value_bytes]]) != b"+OK\r\n" {
                break;
            }
            keys.push(key);
        }
    }
    keys
}

#[test]
fn a_write_that_a_full_follower_may_not_evict_is_acknowledged_only_when_it_is_stored() {
    for (count, value_bytes) in [(1, 3 << 20), (1, 3_000), (1_500, 3_000)] {
        let mut world = pair(ROOMY);
        let own = fill_follower(&mut world);
        for number in 0..count {
            let key = format!("{{a}}{number}").into_bytes();
            world.run(0, &[b"SET", &key, &vec![b'v'; value_bytes]]);
        }
        for _ in 0..3 {
            world.settle();
            assert!(!is_acknowledged(&world) && !is_read(&world));
            world.advance_ms(2_000);
        }
        for key in &own {
            world.run(1, &[b"DEL", key]);
        }
        for _ in 0..10 {
            world.advance_ms(1_000);
            world.settle();
        }
        assert!(
            is_acknowledged(&world) && is_read(&world),
            "{count} of {value_bytes} B"
        );
        world.assert_copies_equal(0);
    }
}

#[test]
fn a_new_session_repeats_a_write_that_had_no_room_and_was_never_asked_for() {
    let (mut world, from, to) = (pair(ROOMY), core(1), core(2));
    let own = fill_follower(&mut world);
    world.run(0, &[b"SET", b"{a}first", &[b'v'; 3_000]]);
    assert!(world.send_batch(from, to));
    let batch = world.pipe(from, to).batches.pop_front().unwrap();
    world.deliver_batch(&batch);
    assert!(world.send_reply(from, to));
    let (mut reply, mut kept) = (
        world.pipe(from, to).replies.pop_front().unwrap(),
        Vec::new(),
    );
    reply.for_each(|control| {
        if !matches!(control, Control::Missing { .. }) {
            ControlEncoder(&mut kept).control(control);
        }
    });
    reply.bytes = kept;
    world.deliver_reply(&reply);
    world.cut(from, to, 0);
    for key in &own {
        world.run(1, &[b"DEL", key]);
    }
    world.run(0, &[b"SET", b"{a}second", b"v"]);
    world.settle();
    assert!(world.value(1, b"{a}first").is_some());
}

#[test]
fn a_new_copy_is_complete_only_when_all_items_had_room() {
    for (count, is_cut) in [(1, false), (1, true), (1_500, false), (1_500, true)] {
        let mut world = pair(ROOMY);
        for number in 0..count {
            let key = format!("{{a}}{number}").into_bytes();
            world.run(0, &[b"SET", &key, &vec![b'v'; 3_000]]);
        }
        world.restart(1);
        let own = fill_follower(&mut world);
        world.decide_copies(&[1, 2]);
        world.learn_all();
        let is_complete = |world: &World| {
            let position = world.nodes[1].position(range_a());
            position.is_some_and(|position| position.is_complete)
        };
        for _ in 0..3 {
            world.settle();
            assert!(!is_complete(&world), "{count} items");
            if is_cut {
                world.cut(core(1), core(2), 0);
            }
            world.advance_ms(2_000);
        }
        for key in &own {
            world.run(1, &[b"DEL", key]);
        }
        for _ in 0..10 {
            world.advance_ms(1_000);
            world.settle();
        }
        assert!(is_complete(&world), "{count} items");
        world.assert_copies_equal(0);
    }
}
