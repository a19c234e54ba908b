//! Values that resemble each other, and change their kind every few seconds. Each begins with the seed of all its bytes.

use fastrand::Rng;
use fulmar_node::Port;

use super::{Client, Reply, command};
use crate::checkers::require;
use crate::kernel::MS;
use crate::plan::pick;

const KIND_MS: u64 = 2_500;
const PHRASES_COUNT: u64 = 200;
/// In one chunk, at its bound, and as a chain of one or several segments.
const LENGTHS: [usize; 10] = [120, 300, 300, 700, 700, 1_500, 1_500, 4_020, 6_000, 16_300];
const KEYS_PER_SHARD: usize = 60;

/// A new one of the present kind.
pub(super) fn any(client: &mut Client) -> String {
    document(client.now() / MS / KIND_MS * 1_000_000 + client.rng.u64(..1_000_000))
}

pub(crate) fn is_whole(text: &[u8]) -> bool {
    let seed = str::from_utf8(text)
        .ok()
        .and_then(|text| text.split_once(' ')?.0.parse().ok());
    seed.is_some_and(|seed| document(seed).as_bytes() == text)
}

fn document(seed: u64) -> String {
    let (mut rng, mut text) = (Rng::with_seed(seed), format!("{seed} "));
    let (len, noise) = (
        pick(&mut rng, &LENGTHS),
        pick(&mut rng, &[0, 0, 0, 1, 1, 3, 8]),
    );
    while text.len() < len {
        let mut phrase = Rng::with_seed(if rng.u8(..8) < noise {
            rng.u64(..)
        } else {
            seed / 1_000_000 * PHRASES_COUNT + rng.u64(..PHRASES_COUNT)
        });
        text.extend((0..24).map(|_| phrase.alphanumeric()));
    }
    text
}

/// Drafts are changed in parts, and only compared between their copies.
pub(super) async fn write_and_read(client: &mut Client) -> Option<()> {
    let mut connection = client.connect(Port::Resp)?;
    let keys_count = KEYS_PER_SHARD * usize::from(client.scene.setup.cores.iter().sum::<u16>());
    while client.pause().await {
        let count = if client.names_count < 4 {
            keys_count / 2
        } else {
            keys_count / 10
        };
        client.names_count += 1;
        let commands: Vec<_> = (0..count)
            .map(|_| {
                let [key, draft] = [
                    format!("document:{}", client.rng.usize(..keys_count)),
                    format!("draft:{}", client.rng.u8(..8)),
                ];
                match client.rng.u8(..24) {
                    0..6 => command!["GET", key],
                    6 => command!["GETEX", key, "PERSIST"],
                    7 => command!["GETEX", key, "EX", "9000000"],
                    8 => command!["SET", draft, any(client)],
                    9 => command!["APPEND", draft, "more"],
                    10 => command!["SETRANGE", draft, "50", key],
                    _ => command!["SET", key, any(client)],
                }
            })
            .collect();
        for (command, reply) in commands.iter().zip(connection.pipeline(&commands).await?) {
            if command[0].starts_with(b"GET") && reply.failure().is_none() && reply != Reply::Null {
                client.scene.judge("documents", |_, _| {
                    require(is_whole(reply.text()), || {
                        format!("nobody has written {reply:?}")
                    })
                });
            }
        }
    }
    Some(())
}
