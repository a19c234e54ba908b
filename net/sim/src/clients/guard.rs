//! Clients that read one expiring key through the guard, and compute it when they are told to.

use fulmar_node::Port;

use super::{Client, Failure, command, memcached};
use crate::checkers::Case;
use crate::checkers::guard::PERIOD_MS;
use crate::kernel::MS;
use crate::plan::pick;

const KEY: &str = "computed";

pub(super) async fn read_or_compute(client: &mut Client) -> Option<()> {
    let port = pick(&mut client.rng, &[Port::Resp, Port::Resp, Port::Memcached]);
    let (mut connection, period) = (client.connect(port)?, PERIOD_MS.to_string());
    while client.pause().await {
        let (since, grace, wait_ms) = (
            client.now(),
            pick(&mut client.rng, &["0", "100", "5000"]),
            pick(&mut client.rng, &[0, 20, 700]),
        );
        connection.blocks_us = wait_ms * MS;
        let is_chosen = match port {
            Port::Resp => {
                let guard = command![
                    "GUARD",
                    KEY,
                    "LOCK",
                    period,
                    "GRACE",
                    grace,
                    "WAIT",
                    wait_ms.to_string()
                ];
                (connection.call(guard).await?.items().first())
                    .is_some_and(|state| state.text() == b"compute")
            }
            _ => memcached::flag(&connection.call(command!["mg", KEY, "v", "N1"]).await?, 'W')
                .is_some(),
        };
        if is_chosen {
            client.scene.judge("guard", |checkers, now| {
                checkers
                    .guard
                    .choose(&Case::of_key(KEY, since..now), &checkers.timeline)
            });
            // Some take too long, and some die.
            let us = client.rng.u64(..PERIOD_MS * MS * 5 / 4);
            client.sleep(us).await;
            if client.one_in(5) {
                return None;
            }
            let store = match port {
                Port::Resp => command!["SETITEM", KEY, "value", "PX", period, "GRACE", grace],
                _ => command!["ms", KEY, "value", "T1"],
            };
            client.checkers().guard.doubtful_stores_count += 1;
            if !connection.call(store).await?.has(Failure::OutOfMemory) {
                client.checkers().guard.doubtful_stores_count -= 1;
            }
        }
    }
    Some(())
}
