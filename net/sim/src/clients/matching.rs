//! Clients that write some keys, delete them by a pattern, and expect never to see them again.

use fulmar_node::Port;

use super::{Client, Command, Reply, command};
use crate::checkers::{Case, Excuse, require};
use crate::kernel::MS;

/// DELMATCH outlasts most faults.
pub(super) const PATIENCE_US: u64 = 31_000 * MS;

pub(super) async fn write_and_delete(client: &mut Client) -> Option<()> {
    let mut connection = client.connect(Port::Resp)?;
    while client.pause().await {
        let name = client.fresh_name("matching");
        let keys: Vec<String> = (0..40).map(|number| format!("{name}:{number}")).collect();
        let (since, writes): (_, Vec<Command>) = (
            client.now(),
            keys.iter().map(|key| command!["SET", key, "1"]).collect(),
        );
        // A write whose outcome is unknown may still be on its way.
        connection
            .pipeline(&writes)
            .await?
            .iter()
            .all(Reply::is_ok)
            .then_some(())?;
        let (parts_count, pattern) = (16, format!("{name}:*"));
        let part = client.rng.u16(..parts_count);
        connection.blocks_us = PATIENCE_US;
        let deleted = connection
            .call(command![
                "DELMATCH",
                pattern,
                "PART",
                part.to_string(),
                parts_count.to_string()
            ])
            .await?;
        connection.blocks_us = 0;
        matches!(deleted, Reply::Integer(_)).then_some(())?;
        client.pause().await;
        for key in keys
            .iter()
            .filter(|key| fulmar_cluster::Range::of(key.as_bytes()).index() % parts_count == part)
        {
            let is_left = connection.call(command!["EXISTS", key]).await? == Reply::Integer(1);
            client.scene.judge("matching", |checkers, now| {
                let (timeline, case) = (&checkers.timeline, &Case::of_key(key, since..now));
                let may_be_back = || {
                    timeline.excuse(Excuse::OtherSide, case, timeline.had_two_sides(case))
                        || timeline.excuse(Excuse::LostRange, case, timeline.has_lost_copies(case))
                };
                require(!is_left || may_be_back(), || format!("{key} is left"))
            });
        }
    }
    Some(())
}
