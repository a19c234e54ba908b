//! Cluster clients that increment one key under WATCH.

use super::slot_map::{SlotMap, is_redirection};
use super::{Client, command};

const KEY: &str = "guarded";

pub(super) async fn increment(client: &mut Client) -> Option<()> {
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
        if replies[2].items().first().is_some_and(super::Reply::is_ok) {
            client.scene.judge("transactions", |checkers, _| {
                checkers
                    .transactions
                    .claim(value, since, &checkers.timeline)
            });
        }
        if replies.iter().any(is_redirection) {
            return None;
        }
    }
    Some(())
}
