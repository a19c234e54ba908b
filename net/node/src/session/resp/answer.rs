//! Commands on the connection itself and on its transaction.

use fulmar_commands::Replay;
use fulmar_commands::server::{ClusterCommand, ConnectionCommand, PubSubCommand};
use fulmar_commands::table::{CommandId, CommandSpec};
use fulmar_protocol::ReplySink;
use fulmar_protocol::command::CommandError;
use fulmar_protocol::resp::Encoder;
use fulmar_shard::{Outcome as Executed, ShardSet};

use super::{RespSession, current_view, has_password, release};
use crate::admin::info_view::InfoView;
use crate::admin::{ClientState, Endpoint, execute_connection, reply_version};
use crate::host::Bug;
use crate::request::{Context, detach_queue, permit_queued};
use crate::session::clients::Registration;
use crate::shards::dispatch::{Dispatcher, RestOfQueue};
use crate::shards::message::ReplyForm;

impl RespSession {
    /// Answers a command on the connection. The shards that it needs must be held.
    pub(super) fn answer(
        &mut self,
        command: &ConnectionCommand<'_>,
        context: &mut Context<'_, '_>,
    ) -> Executed {
        let now = context.dispatcher.now();
        let version = self.client.version();
        let mut reply = Encoder::new(context.output.writer(), version);
        let result = match command {
            ConnectionCommand::Multi => self.transaction.begin(),
            ConnectionCommand::Discard => match self.transaction.discard() {
                Ok(leftovers) => {
                    release(leftovers, context.dispatcher);
                    Ok(())
                }
                Err(error) => Err(error),
            },
            ConnectionCommand::Unwatch => {
                release(self.transaction.unwatch(), context.dispatcher);
                Ok(())
            }
            ConnectionCommand::Watch { keys } => {
                let mut shards = context.dispatcher.shards(context.tokens, None);
                shards.select(self.client.database);
                self.transaction.watch(keys, &mut shards, now)
            }
            ConnectionCommand::Exec => return self.exec(context),
            _ => {
                if matches!(command, ConnectionCommand::Client(_)) {
                    self.publish_transaction();
                    self.registration.describe_load(&mut self.client);
                }
                if let ConnectionCommand::Cluster(ClusterCommand::Map(map)) = command
                    && self.client.endpoint == Endpoint::Primary
                    && let Some(view) = current_view(context.dispatcher)
                {
                    self.client.is_cluster_client = true;
                    let out = context.output.writer();
                    out.extend_from_slice(view.map(*map, version, self.client.map_ports()));
                    return Executed::Done;
                }
                if *command == ConnectionCommand::Reset {
                    self.end_queue(context);
                }
                let version = reply_version(command, &self.client);
                let mut view = InfoView::new(context.dispatcher, Some(context.tokens));
                let client = &mut self.client;
                let executed = if comes_after_pushes(command, client) {
                    let mut out = Vec::new();
                    let mut reply = Encoder::new(&mut out, version);
                    let before = client.version();
                    let executed = execute_connection(command, client, &mut view, now, &mut reply);
                    self.registration.publish_client(client);
                    let mailbox = &self.registration.mailbox;
                    context.output.push(|out| mailbox.empty(out, before));
                    context.output.writer().append(&mut out);
                    executed
                } else {
                    let mut reply = Encoder::new(context.output.writer(), version);
                    execute_connection(command, client, &mut view, now, &mut reply)
                };
                if changes_state(command) {
                    self.registration.publish_client(&self.client);
                    self.restrict(context.dispatcher);
                    if executed == Executed::Failed && has_password(command) {
                        let clients = &context.dispatcher.process().clients;
                        clients.log_wrong_password(&self.client, now);
                    }
                }
                self.is_quitting = self.client.is_closing;
                return executed;
            }
        };
        match result {
            Ok(()) => {
                reply.ok();
                Executed::Done
            }
            Err(error) => {
                reply.error(&error);
                Executed::Failed
            }
        }
    }

    fn exec(&mut self, context: &mut Context<'_, '_>) -> Executed {
        let (now, version) = (context.dispatcher.now(), self.client.version());
        let client = self.limited_client().cloned();
        let mut shards = context.dispatcher.shards(context.tokens, client.as_ref());
        shards.select(self.client.database);
        shards.may_suspend = self.transaction.can_be_suspended();
        let mut replay = Answerer {
            client: &mut self.client,
            registration: &self.registration,
            dispatcher: context.dispatcher,
            has_changed: false,
        };
        let mut reply = context.output.replies().sink(version);
        let executed = (self.transaction).execute(&mut shards, now, &mut replay, &mut reply);
        if replay.has_changed {
            self.restrict(context.dispatcher);
        }
        if let Some(script) = shards.suspended {
            let rest = RestOfQueue {
                transaction: std::mem::take(&mut self.transaction),
                database: shards.database,
                client: Some(ClientState::clone(&self.client)),
            };
            let reply = (Vec::new(), ReplyForm::Resp(version));
            detach_queue((script, rest), client.as_ref(), reply, context);
        }
        executed
    }

    /// Whether its client is still waiting for DEBUG SLEEP, which delays nobody else. Checked at each tick.
    pub(super) fn is_asleep(
        &mut self,
        us: u64,
        args: &[&[u8]],
        context: &mut Context<'_, '_>,
    ) -> bool {
        let now_us = context.dispatcher.host().clock_us();
        let slept_us = now_us - *self.asleep_since_us.get_or_insert(now_us);
        if slept_us < us {
            return true;
        }
        self.asleep_since_us = None;
        // Only the last check was measured.
        context.dispatcher.take_measured();
        self.record_time(
            CommandId::DEBUG,
            || args.to_vec(),
            slept_us,
            context.dispatcher,
        );
        false
    }
}

/// Whether the reply must come after all messages that were published before the command was executed. This
/// way no message follows from a channel that the client has left, its own messages come before their count,
/// and none comes in a version of RESP that it does not use any more.
fn comes_after_pushes(command: &ConnectionCommand<'_>, client: &ClientState) -> bool {
    match command {
        ConnectionCommand::PubSub(
            PubSubCommand::Unsubscribe { .. } | PubSubCommand::Publish(_),
        ) => client.is_subscriber() || client.is_monitor,
        ConnectionCommand::Hello { .. } | ConnectionCommand::Reset => true,
        _ => false,
    }
}

/// Whether this command may change the client's line in CLIENT LIST.
fn changes_state(command: &ConnectionCommand<'_>) -> bool {
    matches!(
        command,
        ConnectionCommand::Hello { .. }
            | ConnectionCommand::Auth { .. }
            | ConnectionCommand::Client(_)
            | ConnectionCommand::PubSub(
                PubSubCommand::Subscribe { .. } | PubSubCommand::Unsubscribe { .. }
            )
            | ConnectionCommand::Monitor
            | ConnectionCommand::Reset
            | ConnectionCommand::Select { .. }
    )
}

/// Answers the commands of a transaction that need no shard.
struct Answerer<'a, 'n> {
    client: &'a mut ClientState,
    registration: &'a Registration,
    dispatcher: &'a mut Dispatcher<'n>,
    /// The client's user may have changed.
    has_changed: bool,
}

impl Replay for Answerer<'_, '_> {
    fn permit(&mut self, spec: &CommandSpec, args: &[&[u8]]) -> Result<(), CommandError> {
        permit_queued((spec, args), self.client, self.dispatcher)
    }

    fn answer(&mut self, command: &ConnectionCommand<'_>, reply: &mut dyn ReplySink) -> Executed {
        if *command == ConnectionCommand::Monitor {
            let text = "ERR MONITOR isn't allowed for DENY BLOCKING client";
            reply.error(&CommandError::script(text));
            return Executed::Failed;
        }
        let now = self.dispatcher.now();
        let mut view = InfoView::new(self.dispatcher, None);
        let executed = execute_connection(command, self.client, &mut view, now, reply);
        if changes_state(command) {
            self.registration.publish_client(self.client);
            let executors = &self.dispatcher.process().tracking.executors;
            let is_noted = self.client.tracking.is_next_noted()
                && !self.dispatcher.has_bug(Bug::IgnoresCachingInMulti);
            executors.set_keeps_values(self.dispatcher.core(), is_noted);
            self.has_changed = true;
        }
        executed
    }

    fn note_executed(&mut self, spec: &CommandSpec, args: &[&[u8]]) {
        self.dispatcher
            .process()
            .tracking
            .track_read(self.dispatcher.core(), spec, args);
    }

    fn count(&mut self, id: CommandId, outcome: Executed) {
        self.dispatcher.count(id, outcome);
    }
}
