//! Clients with large collections under long keys.

use fulmar_node::Port;

use super::{Client, Command, command, spell};
use crate::checkers::{Case, require};
use crate::kernel::MS;
use crate::plan::pick;

/// Commands that copy the set K to T, and how the copy is counted.
const COPIES: [(&str, &str); 5] = [
    ("SUNIONSTORE T K", "SCARD T"),
    ("ZUNIONSTORE T 2 K K", "ZCARD T"),
    ("SORT K STORE T", "LLEN T"),
    ("COPY K T", "SCARD T"),
    (
        "EVAL return(redis.call('SDIFFSTORE',KEYS[1],KEYS[2])) 2 T K",
        "SCARD T",
    ),
];

const DAY_SECONDS: usize = 86_400;

fn any_key(client: &mut Client, prefix: &str) -> String {
    format!(
        "{{{}}}{}",
        client.fresh_name(prefix),
        "k".repeat(pick(&mut client.rng, &[1, 200, 200, 3_000]))
    )
}

/// Sends pipelines of heavy commands. Each result that is confirmed exists.
pub(super) async fn copy_sets(client: &mut Client) -> Option<()> {
    // It hangs up only once. What it leaves behind would soon keep all cores busy with copies and snapshots.
    let machine = client.any_machine()?;
    let mut connection = match client.names_count {
        0 => client.connect(Port::Resp)?,
        _ => client.connect_to(machine, Port::Resp)?,
    };
    let (key, since) = (any_key(client, "heavy"), client.now());
    let (size, depth) = pick(&mut client.rng, &[(200, 40), (1_000, 8), (9_000, 1)]);
    let members = (0..size).map(|number| number.to_string().into_bytes());
    let added = connection
        .call(command!["SADD", key].into_iter().chain(members).collect())
        .await?;
    while added.count() == Some(size) && client.pause().await {
        let ((copy, count), name) = (pick(&mut client.rng, &COPIES), client.fresh_name(&key));
        let targets: Vec<_> = (0..depth).map(|index| format!("{name}.{index}")).collect();
        let each = |text| -> Vec<Command> {
            targets
                .iter()
                .map(|target| spell(text, &[("K", &key), ("T", target)]))
                .collect()
        };
        let copied = connection.pipeline(&each(copy)).await?;
        let us = client.rng.u64(..2_000 * MS);
        client.sleep(us).await;
        let counted = connection.pipeline(&each(count)).await?;
        for (target, (copied, counted)) in targets.iter().zip(copied.iter().zip(&counted)) {
            if !copied.has_error() && !counted.has_error() {
                client.scene.judge("results", |checkers, now| {
                    let verdict = require(counted.count() == Some(size), || {
                        format!("{copy} of {size} got {copied:?}, and has left {counted:?}")
                    });
                    let keys = Some(vec![key.clone(), target.clone()]);
                    checkers.timeline.unless_lost(
                        verdict,
                        &Case {
                            keys,
                            machines: 0,
                            span: since..now,
                        },
                    )
                });
            }
        }
        connection.pipeline(&each("DEL T")).await?;
    }
    // The next set is as expensive.
    client.sleep(500 * MS).await;
    Some(())
}

/// Keeps a large hash, whose TTL it changes with each use. Another key tells that TTL, also after a restart.
pub(super) async fn slide_ttl(client: &mut Client) -> Option<()> {
    let machine = client.any_machine()?;
    let (mut connection, key) = (
        client.connect_to(machine, Port::Resp)?,
        format!("{{sliding}}{}", "k".repeat(200)),
    );
    // A snapshot takes several steps for it.
    let value = vec![
        b'v';
        if client.scene.setup.is_memory_full {
            3_000
        } else {
            20_000
        }
    ];
    let fields: Vec<_> = (0..150)
        .map(|field| command!["HSET", key, field.to_string(), value])
        .collect();
    connection.pipeline(&fields).await?;
    let mut since = 0;
    while client.has_time() {
        let (days, sent_at) = (client.rng.usize(..3), client.now());
        let text = format!(
            "MULTI; GET {{sliding}}; TTL K; SET {{sliding}} {days} EX 900; HSET K used 1; EXPIRE K {}; EXEC",
            1 + days * DAY_SECONDS
        );
        let commands: Vec<_> = text
            .split(';')
            .map(|one| spell(one, &[("K", &key)]))
            .collect();
        let reply = connection.pipeline(&commands).await?.pop()?;
        // With full memory some of the writes may fail.
        if let ([days, ttl, ..], false) = (reply.items(), client.scene.setup.is_memory_full)
            && let Some(days @ 1..) = days.number()
        {
            client.scene.judge("expiry", |checkers, now| {
                let is_right = ttl
                    .count()
                    .is_some_and(|ttl| ((ttl + DAY_SECONDS / 2) / DAY_SECONDS) as u64 == days);
                // A replica may have a part of a transaction, but a snapshot may not.
                let is_excused = || {
                    client.scene.setup.is_cluster
                        && checkers
                            .timeline
                            .excuses_loss(&Case::of_key(&key, since..now))
                };
                require(is_right || is_excused(), || {
                    format!("a key that was given {days} days has the TTL {ttl:?}")
                })
            });
            since = sent_at;
        }
        client.sleep(10 * MS).await;
    }
    Some(())
}
