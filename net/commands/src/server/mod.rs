//! Commands on the connection or the node, one file a family. They are declared and parsed here, and answered by the
//! node, which has their state.
#![allow(clippy::wildcard_imports, reason = "`declare` is made for it")]

pub(crate) mod acl;
pub(crate) mod backup;
pub(crate) mod client;
pub(crate) mod cluster;
pub(crate) mod connection;
pub(crate) mod functions;
pub(crate) mod node;
mod parsed;
pub(crate) mod pubsub;
pub(crate) mod scripts;
pub(crate) mod sentinel;
pub(crate) mod shares;
pub(crate) mod transactions;

pub use self::backup::{Backup, NO_REDIS_REPLICAS};
pub use parsed::*;
pub use scripts::parse_eval;

use crate::arguments::Parsed;

/// The subcommand HELP of any container.
#[expect(clippy::unnecessary_wraps, reason = "it is a parser")]
pub(crate) fn help<'a>(args: &'a [&'a [u8]]) -> Parsed<ConnectionCommand<'a>> {
    Ok(ConnectionCommand::Help(args[0]))
}
