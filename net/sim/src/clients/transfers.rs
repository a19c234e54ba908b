//! Amounts that move between accounts add up to 0, also after a failover. In the layout `spread` they have one hash tag.

use fulmar_node::Port;

use super::{Client, Command, Reply, command, in_transaction};
use crate::checkers::{Case, Excuse, require};
use crate::plan::pick;

/// An account is a string, a field and the start of a long string, in each of some databases. Databases 13 and 14 are swapped now and then, and 15 is
/// flushed, so that one trades only with itself.
const ACCOUNTS_COUNT: u8 = 6;
const ADD_UP: &str = "local sum = 0 \
    for database in ARGV[2]:gmatch('%d+') do redis.call('SELECT', database) for n = 0, ARGV[1] - 1 do \
        sum = sum + (redis.call('GET', KEYS[1] .. 's' .. n) or 0) + (redis.call('HGET', KEYS[1] .. 'h' .. n, 'f') or 0) \
            + (tonumber(redis.call('GETRANGE', KEYS[1] .. 'l' .. n, 0, 11)) or 0) \
    end end return sum";

/// Moves an amount from a short string to a long one, which it edits, or replaces by one of a given length.
/// The longest come behind other long values, so that their transaction spans two cuts.
const BOOK_LONG: &str = "local old = tonumber(redis.call('GETRANGE', KEYS[1], 0, 11)) or 0 \
    local new = string.format('%12d', old + ARGV[1]) \
    if ARGV[2] == '1000000' then local long = string.rep(string.rep('y', 1000), 1000) \
        for n = 1, 3 do redis.call('SET', '{' .. KEYS[1] .. '}' .. n, long) end end \
    if ARGV[2] == '0' then redis.call('SETRANGE', KEYS[1], 0, new) else redis.call('SET', KEYS[1], new .. string.rep('x', ARGV[2])) end \
    redis.call('DECRBY', KEYS[2], ARGV[1])";

pub(super) async fn move_and_add_up(client: &mut Client) -> Option<()> {
    let (since, name) = (client.now(), client.fresh_name("account"));
    let (name, databases) = match client.scene.setup.is_one_server() {
        true => (name, "0 13 14 15"),
        false => (format!("{{{name}}}"), "0"),
    };
    let add_up = command![
        "EVAL_RO",
        ADD_UP,
        "1",
        name,
        ACCOUNTS_COUNT.to_string(),
        databases
    ];
    while client.pause().await {
        let Some(mut connection) = client.connect(Port::Resp) else {
            continue;
        };
        while client.pause().await {
            let mut commands: Vec<_> = (0..client.rng.u8(1..8))
                .flat_map(|_| step(client, &name))
                .collect();
            commands.push(add_up.clone());
            // Meanwhile a replica shows the states that a failover could leave.
            let replica = client.connect(Port::Replica);
            connection.send(&commands);
            if let Some(mut replica) = replica {
                for _ in 0..4 {
                    let Some(sum) = replica.call(add_up.clone()).await else {
                        break;
                    };
                    judge(client, &sum, (&name, since), true)?;
                }
            }
            let Some(replies) = connection.replies(commands.len()).await else {
                break;
            };
            judge(client, replies.last()?, (&name, since), false)?;
        }
    }
    Some(())
}

fn step(client: &mut Client, name: &str) -> Vec<Command> {
    let has_databases = client.scene.setup.is_one_server();
    let databases: &[&str] = if !has_databases {
        &["0"]
    } else if client.one_in(4) {
        &["15"]
    } else {
        &["0", "13", "14"]
    };
    let amount = client.rng.i32(1..1_000);
    if client.one_in(24) {
        let spans_cuts = has_databases && !client.scene.setup.is_memory_full && amount % 4 == 0;
        let longest = if spans_cuts { "1000000" } else { "300000" };
        let length = pick(
            &mut client.rng,
            &["0", "0", "0", "1", "5000", "5000", "70000", longest],
        );
        return vec![
            command!["SELECT", "0"],
            command![
                "EVAL",
                BOOK_LONG,
                "2",
                format!("{name}l0"),
                format!("{name}s0"),
                amount.to_string(),
                length
            ],
        ];
    }
    let mut book = |amount: i32| {
        let (number, amount) = (client.rng.u8(..ACCOUNTS_COUNT), amount.to_string());
        let change = match client.rng.bool() {
            true => command!["INCRBY", format!("{name}s{number}"), amount],
            false => command!["HINCRBY", format!("{name}h{number}"), "f", amount],
        };
        [command!["SELECT", pick(&mut client.rng, databases)], change]
    };
    let commands = [book(amount), book(-amount)].concat();
    match client.rng.u8(..100) {
        0 if has_databases => vec![command!["SELECT", "15"], command!["FLUSHDB"]],
        1..5 if has_databases => vec![command!["SWAPDB", "13", "14"]],
        5..50 => in_transaction(commands),
        _ => {
            let script = "for _, line in ipairs(ARGV) do local words = {} \
                for word in line:gmatch('%S+') do table.insert(words, word) end redis.call(unpack(words)) end";
            vec![
                command!["EVAL", script, "1", name]
                    .into_iter()
                    .chain(commands.iter().map(|words| words.join(&b' ')))
                    .collect(),
            ]
        }
    }
}

/// `None` if the sum is wrong, so that the client begins again with other accounts.
fn judge(
    client: &Client,
    sum: &Reply,
    (name, since): (&str, u64),
    is_at_replica: bool,
) -> Option<()> {
    let &Reply::Integer(sum) = sum else {
        return Some(());
    };
    client.scene.judge("sums", |checkers, now| {
        let (timeline, case) = (
            &checkers.timeline,
            &Case {
                keys: Some(
                    (0..ACCOUNTS_COUNT)
                        .flat_map(|number| {
                            ["s", "h", "l"].map(|kind| format!("{name}{kind}{number}"))
                        })
                        .collect(),
                ),
                machines: 0,
                span: since..now,
            },
        );
        let holds = sum == 0
            || timeline.excuse(
                Excuse::Evicted,
                case,
                timeline.was_evicted_at(case, is_at_replica),
            )
            || timeline.excuse(
                Excuse::FullReplica,
                case,
                timeline.was_full(case) && (is_at_replica || timeline.has_failed_over(case)),
            )
            || timeline.excuse(
                Excuse::Invalidated,
                case,
                timeline.was_invalidated(case) || is_at_replica && timeline.is_invalidating(case),
            )
            || timeline.excuse(Excuse::LateCopy, case, timeline.has_lost_copies(case));
        require(holds, || {
            format!("the accounts add up to {sum}; at a replica: {is_at_replica}")
        })
    });
    (sum == 0).then_some(())
}
