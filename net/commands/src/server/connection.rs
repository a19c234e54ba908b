//! Commands on the connection itself.

use fulmar_protocol::CommandError;
use fulmar_protocol::command::number;

use super::ConnectionCommand as Command;
use super::client::client_name;
use crate::arguments::{database, is};
use crate::table::declare::*;

const HANDSHAKE: Flags = TRANSACTION.and(Flags::NO_AUTH);

#[rustfmt::skip]
pub(crate) const COMMANDS: &[CommandSpec] = &[
    server(("ping", -1), Group::Connection, Flags::FAST, ping)
        .syntax("[message]")
        .tips(&["request_policy:all_shards", "response_policy:all_succeeded"])
        .docs("1.0.0", "O(1)", "Reply with PONG, or with the message"),
    server(("echo", 2), Group::Connection, ALWAYS_FAST, |args| Ok(Command::Echo { message: args[1] }))
        .syntax("message")
        .docs("1.0.0", "O(1)", "Reply with the message"),
    server(("quit", -1), Group::Connection, HANDSHAKE, |_| Ok(Command::Quit))
        .docs("1.0.0", "O(1)", "Disconnect after the pending replies"),
    server(("hello", -1), Group::Connection, HANDSHAKE, |args| hello(&args[1..]))
        .syntax("[protocol [AUTH user password] [SETNAME name]]")
        .docs("6.0.0", "O(1)", "Choose RESP2 or RESP3, and describe the server"),
    server(("auth", -2), Group::Connection, HANDSHAKE, |args| auth(&args[1..]))
        .syntax("[user] password")
        .docs("1.0.0", "O(passwords)", "Log in"),
    server(("reset", 1), Group::Connection, HANDSHAKE, |_| Ok(Command::Reset))
        .docs("6.2.0", "O(1)", "Return the connection to the state of a new connection"),
    server(("select", 2), Group::Connection, ALWAYS_FAST, |args| Ok(Command::Select { index: database(args[1])? }))
        .syntax("database")
        .docs("1.0.0", "O(1)", "Use another database"),
];

fn ping<'a>(args: &'a [&'a [u8]]) -> Parsed<Command<'a>> {
    match args {
        [_] => Ok(Command::Ping { message: None }),
        [_, message] => Ok(Command::Ping {
            message: Some(message),
        }),
        _ => Err(CommandError::WrongArity("ping")),
    }
}

/// HELLO: version and options. The options are checked in their order, with the client's name.
fn hello<'a>(args: &'a [&'a [u8]]) -> Parsed<Command<'a>> {
    let Some((text, mut options)) = args.split_first() else {
        return Ok(Command::Hello {
            version: None,
            auth: None,
            name: None,
        });
    };
    let version = match number::parse_i64(text).ok_or(CommandError::HelloVersionNotAnInteger)? {
        2 => 2,
        3 => 3,
        _ => return Err(CommandError::HelloVersionUnsupported),
    };
    let mut auth = None;
    let mut name = None;
    while let [option, rest @ ..] = options {
        options = match rest {
            [user, password, rest @ ..] if is(option, b"AUTH") => {
                auth = Some((*user, *password));
                rest
            }
            [wanted, rest @ ..] if is(option, b"SETNAME") => {
                name = Some(client_name(wanted)?);
                rest
            }
            _ => return Err(CommandError::hello_option(option)),
        };
    }
    Ok(Command::Hello {
        version: Some(version),
        auth,
        name,
    })
}

fn auth<'a>(args: &'a [&'a [u8]]) -> Parsed<Command<'a>> {
    let (user, password) = match *args {
        [password] => (None, password),
        [user, password] => (Some(user), password),
        _ => return Err(CommandError::Syntax),
    };
    Ok(Command::Auth { user, password })
}
