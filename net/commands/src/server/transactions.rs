//! Commands that make a transaction.

use super::ConnectionCommand as Command;
use crate::table::declare::*;

const EXEC: Flags = SESSION.and(Flags::SKIP_SLOWLOG);

#[rustfmt::skip]
pub(crate) const COMMANDS: &[CommandSpec] = &[
    server(("multi", 1), Group::Transactions, TRANSACTION, |_| Ok(Command::Multi))
        .docs("1.2.0", "O(1)", "Mark the start of a transaction block"),
    server(("exec", 1), Group::Transactions, EXEC, |_| Ok(Command::Exec))
        .docs(
            "1.2.0",
            "Depends on commands in the transaction",
            "Execute all commands issued after MULTI",
        ),
    server(("discard", 1), Group::Transactions, TRANSACTION, |_| Ok(Command::Discard))
        .docs(
            "2.0.0",
            "O(N), when N is the number of queued commands",
            "Discard all commands issued after MULTI",
        ),
    server(("watch", -2), Group::Transactions, TRANSACTION, |args| Ok(Command::Watch { keys: &args[1..] }))
        .syntax("key...")
        .keys(Keys::One(KeySpec::range(1, -1, 1, &["RO"])))
        .docs(
            "2.2.0",
            "O(1) for every key.",
            "Watch the given keys to determine execution of the MULTI/EXEC block",
        ),
    server(("unwatch", 1), Group::Transactions, TRANSACTION, |_| Ok(Command::Unwatch))
        .docs("2.2.0", "O(1)", "Forget about all watched keys"),
];
