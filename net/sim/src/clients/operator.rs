//! An operator who stops all nodes, as `fulmar cluster stop` does.

use fulmar_node::Port;

use super::{Client, Reply, command};
use crate::kernel::MS;

/// It waits at most this many rounds for the replicas.
const ROUNDS_MAX: u32 = 50;

pub(super) async fn stop_all(client: &mut Client) -> Option<()> {
    let (count, is_cluster) = (
        client.scene.setup.cores.len(),
        client.scene.setup.is_cluster,
    );
    let connect = |machine| client.connect_to(machine, Port::Resp);
    let mut connections = (0..count).map(connect).collect::<Option<Vec<_>>>()?;
    let mut quiet_count = 0;
    for _ in 0..if is_cluster { ROUNDS_MAX } else { 0 } {
        let mut is_quiet = true;
        for connection in &mut connections {
            is_quiet &= connection.call(command!["CLUSTER", "FREEZE"]).await? == Reply::Integer(0);
        }
        quiet_count = if is_quiet { quiet_count + 1 } else { 0 };
        if quiet_count == 2 {
            break;
        }
        client.sleep(20 * MS).await;
    }
    for connection in &mut connections {
        connection.call(command!["SHUTDOWN", "FORCE"]).await;
    }
    Some(())
}
