//! What INFO, CONFIG, CLIENT LIST and similar commands need to know about the node.

use std::sync::Arc;

use fulmar_cluster::replication::{Lag, Unsaved};
use fulmar_cluster::{Range, SLOTS_PER_RANGE, ShardIndex};
use fulmar_commands::acl::Users;
use fulmar_commands::server::{FunctionCommand, PubSubCommand, ScriptCommand};
use fulmar_commands::table::CommandId;
use fulmar_engine::Time;
use fulmar_protocol::{CommandError, ReplySink};
use fulmar_shard::{Now, Shard};

use super::operate::Operation;
use super::tuning::fitting_clients;
use super::{Failover, Node, NotChangeable, visit_slot};
use crate::client::registry::Unblocking;
use crate::client::state::{ClientState, Subscriptions};
use crate::cluster::map::status::{NodeLag, Progress};
use crate::cluster::map::view::ClusterView;
use crate::cluster::operator_requests::AdminRequest;
use crate::config::change::{ConfigChange, TlsFile};
use crate::dispatch::Dispatcher;
use crate::process::Process;
use crate::report::collect::{cluster_view, node_config, node_facts, node_stats};
use crate::report::facts::{NodeConfig, NodeFacts, NodeStats};
use crate::script::Author;
use crate::shards::token::Tokens;
use crate::snapshots::stats::Persistence;
use crate::stats::commands::Durations;
use crate::stats::slow_log::SlowLog;
use crate::users::acl_log::AclLog;

/// How long CLUSTER FREEZE lasts. Writes wait about as long.
const FREEZE_MS: u64 = 3_000;
/// What a client may subscribe to even while the buffers of others are large.
const SUBSCRIPTIONS_FREE_BYTES: usize = 1 << 10;

/// The node for these commands.
pub(crate) struct InfoView<'v, 'n> {
    dispatcher: &'v Dispatcher<'n>,
    /// Tokens of shards whose statistics are read directly. Those of other shards are up to one tick old.
    tokens: Option<&'v mut Tokens<'n>>,
}

impl<'v, 'n> InfoView<'v, 'n> {
    pub(crate) fn new(dispatcher: &'v Dispatcher<'n>, tokens: Option<&'v mut Tokens<'n>>) -> Self {
        Self { dispatcher, tokens }
    }

    fn submit(&self, request: AdminRequest) -> Result<(), CommandError> {
        let nodes = self
            .dispatcher
            .nodes()
            .ok_or(CommandError::ClusterDisabled)?;
        let is_taken = nodes.shared().admin.submit(request);
        is_taken.then_some(()).ok_or(CommandError::Busy)
    }

    /// Calls `change` with each shard. One that is in use all the time must follow at its core's next tick.
    pub(crate) fn change_shards(&mut self, mut change: impl FnMut(&mut Shard)) {
        let process = self.dispatcher.process();
        for shard in (0..process.config.shards).map(ShardIndex) {
            let mut other = Tokens::new(&process.shards);
            let held = self.tokens.as_deref_mut().filter(|held| held.holds(shard));
            if let Some(tokens) = held.or_else(|| other.take_soon(shard).then_some(&mut other)) {
                change(tokens.shard(shard));
            }
        }
    }

    fn held_shards(&self) -> Vec<ShardIndex> {
        let Some(tokens) = &self.tokens else {
            return Vec::new();
        };
        let shards = (0..self.dispatcher.process().config.shards).map(ShardIndex);
        shards.filter(|&shard| tokens.holds(shard)).collect()
    }
}

impl Node for InfoView<'_, '_> {
    fn core(&self) -> [u16; 2] {
        [
            self.dispatcher.own_shard().0,
            self.dispatcher.process().config.shards,
        ]
    }

    fn shut_down(&mut self, is_now: bool, saves: bool) {
        let process = self.dispatcher.process();
        if !saves {
            process.snapshots.skip_last();
        }
        if let Some(shared) = &process.cluster
            && process.is_frozen(self.dispatcher.now())
        {
            shared.admin.freeze(fulmar_cluster::Time(u64::MAX));
            process.note_cluster_stop();
            return process.stop();
        }
        match is_now {
            true => process.stop(),
            false => process.leave(),
        }
    }

    fn persistence(&self) -> Persistence {
        self.dispatcher.process().snapshots.stats()
    }

    fn request_snapshot(&mut self) -> Result<(), CommandError> {
        self.dispatcher.process().snapshots.request().map(drop)
    }

    fn freeze(&mut self) -> Result<u64, CommandError> {
        let (process, now) = (self.dispatcher.process(), self.dispatcher.now());
        let shared = process
            .cluster
            .as_ref()
            .ok_or(CommandError::ClusterDisabled)?;
        process.snapshots.require()?;
        shared.admin.freeze(now.cluster_time().plus_ms(FREEZE_MS));
        let mut unsaved = Unsaved::default();
        self.change_shards(|shard| {
            shard.set_frozen(true, now);
            (shard.replication().iter()).for_each(|one| one.count_unsaved(None, &mut unsaved));
        });
        Ok(unsaved.writes)
    }

    fn facts(&self) -> NodeFacts {
        node_facts(self.dispatcher.process(), self.dispatcher.now())
    }

    fn config(&self) -> NodeConfig {
        node_config(self.dispatcher.process())
    }

    fn stats(&mut self) -> NodeStats {
        for shard in self.held_shards() {
            if let Some(tokens) = &mut self.tokens {
                self.dispatcher.publish(shard, tokens);
            }
        }
        node_stats(self.dispatcher.process())
    }

    fn users(&self) -> Arc<Users> {
        self.dispatcher.process().access.users()
    }

    fn change_users(
        &mut self,
        change: &mut dyn FnMut(&mut Users) -> Result<(), CommandError>,
    ) -> Result<(), CommandError> {
        self.dispatcher.process().access.change(change)
    }

    fn load_users(&mut self) -> Result<(), CommandError> {
        self.dispatcher.process().access.load()
    }

    fn save_users(&mut self) -> Result<(), CommandError> {
        self.dispatcher.process().access.save()
    }

    fn with_acl_log(&mut self, act: &mut dyn FnMut(&mut AclLog)) {
        act(&mut self.dispatcher.process().access.log());
    }

    fn random(&mut self) -> u64 {
        self.dispatcher.host().random()
    }

    fn visit_clients(&mut self, visit: &mut dyn FnMut(&ClientState)) {
        self.dispatcher.process().clients.visit(visit);
    }

    fn answer_script(&mut self, command: &ScriptCommand<'_>, reply: &mut dyn ReplySink) {
        self.dispatcher.scripts.answer(command, reply);
    }

    fn answer_function(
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

    fn answer_pubsub(
        &mut self,
        command: &PubSubCommand<'_>,
        client: &mut ClientState,
        reply: &mut dyn ReplySink,
    ) -> Result<(), CommandError> {
        let process = self.dispatcher.process();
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

    fn end_subscriptions(&mut self, client: &mut ClientState) {
        let process = self.dispatcher.process();
        if client.is_subscriber()
            && let Some(registration) = process.clients.get(client.id)
        {
            process.pubsub.end_subscriptions(&registration, usize::MAX);
        }
        client.subscriptions = Subscriptions::default();
    }

    fn set_monitor(&mut self, client: &ClientState) {
        let process = self.dispatcher.process();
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

    fn is_connected(&mut self, id: u64) -> bool {
        self.dispatcher.process().clients.get(id).is_some()
    }

    fn track(&mut self, client: &ClientState) {
        let process = self.dispatcher.process();
        let Some(registration) = process.clients.get(client.id) else {
            return;
        };
        let wanted = &client.tracking;
        let target = process.clients.get(wanted.redirect);
        process.tracking.set(&registration, wanted, target);
        // A broadcast needs shards to report their changes now. Otherwise the first read sees to that.
        if wanted.is_broadcast {
            self.change_shards(|shard| _ = process.tracking.listen(shard));
        }
    }

    fn kill_clients(&mut self, is_meant: &dyn Fn(&ClientState) -> bool) -> usize {
        let process = self.dispatcher.process();
        let count = process.clients.kill(is_meant);
        process.access.renew();
        count
    }

    fn unblock_client(&mut self, id: u64, with_error: bool) -> bool {
        let process = self.dispatcher.process();
        let how = if with_error {
            Unblocking::Error
        } else {
            Unblocking::Timeout
        };
        let client = process.clients.get(id).filter(|client| client.unblock(how));
        client
            .inspect(|client| process.pushes.wake(&client.mailbox))
            .is_some()
    }

    fn pause_clients(&mut self, until: Option<(Time, bool)>) {
        let process = self.dispatcher.process();
        process.clients.pause(until);
        process.access.renew();
    }

    fn change_config(&mut self, changes: &[ConfigChange]) -> Result<(), NotChangeable> {
        let process = self.dispatcher.process();
        let log = &process.config.log;
        for (position, change) in changes.iter().enumerate() {
            match change {
                &ConfigChange::ClientsMax(count) => {
                    let fitting = fitting_clients(&process.config, &*process.host, count as usize);
                    let most = u32::try_from(fitting).unwrap_or(u32::MAX);
                    if most < count {
                        return Err(NotChangeable::ClientsMax { position, most });
                    }
                }
                ConfigChange::LogLevel(_) if log.is_none() => {
                    return Err(NotChangeable::Fixed(position));
                }
                &ConfigChange::MemoryMax(bytes) => {
                    if let Some(reason) = process.tuning.memory_limit.refusal(bytes) {
                        return Err(NotChangeable::Refused { position, reason });
                    }
                }
                _ => {}
            }
        }
        change_tls(process, changes)?;
        for change in changes {
            process.change(change);
            // Shards that are in use by other cores follow at their next tick.
            match *change {
                ConfigChange::KeyEvents(_) => {
                    self.change_shards(|shard| process.key_events.listen(shard));
                }
                ConfigChange::Eviction(eviction) => {
                    if let Some(tokens) = &mut self.tokens {
                        for shard in (0..process.config.shards).map(ShardIndex) {
                            if tokens.try_take(shard) {
                                tokens.shard(shard).set_eviction(eviction);
                            }
                        }
                    }
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn with_slow_log(&mut self, act: &mut dyn FnMut(&mut SlowLog)) {
        act(&mut self.dispatcher.process().latency_monitor.lock());
    }

    fn durations(&self, id: CommandId) -> Durations {
        self.dispatcher.process().durations(id).0
    }

    fn cluster(&self) -> Option<Arc<ClusterView>> {
        cluster_view(self.dispatcher.process())
    }

    fn visit_slot(
        &mut self,
        slot: u16,
        now: Now,
        visit: &mut dyn FnMut(&[u8]) -> bool,
    ) -> Result<(), CommandError> {
        let range = Range::from_index(slot / SLOTS_PER_RANGE).ok_or(CommandError::InvalidSlot)?;
        let shard = self.dispatcher.placement().homes.home(range);
        let tokens = self.tokens.as_mut().filter(|tokens| tokens.holds(shard));
        let tokens = tokens.ok_or(CommandError::TryAgain)?;
        visit_slot(tokens.shard(shard), slot, now, visit);
        Ok(())
    }

    fn operate(&mut self, operation: Operation) -> Result<(), CommandError> {
        let request = match operation {
            Operation::Drain if self.dispatcher.nodes().is_some() => {
                self.dispatcher.process().leave();
                return Ok(());
            }
            Operation::Drain => return Err(CommandError::ClusterDisabled),
            Operation::Adopt => AdminRequest::Adopt,
            Operation::Rebalance(moves) => AdminRequest::Rebalance(moves),
        };
        self.submit(request)
    }

    fn without_cluster(&self) -> CommandError {
        match self.dispatcher.nodes() {
            Some(nodes) => {
                let why = nodes.shared().admin.status().waiting_for;
                CommandError::NoClusterYet(
                    why.unwrap_or_else(|| "it has just started".into()).into(),
                )
            }
            None => CommandError::ClusterDisabled,
        }
    }

    fn fail_over(&mut self, _: Failover) -> Result<(), CommandError> {
        let view = self.cluster().ok_or_else(|| self.without_cluster())?;
        let own = view.own();
        let mut ranges = view.topology().ranges();
        if !ranges.any(|(_, copies)| copies.replicas.contains(&own)) {
            return Err(CommandError::FailoverNotReplica);
        }
        self.submit(AdminRequest::FailOver)
    }

    fn progress(&mut self, now: Now) -> Progress {
        let mut lags = Vec::new();
        for shard in self.held_shards() {
            if let Some(tokens) = &mut self.tokens
                && let Some(replication) = tokens.shard(shard).replication()
            {
                let now = now.cluster_time();
                replication
                    .lags(now)
                    .for_each(|lag| add_lag(&mut lags, &lag));
            }
        }
        let Some(nodes) = self.dispatcher.nodes() else {
            return Progress::default();
        };
        let admin = &nodes.shared().admin;
        let status = admin.status();
        Progress {
            is_draining: self.dispatcher.process().is_draining(),
            is_failing_over: status.is_failing_over,
            is_synced: admin.is_synced(),
            moves: status.moves,
            counters: status.counters,
            waiting_for: status.waiting_for,
            writes_behind: status.writes_behind,
            lags,
            detours: nodes.shared().detours.all(),
        }
    }

    fn reset_stats(&mut self) {
        self.dispatcher.process().reset_stats();
        for shard in self.held_shards() {
            if let Some(tokens) = &mut self.tokens {
                tokens.shard(shard).reset_stats();
                self.dispatcher.publish(shard, tokens);
            }
        }
    }
}

/// Replaces the files for TLS, all of them or none.
fn change_tls(process: &Process, changes: &[ConfigChange]) -> Result<(), NotChangeable> {
    let is_file = |change: &ConfigChange| matches!(change, ConfigChange::TlsFile(..));
    let (Some(tls), Some(position)) = (&process.tls, changes.iter().position(is_file)) else {
        return Ok(());
    };
    let changed = tls.change(&*process.host, |config| {
        for change in changes {
            match change {
                ConfigChange::TlsFile(TlsFile::Certificate, path) => {
                    config.certificate = path.into();
                }
                ConfigChange::TlsFile(TlsFile::Key, path) => config.key = path.into(),
                ConfigChange::TlsFile(TlsFile::Authority, path) => {
                    config.authority = (!path.is_empty()).then(|| path.into());
                }
                _ => {}
            }
        }
    });
    changed.map_err(|error| NotChangeable::Refused {
        position,
        reason: error.to_string(),
    })
}

/// Adds the lag of one core of a follower to that of its other cores.
fn add_lag(lags: &mut Vec<NodeLag>, lag: &Lag) {
    let node = lag.follower.core.node;
    let place = lags.iter().position(|one| one.node == node);
    let place = place.unwrap_or_else(|| {
        lags.push(NodeLag {
            node,
            disconnected: 0,
            ranges: 0,
            incomplete: 0,
            entries: 0,
            bytes: 0,
            ms: 0,
        });
        lags.len() - 1
    });
    let sum = &mut lags[place];
    sum.disconnected += usize::from(!lag.is_connected);
    sum.ranges += lag.ranges;
    sum.incomplete += lag.incomplete;
    sum.entries += lag.entries;
    sum.bytes += lag.bytes;
    sum.ms = sum.ms.max(lag.ms);
}
