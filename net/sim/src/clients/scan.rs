//! A client that writes some keys, and looks for them with SCAN again and again.

use std::collections::BTreeSet;

use fulmar_node::Port;

use super::{Client, command};
use crate::checkers::scan::check;
use crate::plan::pick;

const KEYS_COUNT: usize = 30;

pub(super) async fn scan(client: &mut Client) -> Option<()> {
    let (mut connection, name) = (client.connect(Port::Resp)?, client.fresh_name("scanned"));
    let keys: BTreeSet<Vec<u8>> = (0..KEYS_COUNT)
        .map(|index| format!("{name}:{index}").into_bytes())
        .collect();
    let pairs = keys.iter().flat_map(|key| command![key, ""]);
    let written_at = client.now();
    connection
        .call(command!["MSET"].into_iter().chain(pairs).collect())
        .await?
        .is_ok()
        .then_some(())?;
    loop {
        let (since, count) = (client.now(), pick(&mut client.rng, &["10", "100", "1000"]));
        let (mut cursor, mut found) = (b"0".to_vec(), BTreeSet::new());
        loop {
            client.pause().await.then_some(())?;
            let reply = connection
                .call(command![
                    "SCAN",
                    cursor,
                    "MATCH",
                    format!("{name}:*"),
                    "COUNT",
                    count
                ])
                .await?;
            let [next, some] = reply.items() else {
                return None;
            };
            found.extend(some.items().iter().map(|key| key.text().to_vec()));
            cursor = next.text().to_vec();
            if cursor == b"0" {
                break;
            }
        }
        client.scene.judge("scan", |checkers, now| {
            check(
                (&keys, written_at),
                (&found, since..now),
                &checkers.timeline,
            )
        });
    }
}
