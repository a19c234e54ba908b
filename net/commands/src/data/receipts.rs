//! The commands by which a client or a node that has missed a write's reply finds out whether it was executed.

use fulmar_cluster::replication::{Fate, WriteId};
use fulmar_protocol::CommandError;

use crate::arguments::Parsed;
use crate::server::ConnectionCommand;
use crate::table::declare::*;

#[rustfmt::skip]
pub(crate) const COMMANDS: &[CommandSpec] = &[
    server(("writeid", 3), Group::Connection, FAST.and(Flags::NO_SCRIPT).and(Flags::NO_MULTI).and(Flags::LOADING),
        |args| write_id(&args[1..]).map(ConnectionCommand::WriteId))
        .syntax("slot sequence")
        .ruled_like("ping")
        .docs("7.4.0", "O(1)", "Give the next command an id, so that RECEIPT can report its outcome"),
    read(("receipt", 4), Group::Generic, FAST.and(Flags::NO_SCRIPT).and(Flags::NO_MULTI), Keys::first(&["RO", "access"]), receipt)
        .syntax("key slot sequence")
        .ruled_like("exists")
        .docs("7.4.0", "O(1)", "Get the reply to a write sent with WRITEID, or cancel the write if it was not executed"),
];

fn receipt(call: &mut Call<'_>) -> Replied {
    match call
        .keys
        .entry(call.args[1])
        .settle_write(write_id(&call.args[2..])?)
    {
        Fate::Executed(reply) => call.reply.bulk(reply),
        Fate::Cancelled(known_ms) => call.reply.integer(known_ms.cast_signed()),
        Fate::Repeatable => call.reply.null(),
        Fate::Unknown => return Err(CommandError::OutcomeUnknown),
    }
    Ok(())
}

fn write_id(words: &[&[u8]]) -> Parsed<WriteId> {
    Ok(WriteId {
        slot: number(words[0])?,
        sequence: number(words[1])?,
    })
}

fn number<T: std::str::FromStr>(word: &[u8]) -> Parsed<T> {
    str::from_utf8(word)
        .ok()
        .and_then(|text| text.parse().ok())
        .ok_or(CommandError::NotAnInteger)
}
