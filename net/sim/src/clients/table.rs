//! Commands made from the command table, so that a new one is sent without anybody remembering it.
//!
//! A command gets keys and values where the table has them, and words from a list elsewhere. That is tried again until
//! the command accepts its arguments, or a few times for the sake of the errors.

use fulmar_commands::table::{COMMANDS, CommandId, CommandSpec, Division, Flags, Scope};
use fulmar_node::Port;

use super::{Client, Command, command, trial};
use crate::checkers::reference;
use crate::plan::pick;
use crate::world::REFERENCE;

/// Commands that would disturb other clients, or that don't have exactly one reply. Other workloads send most of them.
const LEFT_OUT: &str = "acl|deluser acl|setuser client|kill client|pause client|unblock cluster|adopt cluster|drain cluster|failover cluster|freeze save \
    cluster|keyversion cluster|release cluster|reserve cluster|rebalance cluster|delstep config|set debug delmatch discard exec flushall flushdb guard mcflush monitor multi psubscribe punsubscribe \
    quit reset ssubscribe sunsubscribe script|flush shutdown client|reply script|kill \
    subscribe swapdb unsubscribe wait watch";

const NUMBERS: [&str; 6] = ["0", "-1", "-7", "100000", "250000", "9223372036854775807"];
/// Times that are over or too far away. No other time to live ends within a run.
const LIMITS: [&str; 4] = ["0", "-1", "-7", "9223372036854775807"];
/// For commands without times.
const SMALL_NUMBERS: [&str; 5] = ["1", "2", "7", "1.5", "#3"];
const OPTIONS: &str = "NX XX GT LT GET KEEPTTL EX PX PERSIST IFEQ REPLACE BYTE BIT AND OR XOR NOT SET INCRBY OVERFLOW SAT FAIL u8 i5 LEN \
    IDX WITHMATCHLEN MATCH COUNT TYPE string * ON OFF YES BCAST NOLOOP OPTIN get default memory LEFT RIGHT MIN MAX BEFORE \
    WITHSCORES BYSCORE BYLEX REV LIMIT WEIGHTS - + (1 [a STREAMS MKSTREAM MAXLEN MINID ~ $ > 1-1 5-* GROUP NOACK FORCE JUSTID KM";
const VALUES: [&str; 5] = ["", "7", "-3", "1.25", "a value"];
const LIBRARY: &str = "#!lua name=counting\nredis.register_function('count', function(keys) return redis.call('INCR', keys[1]) end)";
const TRIES_MAX: usize = 200;

/// Any command of the table on a connection's own keys, to a node and to the reference.
pub(super) async fn key_commands(client: &mut Client) -> Option<()> {
    let specs = specs(is_compared);
    let mut connection = client.connect(Port::Resp)?;
    let mut twin = client.connect_to(REFERENCE, Port::Resp)?;
    let hello = command!["HELLO", pick(&mut client.rng, &["2", "3"])];
    connection.call(hello.clone()).await?;
    twin.call(hello).await?;
    let (since, name) = (client.now(), client.fresh_name("table"));
    // Keys of one group are on one node.
    let group = |tag| ["a", "b", "c"].map(|key| format!("{{{name}.{tag}}}{key}"));
    let groups = [0, 1, 2].map(group);
    while client.pause().await {
        let count = pick(&mut client.rng, &[1, 1, 4, 12]);
        let commands: Vec<Command> = (0..count)
            .flat_map(|_| key_step(client, &specs, &groups))
            .collect();
        let replies = connection.pipeline(&commands).await?;
        let expected = twin.pipeline(&commands).await?;
        // From then on the two sides may differ, so the next connection takes new keys.
        if replies.iter().any(super::Reply::is_disturbed)
            || commands.iter().any(has_pattern)
            || !client.checkers().timeline.keeps_all_since(since)
        {
            return None;
        }
        client.scene.judge("reference", |_, _| {
            reference::compare(&commands, &replies, &expected)
        });
    }
    Some(())
}

/// All other commands. Only their replies' number and time are checked, and that no node panics.
pub(super) async fn other_commands(client: &mut Client) -> Option<()> {
    let specs = specs(|spec| !is_compared(spec));
    let port = pick(
        &mut client.rng,
        &[Port::Resp, Port::Resp, Port::ClusterClient, Port::Replica],
    );
    let mut connection = client.connect(port)?;
    let (keys, hash) = ([client.fresh_name("other")], client.fresh_name("fields"));
    while client.pause().await {
        let mut any = || {
            let spec = pick(&mut client.rng, &specs);
            generate(client, spec, &keys)
        };
        let mut commands = vec![any(), any()];
        if client.one_in(3) {
            // Random words hardly ever name fields. The copies of this hash must agree in the end.
            let [one, two] = [(); 2].map(|()| pick(&mut client.rng, &SMALL_NUMBERS));
            let ms = pick(&mut client.rng, &["1", "300", "900000000"]);
            commands.push(command!["HSETEX", hash, "PX", ms, "FIELDS", "1", one, ms]);
            commands.push(command!["HPEXPIRE", hash, ms, "FIELDS", "2", one, two]);
        }
        if client.one_in(10) {
            // Nor do they make a library.
            commands.push(command!["FUNCTION", "LOAD", "REPLACE", LIBRARY]);
            commands.push(command!["FCALL", "count", "1", keys[0]]);
        }
        if client.one_in(5) {
            commands = [vec![command!["MULTI"]], commands, vec![command!["EXEC"]]].concat();
        }
        connection.pipeline(&commands).await?;
    }
    Some(())
}

/// A cluster has no databases, and says so in its own words. Random choices, versions and the ids of entries differ from node to node.
fn is_compared(spec: &CommandSpec) -> bool {
    let is_random = spec.name == "spop" || spec.name.contains("rand") || spec.name.starts_with('x');
    let has_version = spec.name.ends_with("item");
    spec.scope == Scope::Keys && spec.id != CommandId::MOVE && !is_random && !has_version
}

/// A cluster refuses SORT with a pattern that may name keys of other nodes.
fn has_pattern(command: &Command) -> bool {
    command.iter().any(|word| word.starts_with(b"sort")) && command.iter().any(|word| word == b"*")
}

fn specs(is_wanted: impl Fn(&CommandSpec) -> bool) -> Vec<&'static CommandSpec> {
    let is_sent = |spec: &&CommandSpec| {
        is_wanted(spec)
            && !spec.is_container()
            && !LEFT_OUT.split(' ').any(|name| name == spec.name)
    };
    COMMANDS.iter().filter(is_sent).collect()
}

/// A command by itself, in a script, or with others in a transaction.
fn key_step(
    client: &mut Client,
    specs: &[&'static CommandSpec],
    groups: &[[String; 3]],
) -> Vec<Command> {
    let any = |client: &mut Client| {
        let (spec, keys) = (pick(&mut client.rng, specs), pick(&mut client.rng, groups));
        let command = generate(client, spec, &keys);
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
    match client.rng.u8(..12) {
        0 => {
            let count = client.rng.usize(1..4);
            let queue = (0..count).map(|_| any(client)).collect();
            [vec![command!["MULTI"]], queue, vec![command!["EXEC"]]].concat()
        }
        // Commands that are split over nodes.
        1 => {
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
        _ => vec![any(client)],
    }
}

fn generate(client: &mut Client, spec: &'static CommandSpec, keys: &[String]) -> Command {
    let tries = if client.one_in(20) { 1 } else { TRIES_MAX };
    let mut command = Vec::new();
    for _ in 0..tries {
        command = any_arguments(client, spec, keys);
        let args: Vec<&[u8]> = command.iter().map(Vec::as_slice).collect();
        if trial::accepts(spec, &args) {
            break;
        }
    }
    shorten_timeout(spec, &mut command);
    for position in spec.values.positions(command.len()) {
        if client.one_in(30) {
            command[position] = vec![b'v'; client.rng.usize(3_000..40_000)];
        }
    }
    command
}

/// Nobody else writes to the keys, so a blocking command would wait until its end.
fn shorten_timeout(spec: &CommandSpec, command: &mut Command) {
    let args: Vec<&[u8]> = command.iter().map(Vec::as_slice).collect();
    let blocks = spec.blocks.filter(|_| spec.takes(args.len()));
    match blocks
        .and_then(|blocks| blocks(&args).ok()?)
        .map(|one| one.division)
    {
        Some(Division::Plain) => *command.last_mut().expect("it has a timeout") = b"0.01".into(),
        Some(Division::Counted) => command[1] = b"0.01".into(),
        Some(Division::None) => unreachable!("BLOCK is not among the options"),
        None => {}
    }
}

fn any_arguments(client: &mut Client, spec: &CommandSpec, keys: &[String]) -> Command {
    let mut command: Command = spec
        .name
        .split('|')
        .map(|word| word.as_bytes().to_vec())
        .collect();
    let more = if spec.arity < 0 {
        client.rng.usize(..5)
    } else {
        0
    };
    let (first, count) = (command.len(), usize::from(spec.arity.unsigned_abs()) + more);
    let mut has_times =
        reference::is_timed(spec) || spec.name.contains("ex") || spec.name.starts_with("restore");
    let keys_count = pick(&mut client.rng, &["1", "2"]);
    let positions =
        |word: &'static str| spec.key_positions(&vec![word.as_bytes(); count]).collect();
    let (key_positions, fixed): (Vec<_>, Vec<_>) = (positions(keys_count), positions(""));
    let first_counted = key_positions
        .get(fixed.len())
        .filter(|_| spec.scope == Scope::Keys);
    for position in first..count {
        let follows_unit = matches!(&command[position - 1][..], b"EX" | b"PX");
        let word = match client.rng.u8(..3) {
            _ if first_counted == Some(&(position + 1)) => keys_count,
            _ if key_positions.contains(&position) && first_counted.is_some()
                || fixed.contains(&position) =>
            {
                &keys[client.rng.usize(..keys.len())]
            }
            // The table takes the time of MSETEX for another value.
            _ if !follows_unit && spec.values.positions(count).any(|other| other == position) => {
                pick(&mut client.rng, &VALUES)
            }
            0 if !has_times => pick(&mut client.rng, &SMALL_NUMBERS),
            // With the same time twice, GT and LT depend on whether a millisecond has passed.
            0 | 1 if has_times && client.one_in(3) => {
                &client.rng.u32(100_000..100_000_000).to_string()
            }
            0 | 1 if has_times => pick(&mut client.rng, &LIMITS),
            0 | 1 => pick(&mut client.rng, &NUMBERS),
            _ => {
                let count = OPTIONS.split(' ').count();
                OPTIONS
                    .split(' ')
                    .nth(client.rng.usize(..count))
                    .unwrap_or_default()
            }
        };
        has_times |= matches!(word, "EX" | "PX");
        command.push(word.into());
    }
    command
}
