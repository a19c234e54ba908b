//! Clients that count and read the keys of a share with `CONFIRM replicas`.

use fulmar_node::Port;

use super::{Client, Reply, command, in_transaction};
use crate::checkers::confirmed::SURE;

const KEYS_COUNT: usize = 8;
/// It does not declare the key that it writes.
const INCREMENT: &str = "return redis.call('INCR', ARGV[1])";

pub(super) async fn count_and_read(client: &mut Client) -> Option<()> {
    let mut connection = client.connect(Port::Resp)?;
    while client.pause().await {
        let [key, other] =
            [(); 2].map(|()| format!("{SURE}{{{}}}", client.rng.usize(..KEYS_COUNT)));
        let (commands, is_increment) = match client.rng.u8(..8) {
            0 => (vec![command!["INCR", key]; 3], true),
            1 => (vec![command!["INCR", key]], true),
            2 => (in_transaction(vec![command!["INCR", key]]), true),
            3 => (
                vec![command![
                    "EVAL",
                    INCREMENT,
                    "1",
                    format!("beside-{key}"),
                    key
                ]],
                true,
            ),
            4 => (vec![command!["MGET", key, other]], false),
            _ => (vec![command!["GET", key]], false),
        };
        let (since, before) = (client.now(), client.checkers().confirmed.shown(&key));
        for reply in connection.pipeline(&commands).await? {
            let value = match reply.items().first().unwrap_or(&reply) {
                Reply::Null => Some(0),
                Reply::Integer(value) => Some(value.unsigned_abs()),
                other => other.number(),
            };
            if let Some(value) = value {
                client.scene.judge("confirmed", |checkers, now| {
                    checkers.confirmed.check(
                        &checkers.timeline,
                        (&key, since..now),
                        before,
                        (value, is_increment),
                    )
                });
            }
        }
    }
    Some(())
}
