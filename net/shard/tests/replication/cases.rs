//! Targeted cases: log contents, long values, flushes and deletes during a sync, seals, stale primaries, rewinds and
//! lag.

use fulmar_cluster::replication::{CopyPosition, Limits, RemoteCore, Role, Verdict, Write};
use fulmar_cluster::{Epoch, FormatLevel, NodeId, Range, Seq, ShardIndex};
use fulmar_shard::{Access, Shard};

use super::check::items;
use super::world::{ROOMY, Sizes, World};

pub(crate) fn core(id: u64) -> RemoteCore {
    RemoteCore {
        node: NodeId(id),
        core: ShardIndex(0),
    }
}

/// Two single-core nodes; the second follows the first.
pub(crate) fn pair(sizes: Sizes) -> World {
    let mut world = World::new(&[1, 1], sizes);
    world.decide_copies(&[1, 2]);
    world.settle();
    world
}

pub(crate) fn range_a() -> Range {
    Range::of(b"a")
}

pub(crate) fn last_write(world: &World, index: usize) -> Option<Write> {
    let replication = world.nodes[index].replication(range_a());
    replication.last_write(range_a())
}

/// The number of writes that a node has in the ranges of its first core.
fn writes_count(world: &World, index: usize) -> u64 {
    let replication = world.nodes[index].replication(range_a());
    let positions = Range::all().filter_map(|range| replication.position(range));
    positions.map(|position| position.seq.0).sum()
}

pub(crate) fn position_of(world: &World, index: usize) -> CopyPosition {
    let position = world.nodes[index].position(range_a());
    position.expect("it has a copy")
}

/// Delivers one batch from node 1 to node 2, and its reply.
pub(crate) fn pass_one(world: &mut World) -> bool {
    let (from, to) = (core(1), core(2));
    world.connect(from, to);
    if !world.send_batch(from, to) {
        return false;
    }
    let pipe = world.pipes.get_mut(&(from, to)).expect("it is open");
    let batch = pipe.batches.pop_front().expect("it was sent");
    world.deliver_batch(&batch);
    if world.send_reply(from, to) {
        let pipe = world.pipes.get_mut(&(from, to)).expect("it is open");
        let reply = pipe.replies.pop_front().expect("it was sent");
        world.deliver_reply(&reply);
    }
    true
}

#[test]
fn every_command_that_changes_a_key_is_logged() {
    let mut world = pair(ROOMY);
    let cases: &[(&[&str], u64)] = &[
        (&["SET", "{a}k", "1"], 1),
        (&["GET", "{a}k"], 0),
        (&["SET", "{a}k", "1", "NX"], 0),
        (&["SETNX", "{a}other", "1"], 1),
        (&["GETSET", "{a}k", "2"], 1),
        (&["INCR", "{a}k"], 1),
        (&["DECRBY", "{a}k", "5"], 1),
        (&["INCRBYFLOAT", "{a}k", "0.5"], 1),
        (&["APPEND", "{a}k", "9"], 1),
        (&["SETRANGE", "{a}k", "0", "1"], 1),
        (&["SETRANGE", "{a}k", "0", ""], 0),
        (&["STRLEN", "{a}k"], 0),
        (&["EXPIRE", "{a}k", "100"], 1),
        (&["PEXPIRE", "{a}k", "5", "GT"], 0),
        (&["EXPIREAT", "{a}k", "1"], 1),
        // A follower may still have the key.
        (&["EXPIRE", "{a}k", "100"], 1),
        (&["SET", "{a}k", "1", "EX", "10"], 1),
        (&["PERSIST", "{a}k"], 1),
        (&["PERSIST", "{a}k"], 0),
        (&["GETEX", "{a}k"], 0),
        (&["GETEX", "{a}k", "EX", "10"], 1),
        (&["GETEX", "{a}k", "PERSIST"], 1),
        (&["SETEX", "{a}k", "10", "1"], 1),
        (&["MSET", "{a}k", "1", "{a}l", "2", "{b}m", "3"], 3),
        (&["MSETNX", "{a}k", "1", "{a}new", "2"], 0),
        (&["TOUCH", "{a}k"], 0),
        (&["TTL", "{a}k"], 0),
        (&["GETDEL", "{a}k"], 1),
        // Deleting a missing key is logged too, since a follower may still have it.
        (&["DEL", "{a}k", "{a}l", "{b}missing"], 3),
        (&["UNLINK", "{a}new"], 1),
        (&["INCR", "{a}text"], 1),
        (&["SET", "{a}text", "text"], 1),
        (&["INCR", "{a}text"], 0),
    ];
    for (args, expected) in cases {
        let before = writes_count(&world, 0);
        let args: Vec<&[u8]> = args.iter().map(|arg| arg.as_bytes()).collect();
        world.run(0, &args);
        let count = writes_count(&world, 0) - before;
        assert_eq!(count, *expected, "{}", args[0].escape_ascii());
    }
    world.settle();
    world.assert_copies_equal(0);
}

#[test]
fn writes_of_a_follower_are_not_logged() {
    let mut world = pair(ROOMY);
    world.run(1, &[b"SET", b"{a}k", b"1"]);
    assert_eq!(writes_count(&world, 1), 0);
    assert_eq!(last_write(&world, 1), None);
}

#[test]
fn acknowledgements_count_for_their_term_alone() {
    let mut world = pair(ROOMY);
    world.run(0, &[b"SET", b"{a}k", b"1"]);
    let write = last_write(&world, 0).expect("it was logged");
    let count = |world: &World, index: usize, write| {
        let replication = world.nodes[index].replication(range_a());
        replication.acknowledged_by(write)
    };
    assert_eq!(count(&world, 0, write), 0);
    world.settle();
    assert_eq!(count(&world, 0, write), 1);
    let later = Write {
        seq: write.seq.next(),
        ..write
    };
    assert_eq!(count(&world, 0, later), 0);
    let of_another_term = Write {
        term: Epoch(write.term.0 + 1),
        ..write
    };
    assert_eq!(count(&world, 0, of_another_term), 0);
    world.decide_copies(&[2, 1]);
    world.settle();
    assert_eq!((count(&world, 0, write), count(&world, 1, write)), (0, 0));
}

#[test]
fn hot_keys_are_sent_once_a_batch() {
    let mut world = pair(ROOMY);
    world.settle();
    let entries = world.entries;
    for number in 0..500 {
        world.run(0, &[b"SET", b"{a}hot", number.to_string().as_bytes()]);
    }
    world.settle();
    // One entry for the value and one for the position.
    assert_eq!(world.entries - entries, 2);
    assert_eq!(world.value(1, b"{a}hot"), Some(b"499".to_vec()));
    let (one, other) = (position_of(&world, 0), position_of(&world, 1));
    assert_eq!((one, one.seq), (other, Seq(500)));
}

#[test]
fn values_of_all_lengths_arrive() {
    let mut world = pair(ROOMY);
    let lengths = [
        0,
        1,
        4_000,
        4_096,
        16_384,
        65_535,
        65_536,
        65_537,
        200_000,
        1 << 20,
        4 << 20,
    ];
    for bytes in lengths {
        let value: Vec<u8> = (0..bytes).map(|at| (at % 251) as u8).collect();
        world.run(0, &[b"SET", format!("{{a}}{bytes}").as_bytes(), &value]);
    }
    world.settle();
    world.assert_copies_equal(0);
    // They also reach a new copy through a full sync.
    world.restart(1);
    world.decide_copies(&[1]);
    world.settle();
    world.decide_copies(&[1, 2]);
    world.settle();
    world.assert_copies_equal(0);
    world.assert_integrity();
}

#[test]
fn a_long_value_that_changes_while_it_is_sent_arrives_whole() {
    for change in ["APPEND", "SET", "DEL", "PEXPIRE"] {
        let mut world = pair(ROOMY);
        let value = vec![b'v'; 3 << 20];
        world.run(0, &[b"SET", b"{a}long", &value]);
        world.run(0, &[b"SET", b"{a}short", b"old"]);
        assert!(pass_one(&mut world) && pass_one(&mut world));
        let args: &[&[u8]] = &[change.as_bytes(), b"{a}long", b"600000"];
        world.run(0, if change == "DEL" { &args[..2] } else { args });
        world.run(0, &[b"SET", b"{a}short", b"new"]);
        // The long value does not block other keys, but the position does not advance until it is sent.
        assert!(pass_one(&mut world));
        assert_eq!(world.value(1, b"{a}short"), Some(b"new".to_vec()));
        let is_short = matches!(change, "DEL" | "SET");
        assert_eq!(
            position_of(&world, 1).seq,
            Seq(if is_short { 4 } else { 0 })
        );
        world.settle();
        world.assert_copies_equal(0);
        world.assert_integrity();
    }
}

#[test]
fn a_connection_that_breaks_inside_a_long_value_loses_nothing() {
    let mut world = pair(ROOMY);
    let value = vec![b'v'; 3 << 20];
    world.run(0, &[b"SET", b"{a}long", &value]);
    for batches in 1..6 {
        for _ in 0..batches {
            pass_one(&mut world);
        }
        world.cut(core(1), core(2), 0);
    }
    let staged = world.nodes[1].shards[0].cache().stats().pages_in_use;
    assert!(staged < 8, "parts of {staged} pages are kept");
    world.settle();
    world.assert_copies_equal(0);
}

#[test]
fn deletes_and_flushes_in_the_middle_of_a_sync_hold() {
    for flush in [false, true] {
        let mut world = World::new(&[1, 1], ROOMY);
        let value = vec![b'v'; 3_000];
        for number in 0..3_000 {
            world.run(0, &[b"SET", format!("{{a}}{number}").as_bytes(), &value]);
        }
        world.decide_copies(&[1, 2]);
        world.learn_all();
        for _ in 0..8 {
            world.advance();
            pass_one(&mut world);
        }
        let held = items(&world.nodes[1], range_a(), world.now.time).len();
        assert!(held > 0 && held < 2_900, "{held} are there already");
        assert!(!position_of(&world, 1).is_complete);
        if flush {
            world.run(0, &[b"FLUSHALL"]);
        }
        for number in (0..3_000).step_by(3) {
            world.run(0, &[b"DEL", format!("{{a}}{number}").as_bytes()]);
            let next = format!("{{a}}{}", number + 1);
            world.run(0, &[b"SET", next.as_bytes(), b"new"]);
        }
        world.settle();
        world.assert_copies_equal(0);
    }
}

#[test]
fn a_sync_goes_on_where_it_was_acknowledged() {
    let mut world = World::new(&[1, 1], ROOMY);
    let value = vec![b'v'; 3_000];
    for number in 0..3_000 {
        world.run(0, &[b"SET", format!("{{a}}{number}").as_bytes(), &value]);
    }
    world.decide_copies(&[1, 2]);
    world.learn_all();
    for round in 0..200 {
        world.advance();
        pass_one(&mut world);
        if round % 10 == 9 {
            world.cut(core(1), core(2), 0);
        }
    }
    world.settle();
    world.assert_copies_equal(0);
    let all = 3_000 * 3_010;
    // Each step of the walk covers one index table of up to 1,024 items; each disconnect may repeat a step.
    assert!(world.item_bytes < all * 3, "{} for {all}", world.item_bytes);
    let ranges = world.ranges.len() as u64;
    assert!(world.syncs <= ranges + 2, "{} syncs", world.syncs);
}

#[test]
fn a_follower_that_lags_out_of_the_log_gets_what_it_misses() {
    let limits = Limits {
        log_bytes_max: 140_000,
        ..ROOMY.limits
    };
    let mut world = pair(Sizes { limits, ..ROOMY });
    world.run(0, &[b"SET", b"{b}k", b"1"]);
    world.settle();
    let syncs = world.syncs;
    world.cut(core(1), core(2), 0);
    for number in 0..10_000 {
        world.run(0, &[b"SET", format!("{{a}}{number}").as_bytes(), b"v"]);
    }
    world.settle();
    world.assert_copies_equal(0);
    assert_eq!(
        world.syncs - syncs,
        1,
        "only that of the range that was written"
    );
}

#[test]
fn what_is_acknowledged_in_a_branch_does_not_count() {
    let mut world = World::new(&[1, 1, 1], ROOMY);
    world.decide_copies(&[1, 2]);
    world.settle();
    world.found_branch(&[1, 2]);
    world.run(0, &[b"SET", b"{a}k", b"1"]);
    world.settle();
    let write = last_write(&world, 0).expect("it was logged");
    let count = |world: &World| world.nodes[0].replication(range_a()).acknowledged_by(write);
    assert_eq!(position_of(&world, 1).seq, write.seq);
    assert_eq!(count(&world), 0);
    // The range keeps its primary.
    world.decide_copies(&[1, 2]);
    world.settle();
    assert_eq!(count(&world), 1);
}

/// The follower was in a branch; its primary missed both the branch and the next topology.
#[test]
fn a_follower_that_was_rewound_meanwhile_gets_what_it_had() {
    let mut world = World::new(&[1, 1, 1], ROOMY);
    world.decide_copies(&[1, 2, 3]);
    world.settle();
    world.run(0, &[b"SET", b"{a}k", b"1"]);
    while pass_one(&mut world) {}
    assert_eq!(position_of(&world, 1).seq, Seq(1));
    world.cut(core(1), core(3), 0);
    world.found_branch(&[3, 2]);
    world.settle();
    assert_eq!(world.value(1, b"{a}k"), None);
    world.decide_copies(&[1, 2, 3]);
    for index in [1, 2] {
        world.learn(index);
    }
    world.decide_copies(&[1, 2, 3]);
    world.settle();
    world.assert_copies_equal(0);
    assert_eq!(world.value(1, b"{a}k"), Some(b"1".to_vec()));
}

/// No connection broke, and no write follows.
#[test]
fn an_idle_primary_notices_that_its_follower_was_in_a_branch() {
    let mut world = pair(ROOMY);
    world.found_branch(&[2]);
    world.run(1, &[b"SET", b"{a}k", b"void"]);
    world.decide_copies(&[1, 2]);
    for _ in 0..3 {
        world.advance_ms(1_000);
        world.settle();
    }
    assert_eq!(world.value(1, b"{a}k"), None);
    assert!(
        world.nodes[0]
            .replication(range_a())
            .is_caught_up(range_a(), NodeId(2))
    );
}

/// A follower was rewound in a branch, the only topology that the primary missed. Catching up takes several batches.
fn rewound_in_a_branch() -> (World, Write) {
    let mut world = World::new(&[1, 1, 1], ROOMY);
    world.decide_copies(&[1, 2, 3]);
    world.settle();
    for number in 0..600 {
        let key = format!("{{a}}{number}");
        world.run(0, &[b"SET", key.as_bytes(), &[b'v'; 1_000]]);
    }
    let write = last_write(&world, 0);
    while pass_one(&mut world) {}
    world.cut(core(1), core(2), 0);
    world.cut(core(1), core(3), 0);
    world.found_branch(&[3, 2]);
    world.settle();
    assert_eq!(world.value(1, b"{a}0"), None);
    world.decide_copies(&[1, 2, 3]);
    world.learn_all();
    (world, write.expect("it was logged"))
}

#[test]
fn what_a_follower_has_no_more_it_has_not_acknowledged() {
    let (mut world, write) = rewound_in_a_branch();
    let mut is_there = false;
    for _ in 0..20 {
        let replication = world.nodes[0].replication(range_a());
        let counts = replication.acknowledged_by(write) > 0;
        let is_ready = replication.is_caught_up(range_a(), NodeId(2));
        is_there = position_of(&world, 1).seq >= write.seq;
        assert!(is_there || !(counts || is_ready));
        if !pass_one(&mut world) {
            world.advance_ms(2_100);
            world.advance();
        }
    }
    assert!(is_there);
    world.settle();
    world.assert_copies_equal(0);
}

/// Node 2 is the new primary in two branches of one epoch, and follows the primary in between.
#[test]
fn two_branches_of_one_epoch_with_one_primary_are_distinguished() {
    let mut world = World::new(&[1, 1, 1], ROOMY);
    world.decide_copies(&[2, 1, 3]);
    world.settle();
    // Node 1's term equals the term of the branches below.
    world.decide_copies(&[1, 2, 3]);
    world.settle();
    world.run(0, &[b"SET", b"{a}k", b"0"]);
    world.settle();
    world.found_branch(&[1]);
    world.found_branch(&[2, 3]);
    for key in [b"{a}x", b"{a}y", b"{a}z"] {
        world.run(1, &[b"SET", key, b"void"]);
    }
    world.settle();
    world.found_branch(&[1, 2]);
    world.settle();
    for number in 0..6 {
        world.run(0, &[b"SET", format!("{{a}}{number}").as_bytes(), b"1"]);
        world.settle();
    }
    world.found_branch(&[1]);
    world.found_branch(&[2, 3]);
    world.run(1, &[b"SET", b"{a}k", b"1"]);
    world.settle();
    world.decide_copies(&[1, 2, 3]);
    world.settle();
    world.assert_copies_equal(0);
    assert_eq!(world.value(2, b"{a}x"), None);
}

/// Node 2 joined a branch late, after the ranges had restarted empty. It may have been an earlier branch's new primary.
#[test]
fn a_branch_leaves_a_whole_copy_that_it_does_not_name_as_it_is() {
    let cases = [
        (false, &[2, 1][..]),
        (false, &[1, 2]),
        (true, &[2, 1]),
        (true, &[1, 2]),
    ];
    for (was_successor, next) in cases {
        let mut world = World::new(&[1, 1, 1], ROOMY);
        world.decide_copies(&[1, 2]);
        world.run(0, &[b"SET", b"{a}k", b"1"]);
        world.settle();
        let decided = position_of(&world, 1);
        if was_successor {
            world.found_branch(&[2]);
        }
        for _ in 0..2 {
            world.found_branch_with(&[3], &[2]);
            world.run(2, &[b"SET", b"{a}x", b"void"]);
            world.settle();
            assert_eq!(position_of(&world, 1).seq, decided.seq);
            let replication = world.nodes[2].replication(range_a());
            let mut told = replication.positions(std::iter::once(range_a()));
            assert_eq!(told.next().map(|one| one.term), Some(Epoch(0)));
        }
        world.decide_copies(next);
        // Checked before node 2 has heard from any other node.
        world.learn(1);
        assert_eq!(world.value(1, b"{a}k"), Some(b"1".to_vec()));
        assert!(world.nodes[1].position(range_a()).is_some());
        world.settle();
        world.assert_copies_equal(0);
        assert_eq!(world.value(0, b"{a}k"), Some(b"1".to_vec()));
        assert_eq!(world.value(1, b"{a}x"), None);
    }
}

/// The follower learns of the adoption before it receives the offer that the new primary sent in the branch.
#[test]
fn what_was_offered_in_a_branch_that_is_adopted_is_decided() {
    let mut world = World::new(&[1, 1, 1], ROOMY);
    world.decide_copies(&[1, 2, 3]);
    world.settle();
    world.run(0, &[b"SET", b"{a}k", b"1"]);
    world.settle();
    world.kill(0);
    world.found_branch(&[2, 3]);
    world.connect(core(2), core(3));
    assert!(world.send_batch(core(2), core(3)), "it offers");
    world.adopt(1);
    world.learn(2);
    let pipe = world
        .pipes
        .get_mut(&(core(2), core(3)))
        .expect("it is open");
    let batch = pipe.batches.pop_front().expect("it was sent");
    world.deliver_batch(&batch);
    world.settle();
    world.run(1, &[b"SET", b"{a}k", b"2"]);
    let write = last_write(&world, 1);
    world.settle();
    assert_eq!(world.value(2, b"{a}k"), Some(b"2".to_vec()));
    let replication = world.nodes[1].replication(range_a());
    assert_eq!(
        replication.acknowledged_by(write.expect("it was logged")),
        1
    );
}

/// The follower was removed and added again, and its primary saw only the second topology.
#[test]
fn a_follower_of_whose_end_its_primary_never_heard_is_filled_again() {
    let mut world = pair(ROOMY);
    world.run(0, &[b"SET", b"{a}k", b"1"]);
    world.settle();
    let write = last_write(&world, 0).expect("it was logged");
    world.decide_copies(&[1]);
    world.learn(1);
    while world.advance() {}
    assert!(items(&world.nodes[1], range_a(), world.now.time).is_empty());
    world.decide_copies(&[1, 2]);
    world.learn_all();
    let replication = world.nodes[0].replication(range_a());
    assert_eq!(replication.acknowledged_by(write), 0);
    world.settle();
    world.assert_copies_equal(0);
}

/// A refusal sent under an outdated topology arrives late.
#[test]
fn a_refusal_of_the_past_does_not_count() {
    let mut world = pair(ROOMY);
    world.run(0, &[b"SET", b"{a}k", b"1"]);
    world.settle();
    let drop_a = |_: &mut World, range: Range, copies: &mut fulmar_cluster::Copies| {
        if range == range_a() {
            copies.replicas.clear();
        }
    };
    world.decide(drop_a);
    world.learn(1);
    world.run(0, &[b"SET", b"{a}k", b"2"]);
    let (from, to) = (core(1), core(2));
    assert!(world.send_batch(from, to));
    let pipe = world.pipes.get_mut(&(from, to)).expect("it is open");
    let batch = pipe.batches.pop_front().expect("it was sent");
    world.deliver_batch(&batch);
    assert!(world.send_reply(from, to), "it refuses");
    world.learn(0);
    world.decide_copies(&[1, 2]);
    world.learn_all();
    let pipe = world.pipes.get_mut(&(from, to)).expect("it is open");
    let reply = pipe.replies.pop_front().expect("it was told");
    world.deliver_reply(&reply);
    world.settle();
    world.assert_copies_equal(0);
}

#[test]
fn a_full_sync_keeps_its_pace() {
    let limits = Limits {
        sync_bytes_per_second: 1_000_000,
        ..ROOMY.limits
    };
    let mut world = World::new(&[1, 1], Sizes { limits, ..ROOMY });
    for number in 0..200 {
        let key = format!("{{a}}{number}");
        world.run(0, &[b"SET", key.as_bytes(), &[b'v'; 3_000]]);
    }
    world.decide_copies(&[1, 2]);
    world.learn_all();
    let mut last_ms = 0;
    for ms in 1..1_000 {
        world.advance_ms(1);
        world.advance();
        let before = world.item_bytes;
        while pass_one(&mut world) {}
        assert!(
            world.item_bytes <= (ms + 20) * 1_000 + 4_000,
            "after {ms} ms"
        );
        last_ms = if world.item_bytes > before {
            ms
        } else {
            last_ms
        };
    }
    assert!((550..700).contains(&last_ms), "600 kB in {last_ms} ms");
    world.settle();
    world.assert_copies_equal(0);
}

#[test]
fn the_window_bounds_what_is_on_its_way() {
    let mut world = pair(ROOMY);
    for number in 0..2_000 {
        let key = format!("{{a}}{number}");
        world.run(0, &[b"SET", key.as_bytes(), &[b'v'; 3_000]]);
    }
    world.connect(core(1), core(2));
    let mut batches = 0;
    while world.send_batch(core(1), core(2)) {
        batches += 1;
    }
    // The window is 1 MiB and a batch is 256 KiB.
    assert!((4..=6).contains(&batches), "{batches} batches");
    world.settle();
    world.assert_copies_equal(0);
}

#[test]
fn a_write_does_not_wait_behind_all_that_a_sync_can_send() {
    let mut world = World::new(&[1, 1], ROOMY);
    for number in 0..2_000 {
        let key = format!("{{a}}{number}");
        world.run(0, &[b"SET", key.as_bytes(), &[b'v'; 3_000]]);
    }
    world.decide_copies(&[1, 2]);
    world.learn_all();
    while world.syncs == 0 {
        world.advance();
        assert!(pass_one(&mut world));
    }
    let before = world.item_bytes;
    while world.send_batch(core(1), core(2)) {}
    let sent = world.item_bytes - before;
    // 512 KiB of unacknowledged data, plus the batch that crossed that limit.
    assert!((500_000..800_000).contains(&sent), "{sent} bytes");
    world.run(0, &[b"SET", b"{a}new", b"v"]);
    assert!(world.send_batch(core(1), core(2)), "its entry goes at once");
    assert!(!world.send_batch(core(1), core(2)), "the sync does not");
    world.settle();
    world.assert_copies_equal(0);
}

/// Keys that are only read on the primary also survive eviction on the follower.
#[test]
fn a_copy_keeps_what_is_read_at_its_primary() {
    const HOT: usize = 3_000;
    let limits = Limits {
        log_bytes_max: 140_000,
        ..ROOMY.limits
    };
    let mut world = pair(Sizes {
        memory_bytes: 5 << 20,
        limits,
        ..ROOMY
    });
    let hot: Vec<String> = (0..HOT).map(|number| format!("{{a}}hot{number}")).collect();
    for key in &hot {
        world.run(0, &[b"SET", key.as_bytes(), &[b'v'; 100]]);
    }
    let mut evicted = 0;
    for cold in 0..200_000 {
        let key = format!("{{a}}cold{cold}");
        world.run(0, &[b"SET", key.as_bytes(), &[b'v'; 100]]);
        let reply = world.run(0, &[b"GET", hot[cold % HOT].as_bytes()]);
        evicted += usize::from(reply.starts_with(b"$-1"));
        if cold % 500 == 0 {
            world.advance_ms(100);
            world.settle();
        }
    }
    world.settle();
    let follower = world.nodes[1].shards[0].cache();
    assert!(follower.stats().evicted > 150_000, "it was never full");
    assert_eq!(evicted, 0, "keys that are read went at the primary");
    let held = items(&world.nodes[1], range_a(), world.now.time);
    let kept = hot.iter().filter(|key| held.contains_key(key.as_bytes()));
    assert_eq!(kept.count(), HOT);
}

#[test]
fn deadlines_are_late_by_the_time_on_the_way() {
    let mut world = pair(ROOMY);
    world.run(0, &[b"SET", b"{a}k", b"1", b"PX", b"50000"]);
    // Time spent in the log does not shift the deadline.
    world.advance_ms(1_000);
    world.connect(core(1), core(2));
    while world.send_batch(core(1), core(2)) {}
    world.advance_ms(7);
    world.settle();
    let of = |index: usize| {
        let held = items(&world.nodes[index], range_a(), world.now.time);
        let (_, deadline) = held[b"{a}k".as_slice()];
        deadline.expect("it expires").0
    };
    assert_eq!(of(1), of(0) + 7);
}

#[test]
fn a_sealed_primary_is_neither_followed_nor_acknowledged() {
    let mut world = pair(ROOMY);
    world.run(0, &[b"SET", b"{a}k", b"1"]);
    world.connect(core(1), core(2));
    while pass_one(&mut world) {}
    world.run(0, &[b"SET", b"{a}k", b"2"]);
    world.send_batch(core(1), core(2));
    world.on_core(core(2), |replication, _| replication.seal(&[NodeId(1)]));
    let before = position_of(&world, 1);
    let pipe = world
        .pipes
        .get_mut(&(core(1), core(2)))
        .expect("it is open");
    let batch = pipe.batches.pop_front().expect("it was sent");
    world.deliver_batch(&batch);
    assert!(!world.send_reply(core(1), core(2)));
    assert_eq!(position_of(&world, 1), before);
    assert_eq!(world.value(1, b"{a}k"), Some(b"1".to_vec()));
    // The next epoch ends the seal.
    world.decide_copies(&[1, 2]);
    world.settle();
    world.assert_copies_equal(0);
}

#[test]
fn batches_that_vanish_are_sent_again() {
    let mut world = pair(ROOMY);
    world.run(0, &[b"SET", b"{a}k", b"1"]);
    world.connect(core(1), core(2));
    assert!(world.send_batch(core(1), core(2)));
    let pipe = world
        .pipes
        .get_mut(&(core(1), core(2)))
        .expect("it is open");
    pipe.batches.clear();
    world.settle();
    assert_eq!(world.value(1, b"{a}k"), None);
    world.advance_ms(20_000);
    world.settle();
    world.assert_copies_equal(0);
}

#[test]
fn a_deposed_primary_is_refused_and_rewinds() {
    let mut world = pair(ROOMY);
    for number in 0..100 {
        world.run(0, &[b"SET", format!("{{a}}{number}").as_bytes(), b"shared"]);
    }
    world.settle();
    // Node 2 takes over, and node 1 does not know.
    world.decide_copies(&[2, 1]);
    world.learn(1);
    for number in 0..30 {
        world.run(0, &[b"SET", format!("{{a}}{number}").as_bytes(), b"lost"]);
        world.run(
            1,
            &[b"SET", format!("{{a}}{}", number + 20).as_bytes(), b"kept"],
        );
    }
    world.run(0, &[b"SET", b"{a}only", b"lost"]);
    world.run(0, &[b"DEL", b"{a}99"]);
    world.connect(core(1), core(2));
    assert!(world.send_batch(core(1), core(2)));
    let pipe = world
        .pipes
        .get_mut(&(core(1), core(2)))
        .expect("it is open");
    let batch = pipe.batches.pop_front().expect("it was sent");
    let verdict = world.on_core(core(2), |replication, store| {
        replication.begin_batch(&batch.header, store)
    });
    assert_eq!(verdict, Verdict::Stale);
    let syncs = world.syncs;
    world.settle();
    world.assert_copies_equal(0);
    assert_eq!(world.syncs, syncs, "nothing was synced in full");
    let counts = world.nodes[0].replication(range_a()).counts();
    assert_eq!(counts.divergent_keys, 32);
    assert_eq!(world.value(0, b"{a}0"), Some(b"shared".to_vec()));
    assert_eq!(world.value(0, b"{a}25"), Some(b"kept".to_vec()));
    assert_eq!(world.value(0, b"{a}99"), Some(b"shared".to_vec()));
    assert_eq!(world.value(0, b"{a}only"), None);
}

/// Delivers the next batch from `from` to `to`.
fn deliver(world: &mut World, from: RemoteCore, to: RemoteCore) {
    let pipe = world.pipes.get_mut(&(from, to)).expect("it is open");
    let batch = pipe.batches.pop_front().expect("it was sent");
    world.deliver_batch(&batch);
}

/// Delivers the next reply from `to` to `from`.
fn answer(world: &mut World, from: RemoteCore, to: RemoteCore) {
    let pipe = world.pipes.get_mut(&(from, to)).expect("it is open");
    let reply = pipe.replies.pop_front().expect("it was told");
    world.deliver_reply(&reply);
}

/// Node 1 wrote after node 2 took over, and has asked node 2 for those keys. Also returns their last common position.
fn rewinding(format_level: FormatLevel) -> (World, CopyPosition) {
    let mut world = pair(Sizes {
        format_level,
        ..ROOMY
    });
    world.run(0, &[b"SET", b"{a}shared", b"1"]);
    world.settle();
    let shared = position_of(&world, 0);
    world.decide_copies(&[2, 1]);
    world.learn(1);
    world.run(0, &[b"SET", b"{a}lost", b"1"]);
    world.run(1, &[b"SET", b"{a}kept", b"1"]);
    world.learn(0);
    let (from, to) = (core(2), core(1));
    world.connect(from, to);
    assert!(world.send_batch(from, to), "the offer");
    deliver(&mut world, from, to);
    assert!(world.send_reply(from, to), "what it wrote after the fork");
    answer(&mut world, from, to);
    (world, shared)
}

/// A new topology may arrive at any moment and take the range from the primary that the copy was rewound for.
#[test]
fn what_a_rewind_has_undone_counts_no_longer() {
    // At the newest level a rewind is held back, as far as there is memory for that.
    let (mut world, shared) = rewinding(FormatLevel::RECEIPTS);
    let (from, to) = (core(2), core(1));
    assert_eq!(position_of(&world, 0).seq.0, shared.seq.0 + 1);
    assert!(world.send_batch(from, to), "its values");
    deliver(&mut world, from, to);
    assert_eq!(world.value(0, b"{a}lost"), None);
    assert_eq!(position_of(&world, 0), shared);
    world.settle();
    world.assert_copies_equal(0);
}

/// The primary times out and repeats its offer; the batch that the first answer triggers arrives after the repeat.
#[test]
fn an_offer_repeated_while_its_answer_is_under_way_changes_nothing() {
    let (mut world, _) = rewinding(FormatLevel::NEWEST);
    let (from, to) = (core(2), core(1));
    assert!(world.send_batch(from, to), "its values");
    deliver(&mut world, from, to);
    assert!(world.send_reply(from, to), "from where it starts");
    world.advance_ms(2_500);
    world.advance();
    assert!(world.send_batch(from, to), "the offer again");
    answer(&mut world, from, to);
    assert!(world.send_batch(from, to), "what follows");
    deliver(&mut world, from, to);
    deliver(&mut world, from, to);
    world.settle();
    world.assert_copies_equal(0);
}

#[test]
fn entries_of_an_earlier_term_of_the_same_primary_are_refused() {
    let mut world = pair(ROOMY);
    // The range moves to node 2 and back; node 1 learns of neither move.
    world.decide_copies(&[2, 1]);
    world.learn(1);
    world.run(1, &[b"SET", b"{a}k", b"kept"]);
    world.decide_copies(&[1, 2]);
    world.learn(1);
    world.run(0, &[b"SET", b"{a}k", b"lost"]);
    let write = last_write(&world, 0).expect("it was logged");
    let before = position_of(&world, 1);
    assert!(pass_one(&mut world), "what it wrote");
    assert_eq!(world.value(1, b"{a}k"), Some(b"kept".to_vec()));
    assert_eq!(position_of(&world, 1), before);
    let replication = world.nodes[0].replication(range_a());
    assert_eq!(replication.acknowledged_by(write), 0);
}

#[test]
fn what_is_paused_is_read_and_not_written() {
    let mut world = pair(ROOMY);
    let now = world.now;
    let shard = &mut world.nodes[0].shards[0];
    let may = |shard: &Shard, range: Range| {
        let accesses = [Access::Read, Access::Write];
        accesses.map(|access| shard.can_serve(range.index(), access))
    };
    let other = Range::of(b"{b}k");
    shard.pause_writes([range_a()].into_iter(), now);
    assert_eq!(
        (may(shard, range_a()), may(shard, other)),
        ([true, false], [true, true])
    );
    let accesses = [Access::Read, Access::Write];
    let held = accesses.map(|access| shard.is_paused(range_a(), access));
    assert_eq!(held, [false, true]);
    assert!(!shard.can_write_all());
    let mut later = now;
    later.time.0 += 30;
    assert_eq!(
        (shard.writes_paused_ms(now), shard.writes_paused_ms(later)),
        (0, 30)
    );
    shard.resume_writes();
    assert_eq!(shard.writes_paused_ms(later), 0);
    assert_eq!(may(shard, range_a()), [true, true]);
    assert!(shard.can_write_all());
}

#[test]
fn a_range_is_flushed_before_it_is_handed_over() {
    let mut world = pair(ROOMY);
    world.run(0, &[b"SET", b"{a}k", b"1"]);
    world.settle();
    world.run(0, &[b"MCFLUSH", b"1"]);
    let (mut now, range) = (world.now, range_a());
    let shard = &mut world.nodes[0].shards[0];
    shard.pause_writes([range].into_iter(), now);
    assert!(!shard.try_hand_over(range, NodeId(2)));
    shard.resume_writes();
    now.time.0 += 1_000;
    shard.pause_writes([range].into_iter(), now);
    assert!(shard.cache().is_empty());
}

#[test]
fn a_range_is_not_read_once_its_successor_may_write() {
    let mut world = pair(ROOMY);
    world.run(0, &[b"SET", b"{a}k", b"1"]);
    world.settle();
    let (now, range) = (world.now, range_a());
    let shard = &mut world.nodes[0].shards[0];
    let may = |shard: &Shard| {
        [Access::ReadStale, Access::Read].map(|access| shard.can_serve(range.index(), access))
    };
    shard.reservations.add(range.index(), 7);
    shard.pause_writes([range].into_iter(), now);
    assert!(!shard.try_hand_over(range, NodeId(2)), "it is reserved");
    assert_eq!(may(shard), [true, true]);
    shard.reservations.remove(range.index(), 7);
    assert!(shard.try_hand_over(range, NodeId(2)));
    assert_eq!(may(shard), [true, false]);
    assert!(shard.is_paused(range, Access::Read));
    shard.resume_writes();
    assert_eq!(may(shard), [true, true]);
}

#[test]
fn a_copy_of_an_empty_restart_is_not_followed() {
    let mut world = pair(ROOMY);
    world.run(0, &[b"SET", b"{a}k", b"1"]);
    world.settle();
    // The primary restarts before its failure is detected.
    world.restart(0);
    world.learn(0);
    assert_eq!(
        world.nodes[0].replication(range_a()).role(range_a()),
        Role::None
    );
    world.settle();
    assert_eq!(world.value(1, b"{a}k"), Some(b"1".to_vec()));
    world.decide_copies(&[2, 1]);
    world.settle();
    world.assert_copies_equal(0);
    assert_eq!(world.value(0, b"{a}k"), Some(b"1".to_vec()));
}

#[test]
fn a_copy_that_is_given_up_is_dropped_in_steps() {
    let mut world = pair(ROOMY);
    for number in 0..20_000 {
        world.run(0, &[b"SET", format!("{{a}}{number}").as_bytes(), b"v"]);
    }
    world.settle();
    world.decide_copies(&[1]);
    world.learn_all();
    let mut steps = 0;
    let mut held = 20_000;
    while world.advance() {
        steps += 1;
        let left = items(&world.nodes[1], range_a(), world.now.time).len();
        assert!(held - left <= 512 + 2_048, "{} at once", held - left);
        held = left;
    }
    assert!(steps > 8, "{steps} steps");
    assert!(items(&world.nodes[1], range_a(), world.now.time).is_empty());
}

#[test]
fn lags_tell_what_would_be_lost() {
    let mut world = pair(ROOMY);
    let lag = |world: &World| {
        let replication = world.nodes[0].replication(range_a());
        let now = fulmar_cluster::Time(world.now.time.0);
        replication.lags(now).next().expect("there is a follower")
    };
    let at_rest = lag(&world);
    assert_eq!((at_rest.entries, at_rest.bytes, at_rest.ms), (0, 0, 0));
    assert_eq!((at_rest.ranges, at_rest.incomplete), (6, 0));
    world.cut(core(1), core(2), 0);
    for number in 0..100 {
        world.run(0, &[b"SET", format!("{{a}}{number}").as_bytes(), b"v"]);
    }
    world.advance_ms(2_500);
    let behind = lag(&world);
    assert_eq!((behind.entries, behind.is_connected), (100, false));
    assert!(behind.bytes > 0 && behind.ms >= 2_500);
    world.settle();
    assert_eq!(lag(&world).entries, 0);
}

#[test]
fn what_a_follower_could_not_tell_is_not_waited_for() {
    let mut world = pair(ROOMY);
    for round in 0..3 {
        world.run(0, &[b"SET", b"{a}k", b"1"]);
        let (from, to) = (core(1), core(2));
        assert!(world.send_batch(from, to));
        let pipe = world.pipes.get_mut(&(from, to)).expect("it is open");
        let batch = pipe.batches.pop_front().expect("it was sent");
        // The reply connection breaks before the batch is applied, after that, or after it is acknowledged.
        if round > 0 {
            world.deliver_batch(&batch);
        }
        if round > 1 {
            assert!(world.send_reply(from, to));
        }
        world.cut_back(from, to);
        if round == 0 {
            world.deliver_batch(&batch);
        }
        // No time passes.
        world.settle();
        world.assert_copies_equal(0);
        let replication = world.nodes[0].replication(range_a());
        let lag = replication
            .lags(fulmar_cluster::Time(world.now.time.0))
            .next();
        assert_eq!(lag.expect("a follower").entries, 0, "round {round}");
    }
}

#[test]
fn an_old_copy_counts_for_nothing_before_it_has_caught_up() {
    let mut world = pair(ROOMY);
    world.run(0, &[b"SET", b"{a}k", b"1"]);
    world.settle();
    world.absent = vec![NodeId(2)];
    world.decide(|_, _, copies| copies.replicas.clear());
    world.learn_all();
    world.run(0, &[b"SET", b"{a}k", b"2"]);
    let syncs = world.nodes[0].replication(range_a()).counts().full_syncs;
    // The same primary and term as before.
    world.absent.clear();
    world.decide(|_, _, copies| copies.learners = [NodeId(2)].into_iter().collect());
    world.learn_all();
    assert_eq!(world.nodes[1].position(range_a()), None);
    world.settle();
    assert_eq!(position_of(&world, 1), position_of(&world, 0));
    assert!(position_of(&world, 1).is_complete);
    assert_eq!(world.value(1, b"{a}k"), Some(b"2".to_vec()));
    let counts = world.nodes[0].replication(range_a()).counts();
    assert_eq!(counts.full_syncs, syncs, "it had all but the last write");
}

#[test]
fn nobody_finds_a_fork_in_a_part_of_a_range() {
    let mut world = World::new(&[1, 1, 1], ROOMY);
    world.decide_copies(&[1]);
    world.learn_all();
    for number in 0..2_000 {
        let key = format!("{{a}}{number}");
        world.run(0, &[b"SET", key.as_bytes(), &[b'v'; 500]]);
    }
    world.decide(|_, _, copies| copies.learners = [NodeId(2)].into_iter().collect());
    world.learn_all();
    // Node 2 becomes primary with only part of the range, while the complete copy is unavailable.
    let held = |world: &World| items(&world.nodes[1], range_a(), world.now.time).len();
    for _ in 0..20 {
        if held(&world) == 0 {
            world.advance();
            pass_one(&mut world);
        }
    }
    assert!((1..2_000).contains(&held(&world)), "{}", held(&world));
    world.decide_copies(&[2, 1]);
    world.settle();
    world.assert_copies_equal(0);
}

#[test]
fn a_flush_of_one_node_leaves_what_others_own() {
    let mut world = World::new(&[1, 1], ROOMY);
    world.decide(|_, range, copies| {
        let (primary, replica) = if range == range_a() { (1, 2) } else { (2, 1) };
        copies.primary = NodeId(primary);
        copies.replicas = [NodeId(replica)].into_iter().collect();
    });
    world.settle();
    world.run(0, &[b"SET", b"{a}k", b"1"]);
    world.run(1, &[b"SET", b"{b}k", b"1"]);
    world.settle();
    world.run(0, &[b"FLUSHALL"]);
    world.settle();
    world.assert_copies_equal(0);
    assert_eq!(world.value(1, b"{a}k"), None);
    assert_eq!(world.value(0, b"{b}k"), Some(b"1".to_vec()));
}

#[test]
fn a_deposed_primary_sends_the_inherited_deletions_that_its_successor_may_lack() {
    for has_caught_up in [false, true] {
        let mut sizes = ROOMY;
        sizes.limits.changed_keys_bytes_max = 1 << 20;
        let mut world = World::new(&[1, 1, 1], sizes);
        world.decide_copies(&[1, 2, 3]);
        world.settle();
        world.run(0, &[b"SET", b"{a}cached", b"old"]);
        world.settle();
        world.run(0, &[b"DEL", b"{a}cached"]);
        assert!(pass_one(&mut world));
        assert_eq!(world.value(1, b"{a}cached"), None);
        world.decide_copies(&[2, 3]);
        world.learn(1);
        if has_caught_up {
            world.settle();
        }
        world.decide_copies(&[3]);
        let (newest, now) = (world.newest.clone(), world.now);
        let shard = world.nodes[1].shard_mut(range_a());
        shard.install(&newest, now);
        let count = shard.replication().expect("in a cluster").merges_count();
        assert_eq!(count > 0, !has_caught_up);
    }
}

#[test]
fn no_write_overtakes_the_follow_of_its_range() {
    let limits = Limits {
        log_bytes_max: 256 << 10,
        ..ROOMY.limits
    };
    let mut world = World::new(&[1, 1], Sizes { limits, ..ROOMY });
    world.ranges = Range::all().collect();
    world.decide_copies(&[1, 2]);
    world.settle();
    let (from, to) = (core(1), core(2));
    world.cut(from, to, 0);
    // The log now begins amid this transaction. The last key's range is beyond the first batch of markers.
    let mut lines = Vec::from_iter((0..2_000).map(|n| format!("SET {{a}}{n:0200} 1")));
    lines.push("SET scanned11.1:6 1".into());
    world.run_all(0, &lines);
    world.connect(from, to);
    // All offers are answered at once.
    while world.send_batch(from, to) {}
    while let Some(batch) = world.pipe(from, to).batches.pop_front() {
        world.deliver_batch(&batch);
    }
    world.settle();
    assert!(world.value(1, b"scanned11.1:6").is_some());
}

#[test]
fn msetex_that_finds_its_keys_evicted_deletes_them_all_at_the_replica() {
    let mut world = pair(ROOMY);
    world.run(0, &[b"MSET", b"{a}1", b"old", b"{a}2", b"old"]);
    world.settle();
    let keys = [b"{a}1", b"{a}2"];
    keys.iter().for_each(|key| world.evict(0, *key));
    world.run(
        0,
        &[b"MSETEX", b"2", keys[0], b"new", keys[1], b"new", b"XX"],
    );
    world.settle();
    assert_eq!(keys.map(|key| world.value(1, key)), [None, None]);
}

#[test]
fn an_earlier_command_does_not_stand_for_a_write_that_finds_nothing() {
    let mut world = pair(ROOMY);
    world.run(0, &[b"SET", b"{a}2", b"old"]);
    world.run(0, &[b"MCGET", b"{a}2", b"mg", b"c"]);
    world.settle();
    world.evict(0, b"{a}2");
    world.run(0, &[b"SET", b"{a}2", b"new", b"XX"]);
    world.settle();
    assert_eq!(world.value(1, b"{a}2"), None);
}

#[test]
fn a_deletion_by_long_patterns_reaches_the_keys_that_only_the_replica_has() {
    let mut sizes = ROOMY;
    sizes.limits.changed_keys_bytes_max = 1 << 20;
    let mut world = pair(sizes);
    let keys: [&[u8]; 3] = [b"{a}first", b"{a}last", b"{a}denied"];
    keys.iter()
        .for_each(|key| _ = world.run(0, &[b"SET", key, b"old"]));
    world.settle();
    keys.iter().for_each(|key| world.evict(0, key));
    let others = Vec::from_iter((0..2_000).map(|number| format!("{number:020}")));
    let mut step: Vec<&[u8]> = vec![
        b"CLUSTER", b"DELSTEP", b"{a}", b"0", b"100", b"DELETE", b"{a}*", keys[0],
    ];
    step.extend(others.iter().map(String::as_bytes).chain([keys[1]]));
    world.run(0, &step);
    world.settle();
    assert_eq!(
        keys.map(|key| world.value(1, key).is_some()),
        [false, false, true]
    );
}
