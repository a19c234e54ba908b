//! Clients that write through one node, and wait at another to hear of it.

use fulmar_node::Port;

use super::{Client, Reply, command};
use crate::checkers::{Case, Excuse, require};
use crate::kernel::MS;

const WAIT_MS: u64 = 1_000;

/// Each write has one keyspace event.
pub(super) async fn hear_key_events(client: &mut Client) -> Option<()> {
    let (mut writer, mut listener) = (client.connect(Port::Resp)?, client.connect(Port::Resp)?);
    let (key, first_at) = (client.fresh_name("heard"), client.now());
    listener
        .call(command!["SUBSCRIBE", format!("__keyspace@0__:{key}")])
        .await?
        .items()
        .first()?;
    while client.pause().await {
        let since = client.now();
        writer.call(command!["INCR", key]).await?.count()?;
        let (written_at, mut events) = (client.now(), Vec::new());
        while events.is_empty() && client.now() < written_at + WAIT_MS * MS {
            client.sleep(20 * MS).await;
            events = listener.take_messages()?;
        }
        let is_heard = matches!(&events[..], [event] if event.items()[2].text() == b"incrby");
        client.scene.judge("events", |checkers, now| {
            let (timeline, case) = (
                &checkers.timeline,
                &Case::of_key(&key, since..now).through(listener.machine),
            );
            let is_excused = || {
                timeline.excuse(
                    Excuse::LostMessage,
                    case,
                    timeline.was_struck(case) || timeline.was_changing(case),
                ) || timeline.excuses_delay(case, WAIT_MS * MS, WAIT_MS * MS / 2)
            };
            let verdict = require(is_heard || events.is_empty() && is_excused(), || {
                format!("one INCR has the events {events:?}: {case:?}")
            });
            // A deposed primary may have executed a write that its successor then did again.
            if events.len() == 2 {
                timeline.unless_lost(verdict, &Case::of_key(&key, first_at..now))
            } else {
                verdict
            }
        });
        is_heard.then_some(())?;
    }
    Some(())
}

/// A blocked XREAD gets its entry at once, also after one that was not for it.
pub(super) async fn follow_stream(client: &mut Client) -> Option<()> {
    let (mut writer, mut reader) = (client.connect(Port::Resp)?, client.connect(Port::Resp)?);
    let (key, first_at) = (client.fresh_name("followed"), client.now());
    reader.blocks_us = WAIT_MS * MS;
    for last in (1..).step_by(2) {
        let since = client.now();
        reader.send(&[command![
            "XREAD",
            "BLOCK",
            WAIT_MS.to_string(),
            "STREAMS",
            key,
            last.to_string()
        ]]);
        client.pause().await.then_some(())?;
        writer
            .call(command!["XADD", key, last.to_string(), "f", "v"])
            .await?;
        client.sleep(5 * MS).await;
        let id = writer
            .call(command!["XADD", key, (last + 1).to_string(), "f", "v"])
            .await?;
        let (written_at, reply) = (client.now(), reader.reply().await?);
        (!id.has_error() && !reply.has_error() && written_at < since + WAIT_MS * MS / 2)
            .then_some(())?;
        let entries = reply
            .items()
            .first()
            .map_or(&[][..], |stream| stream.items()[1].items());
        client.scene.judge("events", |checkers, now| {
            let (timeline, case) = (
                &checkers.timeline,
                &Case::of_key(&key, since..now).through(reader.machine),
            );
            let is_excused = || {
                timeline.excuse(
                    Excuse::Unavailable,
                    case,
                    timeline.was_struck(case) || timeline.was_changing(case),
                ) || timeline.excuses_delay(case, WAIT_MS * MS / 2, WAIT_MS * MS / 4)
            };
            let has_entry = matches!(entries, [entry] if entry.items()[0] == id);
            let is_right = has_entry && now < written_at + WAIT_MS * MS / 2
                || (has_entry || reply == Reply::Null) && is_excused();
            let verdict = require(is_right, || {
                format!("XREAD got {reply:?} beside {id:?}: {case:?}")
            });
            timeline.unless_lost(verdict, &Case::of_key(&key, first_at..now))
        });
    }
    Some(())
}
