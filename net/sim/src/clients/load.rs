//! Clients that make life hard for the others, and the one that cleans up.

use fulmar_node::Port;

use super::{Client, command};
use crate::kernel::MS;
use crate::plan::pick;

const LOOP: &str = "for _ = 1, tonumber(ARGV[1]) do end return redis.call('INCR', KEYS[1])";
/// It holds all shards.
const WIDE_LOOP: &str =
    "for _ = 1, tonumber(ARGV[1]) do end return redis.call('INCR', KEYS[1] .. '')";

pub(super) async fn long_scripts(client: &mut Client) -> Option<()> {
    let mut connection = client.connect(Port::Resp)?;
    while client.pause().await {
        let (script, key) = (
            pick(&mut client.rng, &[LOOP, WIDE_LOOP]),
            format!("slow:{}", client.rng.u8(..20)),
        );
        let mut commands = vec![command![
            "EVAL",
            script,
            "1",
            key,
            pick(&mut client.rng, &["10000", "50000", "400000"])
        ]];
        if client.one_in(4) {
            if client.rng.bool() {
                commands.extend([
                    command!["SELECT", "0"],
                    command!["CLIENT", "SETNAME", "slow"],
                ]);
            }
            commands.push(command!["GET", key]);
            commands = super::in_transaction(commands);
        }
        connection.pipeline(&commands).await?;
        let us = client.rng.u64(..600 * MS);
        client.sleep(us).await;
    }
    Some(())
}

/// Writes far more than there is room for. The keys expire, so that nodes that may not evict get room again.
pub(super) async fn fill(client: &mut Client) -> Option<()> {
    let mut connection = client.connect(Port::Resp)?;
    while client.pause().await {
        let bytes = pick(&mut client.rng, &[3_000, 15_000, 100_000, 600_000]);
        let setup = &client.scene.setup;
        let all_bytes = setup.shard_bytes(false) * u64::from(setup.cores.iter().sum::<u16>());
        let copies_count = (setup.cores.len() as u64).min(u64::from(setup.replicas) + 1);
        // The first round fills all nodes.
        let round_bytes = if client.names_count == 0 {
            all_bytes / copies_count
        } else {
            client.pause_ms * 1_000
        };
        let count = usize::try_from(round_bytes).ok()?.div_ceil(bytes);
        let set = |_| {
            command![
                "SET",
                client.fresh_name("filler"),
                vec![b'f'; bytes],
                "EX",
                "8"
            ]
        };
        let commands: Vec<_> = (0..count).map(set).collect();
        connection.pipeline(&commands).await?;
        // A disk that is slower than the writes is not sound.
        client.sleep(bytes as u64 / 3).await;
    }
    Some(())
}

pub(super) async fn flush(client: &mut Client) {
    let mut connection = client.connect_for_good();
    let reply = connection.call(command!["FLUSHALL"]).await;
    if !reply.as_ref().is_some_and(super::Reply::is_ok) {
        client
            .scene
            .fail("replies", format!("FLUSHALL got {reply:?}"));
    }
}
