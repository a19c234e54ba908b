//! Clients that increment one key under WATCH, or by memcached's compare-and-set.

use fulmar_node::Port;

use super::slot_map::{SlotMap, is_redirection};
use super::{Client, Reply, command, memcached};
use crate::checkers::Case;
use crate::checkers::transactions::Transactions;

const KEY: &str = "guarded";

pub(super) async fn increment(client: &mut Client) -> Option<()> {
    match client.rng.u8(..3) {
        0 => return increment_through_any_node(client).await,
        1 => return increment_by_version(client).await,
        _ => {}
    }
    let mut map = SlotMap::fetch(client).await?;
    while client.pause().await {
        let (connection, since) = (map.connection(client, KEY)?, client.now());
        // Like many libraries, it does not look at the reply to WATCH unless that is a redirection.
        let replies = connection.pipeline(&[command!["WATCH", KEY]]).await?;
        let is_moved = is_redirection(&replies[0])
            || replies[0].failure() == Some(super::Failure::Unavailable);
        let value = loop {
            let value = connection.call(command!["GET", KEY]).await?;
            if is_moved || is_redirection(&value) {
                return None;
            }
            if value.failure().is_none() {
                break value.number().unwrap_or(0);
            }
            client.pause().await;
        };
        client.pause().await;
        let next = (value + 1).to_string();
        let replies = connection
            .pipeline(&[
                command!["MULTI"],
                command!["SET", KEY, next],
                command!["EXEC"],
            ])
            .await?;
        judge(
            client,
            &replies[2],
            value,
            &Case::of_key(KEY, since..client.now()).through(connection.machine),
        );
        if replies.iter().any(is_redirection) {
            return None;
        }
    }
    Some(())
}

/// A plain client, whose transaction also has a key that may be on another node.
async fn increment_through_any_node(client: &mut Client) -> Option<()> {
    let mut connection = client.connect(Port::Resp)?;
    let other = client.fresh_name("beside");
    while client.pause().await {
        let since = client.now();
        let replies = connection
            .pipeline(&[command!["WATCH", KEY], command!["GET", KEY]])
            .await?;
        if !replies[0].is_ok() || replies[1].failure().is_some() {
            return None;
        }
        let value = replies[1].number().unwrap_or(0);
        client.pause().await;
        let queue = [
            command!["MULTI"],
            command!["SET", KEY, (value + 1).to_string()],
            command!["SET", other, "1"],
            command!["EXEC"],
        ];
        let replies = connection.pipeline(&queue).await?;
        let keys = Some(vec![KEY.to_owned(), other.clone()]);
        judge(
            client,
            &replies[3],
            value,
            &Case {
                keys,
                machines: 1 << connection.machine,
                span: since..client.now(),
            },
        );
    }
    Some(())
}

async fn increment_by_version(client: &mut Client) -> Option<()> {
    let mut connection = client.connect(Port::Memcached)?;
    while client.pause().await {
        let (since, read) = (
            client.now(),
            connection.call(command!["mg", KEY, "v", "c"]).await?,
        );
        let (value, condition) = match read.items() {
            [_, value] => (
                value.number()?,
                format!("C{}", memcached::flag(&read, 'c')?),
            ),
            _ if read == Reply::Null => (0, "ME".to_owned()),
            _ => return None,
        };
        client.pause().await;
        let stored = connection
            .call(command!["ms", KEY, (value + 1).to_string(), condition])
            .await?;
        if stored.text() == b"HD" {
            claim(client, value, since);
        }
    }
    Some(())
}

fn judge(client: &Client, executed: &Reply, value: u64, case: &Case) {
    client
        .scene
        .judge("transactions", |_, _| Transactions::check_whole(executed));
    if executed.items().first().is_some_and(Reply::is_ok) {
        claim(client, value, case.span.start);
    }
}

fn claim(client: &Client, value: u64, since: u64) {
    client.scene.judge("transactions", |checkers, now| {
        checkers
            .transactions
            .claim(value, Case::of_key(KEY, since..now), &checkers.timeline)
    });
}
