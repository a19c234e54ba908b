//! After each batch, a follower has all writes of a transaction or none.

use fulmar_cluster::FormatLevel;
use fulmar_shard::Access;

use super::cases::{core, pair, pass_one, position_of, range_a};
use super::check::items;
use super::random::Random;
use super::world::{ROOMY, Sizes, World};

const ACCOUNTS_COUNT: usize = 1_500;

fn account(number: usize) -> String {
    format!("{{a}}{number}")
}

fn balance(world: &World, node: usize, key: &str) -> i64 {
    let value = world.value(node, key.as_bytes());
    value.map_or(0, |value| {
        String::from_utf8_lossy(&value).parse().expect("a number")
    })
}

/// Moves an amount between two accounts, in one of several ways.
fn transfer(world: &mut World, random: &mut Random) {
    let first = random.below(ACCOUNTS_COUNT);
    let (from, to) = (
        account(first),
        account((first + 1 + random.below(99)) % ACCOUNTS_COUNT),
    );
    let (has, other) = (balance(world, 0, &from), balance(world, 0, &to));
    let lines = match random.below(4) {
        0 => vec![format!("DECRBY {from} 7"), format!("INCRBY {to} 7")],
        1 => vec![format!("MSET {from} {} {to} {}", has - 3, other + 3)],
        2 => vec![format!("DEL {from}"), format!("INCRBY {to} {has}")],
        _ => vec![
            format!("INCRBY {from} {other}"),
            format!("RENAME {from} {to}"),
        ],
    };
    world.run_all(0, &lines);
}

#[test]
fn the_accounts_of_a_follower_that_lags_always_add_up() {
    lag_behind_transfers(FormatLevel::RECEIPTS);
    lag_behind_transfers(FormatLevel::HOLDS);
}

fn lag_behind_transfers(format_level: FormatLevel) {
    let (mut world, random) = (
        pair(Sizes {
            format_level,
            ..ROOMY
        }),
        &mut Random(1),
    );
    let ((from, to), mut batches_count) = (world.wanted()[0], 0);
    for round in 0..12 {
        (0..1_000).for_each(|_| transfer(&mut world, random));
        if round % 3 == 0 {
            // This batch is lost, and its entries are sent again behind further transactions.
            world.send_batch(from, to);
            (0..500).for_each(|_| transfer(&mut world, random));
            world.cut(from, to, 0);
            world.connect(from, to);
        }
        while world.send_batch(from, to) {
            let batch = world.pipe(from, to).batches.pop_front().expect("sent");
            world.deliver_batch(&batch);
            batches_count += 1;
            assert_eq!(
                (0..ACCOUNTS_COUNT)
                    .map(|number| balance(&world, 1, &account(number)))
                    .sum::<i64>(),
                0,
                "round {round}"
            );
            while world.send_reply(from, to) {
                let reply = world.pipe(from, to).replies.pop_front().expect("sent");
                world.deliver_reply(&reply);
            }
        }
    }
    assert!(batches_count > 24, "a round takes several batches");
    world.assert_copies_equal(0);
}

/// Has a command on each of `count` keys, with a value of `length` times `text`.
fn lines(command: &str, count: usize, (text, length): (&str, usize)) -> Vec<String> {
    let line = |number| format!("{command} {} {}", account(number), text.repeat(length));
    (0..count).map(line).collect()
}

fn values(world: &World, node: usize) -> Vec<Vec<u8>> {
    let all = items(&world.nodes[node], range_a(), world.now.time);
    all.into_values().map(|(value, _)| value).collect()
}

/// Node 2 must go from what it has to what node 1 has in one step, after several batches.
fn assert_one_step(world: &mut World) {
    let (states, mut waits_count) = ([values(world, 1), values(world, 0)], 0);
    while pass_one(world) {
        let state = values(world, 1);
        assert!(states.contains(&state), "a part has been applied");
        waits_count += usize::from(state == states[0]);
    }
    assert!(waits_count > 1);
    world.assert_copies_equal(0);
    world.assert_nothing_is_pinned();
}

#[test]
fn a_large_transaction_is_applied_in_one_step() {
    for (command, count, length) in [
        ("SET", 8, 300_000),
        ("SET", 100, 30_000),
        ("SET", 9_000, 1),
        ("RPUSH", 50, 100_000),
    ] {
        let mut world = pair(ROOMY);
        let syncs = world.syncs;
        for text in ["x", "y"] {
            world.run_all(0, &lines(command, count, (text, length)));
            assert_one_step(&mut world);
        }
        assert_eq!(world.syncs, syncs, "it has not outrun the log");
    }
}

#[test]
fn a_held_part_is_not_kept_by_a_failover_and_is_sent_again_in_a_new_session() {
    for fails_over in [true, false] {
        let mut world = pair(ROOMY);
        world.run_all(0, &lines("SET", 8, ("x", 300_000)));
        assert!((0..5).all(|_| pass_one(&mut world)));
        assert_eq!(position_of(&world, 1).seq.0, 0);
        if fails_over {
            world.decide_copies(&[2]);
            world.learn_all();
            assert!(values(&world, 1).is_empty());
            world.assert_nothing_is_pinned();
        } else {
            world.cut(core(1), core(2), 0);
            assert_one_step(&mut world);
        }
    }
}

#[test]
fn a_rewind_and_the_writes_behind_it_are_one_step() {
    for cut_after in 0..8 {
        let mut world = pair(ROOMY);
        world.decide_copies(&[2, 1]);
        world.settle();
        world.run_all(1, &lines("SET", 600, ("x", 1)));
        world.decide_copies(&[1, 2]);
        world.learn_all();
        world.run_all(0, &lines("SET", 100, ("y", 30_000)));
        (0..3 * cut_after).for_each(|_| _ = pass_one(&mut world));
        world.cut(core(1), core(2), 0);
        if values(&world, 1) != values(&world, 0) {
            assert_eq!(values(&world, 1), vec![b"x"; 600]);
            assert_one_step(&mut world);
        }
    }
}

#[test]
fn the_time_to_live_runs_while_a_value_is_held() {
    let mut world = pair(ROOMY);
    let mut lines = lines("SET", 2, ("x", 300_000));
    lines.push("SET {a}short 1 EX 100".into());
    world.run_all(0, &lines);
    assert!(pass_one(&mut world));
    world.advance_ms(3_000);
    world.settle();
    world.assert_copies_equal(0);
}

#[test]
fn other_ranges_go_on_while_one_is_held() {
    let mut world = pair(ROOMY);
    world.run_all(0, &lines("SET", 8, ("x", 300_000)));
    for value in [b"1", b"2"] {
        world.run(0, &[b"MSET", b"{b}1", value, b"{b}2", value]);
        assert!(pass_one(&mut world));
        assert_eq!(world.value(1, b"{b}2"), Some(value.to_vec()));
    }
    let now = fulmar_cluster::Time(world.now.time.0);
    let backlog =
        world.nodes[0]
            .replication(range_a())
            .backlog(fulmar_cluster::Time(0), now, |_, _| true);
    assert_eq!(backlog.lagging, Some([range_a()].into_iter().collect()));
}

pub(crate) fn is_read(world: &World) -> bool {
    world.nodes[1]
        .shard(range_a())
        .can_serve(range_a().index(), Access::ReadStale)
}

#[test]
fn a_copy_that_can_not_hold_so_much_is_not_read_and_is_reported_if_it_takes_over() {
    for fails_over in [true, false] {
        let mut world = pair(ROOMY);
        world.advance_ms(100);
        world.advance();
        world.run_all(0, &lines("SET", 20, ("x", 1 << 20)));
        while world.value(1, account(0).as_bytes()).is_none() {
            assert!(is_read(&world) && pass_one(&mut world));
        }
        assert!(!is_read(&world));
        assert_eq!(position_of(&world, 1).seq.0, 0);
        if !fails_over {
            world.settle();
            world.advance_ms(100);
            world.advance();
            assert!(is_read(&world));
            world.assert_copies_equal(0);
        }
        world.decide_copies(&[2]);
        world.learn_all();
        assert_eq!(
            world.nodes[1].replication(range_a()).counts().torn_ranges,
            u64::from(fails_over)
        );
    }
}
