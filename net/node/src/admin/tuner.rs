//! Changes the settings of a running server.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use fulmar_cluster::ShardIndex;
use fulmar_commands::acl::Password;
use fulmar_engine::Eviction;

use super::{ConfigChange, LogLevel};
use crate::config::Config;
use crate::host::Machine;
use crate::node::Node;
use crate::process::Process;
use crate::shards::token::Tokens;

/// Changes the settings of a running server, from any thread. They have the same meaning as in [`Config`].
#[derive(Clone)]
pub struct Tuner {
    node: Arc<Node>,
}

impl Tuner {
    /// A tuner for this node.
    pub fn new(node: Arc<Node>) -> Self {
        Self { node }
    }

    /// Sets the most clients, and returns that number. It is lower than `wanted` if the limit of open files
    /// requires it. No client is disconnected.
    pub fn set_clients_max(&self, wanted: usize) -> usize {
        let fitting = reserve_clients(&self.node.process.config, &*self.node.process.host, wanted);
        let count_max = u32::try_from(fitting).unwrap_or(u32::MAX);
        self.node.process.clients.set_count_max(count_max);
        fitting
    }

    /// Sets the accesses per second that make a key hot.
    pub fn set_hot_key_rps(&self, per_second: u32) {
        self.node.process.tuning.set_hot_key_rps(per_second);
    }

    /// Sets how long other nodes may answer reads of hot keys. Existing copies keep their time.
    pub fn set_hot_copy_ms(&self, ms: u16) {
        self.node.process.tuning.set_hot_copy_ms(ms);
    }

    /// Sets the memory limit, which the shards follow within a tenth of a second, or longer if much has to be
    /// evicted.
    ///
    /// # Errors
    /// Why it can't be this limit.
    pub fn set_memory_bytes_max(&self, bytes: u64) -> Result<(), String> {
        if let Some(reason) = self.node.process.tuning.memory_limit.refusal(bytes) {
            return Err(reason);
        }
        self.node.process.set_memory_bytes_max(bytes);
        Ok(())
    }

    /// Sets what is evicted when memory is full, within a tenth of a second.
    pub fn set_eviction(&self, eviction: Eviction) {
        self.node.process.set_eviction(eviction);
    }

    /// Sets the password of the default user. Connected clients stay.
    pub fn set_password(&self, password: Option<Password>) {
        self.node.process.access.set_password(password);
    }

    /// Reads the files for TLS again. New connections use them, unless they are invalid.
    pub fn reload_tls(&self) {
        let process = &self.node.process;
        process
            .tls
            .iter()
            .for_each(|tls| tls.reload(&*process.host));
    }

    /// Sets the level of the log, if it can be changed.
    pub fn set_log_level(&self, level: LogLevel) {
        let log = &self.node.process.config.log;
        log.iter().for_each(|log| log.set_level(level));
    }

    /// Makes a change from [`ConfigChange::parse`], within a tenth of a second.
    pub fn change(&self, change: &ConfigChange) {
        self.node.process.change(change);
    }

    /// Sets the host names that HTTP requests may have, on new connections.
    pub fn set_http_hosts(&self, names: &[String]) {
        let process = &self.node.process;
        process.tuning.set_http_hosts(&process.config, names);
    }
}

impl Process {
    /// Makes a valid change, except for the files of TLS. Shards follow at their next tick.
    pub(crate) fn change(&self, change: &ConfigChange) {
        let (monitor, watchdog) = (&self.latency_monitor, &self.scripts.watchdog);
        match *change {
            ConfigChange::ClientsMax(count) => self.clients.set_count_max(count),
            ConfigChange::TimeoutSeconds(seconds) => self.clients.set_timeout_seconds(seconds),
            ConfigChange::SlowlogSlowerThan(us) => {
                monitor.slower_than_us.store(us, Ordering::Relaxed);
            }
            ConfigChange::SlowlogLenMax(count) => {
                monitor.commands_max.store(count, Ordering::Relaxed);
            }
            ConfigChange::LatencyThreshold(ms) => monitor.event_ms.store(ms, Ordering::Relaxed),
            ConfigChange::BusyThreshold(ms) => watchdog.busy_ms.store(ms, Ordering::Relaxed),
            ConfigChange::ScriptTime(ms) => watchdog.ms_max.store(ms, Ordering::Relaxed),
            ConfigChange::KeyEvents(classes) => self.key_events.set_classes(classes),
            ConfigChange::TrackedKeysMax(count) => self.tracking.set_keys_max(count),
            ConfigChange::SubscriberLimit(limit) => self.pushes.set_limit(limit),
            ConfigChange::ProtectedMode(is_on) => {
                self.tuning.is_protected.store(is_on, Ordering::Relaxed);
            }
            ConfigChange::Password(password) => self.access.set_password(password),
            ConfigChange::LogLevel(level) => {
                self.config.log.iter().for_each(|log| log.set_level(level));
            }
            ConfigChange::MemoryMax(bytes) => self.set_memory_bytes_max(bytes),
            ConfigChange::Eviction(eviction) => self.set_eviction(eviction),
            ConfigChange::SnapshotSeconds(seconds) => self.snapshots.set_every_seconds(seconds),
            ConfigChange::TlsFile(..) => {}
        }
    }

    /// Applies the configured parameters before the cores start.
    pub(crate) fn apply_parameters(&self) {
        self.config
            .parameters
            .iter()
            .for_each(|change| self.change(change));
        let mut tokens = Tokens::new(&self.shards);
        for shard in (0..self.config.shards).map(ShardIndex) {
            if tokens.try_take(shard) {
                self.key_events.listen(tokens.shard(shard));
            }
        }
    }
}

/// Raises the limit of open files as far as allowed for this many clients; returns how many are possible.
pub(crate) fn fitting_clients(config: &Config, machine: &dyn Machine, wanted: usize) -> usize {
    // Listening sockets of further addresses need descriptors, too: at most four per core and address.
    let more = (config.bind.addresses().len() - 1) * usize::from(config.shards) * 4;
    let is_clustered = config.cluster.is_some();
    let fitting = machine.reserve_sockets(wanted.saturating_add(more), config.shards, is_clustered);
    fitting.saturating_sub(more).max(1)
}

/// The same, with a warning if fewer are possible.
pub fn reserve_clients(config: &Config, machine: &dyn Machine, wanted: usize) -> usize {
    let clients_max = fitting_clients(config, machine, wanted);
    if clients_max < wanted {
        tracing::warn!(
            clients_max,
            "maxclients was lowered to fit the limit of open files; raise `ulimit -n`"
        );
    }
    clients_max
}
