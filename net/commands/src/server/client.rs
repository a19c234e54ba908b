//! CLIENT and its subcommands.

use fulmar_protocol::CommandError;
use fulmar_protocol::command::number;

use super::ConnectionCommand as Command;
use super::{ClientAttribute, ClientCommand, ClientFilter, ClientKind, Replying, help};
use crate::arguments::is;
use crate::table::declare::*;

#[rustfmt::skip]
pub(crate) const COMMANDS: &[CommandSpec] = &[
    container("client", Group::Connection)
        .only_categories(&[])
        .docs("2.4.0", "That of the subcommand", "Inspect and control connections"),
    server(("client|id", 2), Group::Connection, SESSION, |_| Ok(Command::Client(ClientCommand::Id)))
        .docs("5.0.0", "O(1)", "Tell this connection's client id"),
    server(("client|core", 2), Group::Connection, SESSION, |_| Ok(Command::Client(ClientCommand::Core)))
        .ruled_like("client|id")
        .tips(&["nondeterministic_output"])
        .docs(FULMAR, "O(1)", "Tell which core serves this connection, and the number of cores"),
    server(("client|setname", 3), Group::Connection, SESSION,
        |args| Ok(Command::Client(ClientCommand::SetName { name: client_name(args[2])? })))
        .syntax("name")
        .docs("2.6.9", "O(1)", "Name this connection"),
    server(("client|getname", 2), Group::Connection, SESSION, |_| Ok(Command::Client(ClientCommand::GetName)))
        .replies_with_data()
        .docs("2.6.9", "O(1)", "Tell this connection's name"),
    server(("client|setinfo", 4), Group::Connection, SESSION, |args| client_set_info(&args[2..]))
        .syntax("(LIB-NAME name|LIB-VER version)")
        .ruled_like("client|setname")
        .docs("7.2.0", "O(1)", "Record which library this client uses"),
    server(("client|info", 2), Group::Connection, SESSION, |_| Ok(Command::Client(ClientCommand::Info)))
        .replies_with_data()
        .tips(&["nondeterministic_output"])
        .docs("6.2.0", "O(1)", "Describe this connection"),
    server(("client|list", -2), Group::Connection, OPERATOR, |args| client_list(&args[2..]))
        .replies_with_data()
        .syntax("[TYPE (NORMAL|MASTER|REPLICA|PUBSUB)|ID client-id...]")
        .tips(&["nondeterministic_output"])
        .docs("2.4.0", "O(clients)", "Describe all connections"),
    server(("client|caching", 3), Group::Connection, SESSION,
        |args| Ok(Command::Client(ClientCommand::Caching { mode: args[2] })))
        .syntax("(YES|NO)")
        .docs("6.0.0", "O(1)", "Choose whether the next read is tracked for client-side caching"),
    server(("client|getredir", 2), Group::Connection, SESSION, |_| Ok(Command::Client(ClientCommand::GetRedir)))
        .docs("6.0.0", "O(1)", "Tell which client gets this connection's invalidations"),
    server(("client|no-evict", 3), Group::Connection, OPERATOR,
        |args| Ok(Command::Client(ClientCommand::NoEvict { on: on_or_off(&args[2..])? })))
        .syntax("(ON|OFF)")
        .docs("7.0.0", "O(1)", "Avoid disconnecting this client when memory is short"),
    server(("client|unblock", -3), Group::Connection, OPERATOR, |args| client_unblock(&args[2..]))
        .syntax("client-id [TIMEOUT|ERROR]")
        .docs("5.0.0", "O(log clients)", "End a client's blocking command"),
    server(("client|kill", -3), Group::Connection, OPERATOR, |args| client_kill(&args[2..]))
        .syntax("(address|(ID client-id|TYPE (NORMAL|MASTER|REPLICA|PUBSUB)|USER user|ADDR address|LADDR address|SKIPME \
            (YES|NO)|MAXAGE seconds)...)")
        .docs("2.4.0", "O(clients)", "Disconnect the clients that match"),
    server(("client|no-touch", 3), Group::Connection, SESSION,
        |args| Ok(Command::Client(ClientCommand::NoTouch { on: on_or_off(&args[2..])? })))
        .syntax("(ON|OFF)")
        .ruled_like("client|setname")
        .docs("7.2.0", "O(1)", "Read keys without marking them as used"),
    server(("client|pause", -3), Group::Connection, OPERATOR, |args| client_pause(&args[2..]))
        .syntax("timeout-ms [WRITE|ALL]")
        .docs("2.9.50", "O(1)", "Make writes, or all commands, wait for a while"),
    server(("client|reply", 3), Group::Connection, SESSION, |args| client_reply(args[2]))
        .syntax("(ON|OFF|SKIP)")
        .docs("3.2.0", "O(1)", "Turn this connection's replies on or off"),
    server(("client|tracking", -3), Group::Connection, SESSION,
        |args| Ok(Command::Client(ClientCommand::Tracking { mode: args[2], options: &args[3..] })))
        .syntax("(ON|OFF) [REDIRECT client-id] [BCAST [PREFIX prefix]...|OPTIN|OPTOUT] [NOLOOP]")
        .docs("6.0.0", "O(1) without prefixes", "Receive invalidations for a client-side cache"),
    server(("client|trackinginfo", 2), Group::Connection, SESSION, |_| Ok(Command::Client(ClientCommand::TrackingInfo)))
        .replies_with_data()
        .docs("6.2.0", "O(1)", "Describe this connection's CLIENT TRACKING settings"),
    server(("client|unpause", 2), Group::Connection, OPERATOR, |_| Ok(Command::Client(ClientCommand::Unpause)))
        .docs("6.2.0", "O(clients)", "End CLIENT PAUSE"),
    server(("client|help", 2), Group::Connection, ALWAYS, help)
        .docs("5.0.0", "O(1)", "List the subcommands"),
];

pub(super) fn client_name(name: &[u8]) -> Parsed<&[u8]> {
    if is_plain(name) {
        Ok(name)
    } else {
        Err(CommandError::ClientName)
    }
}

/// Printable ASCII without spaces, so that lists of clients can be split again.
fn is_plain(text: &[u8]) -> bool {
    text.iter().all(u8::is_ascii_graphic)
}

fn client_set_info<'a>(args: &'a [&'a [u8]]) -> Parsed<Command<'a>> {
    let [name, value] = args else {
        return Err(CommandError::WrongArity("client|setinfo"));
    };
    let attribute = if is(name, b"LIB-NAME") {
        ClientAttribute::LibName
    } else if is(name, b"LIB-VER") {
        ClientAttribute::LibVer
    } else {
        return Err(CommandError::client_attribute(name));
    };
    if !is_plain(value) {
        return Err(CommandError::client_attribute_value(name));
    }
    Ok(Command::Client(ClientCommand::SetInfo { attribute, value }))
}

fn client_list<'a>(options: &'a [&'a [u8]]) -> Parsed<Command<'a>> {
    let (ids, kind) = match options {
        [] => (options, None),
        [option, name] if is(option, b"TYPE") => (&options[2..], Some(client_kind(name)?)),
        [option, ids @ ..] if is(option, b"ID") && !ids.is_empty() => {
            if ids.iter().any(|id| number::parse_i64(id).is_none()) {
                return Err(CommandError::ClientId);
            }
            (ids, None)
        }
        _ => return Err(CommandError::Syntax),
    };
    Ok(Command::Client(ClientCommand::List { ids, kind }))
}

fn client_kind(name: &[u8]) -> Parsed<ClientKind> {
    Ok(match name {
        _ if is(name, b"NORMAL") => ClientKind::Normal,
        _ if is(name, b"PUBSUB") => ClientKind::PubSub,
        _ if is(name, b"REPLICA") || is(name, b"SLAVE") || is(name, b"MASTER") => {
            ClientKind::Server
        }
        _ => return Err(CommandError::client_type(name)),
    })
}

fn on_or_off(args: &[&[u8]]) -> Parsed<bool> {
    match args {
        [mode] if is(mode, b"ON") => Ok(true),
        [mode] if is(mode, b"OFF") => Ok(false),
        _ => Err(CommandError::Syntax),
    }
}

fn client_unblock<'a>(args: &[&[u8]]) -> Parsed<Command<'a>> {
    let with_error = match args[1..] {
        [] => false,
        [reason] if is(reason, b"TIMEOUT") => false,
        [reason] if is(reason, b"ERROR") => true,
        [_] => {
            return Err(CommandError::Other(
                "CLIENT UNBLOCK reason should be TIMEOUT or ERROR",
            ));
        }
        _ => return Err(CommandError::Syntax),
    };
    let id = crate::arguments::integer(args[0])?;
    Ok(Command::Client(ClientCommand::Unblock { id, with_error }))
}

/// One address, the old form, or pairs of options.
fn client_kill<'a>(args: &'a [&'a [u8]]) -> Parsed<Command<'a>> {
    let mut filter = ClientFilter {
        skips_me: true,
        ..ClientFilter::default()
    };
    if let [address] = args {
        filter = ClientFilter {
            address: Some(address),
            is_one: true,
            ..ClientFilter::default()
        };
    }
    let mut options = if filter.is_one { &[][..] } else { args };
    while let [option, value, rest @ ..] = options {
        options = rest;
        if is(option, b"ID") {
            let id = number::parse_i64(value).and_then(|id| u64::try_from(id).ok());
            let id = id.filter(|&id| id > 0);
            filter.id = Some(id.ok_or(CommandError::KillId)?);
        } else if is(option, b"TYPE") {
            filter.kind = Some(client_kind(value)?);
        } else if is(option, b"ADDR") {
            filter.address = Some(value);
        } else if is(option, b"LADDR") {
            filter.local_address = Some(value);
        } else if is(option, b"USER") {
            filter.user = Some(value);
        } else if is(option, b"MAXAGE") {
            let seconds = number::parse_i64(value).ok_or(CommandError::Other(
                "maxage is not an integer or out of range",
            ))?;
            let seconds = u64::try_from(seconds).ok().filter(|&seconds| seconds > 0);
            filter.age_seconds_min =
                seconds.ok_or(CommandError::Other("maxage should be greater than 0"))?;
        } else if is(option, b"SKIPME") {
            filter.skips_me = match value {
                _ if is(value, b"YES") => true,
                _ if is(value, b"NO") => false,
                _ => return Err(CommandError::Syntax),
            };
        } else {
            return Err(CommandError::Syntax);
        }
    }
    match options {
        [] => Ok(Command::Client(ClientCommand::Kill(filter))),
        _ => Err(CommandError::Syntax),
    }
}

fn client_pause<'a>(args: &[&[u8]]) -> Parsed<Command<'a>> {
    let (text, only_writes) = match args {
        [text] => (text, false),
        [text, mode] if is(mode, b"ALL") => (text, false),
        [text, mode] if is(mode, b"WRITE") => (text, true),
        [_, _] => return Err(CommandError::PauseMode),
        _ => return Err(CommandError::arity_of(b"PAUSE", "CLIENT HELP")),
    };
    let ms = number::parse_i64(text).ok_or(CommandError::TimeoutNotAnInteger)?;
    let ms = u64::try_from(ms).map_err(|_| CommandError::TimeoutNegative)?;
    Ok(Command::Client(ClientCommand::Pause { ms, only_writes }))
}

fn client_reply<'a>(mode: &[u8]) -> Parsed<Command<'a>> {
    Ok(Command::Client(ClientCommand::Reply(match mode {
        _ if is(mode, b"ON") => Replying::On,
        _ if is(mode, b"OFF") => Replying::Off,
        _ if is(mode, b"SKIP") => Replying::Skip,
        _ => return Err(CommandError::Syntax),
    })))
}
