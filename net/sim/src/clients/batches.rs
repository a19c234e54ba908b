//! Clients that fill a key of their own, and take batches out of it in all ways.

use fulmar_node::Port;

use super::{Client, Command, Connection, Failure, Reply, command, in_transaction, spell};
use crate::checkers::Case;
use crate::checkers::batches::{Batch, check_cap};
use crate::plan::pick;

/// How an element E is added to the key K, how they are counted, and the ways to take some. T is a key beside it.
#[rustfmt::skip]
const KINDS: [(&str, &str, &[&str]); 5] = [
    ("RPUSH K E", "LLEN K", &["LPOP K 3", "LMPOP 1 K RIGHT COUNT 99", "LRANGE K 0 -1; DEL K", "LRANGE K 0 1; LTRIM K 2 -1"]),
    ("SADD K E", "SCARD K", &["SPOP K 2", "SMEMBERS K; UNLINK K", "SRANDMEMBER K -99999999; DEL K"]),
    ("ZADD K 1 E", "ZCARD K", &["ZPOPMIN K 4", "ZRANGE K 0 1; ZREMRANGEBYRANK K 0 1", "ZRANDMEMBER K -99999999; DEL K"]),
    ("HSET K E 1", "HLEN K", &["HKEYS K; PEXPIREAT K 1", "HGETALL K; RENAME K T"]),
    ("XADD K * f E", "XLEN K", &["XRANGE K - +; XTRIM K MAXLEN 0", "XREADGROUP GROUP g c STREAMS K >; XTRIM K MAXLEN 0"]),
];
const CAP: usize = 3;
const BYTES_MAX: usize = 400_000;

pub(super) async fn fill_and_take(client: &mut Client) -> Option<()> {
    let (mut connection, since) = (client.connect(Port::Resp)?, client.now());
    let (name, (add, count, takers)) = (client.fresh_name("batch"), pick(&mut client.rng, &KINDS));
    let [key, target, capped] = ["from", "to", "capped"].map(|end| format!("{{{name}}}{end}"));
    let (keys, bytes) = (
        [("K", &*key), ("T", &*target)],
        pick(&mut client.rng, &[5, 300, 6_000]),
    );
    if add.starts_with('X') {
        connection
            .call(spell("XGROUP CREATE K g 0 MKSTREAM", &keys))
            .await?
            .is_ok()
            .then_some(())?;
    }
    let (mut batch, mut numbers) = (Batch::default(), 1..);
    while client.pause().await && !client.one_in(40) {
        let room = (BYTES_MAX / bytes).saturating_sub(batch.len());
        for number in numbers
            .by_ref()
            .take(pick(&mut client.rng, &[1, 2, 10]).min(room))
        {
            let element = format!("{number}{}", ".".repeat(bytes));
            match connection
                .call(spell(add, &[keys[0], ("E", &element)]))
                .await?
                .failure()
            {
                None => batch.add(number),
                Some(Failure::Unknown) => return None,
                Some(_) => {}
            }
        }
        let taker = pick(&mut client.rng, takers);
        connection.asks_too_much = taker.contains("-99999999");
        let reply = take(client, &mut connection, taker, &keys).await?;
        connection.asks_too_much = false;
        let left = connection.call(spell(count, &keys)).await?;
        (!reply.has(Failure::Unknown) && !left.has_error()).then_some(())?;
        let verdict = batch.take(&reply, &left);
        // A group does not deliver again what it has read.
        let goes_on = verdict.is_ok() && !(reply.has_error() && taker.starts_with("XREADGROUP"));
        client.scene.judge("batches", |checkers, now| {
            checkers
                .timeline
                .unless_lost(verdict, &Case::of_key(&key, since..now))
        });
        goes_on.then_some(())?;
        add_to_capped(client, &mut connection, &capped, bytes).await?;
    }
    connection
        .call(command!["DEL", key, target, capped])
        .await
        .map(drop)
}

/// Sends a taker's commands one by one, in a transaction, or in a script.
async fn take(
    client: &mut Client,
    connection: &mut Connection,
    taker: &str,
    keys: &[(&str, &str); 2],
) -> Option<Reply> {
    let commands: Vec<Command> = taker.split(';').map(|text| spell(text, keys)).collect();
    match client.rng.u8(..3) {
        0 => connection.pipeline(&in_transaction(commands)).await?.pop(),
        1 => {
            let call = |command: &Command| {
                format!(
                    "redis.call('{}')",
                    String::from_utf8_lossy(&command.join(&b"', '"[..]))
                )
            };
            let mut calls: Vec<_> = commands.iter().map(call).collect();
            if client.one_in(4) {
                calls.push("string.rep('x', 2^30)".to_owned());
                connection.asks_too_much = true;
            }
            connection
                .call(command![
                    "EVAL",
                    format!("return {{{}}}", calls.join(", ")),
                    "2",
                    keys[0].1,
                    keys[1].1
                ])
                .await
        }
        _ => {
            let mut replies = Vec::new();
            for command in commands {
                if !replies.iter().any(Reply::has_error) {
                    replies.push(connection.call(command).await?);
                }
            }
            Some(Reply::List(b'*', replies))
        }
    }
}

async fn add_to_capped(
    client: &Client,
    connection: &mut Connection,
    key: &str,
    bytes: usize,
) -> Option<()> {
    let add = command![
        "XADD",
        key,
        "MAXLEN",
        "~",
        CAP.to_string(),
        "*",
        "f",
        vec![b'.'; bytes]
    ];
    let length = connection.pipeline(&[add, command!["XLEN", key]]).await?[1].count()?;
    client
        .scene
        .judge("batches", |_, _| check_cap(length, CAP, bytes));
    Some(())
}
