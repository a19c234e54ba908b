//! Clients that push jobs onto shared queues, and others that block on them.

use fulmar_node::Port;

use super::{Client, Failure, Reply, command};
use crate::checkers::Case;
use crate::kernel::MS;
use crate::plan::pick;

/// The first two are on one node.
const LISTS: [&str; 4] = ["{queue}a", "{queue}b", "queue:c", "queue:d"];
const SORTED_SETS: [&str; 2] = ["queue:e", "queue:f"];
const TIMEOUT: (&str, u64) = ("1", 1_000 * MS);

pub(super) async fn produce(client: &mut Client) -> Option<()> {
    let mut connection = client.connect(Port::Resp)?;
    while client.pause().await {
        let (job, since) = (client.fresh_name("job"), client.now());
        let push = match client.one_in(3) {
            true => command!["ZADD", pick(&mut client.rng, &SORTED_SETS), "1", job],
            false => command!["LPUSH", pick(&mut client.rng, &LISTS), job],
        };
        client
            .checkers()
            .queues
            .begin_push(&String::from_utf8_lossy(&push[1]), &job, since);
        if let Reply::Integer(_) = connection.call(push).await? {
            let now = client.now();
            client.checkers().queues.end_push(&job, now);
        }
        let us = client.rng.u64(..400 * MS);
        client.sleep(us).await;
    }
    Some(())
}

pub(super) async fn consume(client: &mut Client) -> Option<()> {
    let port = pick(
        &mut client.rng,
        &[Port::Resp, Port::Resp, Port::Resp, Port::ClusterClient],
    );
    let mut connection = client.connect(port)?;
    connection.blocks_us = TIMEOUT.1;
    while client.pause().await {
        let is_sorted = client.one_in(3);
        let all = if is_sorted { &SORTED_SETS[..] } else { &LISTS };
        let keys: Vec<_> = (0..client.rng.usize(1..4))
            .map(|_| pick(&mut client.rng, all))
            .collect();
        let words = [
            &[if is_sorted { "BZPOPMIN" } else { "BRPOP" }],
            &keys[..],
            &[TIMEOUT.0],
        ]
        .concat();
        let since = client.now();
        let reply = connection
            .call(words.iter().map(|word| word.as_bytes().to_vec()).collect())
            .await;
        let keys = Some(keys.into_iter().map(String::from).collect());
        let wait = Case {
            keys,
            machines: 1 << connection.machine,
            span: since..client.now(),
        };
        let Some(reply) = reply.filter(|reply| !reply.has(Failure::Unknown)) else {
            client.checkers().queues.give_up(wait);
            return None;
        };
        match reply.items() {
            [_, job, ..] => take(client, job, &wait),
            _ if reply == Reply::Null => client.checkers().queues.time_out(wait, TIMEOUT.1),
            _ => {}
        }
    }
    Some(())
}

/// Reads the jobs that are left at the end.
pub(super) async fn take_rest(client: &mut Client) -> Option<()> {
    let mut connection = client.connect_for_good();
    for (read, key) in LISTS
        .map(|key| ("LRANGE", key))
        .into_iter()
        .chain(SORTED_SETS.map(|key| ("ZRANGE", key)))
    {
        for job in connection
            .call(command![read, key, "0", "-1"])
            .await?
            .items()
        {
            take(client, job, &Case::of_key(key, client.now()..client.now()));
        }
    }
    client.scene.judge("queues", |checkers, now| {
        checkers.queues.check_delivered(&checkers.timeline, now)
    });
    Some(())
}

fn take(client: &Client, job: &Reply, wait: &Case) {
    client.scene.judge("queues", |checkers, _| {
        checkers.queues.take(job.text(), wait, &checkers.timeline)
    });
}
