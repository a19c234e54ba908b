//! Publishes messages of one core: for clients, for scripts, and for events of keys.

use fulmar_commands::server::PubSubCommand;
use fulmar_protocol::command::Publication;
use fulmar_protocol::{CommandError, ReplySink};

use crate::cluster::map::endpoint::Endpoint;
use crate::process::Process;

#[derive(Clone, Copy)]
pub(crate) struct Publisher<'n> {
    pub(crate) process: &'n Process,
    /// The index of the core.
    pub(crate) core: usize,
}

impl Publisher<'_> {
    /// Sends a message to all subscribers, also at other nodes; returns the number of those at this node.
    pub(crate) fn publish(&self, message: &Publication<'_>) -> usize {
        let Process { pubsub, pushes, .. } = self.process;
        if self.process.cluster.is_some() {
            pubsub.publish_remotely(self.core, message);
        }
        pubsub.publish_here(pushes, message, |_| true)
    }

    /// Answers a command that is not about the client's own subscriptions. Cluster clients take a node's
    /// endpoints for separate servers, so each shows only its own subscribers.
    ///
    /// # Errors
    /// It is about them.
    pub(crate) fn answer(
        &self,
        command: &PubSubCommand<'_>,
        endpoint: Endpoint,
        reply: &mut dyn ReplySink,
    ) -> Result<(), CommandError> {
        let pubsub = &self.process.pubsub;
        let integer = |count: usize| i64::try_from(count).unwrap_or(i64::MAX);
        match *command {
            PubSubCommand::Publish(ref message) => reply.integer(integer(self.publish(message))),
            PubSubCommand::Channels {
                is_sharded,
                pattern,
            } => {
                let channels = pubsub.channels(is_sharded, pattern, endpoint);
                reply.array(channels.len());
                channels.iter().for_each(|name| reply.bulk(name));
            }
            PubSubCommand::NumSub { is_sharded, names } => {
                reply.array(2 * names.len());
                for name in names {
                    reply.bulk(name);
                    reply.integer(integer(
                        pubsub.subscribers_count(is_sharded, name, endpoint),
                    ));
                }
            }
            PubSubCommand::NumPat => reply.integer(integer(pubsub.patterns_count(endpoint))),
            PubSubCommand::Subscribe { .. } | PubSubCommand::Unsubscribe { .. } => {
                let text = "ERR only a client that is connected here can subscribe";
                return Err(CommandError::script(text));
            }
        }
        Ok(())
    }
}
