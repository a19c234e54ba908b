//! An operator who sends what `fulmar cluster` does.

use fulmar_cluster::Layout;
use fulmar_node::Port;

use super::{Client, Reply, command, spell};
use crate::kernel::MS;
use crate::world::REFERENCE;

/// It waits at most this many rounds for the replicas.
const ROUNDS_MAX: u32 = 50;

/// What the operator wants, and of which machine's node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Order {
    StopAll,
    Drain(usize),
    FailOver(usize),
    Adopt(usize),
    Layout(Layout),
    CancelMoves,
    ResumeMoves,
    SetMemory(usize, u64),
}

pub(super) async fn give(client: &mut Client, order: Order) -> Option<()> {
    let (machine, port, text) = match order {
        Order::StopAll => return stop_all(client).await,
        Order::Drain(machine) => (machine, Port::Resp, "CLUSTER DRAIN"),
        Order::FailOver(machine) => (machine, Port::Replica, "CLUSTER FAILOVER"),
        Order::SetMemory(machine, bytes) => {
            let text = format!("CONFIG SET maxmemory {bytes}");
            return send(client, machine, Port::Resp, &text).await.map(drop);
        }
        Order::CancelMoves => (
            client.any_machine()?,
            Port::Resp,
            "CLUSTER REBALANCE CANCEL",
        ),
        Order::Adopt(machine) => {
            while !send(client, machine, Port::Resp, "CLUSTER ADOPT")
                .await?
                .is_ok()
            {
                send(client, machine, Port::Resp, "CLUSTER BRANCH").await;
                client.sleep(100 * MS).await;
            }
            return Some(());
        }
        // A sole primary must be asked itself.
        Order::Layout(layout) => {
            for machine in 0..REFERENCE {
                let reply = send(
                    client,
                    machine,
                    Port::Resp,
                    &format!("CLUSTER LAYOUT {layout} FORCE"),
                )
                .await;
                reply.is_none_or(|reply| !reply.is_ok()).then_some(())?;
            }
            return None;
        }
        // The node that is asked may be about to leave.
        Order::ResumeMoves => {
            while !client.checkers().timeline.is_calm() {
                let machine = client.any_machine()?;
                send(client, machine, Port::Resp, "CLUSTER REBALANCE").await;
                client.sleep(1_000 * MS).await;
            }
            return Some(());
        }
    };
    send(client, machine, port, text).await.map(drop)
}

async fn send(client: &mut Client, machine: usize, port: Port, text: &str) -> Option<Reply> {
    client
        .connect_to(machine, port)?
        .call(spell(text, &[]))
        .await
}

async fn stop_all(client: &mut Client) -> Option<()> {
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
            let mut reply = connection.call(command!["CLUSTER", "FREEZE"]).await?;
            // `fulmar cluster stop` would stop nothing, and its operator would try again.
            while matches!(&reply, Reply::Error(text) if text.starts_with("BUSY")) {
                client.sleep(20 * MS).await;
                reply = connection.call(command!["CLUSTER", "FREEZE"]).await?;
            }
            is_quiet &= reply == Reply::Integer(0);
        }
        quiet_count = if is_quiet { quiet_count + 1 } else { 0 };
        if quiet_count == 2 {
            break;
        }
        client.sleep(20 * MS).await;
    }
    for (machine, connection) in connections.iter_mut().enumerate() {
        // The node closes this connection before it counts as stopping.
        let now = client.now();
        client.checkers().timeline.stopped_at[machine] = Some(now);
        connection.call(command!["SHUTDOWN", "FORCE"]).await;
    }
    Some(())
}
