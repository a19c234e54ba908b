//! Changes the settings of a running server.

use std::sync::atomic::Ordering;

use fulmar_cluster::ShardIndex;

use super::NodeHandle;
use super::config::NotChangeable;
use crate::config::Config;
use crate::config::change::{ConfigChange, TlsFile};
use crate::host::Machine;
use crate::process::Process;
use crate::shards::token::Tokens;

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
            ConfigChange::Compression(is_on) => self.learner.set_on(is_on),
            ConfigChange::TlsFile(..) => {}
        }
    }

    /// Applies the configured parameters before the cores start.
    pub(crate) fn apply_parameters(&self) {
        self.config
            .parameters
            .iter()
            .for_each(|change| self.change(change));
        let mut tokens = Tokens::of_guest(&self.shards);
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

impl NodeHandle<'_, '_> {
    /// Makes all changes or none.
    pub(super) fn change_config(&mut self, changes: &[ConfigChange]) -> Result<(), NotChangeable> {
        let process = self.process();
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
        check_shares(process, changes)?;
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
                            if tokens.try_take(shard) && !tokens.shard(shard).has_write_intents() {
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
}

/// Refuses a limit or a policy that would break the rules of shares.
fn check_shares(process: &Process, changes: &[ConfigChange]) -> Result<(), NotChangeable> {
    let (mut conditions, mut position) = (process.conditions(), 0);
    for (place, change) in changes.iter().enumerate() {
        match *change {
            ConfigChange::MemoryMax(bytes) => {
                conditions.limit = usize::try_from(bytes).unwrap_or(usize::MAX);
            }
            ConfigChange::Eviction(eviction) => conditions.eviction = eviction,
            _ => continue,
        }
        position = place;
    }
    match [process.conditions(), conditions].map(|one| process.shares.check(one)) {
        [Ok(()), Err(reason)] => Err(NotChangeable::Refused {
            position,
            reason: format!("the shares could not be kept: {reason}"),
        }),
        _ => Ok(()),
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
