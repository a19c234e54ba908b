//! A tenant whose keys fit the minimum of its share, and an operator who moves keys between shares.

use fulmar_engine::Eviction;
use fulmar_node::Port;

use super::{Client, command, spell};
use crate::checkers::shares::{TENANT, changing_part, check_write};
use crate::kernel::MS;
use crate::plan::{Setup, pick};

const KEYS_COUNT: usize = 48;
const PUSH: &str =
    "redis.call('RPUSH', KEYS[1], ARGV[1]) return redis.call('LTRIM', KEYS[1], -12, -1)";
/// Other clients' keys begin with these.
const OTHER_PREFIXES: [&str; 8] = ["{", "filler", "d", "k", "q", "table", "{table", "b"];

/// The rule for the tenant's keys that go on with `part`.
pub(crate) fn tenant_rule(part: &str, policy: Eviction, setup: &Setup) -> String {
    format!(
        "tenant{part} PREFIX {TENANT}{part} MIN {}% POLICY {}",
        if setup.is_memory_full { 22 } else { 5 },
        policy.name()
    )
}

/// Most of its keys stay unused for long, so they would be the first to go.
pub(super) async fn write_within_minimum(client: &mut Client) -> Option<()> {
    let mut connection = client.connect(Port::Resp)?;
    while client.pause().await {
        let number = client.rng.usize(..KEYS_COUNT);
        let [key, twin] = if client.rng.bool() {
            ["a", "b"]
        } else {
            ["b", "a"]
        }
        .map(|part| format!("{TENANT}{part}{{{number:02}}}"));
        let mut value = vec![0; [200, 9_000, 4_000][number % 3]];
        client.rng.fill(&mut value);
        let command = match number % 24 {
            _ if client.one_in(4) => command!["RENAME", key, twin],
            2 => command!["EVAL", PUSH, "1", key, value],
            _ => command!["SET", key, value, "EX", "9000"],
        };
        let reply = connection.call(command).await?;
        client
            .scene
            .judge("shares", |_, _| check_write(&key, &reply));
    }
    Some(())
}

/// Half of the tenant's keys get a share of their own and lose it again, and so do other clients' keys.
pub(super) async fn change_rules(client: &mut Client) -> Option<()> {
    let (mut connection, setup) = (client.connect(Port::Resp)?, client.scene.setup.clone());
    let part = changing_part(&setup);
    while client.pause().await {
        let others = format!(
            "SET others PREFIX {}",
            pick(&mut client.rng, &OTHER_PREFIXES)
        );
        let text = match client.rng.u8(..6) {
            0 => "DEL tenantb".to_owned(),
            1 => "DEL others".to_owned(),
            2..4 if setup.eviction.may_lose(false) => format!(
                "{others} MAX 70% POLICY {}",
                pick(&mut client.rng, &["lru", "s3-fifo"])
            ),
            4 if setup.is_one_server() && !setup.is_memory_full => format!("{others} DB 1"),
            _ => format!(
                "SET {}",
                tenant_rule(part, pick(&mut client.rng, &Eviction::ALL), &setup)
            ),
        };
        connection
            .call(spell(&format!("SHARE {text}"), &[]))
            .await?;
        let us = client.rng.u64(..1_000 * MS);
        client.sleep(us).await;
    }
    Some(())
}
