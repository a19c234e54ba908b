//! Commands that run and manage scripts.

use fulmar_protocol::CommandError;
use fulmar_protocol::command::{Eval, ScriptSource};

use super::ConnectionCommand as Command;
use super::{ScriptCommand, help};
use crate::arguments::{integer, is};
use crate::table::declare::*;

const SCRIPT: Flags = Flags::NO_SCRIPT.and(Flags::STALE);

#[rustfmt::skip]
pub(crate) const COMMANDS: &[CommandSpec] = &[
    script(("eval", -3), SCRIPT, KeySpec::counted(2, &["RW", "access", "update"]))
        .syntax("script (0|numkeys key...) [argument]...")
        .docs("2.6.0", "That of the script", "Run a Lua script"),
    script(("eval_ro", -3), SCRIPT.and(Flags::READONLY), KeySpec::counted(2, &["RO", "access"]))
        .syntax("script (0|numkeys key...) [argument]...")
        .docs("7.0.0", "That of the script", "Run a Lua script that may not write"),
    script(("evalsha", -3), SCRIPT, KeySpec::counted(2, &["RW", "access", "update"]))
        .syntax("sha1 (0|numkeys key...) [argument]...")
        .docs("2.6.0", "That of the script", "Run a cached script"),
    script(("evalsha_ro", -3), SCRIPT.and(Flags::READONLY), KeySpec::counted(2, &["RO", "access"]))
        .syntax("sha1 (0|numkeys key...) [argument]...")
        .docs("7.0.0", "That of the script", "Run a cached script that may not write"),
    script(("fcall", -3), SCRIPT, KeySpec::counted(2, &["RW", "access", "update"]))
        .syntax("function (0|numkeys key...) [argument]...")
        .docs("7.0.0", "Depends on the function", "Call a function of a library"),
    script(("fcall_ro", -3), SCRIPT.and(Flags::READONLY), KeySpec::counted(2, &["RO", "access"]))
        .syntax("function (0|numkeys key...) [argument]...")
        .docs("7.0.0", "Depends on the function", "Call a function that writes nothing"),
    container("script", Group::Scripting)
        .only_categories(&[])
        .docs("2.6.0", "That of the subcommand", "Manage cached and running scripts"),
    server(("script|exists", -3), Group::Scripting, Flags::NO_SCRIPT,
        |args| Ok(Command::Script(ScriptCommand::Exists { digests: &args[2..] })))
        .syntax("sha1...")
        .tips(&["request_policy:all_shards", "response_policy:agg_logical_and"])
        .docs("2.6.0", "O(scripts)", "Tell which scripts are cached"),
    server(("script|flush", -2), Group::Scripting, Flags::NO_SCRIPT, flush)
        .syntax("[ASYNC|SYNC]")
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .docs("2.6.0", "O(scripts)", "Forget all cached scripts"),
    server(("script|help", 2), Group::Scripting, ALWAYS, help)
        .docs("5.0.0", "O(1)", "List the subcommands"),
    server(("script|kill", 2), Group::Scripting, Flags::NO_SCRIPT.and(Flags::ALLOW_BUSY),
        |_| Ok(Command::Script(ScriptCommand::Kill)))
        .tips(&["request_policy:all_shards", "response_policy:one_succeeded"])
        .docs("2.6.0", "O(1)", "End running scripts that have not written"),
    server(("script|load", 3), Group::Scripting, SCRIPT,
        |args| Ok(Command::Script(ScriptCommand::Load { text: args[2] })))
        .syntax("script")
        .texts()
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .docs("2.6.0", "O(bytes)", "Cache a script, and reply with its SHA-1"),
];

/// Reads EVAL, FCALL and their forms. The script is followed by the number of keys, the keys, and the other arguments.
///
/// # Errors
/// The reply to a wrong number of keys.
pub fn parse_eval<'a>(spec: &CommandSpec, args: &'a [&'a [u8]]) -> Result<Eval<'a>, CommandError> {
    let source = match spec.name {
        name if name.starts_with("evalsha") => ScriptSource::Digest,
        name if name.starts_with("fcall") => ScriptSource::Function,
        _ => ScriptSource::Text,
    };
    let count = match (integer(args[2]), source) {
        (Err(_), ScriptSource::Function) => Err(CommandError::Other("Bad number of keys provided")),
        (count, _) => count,
    };
    let count = usize::try_from(count?)
        .map_err(|_| CommandError::script("ERR Number of keys can't be negative"))?;
    let (keys, others) = args[3..].split_at_checked(count).ok_or_else(|| {
        CommandError::script("ERR Number of keys can't be greater than number of args")
    })?;
    Ok(Eval {
        script: args[1],
        source,
        keys,
        args: others,
        may_write: spec.is_write(),
    })
}

fn flush<'a>(args: &'a [&'a [u8]]) -> Parsed<Command<'a>> {
    match args[2..] {
        [] => {}
        [when] if is(when, b"ASYNC") || is(when, b"SYNC") => {}
        _ => {
            return Err(CommandError::script(
                "ERR SCRIPT FLUSH only support SYNC|ASYNC option",
            ));
        }
    }
    Ok(Command::Script(ScriptCommand::Flush))
}
