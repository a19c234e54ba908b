//! Commands that manage libraries of functions.

use fulmar_protocol::CommandError;

use super::ConnectionCommand as Command;
use super::{FunctionCommand, RestorePolicy, ScriptCommand, help};
use crate::arguments::is;
use crate::table::declare::*;

const ASKS: Flags = Flags::NO_SCRIPT;
const CHANGES: Flags = ASKS.and(Flags::WRITE);
const AT_ALL: &[&str] = &["request_policy:all_shards", "response_policy:all_succeeded"];

#[rustfmt::skip]
pub(crate) const COMMANDS: &[CommandSpec] = &[
    container("function", Group::Scripting)
        .only_categories(&[])
        .docs("7.0.0", "That of the subcommand", "A container for commands on libraries of functions"),
    server(("function|delete", 3), Group::Scripting, CHANGES, |args| Ok(Command::Function(FunctionCommand::Delete { name: args[2] })))
        .syntax("library")
        .tips(AT_ALL)
        .docs("7.0.0", "O(N) with N functions", "Remove a library"),
    server(("function|dump", 2), Group::Scripting, ASKS, |_| Ok(Command::Function(FunctionCommand::Dump)))
        .replies_with_data()
        .docs("7.0.0", "O(N) with N bytes in all libraries", "Encode all libraries for FUNCTION RESTORE"),
    server(("function|flush", -2), Group::Scripting, CHANGES, flush)
        .syntax("[ASYNC|SYNC]")
        .tips(AT_ALL)
        .docs("7.0.0", "O(N) with N functions", "Remove all libraries"),
    server(("function|help", 2), Group::Scripting, ALWAYS, help)
        .docs("7.0.0", "O(1)", "List the subcommands"),
    server(("function|kill", 2), Group::Scripting, ASKS.and(Flags::ALLOW_BUSY), |_| Ok(Command::Script(ScriptCommand::Kill)))
        .tips(&["request_policy:all_shards", "response_policy:one_succeeded"])
        .docs("7.0.0", "O(1)", "End the running functions and scripts that have not written"),
    server(("function|list", -2), Group::Scripting, ASKS, list)
        .replies_with_data()
        .syntax("[LIBRARYNAME pattern] [WITHCODE]")
        .tips(&["nondeterministic_output_order"])
        .docs("7.0.0", "O(N) with N functions", "Describe libraries and their functions"),
    server(("function|load", -3), Group::Scripting, CHANGES.and(STORES), load)
        .syntax("[REPLACE] code")
        .texts()
        .tips(AT_ALL)
        .docs("7.0.0", "O(N) with N bytes in the library", "Add a library"),
    server(("function|restore", -3), Group::Scripting, CHANGES.and(STORES), restore)
        .syntax("payload [APPEND|REPLACE|FLUSH]")
        .texts()
        .tips(AT_ALL)
        .docs("7.0.0", "O(N) with N bytes in the libraries", "Add the libraries of a FUNCTION DUMP"),
    server(("function|stats", 2), Group::Scripting, ASKS.and(Flags::ALLOW_BUSY), |_| Ok(Command::Function(FunctionCommand::Stats)))
        .replies_with_data()
        .tips(&["nondeterministic_output", "request_policy:all_shards", "response_policy:special"])
        .docs("7.0.0", "O(1)", "Tell which function is running, and count the libraries"),
];

fn flush<'a>(args: &'a [&'a [u8]]) -> Parsed<Command<'a>> {
    match args[2..] {
        [when] if !is(when, b"ASYNC") && !is(when, b"SYNC") => Err(CommandError::Other(
            "FUNCTION FLUSH only supports SYNC|ASYNC option",
        )),
        [] | [_] => Ok(Command::Function(FunctionCommand::Flush)),
        _ => Err(CommandError::arity_of(args[1], "FUNCTION HELP")),
    }
}

fn list<'a>(args: &'a [&'a [u8]]) -> Parsed<Command<'a>> {
    let (mut pattern, mut with_code, mut words) = (None, false, args[2..].iter().copied());
    while let Some(word) = words.next() {
        if is(word, b"WITHCODE") && !with_code {
            with_code = true;
        } else if is(word, b"LIBRARYNAME") && pattern.is_none() {
            pattern = Some(
                (words.next()).ok_or(CommandError::Other("library name argument was not given"))?,
            );
        } else {
            return Err(CommandError::acl("Unknown argument ", word, b""));
        }
    }
    Ok(Command::Function(FunctionCommand::List {
        pattern,
        with_code,
    }))
}

fn load<'a>(args: &'a [&'a [u8]]) -> Parsed<Command<'a>> {
    let (text, options) = (args[args.len() - 1], &args[2..args.len() - 1]);
    match options.iter().find(|option| !is(option, b"REPLACE")) {
        Some(other) => Err(CommandError::acl("Unknown option given: ", other, b"")),
        None => Ok(Command::Function(FunctionCommand::Load {
            text,
            replaces: !options.is_empty(),
        })),
    }
}

fn restore<'a>(args: &'a [&'a [u8]]) -> Parsed<Command<'a>> {
    let policy = match args[3..] {
        [] => RestorePolicy::Append,
        [word] if is(word, b"APPEND") => RestorePolicy::Append,
        [word] if is(word, b"REPLACE") => RestorePolicy::Replace,
        [word] if is(word, b"FLUSH") => RestorePolicy::Flush,
        [_] => {
            let text =
                "Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.";
            return Err(CommandError::Other(text));
        }
        _ => return Err(CommandError::arity_of(args[1], "FUNCTION HELP")),
    };
    Ok(Command::Function(FunctionCommand::Restore {
        payload: args[2],
        policy,
    }))
}
