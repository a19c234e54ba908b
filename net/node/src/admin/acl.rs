//! AUTH and ACL.

use std::sync::Arc;

use fulmar_commands::acl::{CATEGORIES, Denied, User, commands_in};
use fulmar_commands::server::AclCommand;
use fulmar_commands::table::{CommandSpec, lookup};
use fulmar_protocol::{CommandError, ReplySink};
use fulmar_shard::Now;

use crate::client::state::{ClientState, Login, refusal, refusal_of};
use crate::process::Process;
use crate::users::acl_log::{Reason, Refusal};

/// Authenticates a client by name and password.
pub(super) fn authenticate(
    (command, user, password): (&str, Option<&[u8]>, &[u8]),
    client: &mut ClientState,
    process: &Process,
    now: Now,
) -> Result<(), CommandError> {
    let users = process.access.users();
    if user.is_none() && users.default_user().takes_any_password() {
        return Err(CommandError::AuthNotConfigured);
    }
    let name = user.unwrap_or_else(|| users.default_user().name());
    let Some(user) = users.authenticate(name, password) else {
        note_failed_login(
            (Reason::Auth, command.as_bytes(), name),
            client,
            process,
            now,
        );
        return Err(CommandError::WrongPassword);
    };
    client.user = Arc::clone(user);
    client.login = Login::Proven;
    Ok(())
}

/// Authenticates a client as the user named in its certificate. If that user is missing or disabled, the client keeps
/// its user and the refusal is logged.
pub(crate) fn authenticate_by_certificate(
    name: &str,
    client: &mut ClientState,
    process: &Process,
    now: Now,
) -> bool {
    let name = name.as_bytes();
    match process.access.users().get(name).filter(|user| user.is_on()) {
        Some(user) => {
            client.user = Arc::clone(user);
            client.login = Login::Proven;
            true
        }
        None => {
            note_failed_login((Reason::Certificate, b"", name), client, process, now);
            false
        }
    }
}

/// Adds a failed login to ACL LOG: its reason, its command or protocol, and its user.
pub(crate) fn note_failed_login(
    login: (Reason, &[u8], &[u8]),
    client: &ClientState,
    process: &Process,
    now: Now,
) {
    if login.0 == Reason::Auth {
        process.clients.log_wrong_password(client, now);
    }
    note(refusal_of(login, client, now), process, now);
}

/// Makes a client the default user again, as a new connection is.
pub(super) fn forget_user(client: &mut ClientState, process: &Process) {
    let user = Arc::clone(process.access.users().default_user());
    client.login = Login::of_new_client(&user);
    client.user = user;
}

/// Checks whether a client's user may execute a command with these arguments. A refusal is logged.
///
/// # Errors
/// The reply.
pub(crate) fn permit(
    spec: &CommandSpec,
    args: &[&[u8]],
    client: &ClientState,
    process: &Process,
    now: Now,
) -> Result<(), Denied> {
    let checked = client.user.check(spec, args);
    if let Err(denied) = checked {
        note(refusal(denied, spec, args, client, now), process, now);
    }
    checked
}

fn note(refusal: Refusal, process: &Process, now: Now) {
    process.access.log().add(refusal, now.time);
}

/// Answers ACL's subcommands.
pub(super) fn answer(
    command: &AclCommand<'_>,
    client: &ClientState,
    process: &Process,
    now: Now,
    reply: &mut dyn ReplySink,
) -> Result<(), CommandError> {
    match *command {
        AclCommand::Cat { category: None } => {
            reply.array(CATEGORIES.len());
            CATEGORIES
                .iter()
                .for_each(|name| reply.bulk(name.as_bytes()));
        }
        AclCommand::Cat {
            category: Some(name),
        } => {
            let commands = commands_in(name);
            let commands =
                commands.ok_or_else(|| CommandError::acl("Unknown category '", name, b"'"))?;
            let names: Vec<&str> = commands.map(|spec| spec.name).collect();
            reply.array(names.len());
            names.iter().for_each(|name| reply.bulk(name.as_bytes()));
        }
        AclCommand::DelUser { names } => {
            if names.contains(&process.access.users().default_user().name()) {
                let error = "The 'default' user cannot be removed";
                return Err(CommandError::acl(error, b"", b""));
            }
            let mut count = 0;
            process.access.change(|users| {
                count = names.iter().filter(|name| users.delete(name)).count();
                Ok::<_, CommandError>(())
            })?;
            reply.integer(i64::try_from(count).unwrap_or(i64::MAX));
        }
        AclCommand::DryRun { name, args } => return dry_run(name, args, process, reply),
        AclCommand::GenPass { bits } => {
            // Each hexadecimal digit stands for four bits.
            let digits = std::iter::repeat_with(|| format!("{:016x}", process.host.random()));
            let digits = digits.take(bits.div_ceil(64)).collect::<String>();
            reply.bulk(&digits.as_bytes()[..bits.div_ceil(4)]);
        }
        AclCommand::GetUser { name } => match process.access.users().get(name) {
            Some(user) => reply_user(user, reply),
            None => reply.null(),
        },
        AclCommand::List => {
            let users = process.access.users();
            let bytes = users.iter().map(|user| user.line().len()).sum();
            super::require_reply_room(bytes, process)?;
            reply.array(users.iter().len());
            users.iter().for_each(|user| reply.bulk(&user.line()));
        }
        AclCommand::Load => {
            process.access.load()?;
            reply.ok();
        }
        AclCommand::Log { count } => reply_log(count, process, now, reply),
        AclCommand::LogReset => {
            process.access.log().clear();
            reply.ok();
        }
        AclCommand::Save => {
            process.access.save()?;
            reply.ok();
        }
        AclCommand::SetUser { name, rules } => {
            process.access.set_user(name, rules)?;
            reply.ok();
        }
        AclCommand::Users => {
            let users = process.access.users();
            reply.array(users.iter().len());
            users.iter().for_each(|user| reply.bulk(user.name()));
        }
        AclCommand::WhoAmI => reply.bulk(client.user.name()),
    }
    Ok(())
}

fn dry_run(
    name: &[u8],
    args: &[&[u8]],
    process: &Process,
    reply: &mut dyn ReplySink,
) -> Result<(), CommandError> {
    let users = process.access.users();
    let user = users.get(name);
    let user = user.ok_or_else(|| CommandError::acl("User '", name, b"' not found"))?;
    let spec = lookup(args).map_err(|error| match error {
        CommandError::WrongArity(_) => error,
        _ => CommandError::acl(
            "Command '",
            args.first().copied().unwrap_or_default(),
            b"' not found",
        ),
    })?;
    let why = match user.check(spec, args) {
        Ok(()) => {
            reply.ok();
            return Ok(());
        }
        Err(Denied::Command) => [b"run the '", spec.name.as_bytes(), b"' command"].concat(),
        Err(Denied::Key(position)) => [b"access the '", args[position], b"' key"].concat(),
        Err(Denied::Channel(position)) => [b"access the '", args[position], b"' channel"].concat(),
    };
    reply.bulk(&[b"This user has no permissions to ", &*why].concat());
    Ok(())
}

fn reply_user(user: &User, reply: &mut dyn ReplySink) {
    reply.map(6 + user.rates().count());
    reply.bulk(b"flags");
    let flags = user.flags();
    reply.set(flags.len());
    flags.iter().for_each(|flag| reply.bulk(flag.as_bytes()));
    reply.bulk(b"passwords");
    reply.array(user.passwords().len());
    let hashes = user.passwords().iter().map(|password| password.hash());
    hashes.for_each(|hash| reply.bulk(hash.as_bytes()));
    let mut selectors = user.selectors();
    reply_selector(selectors.next().unwrap_or_default(), reply);
    reply.bulk(b"selectors");
    reply.array(selectors.len());
    for selector in selectors {
        reply.map(3);
        reply_selector(selector, reply);
    }
    for (name, rate) in user.rates() {
        reply.bulk(name.as_bytes());
        reply.integer(i64::try_from(rate).unwrap_or(i64::MAX));
    }
}

/// Appends the rules of a selector to a map, as pairs.
fn reply_selector([commands, keys, channels]: [Vec<u8>; 3], reply: &mut dyn ReplySink) {
    for (name, rules) in [
        ("commands", commands),
        ("keys", keys),
        ("channels", channels),
    ] {
        reply.bulk(name.as_bytes());
        reply.bulk(&rules);
    }
}

fn reply_log(count: usize, process: &Process, now: Now, reply: &mut dyn ReplySink) {
    let log = process.access.log();
    reply.array(count.min(log.entries().len()));
    for (refusal, count, since) in log.entries().take(count) {
        reply.map(7);
        reply.bulk(b"count");
        reply.integer(count.cast_signed());
        let texts: [(&str, &[u8]); 4] = [
            ("reason", refusal.reason.name().as_bytes()),
            ("context", refusal.place.name().as_bytes()),
            ("object", &refusal.object),
            ("username", &refusal.user),
        ];
        for (name, text) in texts {
            reply.bulk(name.as_bytes());
            reply.bulk(text);
        }
        let age_ms = now.time.0.saturating_sub(since.0);
        reply.bulk(b"age-seconds");
        reply.double(&format!("{}.{:03}", age_ms / 1_000, age_ms % 1_000));
        reply.bulk(b"client-info");
        reply.bulk(refusal.client.as_bytes());
    }
}
