//! CLIENT's subcommands.

use fulmar_commands::server::{ClientAttribute, ClientCommand, ClientFilter, Replying};
use fulmar_engine::Time;
use fulmar_protocol::{CommandError, ReplySink};
use fulmar_shard::Now;

use super::{NodeHandle, tracking};
use crate::client::map_ports::FirstRelease;
use crate::client::registry::Unblocking;
use crate::client::state::ClientState;

pub(super) fn answer(
    command: &ClientCommand<'_>,
    client: &mut ClientState,
    node: &mut NodeHandle<'_, '_>,
    now: Now,
    reply: &mut dyn ReplySink,
) -> Result<(), CommandError> {
    match *command {
        ClientCommand::Id => reply.integer(client.id.cast_signed()),
        ClientCommand::Core => {
            reply.array(2);
            [node.dispatcher.own_shard().0, node.process().config.shards]
                .into_iter()
                .for_each(|number| reply.integer(number.into()));
        }
        ClientCommand::SetName { name } => {
            client.name = name.into();
            client.count_names();
            reply.ok();
        }
        ClientCommand::GetName if client.name.is_empty() => reply.null(),
        ClientCommand::GetName => reply.bulk(&client.name),
        ClientCommand::SetInfo { attribute, value } => {
            match attribute {
                ClientAttribute::LibName => client.lib_name = value.into(),
                ClientAttribute::LibVer => client.lib_version = value.into(),
            }
            client.count_names();
            reply.ok();
        }
        ClientCommand::Info => {
            client.first_release = FirstRelease::No;
            let mut line = String::new();
            client.describe(now, &mut line);
            reply.verbatim(&line);
        }
        ClientCommand::List { ids, kind } => {
            let (mut lines, mut room) = (String::new(), Ok(()));
            node.process().clients.visit(&mut |listed| {
                let is_meant = kind.is_none_or(|kind| listed.is_a(kind));
                if room.is_ok() && is_meant && (ids.is_empty() || listed.is_among(ids)) {
                    listed.describe(now, &mut lines);
                    room = super::require_reply_room(lines.len(), node.process());
                }
            });
            room?;
            reply.verbatim(&lines);
        }
        ClientCommand::NoEvict { on } => {
            client.is_no_evict = on;
            reply.ok();
        }
        ClientCommand::NoTouch { on } => {
            client.is_no_touch = on;
            reply.ok();
        }
        ClientCommand::Kill(ref filter) => return kill((filter, now), client, node, reply),
        ClientCommand::Unblock { id, with_error } => {
            let how = if with_error {
                Unblocking::Error
            } else {
                Unblocking::Timeout
            };
            let process = node.process();
            let blocked = process
                .clients
                .get(id.cast_unsigned())
                .filter(|one| one.unblock(how));
            blocked
                .iter()
                .for_each(|one| process.pushes.wake(&one.mailbox));
            reply.integer(blocked.is_some().into());
        }
        ClientCommand::Pause { ms, only_writes } => {
            // A pause that is running keeps its later end and its stricter mode.
            let clients = &node.process().clients;
            let (old_end, allowed_reads) = clients.paused(now).unwrap_or((Time(0), true));
            let until = Time(now.time.0.saturating_add(ms)).max(old_end);
            clients.pause(Some((until, only_writes && allowed_reads)));
            node.change_shards(|shard| shard.pause_expiry(until));
            node.process().access.renew();
            reply.ok();
        }
        ClientCommand::Reply(replying) => {
            if (client.replying, replying) != (Replying::Off, Replying::Skip) {
                client.replying = replying;
            }
            reply.ok();
        }
        ClientCommand::Unpause => {
            node.process().clients.pause(None);
            node.change_shards(|shard| shard.pause_expiry(Time(0)));
            node.process().access.renew();
            reply.ok();
        }
        ClientCommand::Caching { mode } => {
            tracking::set_caching(mode, client)?;
            reply.ok();
        }
        ClientCommand::GetRedir => reply.integer(client.tracking.target()),
        ClientCommand::Tracking { mode, options } => {
            tracking::set(mode, options, client, node)?;
            reply.ok();
        }
        ClientCommand::TrackingInfo => tracking::describe(&client.tracking, reply),
    }
    Ok(())
}

/// CLIENT KILL. A client that kills itself gets the reply first.
fn kill(
    (filter, now): (&ClientFilter<'_>, Now),
    client: &mut ClientState,
    node: &mut NodeHandle<'_, '_>,
    reply: &mut dyn ReplySink,
) -> Result<(), CommandError> {
    if let Some(name) = filter
        .user
        .filter(|name| node.process().access.users().get(name).is_none())
    {
        return Err(CommandError::acl("No such user '", name, b"'"));
    }
    let own = client.id;
    let is_meant = |one: &ClientState| {
        let is_own = one.id == own;
        one.matches(filter, now) && !(is_own && filter.skips_me)
    };
    let others = node
        .process()
        .clients
        .kill(&|one| one.id != own && is_meant(one));
    node.process().access.renew();
    let count = others + usize::from(is_meant(client));
    client.is_closing |= is_meant(client);
    match filter.is_one {
        true if count == 0 => return Err(CommandError::NoSuchClient),
        true => reply.ok(),
        false => reply.integer(i64::try_from(count).unwrap_or(i64::MAX)),
    }
    Ok(())
}
