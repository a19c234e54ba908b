//! The one table of commands, made of the families' rows while compiling.
//!
//! [`lookup`] finds a command by the name and number of its arguments; it reads no argument beyond a subcommand's name.
//! A container's subcommands stand right behind it, named `container|subcommand`.

mod argument_docs;
mod databases;
pub(crate) mod declare;
mod describe;
mod flags;
mod id;
mod keys;
mod long_arguments;
mod lookup;
mod spec;
mod syntax;

pub use describe::{reply_command, reply_help};
pub use flags::{Category, Flags, Group};
pub use id::CommandId;
pub use keys::{KeySpec, Keys, Merge, Positions, Span};
pub use long_arguments::long_argument;
pub use lookup::{find, find_any, lookup};
pub use spec::{Blocking, CommandSpec, Division, Handler, Repeat, Scope};
pub use syntax::Argument;

use crate::{data, server};

const FAMILIES: &[&[CommandSpec]] = &[
    server::connection::COMMANDS,
    server::client::COMMANDS,
    server::node::COMMANDS,
    server::acl::COMMANDS,
    server::shares::COMMANDS,
    data::set::COMMANDS,
    data::strings::COMMANDS,
    data::numbers::COMMANDS,
    data::bounded::COMMANDS,
    data::items::COMMANDS,
    data::guard::COMMANDS,
    data::receipts::COMMANDS,
    data::combined::COMMANDS,
    data::memcached::COMMANDS,
    data::lcs::COMMANDS,
    data::bitmaps::COMMANDS,
    data::collections::hashes::COMMANDS,
    data::collections::field_expiry::COMMANDS,
    data::collections::sets::COMMANDS,
    data::collections::lists::COMMANDS,
    data::collections::sorted_sets::COMMANDS,
    data::collections::ranges::COMMANDS,
    data::collections::algebra::COMMANDS,
    data::collections::blocking::COMMANDS,
    data::streams::entries::COMMANDS,
    data::streams::read::COMMANDS,
    data::streams::groups::COMMANDS,
    data::streams::pending::COMMANDS,
    data::streams::references::COMMANDS,
    data::streams::info::COMMANDS,
    data::hyperloglog::COMMANDS,
    data::geo::COMMANDS,
    data::geo::search::COMMANDS,
    data::sort::COMMANDS,
    data::keys::COMMANDS,
    data::expiry::COMMANDS,
    data::dump::COMMANDS,
    data::databases::COMMANDS,
    server::transactions::COMMANDS,
    server::scripts::COMMANDS,
    server::functions::COMMANDS,
    server::pubsub::COMMANDS,
    server::cluster::COMMANDS,
    server::sentinel::COMMANDS,
    server::backup::COMMANDS,
];

const COUNT: usize = {
    let (mut count, mut family) = (0, 0);
    while family < FAMILIES.len() {
        count += FAMILIES[family].len();
        family += 1;
    }
    count
};

/// Every command and subcommand, in the order of their ids.
pub static COMMANDS: [CommandSpec; COUNT] = {
    let mut all = [FAMILIES[0][0]; COUNT];
    let (mut index, mut family, mut container) = (0, 0, 0);
    while family < FAMILIES.len() {
        let mut row = 0;
        while row < FAMILIES[family].len() {
            all[index] = FAMILIES[family][row];
            all[index].id = CommandId::at(index);
            match all[index].is_subcommand() {
                true => all[container].subcommands_count += 1,
                false => container = index,
            }
            (index, row) = (index + 1, row + 1);
        }
        family += 1;
    }
    all
};
