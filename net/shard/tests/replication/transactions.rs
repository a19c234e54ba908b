//! After each batch, a follower has all writes of a transaction or none.

use super::random::Random;
use super::world::{ROOMY, World};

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
    let (mut world, random) = (World::new(&[1, 1], ROOMY), &mut Random(1));
    world.decide_copies(&[1, 2]);
    world.settle();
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
