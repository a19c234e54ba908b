//! A host name or an address, with a port.

use std::fmt;
use std::net::SocketAddr;
use std::str::FromStr;

use fulmar_cluster::membership::HOST_BYTES_MAX;

/// A host, by name or address, and a port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    pub(crate) host: String,
    pub(crate) port: u16,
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
