//! An application that invalidates cached values in all ways, each once and through any node.

use fulmar_cluster::Range;
use fulmar_node::Port;

use super::matching::PATIENCE_US;
use super::{Client, Command, Reply, spell};
use crate::checkers::Case;
use crate::checkers::invalidations::{CACHED_COUNT, check};
use crate::plan::pick;

fn key_of(number: usize) -> String {
    format!("cached:{number}")
}

/// One of two commands, by the type of the key.
fn command_for(client: &Client, number: usize, [on_string, on_hash]: [&str; 2]) -> Command {
    let (key, is_hash) = (
        key_of(number),
        number.is_multiple_of(4) && !client.scene.setup.is_upgraded,
    );
    let range = Range::of(key.as_bytes()).index().to_string();
    spell(
        if is_hash { on_hash } else { on_string },
        &[("key", &key), ("range", &range)],
    )
}

pub(super) fn first_writes(client: &Client) -> impl Iterator<Item = Command> {
    let texts = [
        ["SET key old", "HSET key field old"],
        ["EXPIRE key 99999"; 2],
    ];
    (0..CACHED_COUNT).flat_map(move |number| texts.map(|texts| command_for(client, number, texts)))
}

pub(super) async fn invalidate_one(client: &mut Client) -> Option<()> {
    let number =
        Some(client.checkers().invalidations.taken_count).filter(|&count| count < CACHED_COUNT)?;
    let machine = client.any_machine()?;
    let mut connection = client.connect_to(machine, Port::Resp)?;
    client.checkers().invalidations.taken_count += 1;
    let texts = [
        ["DEL key", "UNLINK key"],
        ["SET key new", "HSET key field new"],
        ["SET key new XX", "HDEL key field"],
        ["PEXPIRE key 0"; 2],
        ["DELMATCH key PART range 2048"; 2],
    ];
    let (texts, since) = (pick(&mut client.rng, &texts), client.now());
    connection.blocks_us = PATIENCE_US;
    if !matches!(
        connection.call(command_for(client, number, texts)).await?,
        Reply::Error(_)
    ) {
        let case = Case::of_key(&key_of(number), since..client.now()).through(machine);
        client.checkers().invalidations.confirmed.push((
            number,
            case,
            texts[0].starts_with("DELMATCH"),
        ));
    }
    Some(())
}

pub(super) async fn read_all(client: &mut Client) -> Option<()> {
    let confirmed = std::mem::take(&mut client.checkers().invalidations.confirmed);
    let reads = Vec::from_iter(
        confirmed
            .iter()
            .map(|&(number, ..)| command_for(client, number, ["GET key", "HGET key field"])),
    );
    let values = client.connect_for_good().pipeline(&reads).await?;
    for ((_, case, by_pattern), value) in confirmed.iter().zip(values) {
        client.scene.judge("invalidations", |checkers, now| {
            check(
                (case, *by_pattern),
                value.text() == b"old",
                &checkers.timeline,
                now,
            )
        });
    }
    Some(())
}
