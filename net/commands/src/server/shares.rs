//! SHARE and its subcommands.

use super::help;
use crate::table::declare::*;

#[rustfmt::skip]
pub(crate) const COMMANDS: &[CommandSpec] = &[
    container("share", Group::Server)
        .docs("7.4.0", "That of the subcommand", "Divide the memory between applications"),
    job(("share|del", 3), Group::Server, OPERATOR)
        .syntax("name")
        .ruled_like("config|set")
        .docs("7.4.0", "O(keys), in the background", "Remove a share on all nodes, but keep its keys"),
    server(("share|help", 2), Group::Server, ALWAYS, help)
        .docs("7.4.0", "O(1)", "List the subcommands"),
    job(("share|list", 2), Group::Server, OPERATOR)
        .ruled_like("config|get")
        .docs("7.4.0", "O(shares)", "Describe all shares, with their statistics on this node"),
    job(("share|set", -3), Group::Server, OPERATOR)
        .syntax("name [PREFIX prefix]... [DB index]... [MIN size] [MAX size] [POLICY policy] [CONFIRM REPLICAS [SINCE epoch]]")
        .ruled_like("config|set")
        .docs("7.4.0", "O(keys), in the background", "Add a share on all nodes, or replace all its settings"),
];
