//! A client that looks at all nodes for the writes that are or may be reported as not executed, before the next ones hide them.

use fulmar_node::Port;

use super::keys::{begin_read, end_read};
use super::{Client, command};
use crate::kernel::MS;
use crate::world::REFERENCE;

pub(super) async fn look_for_refused_writes(client: &mut Client) -> Option<()> {
    let (keys, mut asked) = (
        client.checkers().history.take_doubtful(client.now()),
        Vec::new(),
    );
    for machine in (0..REFERENCE).filter(|_| !keys.is_empty()) {
        if let Some(mut connection) = client.connect_to(machine, Port::ClusterClient) {
            let reads: Vec<_> = keys
                .iter()
                .map(|key| begin_read(client, &connection, key))
                .collect();
            keys.iter()
                .for_each(|key| connection.send(&[command!["GET", key]]));
            asked.push((connection, reads));
        }
    }
    // It does not wait for nodes that are cut off.
    client.sleep(20 * MS).await;
    for (mut connection, reads) in asked {
        for (read, reply) in reads
            .iter()
            .zip(connection.take_messages().unwrap_or_default())
        {
            end_read(client, read, &reply);
        }
    }
    Some(())
}
