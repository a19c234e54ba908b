//! All kinds of [`Job`], one in each file.

pub(crate) mod acks;
pub(crate) mod backup;
pub(crate) mod blocking;
mod catch_up;
pub(crate) mod delmatch;
mod gather;
pub(crate) mod key_dump;
pub(super) mod long_queue;
pub(crate) mod long_reply;
pub(crate) mod news;
pub(crate) mod overview;
pub(crate) mod retry;
pub(super) mod save;
pub(crate) mod scan;
mod shares;
pub(crate) mod sleep;
pub(crate) mod slices;
mod split;
pub(crate) mod wait;
pub(crate) mod watching;

use fulmar_commands::table::CommandId;

use super::{Client, Context, Job, Request};
use crate::dispatch::halt::Attempt;

/// Reads a command's arguments, of which the first is its name.
type Begin = fn(&[&[u8]], &Client, &mut Context<'_, '_>) -> Attempt<Box<dyn Job>>;

/// The commands whose row in the table is a `job`.
const COMMANDS: &[(CommandId, Begin)] = &[
    (CommandId::named("delmatch"), delmatch::begin),
    (backup::ID, backup::begin),
    (key_dump::ID, key_dump::begin),
    (CommandId::named("overview"), overview::begin),
    (CommandId::named("prefixes"), overview::begin),
    (shares::DEL, shares::begin_del),
    (shares::LIST, shares::begin_list),
    (shares::SET, shares::begin_set),
];

/// The job of such a command. It begins when the client's earlier commands have been executed.
pub(super) fn begin(
    request: &Request<'_, '_>,
    client: &Client,
    context: &mut Context<'_, '_>,
) -> Attempt<Box<dyn Job>> {
    context.require_no_pending()?;
    let found = COMMANDS.iter().find(|(id, _)| *id == request.spec.id);
    let (_, begin) = found.expect("a test checks that each job is listed");
    begin(request.argv.args, client, context)
}

#[cfg(test)]
mod tests {
    use fulmar_commands::server::ConnectionCommand;
    use fulmar_commands::table::{COMMANDS, Handler, lookup};

    #[test]
    fn the_list_has_exactly_the_jobs_of_the_table() {
        for spec in &COMMANDS {
            let count = (1..).find(|&count| spec.takes(count)).expect("some arity");
            let words = spec.name.split('|').chain(std::iter::repeat("0"));
            let args: Vec<_> = words.take(count).map(str::as_bytes).collect();
            // A container has no handler of its own.
            if lookup(&args).is_err() {
                continue;
            }
            let is_job = matches!(spec.handler, Handler::Server(parse) if parse(&args) == Ok(ConnectionCommand::Job));
            assert_eq!(
                super::COMMANDS.iter().any(|(id, _)| *id == spec.id),
                is_job,
                "{}",
                spec.name
            );
        }
    }
}
