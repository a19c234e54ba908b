//! The node as commands without keys see it.

use std::sync::Arc;

use fulmar_cluster::ShardIndex;
use fulmar_commands::acl::User;
use fulmar_commands::server::FunctionCommand;
use fulmar_protocol::{CommandError, ReplySink};
use fulmar_shard::Shard;

use crate::client::state::ClientState;
use crate::cluster::map::view::ClusterView;
use crate::dispatch::Dispatcher;
use crate::process::Process;
use crate::report::collect::{cluster_view, node_config, node_facts, node_stats};
use crate::report::facts::{NodeConfig, NodeFacts, NodeStats};
use crate::script::Author;
use crate::shards::token::Tokens;

/// A core's access to its node, and to the shards that it holds.
pub(crate) struct NodeHandle<'v, 'n> {
    pub(super) dispatcher: &'v Dispatcher<'n>,
    /// Tokens of shards whose statistics are read directly. Those of other shards are up to one tick old.
    pub(super) tokens: Option<&'v mut Tokens<'n>>,
}

impl<'v, 'n> NodeHandle<'v, 'n> {
    pub(crate) fn new(dispatcher: &'v Dispatcher<'n>, tokens: Option<&'v mut Tokens<'n>>) -> Self {
        Self { dispatcher, tokens }
    }

    /// Calls `change` with each shard. One that is in use all the time must follow at its core's next tick.
    pub(crate) fn change_shards(&mut self, mut change: impl FnMut(&mut Shard)) {
        let process = self.process();
        for shard in (0..process.config.shards).map(ShardIndex) {
            let mut other = Tokens::of_guest(&process.shards);
            let held = self.tokens.as_deref_mut().filter(|held| held.holds(shard));
            if let Some(tokens) = held.or_else(|| other.take_soon(shard).then_some(&mut other)) {
                change(tokens.shard(shard));
            }
        }
    }

    pub(super) fn held_shards(&self) -> Vec<ShardIndex> {
        let Some(tokens) = &self.tokens else {
            return Vec::new();
        };
        let shards = (0..self.process().config.shards).map(ShardIndex);
        shards.filter(|&shard| tokens.holds(shard)).collect()
    }

    pub(super) fn process(&self) -> &'n Process {
        self.dispatcher.process()
    }

    pub(super) fn facts(&self) -> NodeFacts {
        node_facts(self.process(), self.dispatcher.now())
    }

    pub(super) fn config(&self) -> NodeConfig {
        node_config(self.process())
    }

    /// The same with the policy of the share to which a client is confined.
    pub(super) fn config_for(&self, client: &ClientState) -> NodeConfig {
        let config = self.config();
        NodeConfig {
            eviction: self
                .process()
                .policy_of_client(client)
                .unwrap_or(config.eviction),
            ..config
        }
    }

    pub(super) fn stats(&mut self) -> NodeStats {
        for shard in self.held_shards() {
            if let Some(tokens) = &mut self.tokens {
                self.dispatcher.publish(shard, tokens);
            }
        }
        node_stats(self.process())
    }

    /// The same, without the hot keys that a user may not read.
    pub(super) fn stats_for(&mut self, user: &User) -> NodeStats {
        let mut stats = self.stats();
        stats.shards.hot_keys.retain(|hot| user.may_read(&hot.key));
        stats
    }

    pub(super) fn answer_function(
        &mut self,
        command: &FunctionCommand<'_>,
        client: &ClientState,
        reply: &mut dyn ReplySink,
    ) -> Result<(), CommandError> {
        let own = self
            .dispatcher
            .nodes()
            .map_or(0, |nodes| nodes.shared().own.0);
        let author = Author {
            stamp: (self.dispatcher.now().unix_ms.cast_unsigned(), own),
            asks_each_node: client.is_cluster_client,
        };
        self.dispatcher
            .scripts
            .answer_function(command, author, reply)
    }

    pub(crate) fn cluster(&self) -> Option<Arc<ClusterView>> {
        cluster_view(self.process())
    }

    pub(super) fn reset_stats(&mut self) {
        self.process().reset_stats();
        for shard in self.held_shards() {
            if let Some(tokens) = &mut self.tokens {
                tokens.shard(shard).reset_stats();
                self.dispatcher.publish(shard, tokens);
            }
        }
    }
}
