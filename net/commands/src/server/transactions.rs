//! Commands that make a transaction.

use super::ConnectionCommand as Command;
use crate::table::declare::*;

const EXEC: Flags = SESSION.and(Flags::SKIP_SLOWLOG);

#[rustfmt::skip]
pub(crate) const COMMANDS: &[CommandSpec] = &[
    server(("multi", 1), Group::Transactions, TRANSACTION, |_| Ok(Command::Multi))
        .docs("1.2.0", "O(1)", "Begin to queue a transaction"),
    server(("exec", 1), Group::Transactions, EXEC, |_| Ok(Command::Exec))
        .docs("1.2.0", "That of its commands", "Run the queued transaction, unless a watched key has changed"),
    server(("discard", 1), Group::Transactions, TRANSACTION, |_| Ok(Command::Discard))
        .docs("2.0.0", "O(queued commands)", "Drop the queued transaction"),
    server(("watch", -2), Group::Transactions, TRANSACTION, |args| Ok(Command::Watch { keys: &args[1..] }))
        .syntax("key...")
        .keys(Keys::One(KeySpec::range(1, -1, 1, &["RO"])))
        .docs("2.2.0", "O(keys)", "Make the next EXEC fail if one of the keys changes"),
    server(("unwatch", 1), Group::Transactions, TRANSACTION, |_| Ok(Command::Unwatch))
        .docs("2.2.0", "O(watched keys)", "End this connection's watches"),
];
