//! Subscriptions and MONITOR.

use fulmar_commands::server::PubSubCommand;
use fulmar_protocol::{CommandError, ReplySink};

use super::NodeHandle;
use crate::client::state::{ClientState, Subscriptions};

/// What a client may subscribe to even while the buffers of others are large.
const SUBSCRIPTIONS_FREE_BYTES: usize = 1 << 10;
/// About what the reply for each name takes beside that name.
const CONFIRMATION_BYTES: usize = 40;

impl NodeHandle<'_, '_> {
    pub(super) fn answer_pubsub(
        &mut self,
        command: &PubSubCommand<'_>,
        client: &mut ClientState,
        reply: &mut dyn ReplySink,
    ) -> Result<(), CommandError> {
        let process = self.process();
        let most = process.config.client_buffer_bytes_max;
        match (*command, process.clients.get(client.id)) {
            (PubSubCommand::Subscribe { kind, names }, Some(registration)) => {
                for name in names {
                    let is_too_much = client.subscriptions.bytes > most;
                    let is_small =
                        client.subscriptions.bytes + name.len() <= SUBSCRIPTIONS_FREE_BYTES;
                    if is_too_much || !is_small && self.dispatcher.memory.are_buffers_large() {
                        return Err(CommandError::OutOfMemory);
                    }
                    let client = (&registration, &mut *client);
                    process.pubsub.answer_subscribe(client, kind, name, reply);
                }
            }
            (PubSubCommand::Unsubscribe { kind, names }, Some(registration)) => {
                let bytes = names.iter().map(|name| name.len() + CONFIRMATION_BYTES);
                super::require_reply_room(bytes.sum(), process)?;
                let client = (&registration, client);
                process
                    .pubsub
                    .answer_unsubscribe(client, kind, names, reply);
            }
            _ => self
                .dispatcher
                .publisher()
                .answer(command, client.endpoint, reply)?,
        }
        Ok(())
    }

    pub(super) fn end_subscriptions(&mut self, client: &mut ClientState) {
        let process = self.process();
        if client.is_subscriber()
            && let Some(registration) = process.clients.get(client.id)
        {
            process.pubsub.end_subscriptions(&registration, usize::MAX);
        }
        client.subscriptions = Subscriptions::default();
    }

    /// Applies a client's `is_monitor`.
    pub(super) fn set_monitor(&mut self, client: &ClientState) {
        let process = self.process();
        let Some(registration) = process.clients.get(client.id) else {
            return;
        };
        let is_changed = match client.is_monitor {
            true => process.monitors.add(&registration),
            false => process.monitors.remove(&registration),
        };
        if is_changed {
            process.access.renew();
        }
    }
}
