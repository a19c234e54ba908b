//! Commands that the connection and the node answer without a shard: PING, HELLO, CLIENT, CLUSTER, COMMAND,
//! CONFIG, INFO, TIME and others.
//!
//! MULTI, EXEC, DISCARD, WATCH and UNWATCH hold shards, so [`Transaction`](fulmar_commands::Transaction) answers them.

pub(crate) mod acl;
mod client;
pub(crate) mod cluster;
pub(crate) mod config;
mod hot_keys;
mod memory;
mod node;
mod operate;
mod persistence;
mod pubsub;
pub(crate) mod sentinel;
mod slow_log;
mod tracking;
pub(crate) mod tuning;
mod unneeded;

use fulmar_commands::server::CommandCommand;
use fulmar_commands::server::ConnectionCommand;
use fulmar_commands::table::{CommandId, reply_command, reply_help};
use fulmar_protocol::resp::RespVersion;
use fulmar_protocol::{CommandError, REDIS_VERSION, ReplySink};
use fulmar_shard::{Now, Outcome};

pub(crate) use self::acl::{authenticate_by_certificate, permit};
pub(crate) use self::node::NodeHandle;
use crate::client::map_ports::FirstRelease;
use crate::client::state::ClientState;
use crate::process::Process;
use crate::report::info;
use crate::report::info::{FULMAR_VERSION, Report, render_info};
use crate::report::replication::ShownRole;
use crate::wire::form::reply_text_pair;

/// About what the flags of one key take in a reply.
const KEY_FLAGS_BYTES: usize = 40;

/// Whether a command is queued in an open transaction instead of being executed at once.
#[inline]
pub(crate) fn is_queued(id: CommandId) -> bool {
    let ends_or_guards = [
        CommandId::MULTI,
        CommandId::EXEC,
        CommandId::DISCARD,
        CommandId::WATCH,
        CommandId::QUIT,
        CommandId::RESET,
    ];
    !ends_or_guards.contains(&id)
}

/// The version in which the reply to `command` is encoded. HELLO's reply is in the version that it requests.
///
/// The sink given to [`execute_connection`] must use this version.
pub(crate) fn reply_version(command: &ConnectionCommand<'_>, client: &ClientState) -> RespVersion {
    match command {
        ConnectionCommand::Hello {
            version: Some(3), ..
        } => RespVersion::Resp3,
        ConnectionCommand::Reset
        | ConnectionCommand::Hello {
            version: Some(_), ..
        } => RespVersion::Resp2,
        _ => client.version(),
    }
}

/// Executes a command of the connection or the node, and updates `client`.
///
/// After QUIT, `client.is_closing` is set: the connection must close once the reply is sent.
pub(crate) fn execute_connection(
    command: &ConnectionCommand<'_>,
    client: &mut ClientState,
    node: &mut NodeHandle<'_, '_>,
    now: Now,
    reply: &mut dyn ReplySink,
) -> Outcome {
    match answer(command, client, node, now, reply) {
        Ok(()) => Outcome::Done,
        Err(error) => {
            reply.error(&error);
            Outcome::Failed
        }
    }
}

fn answer(
    command: &ConnectionCommand<'_>,
    client: &mut ClientState,
    node: &mut NodeHandle<'_, '_>,
    now: Now,
    reply: &mut dyn ReplySink,
) -> Result<(), CommandError> {
    match *command {
        ConnectionCommand::Ping { message } if client.is_only_subscriber() => {
            reply.array(2);
            reply.bulk(b"pong");
            reply.bulk(message.unwrap_or_default());
        }
        ConnectionCommand::Ping { message: None } => reply.status("PONG"),
        ConnectionCommand::Ping {
            message: Some(message),
        }
        | ConnectionCommand::Echo { message } => reply.bulk(message),
        ConnectionCommand::Quit => {
            client.is_closing = true;
            reply.ok();
        }
        ConnectionCommand::Hello {
            version,
            auth,
            name,
        } => {
            if let Some((user, password)) = auth {
                acl::authenticate(("HELLO", Some(user), password), client, node.process(), now)?;
            }
            if !client.is_authenticated() && !client.is_at_open_sentinel {
                return Err(CommandError::HelloNeedsAuth);
            }
            client.apply_hello(version, name);
            client.count_names();
            let is_sentinel = sentinel::is_sentinel_for(client, node.process());
            reply_hello(
                client,
                node.process(),
                info::mode(
                    is_sentinel,
                    node.cluster().is_some() && !client.sees_one_server(node.process().is_whole()),
                ),
                reply,
            );
        }
        ConnectionCommand::Auth { user, password } => {
            acl::authenticate(("AUTH", user, password), client, node.process(), now)?;
            reply.ok();
        }
        // The caller ends the client's transaction.
        ConnectionCommand::Reset => {
            node.end_subscriptions(client);
            let tracked = client.tracking.is_on();
            client.reset();
            client.count_names();
            node.set_monitor(client);
            if tracked {
                node.track(client);
            }
            acl::forget_user(client, node.process());
            reply.status("RESET");
        }
        ConnectionCommand::Select { index } => {
            client.database = node.process().databases().find(index, "SELECT")?;
            reply.ok();
        }
        ConnectionCommand::Client(ref command) => {
            client::answer(command, client, node, now, reply)?;
        }
        ConnectionCommand::Command(ref command) => {
            if let CommandCommand::GetKeys {
                argv,
                with_flags: true,
            } = command
            {
                require_reply_room(argv.len() * KEY_FLAGS_BYTES, node.process())?;
            }
            reply_command(command, reply);
        }
        ConnectionCommand::ConfigGet { patterns } => {
            config::get(patterns, &node.config_for(client), reply);
        }
        ConnectionCommand::ConfigSet { pairs } => {
            config::set(pairs, node)?;
            reply.ok();
        }
        ConnectionCommand::ConfigResetStat => {
            node.reset_stats();
            reply.ok();
        }
        ConnectionCommand::Job | ConnectionCommand::WriteId(_) => {
            return Err(CommandError::Other("this command is only for clients"));
        }
        ConnectionCommand::HotKeysGet => hot_keys::get(&client.user, node, reply),
        ConnectionCommand::MemoryStats => memory::reply_memory_stats(node, reply),
        ConnectionCommand::Latency(command) => slow_log::answer_latency(command, node, reply),
        ConnectionCommand::Slowlog(command) => slow_log::answer_slowlog(command, node, reply),
        ConnectionCommand::Help(name) => {
            if name.eq_ignore_ascii_case(b"cluster") {
                cluster::require(node)?;
            }
            reply_help(name, reply);
        }
        ConnectionCommand::Monitor => {
            client.is_monitor = true;
            node.set_monitor(client);
            reply.ok();
        }
        ConnectionCommand::PubSub(ref command) => node.answer_pubsub(command, client, reply)?,
        ConnectionCommand::Script(ref command) => node.dispatcher.scripts.answer(command, reply),
        ConnectionCommand::Function(ref command) => node.answer_function(command, client, reply)?,
        ConnectionCommand::Version => {
            reply.verbatim(&format!(
                "Fulmar ver. {FULMAR_VERSION}\nRedis ver. {REDIS_VERSION}\n"
            ));
        }
        ConnectionCommand::Acl(ref command) => {
            acl::answer(command, client, node.process(), now, reply)?;
        }
        ConnectionCommand::Info { sections } => {
            let report = Report {
                role: ShownRole::of(client, node.process()),
                is_cluster_client: client.is_cluster_client,
                facts: node.facts(),
                sentinel: sentinel::is_sentinel_for(client, node.process())
                    .then(|| sentinel::instances(client, node)),
                config: node.config_for(client),
                stats: node.stats_for(&client.user),
                cluster: node.cluster(),
                now,
            };
            let sections = if client.is_authenticated() {
                sections
            } else {
                sentinel::OPEN_SECTIONS
            };
            reply.verbatim(&render_info(sections, &report));
        }
        ConnectionCommand::Role if sentinel::is_sentinel_for(client, node.process()) => {
            sentinel::reply_role(&node.config(), reply);
        }
        ConnectionCommand::Role => {
            let stats = node.stats().shards.replication;
            ShownRole::of(client, node.process()).reply(node.cluster().as_deref(), &stats, reply);
        }
        ConnectionCommand::ReplicaOptions(backup) => {
            client.backup = client.backup.max(backup);
            reply.ok();
        }
        ConnectionCommand::Modules => reply.array(0),
        // As in Redis, the end of the connection is the reply.
        ConnectionCommand::Shutdown {
            saves: Some(true),
            is_forced: false,
            ..
        } if node.config().snapshot_directory.is_empty() => {
            let text = "ERR Errors trying to SHUTDOWN: Fulmar does not save its keys without --snapshot-dir. Use NOSAVE.";
            return Err(CommandError::script(text));
        }
        ConnectionCommand::Shutdown { is_now, saves, .. } => {
            tracing::info!(client = %client.address, "stopping: a client has sent SHUTDOWN");
            node.shut_down(is_now, saves != Some(false));
            client.is_closing = true;
        }
        // The connection has waited for the snapshot.
        ConnectionCommand::Save => reply.ok(),
        ConnectionCommand::BackgroundSave { may_wait } => {
            persistence::save_in_background(may_wait, node, reply)?;
        }
        ConnectionCommand::LastSave => {
            reply.integer(node.process().snapshots.stats().saved_unix_seconds());
        }
        ConnectionCommand::Time => reply_time(now, reply),
        // The connection has already slept if it could. Inside MULTI a pause would delay other clients.
        ConnectionCommand::Sleep { .. } => reply.ok(),
        ConnectionCommand::Cluster(ref command) => {
            cluster::answer(command, client, node, now, reply)?;
        }
        ConnectionCommand::Sentinel(command, name) => {
            sentinel::answer((command, name), client, node, reply)?;
        }
        ConnectionCommand::ReadOnly => {
            cluster::require(node)?;
            if !client.is_cluster_client && client.lib_name.is_empty() {
                client.first_release = FirstRelease::SaidReadOnly;
            }
            client.is_cluster_client = true;
            client.is_readonly = true;
            reply.ok();
        }
        ConnectionCommand::ReadWrite => {
            cluster::require(node)?;
            if client.first_release == FirstRelease::SaidReadOnly {
                client.first_release = FirstRelease::Yes;
            }
            client.is_readonly = false;
            reply.ok();
        }
        ConnectionCommand::Asking => {
            cluster::require(node)?;
            reply.ok();
        }
        // Answered at once, as inside MULTI. If the reply has to wait for replicas, the connection has waited
        // before.
        ConnectionCommand::Wait { .. } => reply.integer(client.replicas_acknowledged.into()),
        // Commands of the transaction itself. A queued UNWATCH has nothing to do, since EXEC forgets all
        // keys. The others are never queued, and these errors would be right in a queue.
        ConnectionCommand::Unwatch => reply.ok(),
        ConnectionCommand::Multi => return Err(CommandError::NestedMulti),
        ConnectionCommand::Exec => return Err(CommandError::ExecWithoutMulti),
        ConnectionCommand::Discard => return Err(CommandError::DiscardWithoutMulti),
        ConnectionCommand::Watch { .. } => return Err(CommandError::WatchInsideMulti),
    }
    Ok(())
}

fn reply_hello(client: &ClientState, process: &Process, mode: &str, reply: &mut dyn ReplySink) {
    let zone = process.config.zone();
    reply.map(7 + usize::from(!zone.is_empty()));
    reply_text_pair("server", "redis", reply);
    reply_text_pair("version", REDIS_VERSION, reply);
    reply.bulk(b"proto");
    reply.integer(match client.version() {
        RespVersion::Resp2 => 2,
        RespVersion::Resp3 => 3,
    });
    reply.bulk(b"id");
    reply.integer(client.id.cast_signed());
    reply_text_pair("mode", mode, reply);
    reply_text_pair("role", ShownRole::of(client, process).name(), reply);
    reply.bulk(b"modules");
    reply.array(0);
    if !zone.is_empty() {
        reply_text_pair("availability_zone", zone, reply);
    }
}

/// Seconds and microseconds; the latter are multiples of a thousand, since the clock counts milliseconds.
fn reply_time(now: Now, reply: &mut dyn ReplySink) {
    let seconds = now.unix_ms.div_euclid(1_000);
    let microseconds = now.unix_ms.rem_euclid(1_000) * 1_000;
    reply.array(2);
    reply.bulk(itoa::Buffer::new().format(seconds).as_bytes());
    reply.bulk(itoa::Buffer::new().format(microseconds).as_bytes());
}

/// Refuses a reply of this length that only the eviction of many keys could make room for.
fn require_reply_room(bytes: usize, process: &Process) -> Result<(), CommandError> {
    (bytes <= process.budget.reply_room())
        .then_some(())
        .ok_or(CommandError::OutOfMemory)
}
