//! Answers commands on the connection, on its transaction, and on the node.

use fulmar_commands::server::{
    ClientCommand, ClusterCommand, ClusterMap, ConnectionCommand, PubSubCommand, Replying,
};
use fulmar_commands::table::CommandId;
use fulmar_protocol::CommandError;
use fulmar_protocol::ReplySink;
use fulmar_protocol::resp::Encoder;
use fulmar_shard::Outcome;

use super::jobs::news::{News, news_of};
use super::jobs::sleep::Sleep;
use super::{Client, Context, Request};
use crate::admin::NodeHandle;
use crate::admin::{execute_connection, reply_version};
use crate::client::registry::Registration;
use crate::client::state::ClientState;
use crate::cluster::map::endpoint::Endpoint;
use crate::dispatch::Dispatcher;
use crate::dispatch::halt::Attempt;
use crate::dispatch::prepare::Ready;
use crate::shards::token::Tokens;
use crate::wire::form::{ReplyForm, with_sink};
use crate::wire::pending::Pending;

impl Client {
    pub(super) fn answer(
        &mut self,
        ready: Ready,
        request: &Request<'_, '_>,
        command: &ConnectionCommand<'_>,
        context: &mut Context<'_, '_>,
    ) -> Attempt {
        let (spec, args) = (request.spec, request.argv.args);
        let since_us = context.dispatcher.host().clock_us();
        let form = form_of(command, &self.state, request.form);
        let cleanups = &mut context.dispatcher.cleanups;
        let mut is_ok = |result: Result<(), _>| {
            with_sink(form, context.output.replies(), |sink| match &result {
                Ok(()) => sink.ok(),
                Err(error) => sink.error(error),
            });
            result.map_or(Outcome::Failed, |()| Outcome::Done)
        };
        let outcome = match *command {
            ConnectionCommand::Multi => is_ok(self.transaction.begin()),
            ConnectionCommand::Discard => is_ok(
                self.transaction
                    .discard()
                    .map(|left| cleanups.end_transaction(left)),
            ),
            ConnectionCommand::Unwatch => {
                cleanups.end_transaction(self.transaction.unwatch());
                is_ok(Ok(()))
            }
            ConnectionCommand::Watch { keys } => {
                let mut shards = self.shards(context.tokens, context.dispatcher);
                is_ok(
                    self.transaction
                        .watch(keys, &mut shards, context.dispatcher.now()),
                )
            }
            ConnectionCommand::Exec => self.execute_queue(ready, form, context),
            // A write that is forwarded gets an id of this node.
            ConnectionCommand::WriteId(_)
                if context.dispatcher.nodes().is_some() && !self.mode().is_cluster_aware =>
            {
                is_ok(Err(CommandError::Other(
                    "in a cluster, WRITEID is for clients that know the slot map; send CLUSTER SLOTS on this connection first, or use the cluster client port",
                )))
            }
            ConnectionCommand::WriteId(id) => {
                self.state.write_id = Some(id);
                is_ok(Ok(()))
            }
            ConnectionCommand::Wait {
                replicas,
                timeout_ms,
            } if context.dispatcher.nodes().is_some() => {
                return self.begin_wait((replicas, timeout_ms), form, context);
            }
            ConnectionCommand::Sleep { us } => {
                self.begin(
                    Box::new(Sleep {
                        args: Pending::of(args),
                        since_us,
                        us,
                    }),
                    form,
                );
                return Ok(());
            }
            ConnectionCommand::Job if spec.is_write() && self.state.write_id.is_some() => {
                is_ok(Err(CommandError::Other("this command takes no WRITEID")))
            }
            ConnectionCommand::Job => {
                self.begin(super::jobs::begin(request, self, context)?, form);
                return Ok(());
            }
            _ if self.begin_save(command, form, context)? => return Ok(()),
            _ => self.answer_other(command, form, context),
        };
        context.dispatcher.count(spec.id, outcome);
        if let (Outcome::Failed, ReplyForm::Resp(_)) = (outcome, form) {
            context.dispatcher.count_error(context.output.writer());
        }
        // That of a long script is recorded when it ends.
        if context.output.pending_count() == 0 || spec.id != CommandId::EXEC {
            let us = context
                .dispatcher
                .host()
                .clock_us()
                .saturating_sub(since_us);
            context.dispatcher.spend(us);
            context
                .dispatcher
                .record_time(spec.id, args, us, Some(&self.state));
        }
        Ok(())
    }

    fn answer_other(
        &mut self,
        command: &ConnectionCommand<'_>,
        form: ReplyForm,
        context: &mut Context<'_, '_>,
    ) -> Outcome {
        match command {
            ConnectionCommand::Client(_) => {
                self.publish_activity(context.dispatcher.now());
                self.registration.describe_load(&mut self.state);
            }
            ConnectionCommand::Reset => context
                .dispatcher
                .cleanups
                .end_transaction(self.transaction.abandon()),
            ConnectionCommand::Cluster(ClusterCommand::Map(map))
                if (self.state.endpoint == Endpoint::Primary || *map != ClusterMap::Nodes)
                    && !self.state.sees_one_server(self.checks.is_whole) =>
            {
                let view = context
                    .dispatcher
                    .nodes()
                    .and_then(|nodes| nodes.shared().views.current());
                if let (Some(view), ReplyForm::Resp(version)) = (view, form) {
                    view.cluster_for(self.state.map_ports())
                        .note_map_read(*map, &mut self.state);
                    self.registration.publish_client(&self.state);
                    (context.output.writer()).extend_from_slice(view.map(
                        *map,
                        version,
                        self.state.map_ports(),
                    ));
                    return Outcome::Done;
                }
            }
            _ => {}
        }
        let (is_last, version) = (
            comes_after_pushes(command, &self.state),
            self.state.version(),
        );
        let client = (&mut *self.state, &self.registration, &mut self.news);
        let node = (&*context.dispatcher, Some(&mut *context.tokens));
        let outcome = if let (true, ReplyForm::Resp(own)) = (is_last, form) {
            let mut reply = Vec::new();
            let outcome = answer_on_node(command, client, node, &mut Encoder::new(&mut reply, own));
            (self.registration.mailbox).deliver(context.output, version, usize::MAX);
            context.output.writer().append(&mut reply);
            outcome
        } else {
            with_sink(form, context.output.replies(), |sink| {
                answer_on_node(command, client, node, sink)
            })
        };
        if changes_state(command) {
            self.restrict(context.dispatcher);
        }
        // It may have changed its own rights.
        self.state.is_closing |= !self.renew(context.dispatcher);
        outcome
    }
}

/// Answers a command that does not touch its client's transaction, inside or outside of one.
pub(super) fn answer_on_node<'n>(
    command: &ConnectionCommand<'_>,
    (state, registration, news): (&mut ClientState, &Registration, &mut Vec<News>),
    (dispatcher, tokens): (&Dispatcher<'n>, Option<&mut Tokens<'n>>),
    reply: &mut dyn ReplySink,
) -> Outcome {
    let (process, now) = (dispatcher.process(), dispatcher.now());
    let (users_changes, generation) = (process.access.own_changes(), process.access.generation());
    let outcome = execute_connection(
        command,
        state,
        &mut NodeHandle::new(dispatcher, tokens),
        now,
        reply,
    );
    if changes_state(command) {
        registration.publish_client(state);
    }
    if process.access.generation() != generation {
        process.clients.kill_revoked(&process.access.users());
    }
    if outcome == Outcome::Done && process.cluster.is_some() {
        news_of(command, registration, users_changes, dispatcher, news);
    }
    outcome
}

/// The form of the reply, where that depends on the command itself.
fn form_of(command: &ConnectionCommand<'_>, client: &ClientState, form: ReplyForm) -> ReplyForm {
    match (command, form) {
        (ConnectionCommand::Client(ClientCommand::Reply(Replying::Off | Replying::Skip)), _) => {
            ReplyForm::Silent
        }
        (ConnectionCommand::Client(ClientCommand::Reply(_)) | ConnectionCommand::Reset, _)
        | (
            ConnectionCommand::PubSub(
                PubSubCommand::Subscribe { .. } | PubSubCommand::Unsubscribe { .. },
            ),
            _,
        )
        | (_, ReplyForm::Resp(_)) => ReplyForm::Resp(reply_version(command, client)),
        _ => form,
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
            | ConnectionCommand::ReadOnly
            | ConnectionCommand::Cluster(ClusterCommand::Plain | ClusterCommand::Map(_))
            | ConnectionCommand::Reset
            | ConnectionCommand::Select { .. }
    )
}
