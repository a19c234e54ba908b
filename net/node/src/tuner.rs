//! Changes the settings of a running server from outside, as after a signal.

use std::sync::Arc;

use fulmar_commands::acl::Password;
use fulmar_engine::Eviction;

use crate::admin::tuning::reserve_clients;
use crate::config::change::ConfigChange;
use crate::config::log_level::LogLevel;
use crate::config::share_rule::ShareRule;
use crate::node::Node;

/// Changes the settings of a running server, from any thread. They have the same meaning as in [`Config`](crate::Config).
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

    /// Sets the eviction policy and the configured rules of shares, within a tenth of a second. `None` leaves one as it is.
    ///
    /// # Errors
    /// Why the rules can't be kept beside those of commands. Nothing has changed then.
    pub fn set_policies(
        &self,
        eviction: Option<Eviction>,
        rules: Option<&[ShareRule]>,
    ) -> Result<(), String> {
        let process = &self.node.process;
        if let Some(rules) = rules {
            process.configure_shares(rules, eviction)?;
        }
        eviction.inspect(|&one| process.set_eviction(one));
        Ok(())
    }

    /// Sets the password of the default user. Connected clients stay.
    pub fn set_password(&self, password: Option<Password>) {
        self.node.process.access.reload_password(password);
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
