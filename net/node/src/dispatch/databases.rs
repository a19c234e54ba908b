//! The databases that a command's arguments name.

use fulmar_commands::table::CommandId;
use fulmar_engine::Database;
use fulmar_protocol::command::number::parse_i64;
use fulmar_shard::Databases;
use smallvec::{SmallVec, smallvec};

use super::prepare::Command;

const COPY: CommandId = CommandId::named("copy");
const FLUSHALL: CommandId = CommandId::named("flushall");
const SWAPDB: CommandId = CommandId::named("swapdb");

/// The database that a valid SELECT changes to.
pub(crate) fn selected_by((spec, args): Command<'_>, all: Databases) -> Option<Database> {
    (spec.id == CommandId::SELECT).then(|| named(args[1], all))?
}

/// Those whose keys a command may use.
pub(crate) fn used_by(
    (spec, args): Command<'_>,
    selected: Database,
    all: Databases,
) -> SmallVec<[Database; 2]> {
    let others = match spec.id {
        FLUSHALL => return (0..all.count).map(Database).collect(),
        SWAPDB => return args[1..].iter().filter_map(|arg| named(arg, all)).collect(),
        CommandId::MOVE => &args[2..],
        // Its only option with a number is DB.
        COPY => &args[3..],
        _ => return smallvec![selected],
    };
    (others.iter().filter_map(|arg| named(arg, all)))
        .chain([selected])
        .collect()
}

fn named(index: &[u8], all: Databases) -> Option<Database> {
    all.find(parse_i64(index)?.try_into().ok()?, "SELECT").ok()
}
