//! ACL and its subcommands.

use fulmar_protocol::CommandError;

use super::ConnectionCommand as Command;
use super::{AclCommand, help};
use crate::arguments::{integer, is};
use crate::table::declare::*;

/// The number of entries that ACL LOG shows by default.
const LOG_COUNT: usize = 10;
/// The default and the greatest number of bits of ACL GENPASS's password.
const PASSWORD_BITS: usize = 256;
const PASSWORD_BITS_MAX: usize = 4_096;

#[rustfmt::skip]
pub(crate) const COMMANDS: &[CommandSpec] = &[
    container("acl", Group::Server)
        .docs("6.0.0", "That of the subcommand", "Manage users and their rights"),
    server(("acl|cat", -2), Group::Server, SESSION,
        |args| Ok(Command::Acl(AclCommand::Cat { category: option(args)? })))
        .replies_with_data()
        .syntax("[category]")
        .docs("6.0.0", "O(commands)", "List all ACL categories, or the commands in one category"),
    server(("acl|deluser", -3), Group::Server, OPERATOR,
        |args| Ok(Command::Acl(AclCommand::DelUser { names: &args[2..] })))
        .syntax("user...")
        .docs("6.0.0", "O(users)", "Delete users, and disconnect them"),
    server(("acl|dryrun", -4), Group::Server, OPERATOR,
        |args| Ok(Command::Acl(AclCommand::DryRun { name: args[2], args: &args[3..] })))
        .syntax("user command [argument]...")
        .docs("7.0.0", "O(rules)", "Tell whether a user would be allowed to run a command"),
    server(("acl|genpass", -2), Group::Server, SESSION, gen_pass)
        .replies_with_data()
        .syntax("[bits]")
        .docs("6.0.0", "O(1)", "Make a random password"),
    server(("acl|getuser", 3), Group::Server, OPERATOR, |args| Ok(Command::Acl(AclCommand::GetUser { name: args[2] })))
        .replies_with_data()
        .syntax("user")
        .docs("6.0.0", "O(rules)", "Describe one user"),
    server(("acl|help", 2), Group::Server, ALWAYS, help)
        .docs("6.0.0", "O(1)", "List the subcommands"),
    server(("acl|list", 2), Group::Server, OPERATOR, |_| Ok(Command::Acl(AclCommand::List)))
        .replies_with_data()
        .docs("6.0.0", "O(users)", "Describe all users, as lines of an ACL file"),
    server(("acl|load", 2), Group::Server, OPERATOR, |_| Ok(Command::Acl(AclCommand::Load)))
        .docs("6.0.0", "O(users)", "Replace the users with those of the ACL file"),
    server(("acl|log", -2), Group::Server, OPERATOR, log)
        .replies_with_data()
        .syntax("[count|RESET]")
        .docs("6.0.0", "O(count)", "Show or clear the log of recently denied requests"),
    server(("acl|save", 2), Group::Server, OPERATOR, |_| Ok(Command::Acl(AclCommand::Save)))
        .docs("6.0.0", "O(users)", "Write the users to the ACL file"),
    server(("acl|setuser", -3), Group::Server, OPERATOR,
        |args| Ok(Command::Acl(AclCommand::SetUser { name: args[2], rules: &args[3..] })))
        .syntax("user [rule]...")
        .docs("6.0.0", "O(users + rules)", "Apply rules to a user, which is created if missing"),
    server(("acl|users", 2), Group::Server, OPERATOR, |_| Ok(Command::Acl(AclCommand::Users)))
        .replies_with_data()
        .docs("6.0.0", "O(users)", "Name all users"),
    server(("acl|whoami", 2), Group::Server, SESSION, |_| Ok(Command::Acl(AclCommand::WhoAmI)))
        .replies_with_data()
        .docs("6.0.0", "O(1)", "Name this connection's user"),
];

/// The one argument that a subcommand may have.
fn option<'a>(args: &[&'a [u8]]) -> Parsed<Option<&'a [u8]>> {
    match args.len() {
        ..=3 => Ok(args.get(2).copied()),
        _ => Err(CommandError::arity_of(args[1], "ACL HELP")),
    }
}

fn gen_pass<'a>(args: &'a [&'a [u8]]) -> Parsed<Command<'a>> {
    let bits = match option(args)? {
        None => PASSWORD_BITS,
        Some(text) => usize::try_from(integer(text)?).unwrap_or(0),
    };
    match bits {
        1..=PASSWORD_BITS_MAX => Ok(Command::Acl(AclCommand::GenPass { bits })),
        _ => Err(CommandError::AclPasswordBits),
    }
}

fn log<'a>(args: &'a [&'a [u8]]) -> Parsed<Command<'a>> {
    Ok(Command::Acl(match option(args)? {
        None => AclCommand::Log { count: LOG_COUNT },
        Some(word) if is(word, b"RESET") => AclCommand::LogReset,
        Some(text) => AclCommand::Log {
            count: usize::try_from(integer(text)?).unwrap_or(0),
        },
    }))
}
