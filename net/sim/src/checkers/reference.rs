//! While nothing is lost, a cluster answers commands on keys as one node with one shard does.

use fulmar_commands::table::{CommandSpec, lookup};

use super::{Verdict, require};
use crate::clients::{Command, Reply, describe};

/// Whether the numbers in a command's reply depend on when or where it is executed.
pub(crate) fn is_timed(spec: &CommandSpec) -> bool {
    spec.tips.contains(&"nondeterministic_output")
        || spec.name.contains("time")
        || spec.name == "xreadgroup"
        || spec.name.starts_with("memory")
}

/// Compares the replies to a pipeline.
pub(crate) fn compare(commands: &[Command], replies: &[Reply], expected: &[Reply]) -> Verdict {
    let is_timed = |command: &Command| {
        let args: Vec<&[u8]> = command.iter().map(Vec::as_slice).collect();
        lookup(&args).is_ok_and(is_timed)
    };
    let mut has_times = false;
    for (command, (reply, expected)) in commands.iter().zip(replies.iter().zip(expected)) {
        // EXEC has the replies of the commands before it.
        has_times =
            is_timed(command) || has_times && (reply.text() == b"QUEUED" || command[0] == b"EXEC");
        require(
            reply == expected || has_times && is_alike(reply, expected),
            || {
                format!(
                    "{} got {reply:?}, and alone {expected:?}",
                    describe(command)
                )
            },
        )?;
    }
    Ok(())
}

/// Whether two replies differ only in positive numbers.
fn is_alike(one: &Reply, other: &Reply) -> bool {
    match (one, other) {
        (Reply::Integer(1..), Reply::Integer(1..)) => true,
        (Reply::List(_, ones), Reply::List(_, others)) => {
            ones.len() == others.len()
                && ones
                    .iter()
                    .zip(others)
                    .all(|(one, other)| is_alike(one, other))
        }
        _ => one == other,
    }
}
