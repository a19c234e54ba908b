//! COMMAND, answered from the command table alone, and HELP.

use fulmar_protocol::command::glob;
use fulmar_protocol::{CommandError, ReplySink};

use super::argument_docs::reply_arguments;
use super::keys::{Begin, Find};
use super::{COMMANDS, CommandSpec, KeySpec, Span, find_any, lookup};
use crate::server::{CommandCommand, CommandFilter};

/// Answers COMMAND and its subcommands.
pub fn reply_command(command: &CommandCommand<'_>, reply: &mut dyn ReplySink) {
    match *command {
        CommandCommand::All => reply_infos(reply),
        CommandCommand::Count => {
            reply.integer(i64::try_from(top_level().count()).unwrap_or(i64::MAX));
        }
        CommandCommand::Docs { names } => reply_docs(names, reply),
        CommandCommand::Info { names: [] } => reply_infos(reply),
        CommandCommand::Info { names } => {
            reply.array(names.len());
            for name in names {
                match find_any(name) {
                    Some(spec) => reply_info(spec, reply),
                    None => reply.null(),
                }
            }
        }
        CommandCommand::List { filter } => reply_list(filter, reply),
        CommandCommand::GetKeys { argv, with_flags } => reply_keys(argv, with_flags, reply),
    }
}

/// Answers a command's HELP with the syntax and the summary of each subcommand.
pub fn reply_help(command: &[u8], reply: &mut dyn ReplySink) {
    let command = find_any(command).expect("only a command of the table has HELP");
    // DEBUG has one row for all its subcommands.
    let rows = match command.subcommands() {
        [] => std::slice::from_ref(command),
        subcommands => subcommands,
    };
    reply.array(1 + 2 * rows.len());
    let title = command.name.to_ascii_uppercase();
    reply.status(&format!("{title} <subcommand> is one of these:"));
    for row in rows {
        let (_, name) = row.name.split_once('|').unwrap_or_default();
        reply.status(format!("{} {}", name.to_ascii_uppercase(), row.syntax).trim());
        reply.status(&format!("    {}.", row.summary));
    }
}

fn top_level() -> impl Iterator<Item = &'static CommandSpec> {
    COMMANDS.iter().filter(|spec| !spec.is_subcommand())
}

fn reply_infos(reply: &mut dyn ReplySink) {
    reply.array(top_level().count());
    for spec in top_level() {
        reply_info(spec, reply);
    }
}

/// The ten elements of a command in COMMAND INFO.
fn reply_info(spec: &CommandSpec, reply: &mut dyn ReplySink) {
    reply.array(10);
    reply.bulk(spec.name.as_bytes());
    reply.integer(spec.arity.into());
    // Older clients know only keys that stand in one span, and ask for the others.
    let spans = || spec.keys.specs().iter().map(KeySpec::span);
    let movable = spans().any(|span| span.is_none()).then_some("movablekeys");
    reply.set(spec.flags.names().chain(movable).count());
    for name in spec.flags.names().chain(movable) {
        reply.status(name);
    }
    let joined = (spans().flatten()).reduce(|one, next| Span {
        last: next.last,
        ..one
    });
    let keys = match spec.has_shard_channels() {
        true => spec.channels,
        false => joined.unwrap_or(Span::NONE),
    };
    reply.integer(keys.first.into());
    reply.integer(keys.last.into());
    reply.integer(keys.step.into());
    reply.set(spec.categories().count());
    for category in spec.categories() {
        reply.status(&format!("@{}", category.name()));
    }
    reply.set(spec.tips.len());
    for tip in spec.tips {
        reply.bulk(tip.as_bytes());
    }
    reply_key_specs(spec, reply);
    reply.set(spec.subcommands().len());
    for subcommand in spec.subcommands() {
        reply_info(subcommand, reply);
    }
}

fn reply_key_specs(spec: &CommandSpec, reply: &mut dyn ReplySink) {
    let channels = [KeySpec::range(
        1,
        spec.channels.last.min(0),
        1,
        &["not_key"],
    )];
    let specs = match spec.has_shard_channels() {
        true => &channels,
        false => spec.keys.specs(),
    };
    reply.set(specs.len());
    specs.iter().for_each(|keys| reply_key_spec(keys, reply));
}

fn reply_key_spec(keys: &KeySpec, reply: &mut dyn ReplySink) {
    reply.map(3);
    reply.bulk(b"flags");
    reply_statuses(keys.access, reply);
    let mut begin = |name: &[u8], kind, count| {
        reply.bulk(name);
        reply.map(2);
        reply_text(reply, "type", kind);
        reply.bulk(b"spec");
        reply.map(count);
    };
    match keys.begin {
        Begin::Index(index) => {
            begin(b"begin_search", "index", 1);
            reply_number(reply, "index", index.into());
        }
        Begin::Keyword(word, from) => {
            begin(b"begin_search", "keyword", 2);
            reply_text(reply, "keyword", word);
            reply_number(reply, "startfrom", from.into());
        }
    }
    let range = |last, step, limit| [("lastkey", last), ("keystep", step), ("limit", limit)];
    let (kind, numbers) = match keys.find {
        Find::Range { last, step } => ("range", range(last.into(), step.into(), 0)),
        Find::Half => ("range", range(-1, 1, 2)),
        Find::Counted { step } => (
            "keynum",
            [("keynumidx", 0), ("firstkey", 1), ("keystep", step.into())],
        ),
    };
    reply.bulk(b"find_keys");
    reply.map(2);
    reply_text(reply, "type", kind);
    reply.bulk(b"spec");
    reply.map(numbers.len());
    for (name, number) in numbers {
        reply_number(reply, name, number);
    }
}

pub(super) fn reply_statuses(texts: &[&str], reply: &mut dyn ReplySink) {
    reply.set(texts.len());
    texts.iter().for_each(|text| reply.status(text));
}

pub(super) fn reply_text(reply: &mut dyn ReplySink, name: &str, value: &str) {
    reply.bulk(name.as_bytes());
    reply.bulk(value.as_bytes());
}

pub(super) fn reply_number(reply: &mut dyn ReplySink, name: &str, value: i64) {
    reply.bulk(name.as_bytes());
    reply.integer(value);
}

/// COMMAND DOCS; unknown names are left out.
fn reply_docs(names: &[&[u8]], reply: &mut dyn ReplySink) {
    let named = || names.iter().filter_map(|name| find_any(name));
    if names.is_empty() {
        reply.map(top_level().count());
        top_level().for_each(|spec| reply_doc(spec, reply));
    } else {
        reply.map(named().count());
        named().for_each(|spec| reply_doc(spec, reply));
    }
}

fn reply_doc(spec: &CommandSpec, reply: &mut dyn ReplySink) {
    let has_subcommands = !spec.subcommands().is_empty();
    let deprecated_count = if spec.deprecated.is_some() { 3 } else { 0 };
    reply.bulk(spec.name.as_bytes());
    reply.map(
        4 + deprecated_count + usize::from(has_subcommands) + usize::from(!spec.syntax.is_empty()),
    );
    reply_text(reply, "summary", spec.summary);
    reply_text(reply, "since", spec.since);
    reply_text(reply, "group", spec.group.name());
    reply_text(reply, "complexity", spec.complexity);
    if let Some((since, instead)) = spec.deprecated {
        reply.bulk(b"doc_flags");
        reply.set(1);
        reply.status("deprecated");
        reply_text(reply, "deprecated_since", since);
        reply_text(reply, "replaced_by", instead);
    }
    if !spec.syntax.is_empty() {
        reply_arguments(spec, reply);
    }
    if has_subcommands {
        reply.bulk(b"subcommands");
        reply.map(spec.subcommands().len());
        for subcommand in spec.subcommands() {
            reply_doc(subcommand, reply);
        }
    }
}

/// COMMAND LIST, with subcommands.
fn reply_list(filter: Option<CommandFilter<'_>>, reply: &mut dyn ReplySink) {
    let is_listed = |spec: &&CommandSpec| match filter {
        None => true,
        Some(CommandFilter::Module) => false,
        Some(CommandFilter::Category(name)) => spec
            .categories()
            .any(|category| category.name().as_bytes().eq_ignore_ascii_case(name)),
        Some(CommandFilter::Pattern(pattern)) => {
            glob::is_match(&pattern.to_ascii_lowercase(), spec.name.as_bytes())
        }
    };
    reply.array(COMMANDS.iter().filter(is_listed).count());
    for spec in COMMANDS.iter().filter(is_listed) {
        reply.bulk(spec.name.as_bytes());
    }
}

/// COMMAND GETKEYS and GETKEYSANDFLAGS: as in Redis, an unknown command, one without keys and a wrong number
/// of arguments are three different errors.
fn reply_keys(argv: &[&[u8]], with_flags: bool, reply: &mut dyn ReplySink) {
    let (spec, has_right_arity) = match lookup(argv) {
        Ok(spec) => (spec, true),
        Err(CommandError::WrongArity(name)) => (super::CommandId::named(name).spec(), false),
        Err(_) => return reply.error(&CommandError::GetKeysCommand),
    };
    if !spec.has_keys() {
        return reply.error(&CommandError::GetKeysNoKeys);
    }
    if !has_right_arity {
        return reply.error(&CommandError::GetKeysArity);
    }
    reply.array(spec.key_positions(argv).count());
    for (position, access) in spec.key_uses(argv) {
        if with_flags {
            reply.array(2);
        }
        reply.bulk(argv[position]);
        if with_flags {
            reply_statuses(access, reply);
        }
    }
}
