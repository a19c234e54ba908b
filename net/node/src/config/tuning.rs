//! Settings that can change while a server runs.
//!
//! Cores apply those of their shards at their next tick, within a tenth of a second.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU32, Ordering};
use std::sync::{Arc, Mutex};

use fulmar_engine::Eviction;
use fulmar_protocol::http;

use super::memory_limit::MemoryLimit;
use super::{Config, HOT_COPY_MS_MAX};
use crate::host::Machine;
use crate::locks::lock;

/// The current settings.
pub(crate) struct Tuning {
    hot_key_rps: AtomicU32,
    hot_copy_ms: AtomicU16,
    /// What CONFIG SET was given for parameters that change nothing.
    pub(crate) unneeded: Mutex<BTreeMap<String, String>>,
    pub(crate) memory_limit: MemoryLimit,
    /// Whether clients of other machines are refused while the default user has no password.
    pub(crate) is_protected: AtomicBool,
    eviction: Mutex<Eviction>,
    /// Each connection uses the one that exists when it begins.
    http_config: Mutex<Arc<http::Config>>,
}

impl Tuning {
    pub(crate) fn new(config: &Config, machine: &dyn Machine) -> Self {
        Self {
            hot_key_rps: AtomicU32::new(config.hot_key_rps),
            hot_copy_ms: AtomicU16::new(config.hot_copy_ms.min(HOT_COPY_MS_MAX)),
            unneeded: Mutex::default(),
            memory_limit: MemoryLimit::new(config, machine),
            is_protected: AtomicBool::new(config.is_protected),
            eviction: Mutex::new(config.eviction),
            http_config: Mutex::new(http_config(config, &config.http_hosts)),
        }
    }

    pub(crate) fn hot_key_rps(&self) -> u32 {
        self.hot_key_rps.load(Ordering::Relaxed)
    }

    #[inline]
    pub(crate) fn hot_copy_ms(&self) -> u16 {
        self.hot_copy_ms.load(Ordering::Relaxed)
    }

    pub(crate) fn set_hot_key_rps(&self, per_second: u32) {
        self.hot_key_rps.store(per_second, Ordering::Relaxed);
    }

    pub(crate) fn set_hot_copy_ms(&self, ms: u16) {
        self.hot_copy_ms
            .store(ms.min(HOT_COPY_MS_MAX), Ordering::Relaxed);
    }

    pub(crate) fn eviction(&self) -> Eviction {
        *lock(&self.eviction)
    }

    pub(crate) fn set_eviction(&self, eviction: Eviction) {
        *lock(&self.eviction) = eviction;
    }

    pub(crate) fn http_config(&self) -> Arc<http::Config> {
        Arc::clone(&lock(&self.http_config))
    }

    /// Applies to new connections.
    pub(crate) fn set_http_hosts(&self, config: &Config, names: &[String]) {
        *lock(&self.http_config) = http_config(config, names);
    }
}

fn http_config(config: &Config, names: &[String]) -> Arc<http::Config> {
    let mut http_config = http::Config {
        value_bytes_max: config.value_bytes_max,
        are_metrics_open: config.are_metrics_open,
        ..http::Config::default()
    };
    for address in config.bind.addresses() {
        http_config.known_hosts.add_bound(address.ip());
    }
    // Health checks and scrapes use the name that the node announces.
    let announced = config
        .cluster
        .as_ref()
        .map(|cluster| &cluster.announce_host);
    for name in names.iter().chain(announced) {
        http_config.known_hosts.add(name);
    }
    Arc::new(http_config)
}
