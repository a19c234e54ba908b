//! A client that keeps what it has read until it is told that the key has changed.

use std::collections::BTreeMap;

use fulmar_node::Port;

use super::keys::{begin_read, end_read};
use super::{Client, Reply, command, in_transaction};
use crate::checkers::history::Read;
use crate::checkers::tracking;
use crate::kernel::MS;
use crate::plan::pick;

pub(super) async fn read_and_keep(client: &mut Client) -> Option<()> {
    let machine = client.any_machine()?;
    let mut connection = client.connect_to(machine, Port::Resp)?;
    let mode = pick(&mut client.rng, &["NOLOOP", "BCAST", "OPTIN"]);
    let replies = connection
        .pipeline(&[
            command!["HELLO", "3"],
            command!["CLIENT", "TRACKING", "ON", mode],
        ])
        .await?;
    replies[1].is_ok().then_some(())?;
    let mut kept: BTreeMap<String, (Read, Reply)> = BTreeMap::new();
    while client.pause().await {
        for push in connection.take_messages()? {
            match &push.items()[1] {
                Reply::Null => kept.clear(),
                keys => kept.retain(|key, _| {
                    keys.items()
                        .iter()
                        .all(|other| other.text() != key.as_bytes())
                }),
            }
        }
        for (read, value) in kept.values() {
            client.scene.judge("tracking", |checkers, now| {
                tracking::check_kept(read, value, checkers, now)
            });
        }
        let keys = client.checkers().history.keys();
        let Some(key) = client
            .rng
            .choice(keys)
            .filter(|key| !kept.contains_key(key))
        else {
            continue;
        };
        let mut commands = vec![command!["GET", key]];
        if mode == "OPTIN" {
            commands.insert(0, command!["CLIENT", "CACHING", "YES"]);
        }
        let is_transaction = client.one_in(3);
        if is_transaction {
            commands = in_transaction(commands);
        }
        let read = begin_read(client, &connection, &key);
        connection.send(&commands);
        let last = connection.replies(commands.len()).await?.pop()?;
        let value = last.items().last().unwrap_or(&last);
        end_read(client, &read, value);
        if client.scene.kernel.now() > read.sender.at + 500 * MS {
            // Invalidations have queued up behind that reply.
            connection.pipeline(&[command!["PING"]]).await?;
        }
        if value.failure().is_none() && !last.items().iter().any(|one| one.failure().is_some()) {
            kept.insert(key, (read, value.clone()));
        }
    }
    Some(())
}
