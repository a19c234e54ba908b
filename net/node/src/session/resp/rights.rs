//! Checks whether a client may send a command now: by its user's rights, CLIENT PAUSE, and its subscriptions.

use std::sync::Arc;

use fulmar_commands::table::{CommandId, CommandSpec, Flags, Group, Scope, lookup};
use fulmar_protocol::command::CommandError;

use super::RespSession;
use crate::admin::info_view::InfoView;
use crate::admin::{ClientState, authenticate_by_certificate, permit};
use crate::process::view::Owner;
use crate::request::Context;
use crate::shards::dispatch::Dispatcher;

impl RespSession {
    /// Applies changes of its client's user; false if the user was deleted or the client killed.
    #[cold]
    pub(crate) fn renew_user(&mut self, dispatcher: &Dispatcher<'_>) -> bool {
        if self.registration.is_killed() {
            return false;
        }
        let access = &dispatcher.process().access;
        self.users_generation = access.generation();
        let users = access.users();
        let user = users.get(self.client.user.name());
        let Some(user) = user.filter(|user| user.is_same(&self.client.user)) else {
            return false;
        };
        if self.client.is_subscriber() && !self.registration.may_hear_all(user) {
            return false;
        }
        self.client.user = Arc::clone(user);
        self.client.is_authenticated |= self.client.user.is_open();
        self.restrict(dispatcher);
        true
    }

    /// Makes its client the user of this name; false if there is none.
    pub(crate) fn take_certified(&mut self, name: &str, dispatcher: &Dispatcher<'_>) -> bool {
        let mut view = InfoView::new(dispatcher, None);
        let now = dispatcher.now();
        let is_known = authenticate_by_certificate(name, &mut self.client, &mut view, now);
        self.registration.publish_client(&self.client);
        self.restrict(dispatcher);
        is_known
    }

    /// Updates the flags that tell whether commands need further checks.
    pub(super) fn restrict(&mut self, dispatcher: &Dispatcher<'_>) {
        self.is_paused = dispatcher
            .process()
            .clients
            .paused(dispatcher.now())
            .is_some();
        self.is_monitored = dispatcher.process().monitors.are_some();
        self.holds_shards = self.client.is_no_touch || self.client.tracking.is_on;
        self.is_restricted = self.is_operator
            || self.is_monitored
            || self.is_paused
            || self.client.is_no_touch
            || self.client.is_only_subscriber()
            || is_limited(&self.client);
    }

    /// Whether CLIENT PAUSE applies to this command.
    #[cold]
    pub(super) fn waits_with(&mut self, spec: &CommandSpec, dispatcher: &Dispatcher<'_>) -> bool {
        let process = dispatcher.process();
        let Some((_, only_writes)) = process.clients.paused(dispatcher.now()) else {
            self.restrict(dispatcher);
            return false;
        };
        // Else nobody could end the pause.
        let is_exempt = spec.name.starts_with("client") || spec.flags.contains(Flags::NO_AUTH);
        let is_write = |spec: &CommandSpec| spec.is_write() || spec.is_publish();
        let writes = is_write(spec) || spec.id == CommandId::EXEC && self.queues(is_write);
        !is_exempt && (!only_writes || writes)
    }

    /// Checks the command of a restricted client.
    #[cold]
    pub(super) fn permit(
        &mut self,
        spec: &CommandSpec,
        args: &[&[u8]],
        context: &mut Context<'_, '_>,
    ) -> Result<(), CommandError> {
        if !self.client.is_authenticated {
            let goes = spec.flags.contains(Flags::NO_AUTH);
            return goes.then_some(()).ok_or(CommandError::AuthRequired);
        }
        let open = self.transaction.is_open();
        self.client.queued_commands = open.then(|| self.transaction.commands_count());
        let now = context.dispatcher.now();
        let mut view = InfoView::new(context.dispatcher, None);
        permit(spec, args, &self.client, &mut view, now)
            .map_err(|denied| CommandError::from((denied, spec.name)))?;
        self.check_mode(spec)?;
        // Other nodes don't check the rights of a forwarded queue, and these may have changed since it was
        // queued.
        let is_here = self.queue_owner == Some(Owner::Own) && !self.is_queue_split;
        if spec.id == CommandId::EXEC && context.dispatcher.nodes().is_some() && !is_here {
            let mut checked = Ok(());
            self.transaction.visit_queue(|args| {
                if let (Ok(spec), Ok(())) = (lookup(args), checked) {
                    checked = self.client.user.check(spec, args);
                }
            });
            checked.map_err(CommandError::NoLongerPermitted)?;
        }
        if self.is_operator && !is_about_the_server(spec) {
            self.is_quitting = true;
            return Err(CommandError::TooManyClients);
        }
        Ok(())
    }

    /// Checks the command of a subscriber or a monitor.
    pub(super) fn check_mode(&self, spec: &CommandSpec) -> Result<(), CommandError> {
        if self.client.is_only_subscriber() && !is_for_subscribers(spec) {
            return Err(CommandError::NotForSubscribers(spec.name));
        }
        if self.client.is_monitor && (spec.scope != Scope::Connection || spec.is_publish()) {
            let text = "ERR Replica can't interact with the keyspace";
            return Err(CommandError::script(text));
        }
        Ok(())
    }

    /// Its client, if that may not do everything.
    #[inline]
    pub(super) fn limited_client(&self) -> Option<&ClientState> {
        Some(&*self.client).filter(|client| self.is_restricted && is_limited(client))
    }
}

/// Whether there is something that a client may not do.
fn is_limited(client: &ClientState) -> bool {
    !client.is_authenticated || !client.user.may_do_everything()
}

/// Whether an operator may send this to a full server. PING is not allowed, so that ordinary clients are
/// refused.
pub(super) fn is_about_the_server(spec: &CommandSpec) -> bool {
    match spec.group {
        Group::Server | Group::Cluster => true,
        Group::Connection => !matches!(spec.id, CommandId::PING | CommandId::ECHO),
        Group::Generic
        | Group::String
        | Group::Bitmap
        | Group::Transactions
        | Group::Scripting
        | Group::PubSub => false,
    }
}

/// Whether a subscriber may send this in RESP2, where messages look like replies.
pub(super) fn is_for_subscribers(spec: &CommandSpec) -> bool {
    let is_subscription = spec.group == Group::PubSub && spec.flags.contains(Flags::NO_SCRIPT);
    is_subscription
        || matches!(
            spec.id,
            CommandId::PING | CommandId::QUIT | CommandId::RESET
        )
}
