//! The databases that a command's arguments name.

use fulmar_engine::Database;
use fulmar_protocol::command::number::parse_i64;
use fulmar_shard::Databases;

use super::{CommandId, CommandSpec};

const COPY: CommandId = CommandId::named("copy");
const FLUSHALL: CommandId = CommandId::named("flushall");
const SWAPDB: CommandId = CommandId::named("swapdb");

impl CommandSpec {
    /// The database that a valid SELECT changes to.
    pub fn selected_database(&self, args: &[&[u8]], all: Databases) -> Option<Database> {
        (self.id == CommandId::SELECT).then(|| named(args[1], all))?
    }

    /// The database in which it stores its keys, if that is not the selected one.
    pub fn target_database(&self, args: &[&[u8]], all: Databases) -> Option<Database> {
        let options = match self.id {
            CommandId::MOVE => &args[2..],
            // Its only option with a number is DB, and the last one counts.
            COPY => &args[3..],
            _ => return None,
        };
        options.iter().rev().find_map(|arg| named(arg, all))
    }

    /// Those whose keys it may use.
    pub fn used_databases(
        &self,
        args: &[&[u8]],
        selected: Database,
        all: Databases,
    ) -> impl Iterator<Item = Database> + use<> {
        let (pair, every) = match self.id {
            FLUSHALL => ([None; 2], 0..all.count),
            SWAPDB => ([named(args[1], all), named(args[2], all)], 0..0),
            _ => ([self.target_database(args, all), Some(selected)], 0..0),
        };
        pair.into_iter().flatten().chain(every.map(Database))
    }
}

fn named(index: &[u8], all: Databases) -> Option<Database> {
    all.find(parse_i64(index)?.try_into().ok()?, "SELECT").ok()
}
