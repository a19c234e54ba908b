//! Clients that keep all cores of a server busy, and those that need many of its shards meanwhile.

use fulmar_node::Port;

use super::{Client, Command, Reply, command, in_transaction};
use crate::checkers::require;
use crate::plan::{CROWD_PER_CORE, pick};

const KEYS_COUNT: u32 = 1_000_000;
/// A command starves if each client of the crowd has more rounds while it waits.
const OVERTAKEN_MAX: u64 = 10;
const GET_ALL: &str =
    "local all = {} for n, key in ipairs(KEYS) do all[n] = redis.call('GET', key) end return all";

fn any_keys(client: &mut Client, count: usize) -> Command {
    (0..count)
        .map(|_| format!("crowd:{}", client.rng.u32(..KEYS_COUNT)).into())
        .collect()
}

/// Reads or writes all these keys at one moment, in one of several ways.
fn on_all(client: &mut Client, keys: &[Vec<u8>]) -> Vec<Command> {
    let value = client.fresh_name("value");
    let with_keys = |head: Command| vec![[&head, keys].concat()];
    match client.rng.u8(..9) {
        0 | 1 => with_keys(command!["MGET"]),
        2 => with_keys(command![pick(&mut client.rng, &["EXISTS", "DEL"])]),
        3 => with_keys(command!["EVAL", GET_ALL, keys.len().to_string()]),
        4 => in_transaction(keys.iter().map(|key| command!["GET", key]).collect()),
        5 => in_transaction(
            keys.iter()
                .map(|key| command!["GETSET", key, value])
                .collect(),
        ),
        6 => in_transaction(keys.iter().map(|key| command!["SET", key, value]).collect()),
        _ => vec![
            command!["MSET"]
                .into_iter()
                .chain(keys.iter().flat_map(|key| command![key, value]))
                .collect(),
        ],
    }
}

/// Each round is nine GETs or SETs, and an MGET of 20 keys or as many more of them.
pub(super) async fn keep_busy(client: &mut Client, has_mgets: bool) -> Option<()> {
    let mut connection = client.connect_for_good();
    while client.has_time() {
        let keys = any_keys(client, 29);
        let (single, many) = keys.split_at(if has_mgets { 9 } else { keys.len() });
        let on_one = |key| {
            if client.one_in(3) {
                command!["SET", key, "1"]
            } else {
                command!["GET", key]
            }
        };
        let mut commands = Vec::from_iter(single.iter().map(on_one));
        commands.extend(has_mgets.then(|| [command!["MGET"], many.to_vec()].concat()));
        connection.send(&commands);
        connection.replies(commands.len()).await?;
        client
            .scene
            .rounds_count
            .update(|count| count + u64::from(client.has_time()));
    }
    Some(())
}

pub(super) async fn use_many_shards(client: &mut Client) -> Option<()> {
    let mut connection = client.connect_for_good();
    while client.pause().await {
        let (keys, before) = (any_keys(client, 40), client.scene.rounds_count.get());
        let commands = if client.one_in(4) {
            vec![command!["DBSIZE"]]
        } else {
            on_all(client, &keys)
        };
        connection.pipeline(&commands).await?;
        let rounds = (client.scene.rounds_count.get() - before)
            / u64::from(CROWD_PER_CORE * client.scene.setup.cores[0]);
        client.scene.judge("starvation", |_, _| {
            require(rounds <= OVERTAKEN_MAX, || {
                format!(
                    "{} has waited for {rounds} rounds of the others",
                    commands[0][0].escape_ascii()
                )
            })
        });
    }
    Some(())
}

/// The keys of a group are only ever written together, so all have the same value.
pub(super) async fn share_a_group(client: &mut Client) -> Option<()> {
    let mut connection = client.connect(Port::Resp)?;
    while client.pause().await {
        // They meet, and so conflict.
        client
            .sleep(client.now().next_multiple_of(1 + client.pause_ms * 1_000) - client.now())
            .await;
        for _ in 0..4 {
            let group = client.rng.u8(..2);
            let keys =
                Vec::from_iter((0..6).map(|number| format!("group:{group}:{number}").into()));
            let reply = connection.pipeline(&on_all(client, &keys)).await?.pop()?;
            let is_whole = match &reply {
                Reply::Integer(count) => count % 6 == 0,
                _ => reply.items().windows(2).all(|two| two[0] == two[1]),
            };
            client.scene.judge("groups", |_, _| {
                require(is_whole, || format!("a group is torn: {reply:?}"))
            });
        }
    }
    Some(())
}
