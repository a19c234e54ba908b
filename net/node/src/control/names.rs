//! Host names, and their addresses. Names appear late and change their addresses, so they are resolved again and
//! again, in the background: a lookup can take many seconds.

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;
use std::sync::{Arc, Mutex};

use fulmar_cluster::membership::HOST_BYTES_MAX;
use fulmar_cluster::{MEMBERS_MAX, Time};

use crate::host::Host;
use crate::process::locks::lock;

/// The time between two lookups of a name while its addresses are needed.
const LOOKUP_MS: u64 = 1_000;
/// The most lookups at a time.
const LOOKUPS_MAX: usize = 16;
/// A name that was not asked for this long is forgotten.
const UNUSED_MS: u64 = 600_000;

/// A host, by name or address, and a port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    pub(super) host: String,
    pub(super) port: u16,
}

/// A text is not `HOST:PORT`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected HOST:PORT")]
pub struct NoEndpoint;

impl FromStr for Endpoint {
    type Err = NoEndpoint;

    fn from_str(text: &str) -> Result<Self, NoEndpoint> {
        let (host, port) = text.rsplit_once(':').ok_or(NoEndpoint)?;
        let host = host.trim_matches(['[', ']']);
        let is_name = |byte: u8| byte.is_ascii_alphanumeric() || b".-_:%".contains(&byte);
        if !(1..=HOST_BYTES_MAX).contains(&host.len()) || !host.bytes().all(is_name) {
            return Err(NoEndpoint);
        }
        Ok(Self {
            host: host.to_owned(),
            port: port.parse().map_err(|_| NoEndpoint)?,
        })
    }
}

impl From<SocketAddr> for Endpoint {
    fn from(address: SocketAddr) -> Self {
        Self {
            host: address.ip().to_string(),
            port: address.port(),
        }
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.host.contains(':') {
            true => write!(f, "[{}]:{}", self.host, self.port),
            false => write!(f, "{}:{}", self.host, self.port),
        }
    }
}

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

#[cfg(test)]
mod tests {
    use super::{Endpoint, NoEndpoint};

    #[test]
    fn endpoints_are_hosts_with_ports() {
        for text in [
            "cache-0.cache.svc.:1",
            "10.0.0.1:16379",
            "[::1]:7",
            "my_node:65535",
        ] {
            assert_eq!(
                text.parse::<Endpoint>().map(|one| one.to_string()),
                Ok(text.into())
            );
        }
        for text in [
            "",
            "host",
            ":1",
            "host:",
            "host:65536",
            "a b:1",
            "tcp://host:1",
            "a\n:1",
        ] {
            assert_eq!(text.parse::<Endpoint>(), Err(NoEndpoint), "{text}");
        }
    }
}
