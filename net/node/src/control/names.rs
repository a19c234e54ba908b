//! Host names, and their addresses. Names appear late and change their addresses, so they are resolved again and
//! again, in the background: a lookup can take many seconds.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex};

use fulmar_cluster::{MEMBERS_MAX, Time};

use crate::config::endpoint::Endpoint;
use crate::host::Host;
use crate::locks::lock;

/// The time between two lookups of a name while its addresses are needed.
const LOOKUP_MS: u64 = 1_000;
/// The most lookups at a time.
const LOOKUPS_MAX: usize = 16;
/// A name that was not asked for this long is forgotten.
const UNUSED_MS: u64 = 600_000;

/// The names that were asked for.
pub(super) struct Names {
    host: Arc<dyn Host>,
    all: Arc<Mutex<BTreeMap<String, Name>>>,
}

#[derive(Default)]
struct Name {
    /// Those of the last lookup that succeeded, sorted.
    addresses: Vec<SocketAddr>,
    has_failed: bool,
    is_looked_up: bool,
    asked_at: Option<Time>,
}

impl Names {
    pub(super) fn new(host: Arc<dyn Host>) -> Self {
        Self {
            host,
            all: Arc::default(),
        }
    }

    /// The addresses that are known for an endpoint. Never blocks; starts a lookup if the last one is old.
    pub(super) fn addresses(&self, endpoint: &Endpoint, now: Time) -> Vec<SocketAddr> {
        let Endpoint { host, port } = endpoint;
        if let Ok(ip) = host.parse::<IpAddr>() {
            return vec![SocketAddr::new(ip, *port)];
        }
        let mut names = lock(&self.all);
        names.retain(|_, name| name.asked_at.is_none_or(|at| now.ms_since(at) < UNUSED_MS));
        let has_room = names.values().filter(|name| name.is_looked_up).count() < LOOKUPS_MAX;
        let name = names.entry(host.clone()).or_default();
        let is_old = name.asked_at.is_none_or(|at| now.ms_since(at) >= LOOKUP_MS);
        if is_old && has_room && !name.is_looked_up {
            name.asked_at = Some(now);
            let (names, text, host) = (Arc::clone(&self.all), host.clone(), Arc::clone(&self.host));
            let job = Box::new(move || store_lookup(&text, host.resolve(&text), &names));
            name.is_looked_up = self.host.in_background("lookup", job).is_ok();
        }
        let mut addresses = name.addresses.clone();
        addresses.iter_mut().for_each(|one| one.set_port(*port));
        addresses
    }

    /// Whether the last lookup of an endpoint's name failed.
    pub(super) fn has_failed(&self, endpoint: &Endpoint) -> bool {
        let names = lock(&self.all);
        names
            .get(&endpoint.host)
            .is_some_and(|name| name.has_failed)
    }
}

fn store_lookup(
    host: &str,
    found: io::Result<Vec<SocketAddr>>,
    names: &Mutex<BTreeMap<String, Name>>,
) {
    let mut names = lock(names);
    let name = names.entry(host.to_owned()).or_default();
    name.is_looked_up = false;
    let had_failed = std::mem::replace(&mut name.has_failed, found.is_err());
    match found {
        Ok(found) => {
            name.addresses = found.into_iter().take(2 * MEMBERS_MAX).collect();
            name.addresses.sort_unstable();
            name.addresses.dedup();
        }
        Err(_) if had_failed => {}
        Err(error) => {
            // The control thread takes this lock, and must not wait for the log.
            drop(names);
            tracing::warn!(%error, "cannot resolve {host}; retrying");
        }
    }
}
