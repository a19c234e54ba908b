//! Commands on the node: its commands, settings and statistics.

use std::time::Duration;

use fulmar_protocol::CommandError;
use fulmar_protocol::command::number;

use super::ConnectionCommand as Command;
use super::{CommandCommand, CommandFilter, LatencyCommand, SlowlogCommand, help};
use crate::arguments::is;
use crate::data::keys::memory_usage;
use crate::table::declare::*;

#[rustfmt::skip]
pub(crate) const COMMANDS: &[CommandSpec] = &[
    server(("command", -1), Group::Server, ALWAYS, |_| Ok(Command::Command(CommandCommand::All)))
        .only_categories(&[Category::Connection])
        .tips(&["nondeterministic_output_order"])
        .docs("2.8.13", "O(commands)", "Describe all commands"),
    server(("command|count", 2), Group::Server, ALWAYS, |_| Ok(Command::Command(CommandCommand::Count)))
        .only_categories(&[Category::Connection])
        .docs("2.8.13", "O(1)", "Count the commands"),
    server(("command|docs", -2), Group::Server, ALWAYS,
        |args| Ok(Command::Command(CommandCommand::Docs { names: command_names(args)? })))
        .syntax("[command]...")
        .only_categories(&[Category::Connection])
        .tips(&["nondeterministic_output_order"])
        .docs("7.0.0", "O(commands)", "Tell the meaning and arguments of commands"),
    server(("command|info", -2), Group::Server, ALWAYS,
        |args| Ok(Command::Command(CommandCommand::Info { names: command_names(args)? })))
        .syntax("[command]...")
        .only_categories(&[Category::Connection])
        .tips(&["nondeterministic_output_order"])
        .docs("2.8.13", "O(commands)", "Tell the flags and key positions of commands"),
    server(("command|list", -2), Group::Server, ALWAYS, |args| command_list(&args[2..]))
        .syntax("[FILTERBY (MODULE name|ACLCAT category|PATTERN pattern)]")
        .only_categories(&[Category::Connection])
        .tips(&["nondeterministic_output_order"])
        .docs("7.0.0", "O(commands)", "List the names of the commands"),
    server(("command|getkeys", -4), Group::Server, ALWAYS,
        |args| Ok(Command::Command(CommandCommand::GetKeys { argv: &args[2..], with_flags: false })))
        .syntax("command argument...")
        .only_categories(&[Category::Connection])
        .docs("2.8.13", "O(arguments)", "Tell which arguments of a command are keys"),
    server(("command|getkeysandflags", -4), Group::Server, ALWAYS,
        |args| Ok(Command::Command(CommandCommand::GetKeys { argv: &args[2..], with_flags: true })))
        .syntax("command argument...")
        .only_categories(&[Category::Connection])
        .docs("7.0.0", "O(arguments)", "Tell which arguments of a command are keys, and how it uses them"),
    server(("command|help", 2), Group::Server, ALWAYS, help)
        .only_categories(&[Category::Connection])
        .docs("5.0.0", "O(1)", "List the subcommands"),
    container("config", Group::Server)
        .docs("2.0.0", "That of the subcommand", "Read and change settings"),
    server(("config|get", -3), Group::Server, OPERATOR, |args| Ok(Command::ConfigGet { patterns: &args[2..] }))
        .replies_with_data()
        .syntax("pattern...")
        .docs("2.0.0", "O(settings)", "Read the settings that match"),
    server(("config|set", -4), Group::Server, OPERATOR, |args| config_set(&args[2..]))
        .syntax("(parameter setting)...")
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .docs("2.0.0", "O(settings)", "Change settings"),
    server(("config|resetstat", 2), Group::Server, OPERATOR, |_| Ok(Command::ConfigResetStat))
        .with_all_shards()
        .docs("2.0.0", "O(1)", "Set the statistics counters to zero"),
    server(("config|help", 2), Group::Server, ALWAYS, help)
        .docs("5.0.0", "O(1)", "List the subcommands"),
    job(("delmatch", -2), Group::Generic, Flags::WRITE)
        .syntax("pattern [DRYRUN] [PART index count]")
        .only_categories(&[Category::Keyspace, Category::Dangerous])
        .ruled_like("flushdb")
        .docs("7.4.0", "O(all keys)", "Delete the keys that match a pattern, on all nodes"),
    job(("prefixes", -1), Group::Server, ALWAYS)
        .syntax("[LOCAL]")
        .only_categories(&[Category::Dangerous])
        .ruled_like("info")
        .tips(&["nondeterministic_output"])
        .docs("7.4.0", "O(nodes)", "Group keys by the pattern of their names, and estimate each group's memory and traffic"),
    job(("overview", -1), Group::Server, ALWAYS)
        .syntax("[LOCAL]")
        .only_categories(&[Category::Dangerous])
        .ruled_like("info")
        .tips(&["nondeterministic_output"])
        .docs("7.4.0", "O(nodes)", "Return the data of the live status page, as JSON"),
    container("hotkeys", Group::Server)
        .ruled_like("latency")
        .docs("8.6.0", "That of the subcommand", "A container for commands on hot keys"),
    server(("hotkeys|get", 2), Group::Server, OPERATOR, |_| Ok(Command::HotKeysGet))
        .with_all_shards()
        .ruled_like("latency|latest")
        .tips(&["nondeterministic_output"])
        .docs("8.6.0", "O(hot keys)", "List the keys of this node that are hot now, with their rates"),
    server(("hotkeys|help", 2), Group::Server, ALWAYS, help)
        .ruled_like("latency|help")
        .docs("8.6.0", "O(1)", "List the subcommands"),
    container("latency", Group::Server)
        .docs("2.8.13", "That of the subcommand", "Inspect the times of commands"),
    server(("latency|histogram", -2), Group::Server, OPERATOR,
        |args| Ok(Command::Latency(LatencyCommand::Histogram { names: &args[2..] })))
        .replies_with_data()
        .syntax("[command]...")
        .tips(&["nondeterministic_output", "request_policy:all_nodes", "response_policy:special"])
        .docs("7.0.0", "O(commands)", "Show a histogram of each command's latency"),
    server(("latency|history", 3), Group::Server, OPERATOR,
        |args| Ok(Command::Latency(LatencyCommand::History { event: args[2] })))
        .replies_with_data()
        .syntax("event")
        .tips(&["nondeterministic_output", "request_policy:all_nodes", "response_policy:special"])
        .docs("2.8.13", "O(1)", "List the times at which an event had a latency spike"),
    server(("latency|latest", 2), Group::Server, OPERATOR, |_| Ok(Command::Latency(LatencyCommand::Latest)))
        .replies_with_data()
        .tips(&["nondeterministic_output", "request_policy:all_nodes", "response_policy:special"])
        .docs("2.8.13", "O(1)", "Tell each event's latest and highest latency"),
    server(("latency|reset", -2), Group::Server, OPERATOR,
        |args| Ok(Command::Latency(LatencyCommand::Reset { events: &args[2..] })))
        .syntax("[event]...")
        .tips(&["request_policy:all_nodes", "response_policy:agg_sum"])
        .docs("2.8.13", "O(1)", "Clear the recorded latencies of the given events, or of all events"),
    server(("latency|help", 2), Group::Server, ALWAYS, help)
        .docs("2.8.13", "O(1)", "List the subcommands"),
    container("memory", Group::Server)
        .docs("4.0.0", "That of the subcommand", "Inspect the use of memory"),
    server(("memory|stats", 2), Group::Server, Flags::NONE, |_| Ok(Command::MemoryStats))
        .with_all_shards()
        .tips(&["nondeterministic_output", "request_policy:all_shards", "response_policy:special"])
        .docs("4.0.0", "O(1)", "Tell what takes this node's memory"),
    read(("memory|usage", -3), Group::Server, SLOW, Keys::One(KeySpec::at(2, &["RO"])), memory_usage)
        .syntax("key [SAMPLES count]")
        .docs("4.0.0", "O(size) at most", "Tell how many bytes a key takes"),
    server(("memory|help", 2), Group::Server, ALWAYS, help)
        .docs("4.0.0", "O(1)", "List the subcommands"),
    container("slowlog", Group::Server)
        .docs("2.2.12", "That of the subcommand", "Inspect slow commands"),
    server(("slowlog|get", -2), Group::Server, OPERATOR, |args| slowlog_get(&args[2..]))
        .replies_with_data()
        .syntax("[count]")
        .tips(&["request_policy:all_nodes", "nondeterministic_output"])
        .docs("2.2.12", "O(count)", "List the latest slow commands"),
    server(("slowlog|len", 2), Group::Server, OPERATOR, |_| Ok(Command::Slowlog(SlowlogCommand::Len)))
        .tips(&["request_policy:all_nodes", "response_policy:agg_sum", "nondeterministic_output"])
        .docs("2.2.12", "O(1)", "Count the logged slow commands"),
    server(("slowlog|reset", 2), Group::Server, OPERATOR, |_| Ok(Command::Slowlog(SlowlogCommand::Reset)))
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .docs("2.2.12", "O(entries)", "Empty the log of slow commands"),
    server(("slowlog|help", 2), Group::Server, ALWAYS, help)
        .docs("6.2.0", "O(1)", "List the subcommands"),
    server(("info", -1), Group::Server, ALWAYS, |args| Ok(Command::Info { sections: &args[1..] }))
        .syntax("[section]...")
        .with_all_shards()
        .only_categories(&[Category::Dangerous])
        .tips(&["nondeterministic_output", "request_policy:all_shards", "response_policy:special"])
        .docs("1.0.0", "O(1)", "Report this node's state and counters"),
    server(("debug", -2), Group::Server, OPERATOR, |args| debug(&args[1..]))
        .syntax("(SLEEP timeout|HELP)")
        .docs("1.0.0", "O(1)", "SLEEP waits this many seconds, to test time-outs; HELP shows the syntax"),
    server(("time", 1), Group::Server, ALWAYS_FAST, |_| Ok(Command::Time))
        .tips(&["nondeterministic_output"])
        .docs("2.6.0", "O(1)", "Tell the Unix time in seconds and microseconds"),
    server(("lolwut", -1), Group::Server, Flags::READONLY.and(FAST), |_| Ok(Command::Version))
        .syntax("[VERSION version]")
        .docs("5.0.0", "O(1)", "Tell the server's version"),
    server(("role", 1), Group::Server, SESSION.and(FAST), |_| Ok(Command::Role))
        .replies_with_data()
        .only_categories(&[Category::Admin, Category::Dangerous])
        .docs("2.8.12", "O(1)", "Tell whether this is a primary, a replica or a Sentinel"),
    server(("shutdown", -1), Group::Server, OPERATOR.and(Flags::NO_MULTI).and(Flags::ALLOW_BUSY), shutdown)
        .syntax("[NOSAVE|SAVE] [NOW] [FORCE]")
        .docs("1.0.0", "O(keys that are handed over)", "Stop the server"),
    server(("save", 1), Group::Server, SAVES.and(Flags::NO_MULTI), |_| Ok(Command::Save))
        .docs("1.0.0", "O(all keys)", "Write a snapshot, and wait until it is on disk"),
    server(("bgsave", -1), Group::Server, SAVES, background_save)
        .syntax("[SCHEDULE]")
        .docs("1.0.0", "O(1)", "Begin to write a snapshot"),
    server(("lastsave", 1), Group::Server, ALWAYS_FAST, |_| Ok(Command::LastSave))
        .only_categories(&[Category::Admin, Category::Dangerous])
        .tips(&["nondeterministic_output"])
        .docs("1.0.0", "O(1)", "Get the Unix time of the last snapshot"),
    container("module", Group::Server)
        .docs("4.0.0", "That of the subcommand", "Ask for modules, of which there are none"),
    server(("module|list", 2), Group::Server, Flags::ADMIN.and(Flags::NO_SCRIPT), |_| Ok(Command::Modules))
        .replies_with_data()
        .tips(&["nondeterministic_output_order"])
        .docs("4.0.0", "O(1)", "Reply with an empty list"),
    server(("module|help", 2), Group::Server, ALWAYS, help)
        .docs("5.0.0", "O(1)", "List the subcommands"),
    server(("monitor", 1), Group::Server, OPERATOR, |_| Ok(Command::Monitor))
        .docs("1.0.0", "O(1)", "Receive a line for each command that other clients send"),
];

/// The names that a client wants described. Each can add kilobytes to the reply.
fn command_names<'a>(args: &'a [&'a [u8]]) -> Parsed<&'a [&'a [u8]]> {
    const NAMES_MAX: usize = 2_048;
    (Some(&args[2..]).filter(|names| names.len() <= NAMES_MAX)).ok_or(CommandError::Other(
        "at most 2048 commands can be described at once",
    ))
}

/// SLOWLOG GET: the number of entries is 10 by default, and -1 means all.
fn slowlog_get<'a>(args: &[&[u8]]) -> Parsed<Command<'a>> {
    let count = match args {
        [] => Some(10),
        [text] => match number::parse_i64(text) {
            Some(-1) => None,
            Some(count @ 0..) => Some(usize::try_from(count).unwrap_or(usize::MAX)),
            _ => return Err(CommandError::SlowlogCount),
        },
        _ => return Err(CommandError::WrongArity("slowlog|get")),
    };
    Ok(Command::Slowlog(SlowlogCommand::Get { count }))
}

/// DEBUG: only the subcommand that programs are tested with.
fn debug<'a>(args: &[&[u8]]) -> Parsed<Command<'a>> {
    match args {
        [subcommand, seconds] if is(subcommand, b"SLEEP") => {
            let seconds = number::parse_float(seconds).ok_or(CommandError::NotAFloat)?;
            let time = Duration::try_from_secs_f64(seconds.max(0.0)).unwrap_or(Duration::MAX);
            Ok(Command::Sleep {
                us: u64::try_from(time.as_micros()).unwrap_or(u64::MAX),
            })
        }
        [subcommand] if is(subcommand, b"HELP") => Ok(Command::Help(b"debug")),
        [subcommand, ..] => Err(CommandError::arity_of(subcommand, "DEBUG HELP")),
        [] => Err(CommandError::WrongArity("debug")),
    }
}

fn command_list<'a>(options: &'a [&'a [u8]]) -> Parsed<Command<'a>> {
    let filter = match options {
        [] => None,
        [option, kind, value] if is(option, b"FILTERBY") => Some(if is(kind, b"MODULE") {
            CommandFilter::Module
        } else if is(kind, b"ACLCAT") {
            CommandFilter::Category(value)
        } else if is(kind, b"PATTERN") {
            CommandFilter::Pattern(value)
        } else {
            return Err(CommandError::Syntax);
        }),
        _ => return Err(CommandError::Syntax),
    };
    Ok(Command::Command(CommandCommand::List { filter }))
}

fn config_set<'a>(pairs: &'a [&'a [u8]]) -> Parsed<Command<'a>> {
    if pairs.len().is_multiple_of(2) {
        Ok(Command::ConfigSet { pairs })
    } else {
        Err(CommandError::Syntax)
    }
}

const SAVES: Flags = Flags::ADMIN
    .and(Flags::NO_SCRIPT)
    .and(Flags::NO_ASYNC_LOADING);

fn background_save<'a>(args: &'a [&'a [u8]]) -> Parsed<Command<'a>> {
    match args[1..] {
        [] => Ok(Command::BackgroundSave { may_wait: false }),
        [word] if is(word, b"SCHEDULE") => Ok(Command::BackgroundSave { may_wait: true }),
        _ => Err(CommandError::Syntax),
    }
}

fn shutdown<'a>(args: &'a [&'a [u8]]) -> Parsed<Command<'a>> {
    const WORDS: [&[u8]; 5] = [b"SAVE", b"NOSAVE", b"NOW", b"FORCE", b"ABORT"];
    let is_known = |arg: &&[u8]| WORDS.iter().any(|word| arg.eq_ignore_ascii_case(word));
    let [saves, skips, is_now, is_forced, aborts] =
        WORDS.map(|word| args[1..].iter().any(|arg| arg.eq_ignore_ascii_case(word)));
    if !args[1..].iter().all(is_known)
        || saves && skips
        || aborts && (saves || skips || is_now || is_forced)
    {
        Err(CommandError::Syntax)
    } else if aborts {
        Err(CommandError::script("ERR No shutdown in progress."))
    } else {
        let saves = (saves || skips).then_some(saves);
        Ok(Command::Shutdown {
            is_now,
            saves,
            is_forced,
        })
    }
}
