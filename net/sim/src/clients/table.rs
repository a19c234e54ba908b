//! Clients that draw their commands from the command table, so that a new one is sent without anybody remembering it.

use fulmar_commands::table::{COMMANDS, CommandSpec, Flags, Group, Scope};
use fulmar_node::Port;

use super::arguments::generate;
use super::{Client, Command, Reply, command, in_transaction};
use crate::checkers::{Case, reference};
use crate::plan::pick;
use crate::world::REFERENCE;

/// They change the cluster, so only operators send them.
const OPERATORS: &str = "cluster|adopt cluster|branch cluster|drain cluster|failover cluster|freeze cluster|layout cluster|rebalance \
    sentinel|failover share|del share|set shutdown";
/// They disturb other clients, or don't have exactly one reply. Only unruly clients send them.
const UNRULY: &str = "client|kill client|pause client|reply client|unblock cluster|delstep cluster|reserve config|set delmatch exec \
    flushall flushdb function|kill mcflush monitor multi psubscribe punsubscribe quit save script|flush script|kill ssubscribe subscribe \
    sunsubscribe swapdb sync unsubscribe acl|deluser acl|setuser writeid receipt";

/// Any command of the table on a connection's own keys, to a node and to the reference.
pub(super) async fn key_commands(client: &mut Client) -> Option<()> {
    let (specs, is_one_server) = (
        family(client, is_compared),
        client.scene.setup.is_one_server(),
    );
    let mut connection = client.connect(Port::Resp)?;
    let mut twin = client.connect_to(REFERENCE, Port::Resp)?;
    let hello = command!["HELLO", pick(&mut client.rng, &["2", "3"])];
    connection.call(hello.clone()).await?;
    twin.call(hello).await?;
    let (since, name) = (client.now(), client.fresh_name("table"));
    // In a spread cluster, the keys of one group are on one node.
    let (open, close) = if is_one_server { ("", "") } else { ("{", "}") };
    let groups =
        [0, 1, 2].map(|tag| ["a", "b", "c"].map(|key| format!("{open}{name}.{tag}{close}{key}")));
    while client.pause().await {
        let count = pick(&mut client.rng, &[1, 1, 4, 12]);
        let steps = (0..count).map(|_| key_step(client, &specs, &groups));
        let commands: Vec<Command> = steps
            .filter(|step| is_one_server || !step.iter().any(needs_one_server))
            .flatten()
            .collect();
        let replies = connection.pipeline(&commands).await?;
        let expected = twin.pipeline(&commands).await?;
        // From then on the two sides may differ, so the next connection takes new keys.
        (!replies.iter().any(Reply::is_disturbed)).then_some(())?;
        let verdict = reference::compare(&commands, &replies, &expected);
        let is_equal = verdict.is_ok();
        client.scene.judge("reference", |checkers, now| {
            checkers.timeline.unless_lost(
                verdict,
                &Case {
                    keys: Some(groups.concat()),
                    machines: 0,
                    span: since..now,
                },
            )
        });
        is_equal.then_some(())?;
    }
    Some(())
}

/// The other commands. Only the number, time and errors of their replies are checked, and that the copies agree.
pub(super) async fn other_commands(client: &mut Client) -> Option<()> {
    let specs = family(client, |spec| !is_compared(spec));
    let port = any_port(client);
    let mut connection = client.connect(port)?;
    let (keys, hash) = ([client.fresh_name("other")], client.fresh_name("fields"));
    while client.pause().await {
        let mut any = || generate(pick(&mut client.rng, &specs), &keys, &mut client.rng);
        let mut commands = vec![any(), any()];
        if client.one_in(3) {
            // No generated TTL ends within a run.
            let [one, two] = [(); 2].map(|()| client.rng.u8(..5).to_string());
            let ms = pick(&mut client.rng, &["1", "300", "900000000"]);
            commands.push(command!["HSETEX", hash, "PX", ms, "FIELDS", "1", one, ms]);
            commands.push(command!["HPEXPIRE", hash, ms, "FIELDS", "2", one, two]);
        }
        connection
            .pipeline(&if client.one_in(5) {
                in_transaction(commands)
            } else {
                commands
            })
            .await?;
    }
    Some(())
}

/// Any commands in any order on shared keys, some of them cut short. After RESET, the connection must answer again.
pub(super) async fn unruly_commands(client: &mut Client) -> Option<()> {
    let families = [
        family(client, |_| true),
        specs(|spec| is_in(UNRULY, spec)),
        specs(|spec| !is_in(OPERATORS, spec)),
    ];
    let (port, keys) = (
        any_port(client),
        ["{one}a", "{one}b", "{one}c", "two"].map(String::from),
    );
    let mut connection = client.connect(port)?;
    while client.pause().await {
        for _ in 0..client.rng.u8(1..12) {
            let specs = &families[pick(&mut client.rng, &[0, 0, 0, 1, 2, 2])];
            let spec = pick(&mut client.rng, specs);
            let mut command = generate(spec, &keys, &mut client.rng);
            if client.one_in(20) && spec.blocks.is_none() {
                command.truncate(client.rng.usize(1..=command.len()));
            }
            connection.send(&[command]);
        }
        client.pause().await;
        let mark = client.fresh_name("mark");
        connection.send(&[command!["RESET"], command!["ECHO", mark]]);
        connection.skip_to(&mark).await?;
    }
    Some(())
}

fn any_port(client: &mut Client) -> Port {
    pick(
        &mut client.rng,
        &[Port::Resp, Port::Resp, Port::ClusterClient, Port::Replica],
    )
}

/// Random choices, versions, dumps and the ids of entries differ from node to node. WATCH goes by versions.
fn is_compared(spec: &CommandSpec) -> bool {
    let differs = ["spop", "rand", "item", "guard", "dump", "watch", "idletime"]
        .iter()
        .any(|part| spec.name.contains(part));
    spec.scope == Scope::Keys && !matches!(spec.group, Group::Stream | Group::Cluster) && !differs
}

/// A spread cluster has one database, and refuses SORT with a pattern that may name keys of other nodes.
fn needs_one_server(command: &Command) -> bool {
    let has = |is_so: fn(&[u8]) -> bool| command.iter().any(|word| is_so(word));
    has(|word| matches!(word, b"move" | b"DB" | b"SELECT"))
        || has(|word| word.starts_with(b"sort")) && has(|word| matches!(word, b"BY" | b"GET"))
}

fn is_in(names: &str, spec: &CommandSpec) -> bool {
    names.split(' ').any(|name| name == spec.name)
}

fn specs(is_wanted: impl Fn(&CommandSpec) -> bool) -> Vec<&'static CommandSpec> {
    COMMANDS
        .iter()
        .filter(|spec| !spec.is_container() && is_wanted(spec))
        .collect()
}

/// The wanted commands, most of all those of one type. Otherwise nearly all would get WRONGTYPE.
fn family(client: &mut Client, is_wanted: fn(&CommandSpec) -> bool) -> Vec<&'static CommandSpec> {
    let mut all = specs(|spec| is_wanted(spec) && !is_in(OPERATORS, spec) && !is_in(UNRULY, spec));
    let group = pick(&mut client.rng, &all).group;
    let same: Vec<_> = all
        .iter()
        .copied()
        .filter(|spec| spec.group == group)
        .collect();
    all.extend(same.repeat(3 * all.len() / same.len()));
    all
}

/// A command by itself, in a script, or with others in a transaction.
fn key_step(
    client: &mut Client,
    specs: &[&'static CommandSpec],
    groups: &[[String; 3]],
) -> Vec<Command> {
    let any = |client: &mut Client| {
        let (spec, keys) = (pick(&mut client.rng, specs), pick(&mut client.rng, groups));
        let command = generate(spec, &keys, &mut client.rng);
        if !client.one_in(8) || spec.flags.contains(Flags::NO_SCRIPT) || reference::is_timed(spec) {
            return command;
        }
        let script = "return redis.pcall(unpack(ARGV))";
        [
            command!["EVAL", script, "3", keys[0], keys[1], keys[2]],
            command,
        ]
        .concat()
    };
    match client.rng.u8(..24) {
        0 | 1 => in_transaction((0..client.rng.usize(1..4)).map(|_| any(client)).collect()),
        // Commands that are split over nodes.
        2 | 3 => {
            let name = pick(
                &mut client.rng,
                &["MGET", "DEL", "UNLINK", "EXISTS", "TOUCH", "SUNION"],
            );
            vec![command![
                name,
                groups[0][0],
                groups[1][1],
                groups[2][2],
                groups[0][1]
            ]]
        }
        4 => vec![command!["SELECT", client.rng.u8(..3).to_string()]],
        _ => vec![any(client)],
    }
}
