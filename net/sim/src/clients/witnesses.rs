//! The client that writes some keys before all others, and looks for them at the end.

use fulmar_node::Port;

use super::{Client, Reply, command, invalidations};
use crate::checkers::losses::witnesses;
use crate::kernel::MS;

pub(super) async fn write(client: &mut Client) -> Option<()> {
    while client.connect_to(0, Port::Resp).is_none() {
        client.sleep(10 * MS).await;
    }
    let (mut connection, setup) = (client.connect_for_good(), client.scene.setup.clone());
    let mut commands: Vec<_> = witnesses().map(|key| command!["SET", key, "1"]).collect();
    commands.extend(invalidations::first_writes(client));
    commands.push(command![
        "WAIT",
        usize::from(setup.replicas)
            .min(setup.cores.len() - setup.voter.iter().len() - 1)
            .to_string(),
        "0"
    ]);
    connection.pipeline(&commands).await?;
    let mut are_saved = true;
    for machine in (0..setup.cores.len()).filter(|_| setup.snapshot_ms.is_some()) {
        let mut saver = client.connect_to(machine, Port::Resp)?;
        if setup.has_faulty_flash() {
            // A snapshot waits that long for a flash disk that hangs.
            saver.blocks_us = 20_000 * MS;
        }
        are_saved &= saver.call(command!["SAVE"]).await?.text() == b"OK";
    }
    client.scene.checkers().losses.written_at = are_saved.then(|| client.scene.kernel.now());
    Some(())
}

pub(super) async fn read(client: &mut Client) -> Option<()> {
    let commands: Vec<_> = witnesses().map(|key| command!["EXISTS", key]).collect();
    let replies = client.connect_for_good().pipeline(&commands).await?;
    let missing = witnesses()
        .zip(replies)
        .filter(|(_, reply)| *reply == Reply::Integer(0));
    let missing: Vec<_> = missing.map(|(key, _)| key).collect();
    client.scene.judge("losses", |checkers, now| {
        checkers.losses.check(&missing, &checkers.timeline, now)
    });
    Some(())
}
