//! The commands of a Redis replica, as far as `redis-cli --rdb` needs them.

use fulmar_protocol::CommandError;

use super::ConnectionCommand as Command;
use crate::arguments::{Parsed, is};
use crate::table::declare::*;

/// What a replica gets in place of data.
pub const NO_REDIS_REPLICAS: CommandError = CommandError::Other(
    "Fulmar can't be the primary of a Redis replica; use `fulmar export --to URL --follow`",
);

/// What a client has asked for by REPLCONF.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Backup {
    /// No backup so far. It may be a replica.
    Nothing,
    /// Keys and function libraries.
    All,
    /// Only the libraries.
    Functions,
}

const SYNCS: Flags = Flags::ADMIN
    .and(Flags::NO_SCRIPT)
    .and(Flags::NO_ASYNC_LOADING)
    .and(Flags::NO_MULTI);

#[rustfmt::skip]
pub(crate) const COMMANDS: &[CommandSpec] = &[
    server(("replconf", -1), Group::Server, OPERATOR.and(Flags::ALLOW_BUSY), options)
        .syntax("[CAPA name] [RDB-ONLY 1] [RDB-FILTER-ONLY FUNCTIONS]")
        .docs("3.0.0", "O(1)", "Tell the server that the next SYNC is for a backup, as redis-cli --rdb does"),
    job(("sync", 1), Group::Server, SYNCS)
        .docs("1.0.0", "O(all keys)", "Send a backup as an RDB file, and close the connection"),
    server(("psync", -3), Group::Server, SYNCS, |_| Err(NO_REDIS_REPLICAS))
        .syntax("replication-id offset")
        .docs("2.8.0", "O(1)", "Always fail, with an error that recommends fulmar export"),
];

fn options<'a>(args: &'a [&'a [u8]]) -> Parsed<Command<'a>> {
    let mut backup = None;
    for pair in args[1..].chunks(2) {
        backup = backup.max(match pair {
            [name, _] if is(name, b"CAPA") => Some(Backup::Nothing),
            [name, b"1"] if is(name, b"RDB-ONLY") => Some(Backup::All),
            [name, kind] if is(name, b"RDB-FILTER-ONLY") && is(kind, b"FUNCTIONS") => {
                Some(Backup::Functions)
            }
            [_, _] => return Err(NO_REDIS_REPLICAS),
            _ => return Err(CommandError::Syntax),
        });
    }
    Ok(Command::ReplicaOptions(backup))
}
