//! A client whose keys expire while it watches and tracks them.

use fulmar_node::Port;

use super::{Client, Command, Reply, command, spell};
use crate::checkers::Case;
use crate::checkers::expiry::{self, LATE_US_MAX};
use crate::kernel::MS;
use crate::plan::pick;

/// Ways to give the key K something that lasts for T ms, and a read that counts it.
const WAYS: [(&str, &str); 5] = [
    ("SET K V PX T", "EXISTS K"),
    ("SET K V EX 900; GETEX K PX T", "EXISTS K"),
    ("RPUSH K V; PEXPIRE K T", "LLEN K"),
    ("SADD O V; PEXPIRE O T; RENAME O K", "SCARD K"),
    (
        "HSETEX K EX 900 FIELDS 1 late V; HSETEX K PX T FIELDS 1 soon V",
        "HEXISTS K soon",
    ),
];

pub(super) async fn outlive_keys(client: &mut Client) -> Option<()> {
    let mut connection = client.connect(Port::Resp)?;
    connection.call(command!["HELLO", "3"]).await?;
    connection
        .call(command!["CLIENT", "TRACKING", "ON"])
        .await?
        .is_ok()
        .then_some(())?;
    while client.pause().await {
        let (key, ttl_ms) = (client.fresh_name("brief"), client.rng.u64(100..600));
        let (write, read) = pick(&mut client.rng, &WAYS);
        let (other, ttl, value) = (
            format!("{{{key}}}"),
            ttl_ms.to_string(),
            "v".repeat(pick(&mut client.rng, &[1, 40_000])),
        );
        let words = [("K", &*key), ("O", &other), ("T", &ttl), ("V", &value)];
        let commands = |text: &str| -> Vec<Command> {
            text.split(';').map(|one| spell(one, &words)).collect()
        };

        let since = client.now();
        let before = connection
            .pipeline(&commands(&format!("{write}; WATCH K; {read}")))
            .await?;
        (!before.iter().any(Reply::has_error) && client.now() < since + ttl_ms * MS / 2)
            .then_some(())?;
        client.sleep(ttl_ms * MS + LATE_US_MAX).await;
        let pushes = connection.take_messages()?;
        let after = connection
            .pipeline(&commands(&format!("MULTI; EXEC; {read}; DEL K")))
            .await?;
        (!after.iter().any(Reply::has_error)).then_some(())?;

        let names_key = |keys: &Reply| {
            *keys == Reply::Null || keys.items().iter().any(|one| one.text() == key.as_bytes())
        };
        let seen = expiry::Seen {
            counts: [before.last()?.count()?, after[2].count()?],
            is_field: read.starts_with("HEXISTS"),
            is_invalidated: pushes.iter().any(|push| names_key(&push.items()[1])),
            is_aborted: after[1] == Reply::Null,
        };
        client.scene.judge("expiry", |checkers, now| {
            expiry::check(
                &seen,
                &Case::of_key(&key, since..now).through(connection.machine),
                &checkers.timeline,
            )
        });
    }
    Some(())
}
