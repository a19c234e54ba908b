//! A host name, which is resolved again for each use.
//!
//! The operating system's look-up occupies a thread and can't be cancelled. So there is only one at a time
//! for each name.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use tokio::net::lookup_host;
use tokio::sync::Mutex;

/// The most addresses of a name.
const ADDRESSES_MAX: usize = 16;

/// The longest host name or address, in bytes (RFC 1035).
const HOST_BYTES_MAX: usize = 255;

/// `host:port`.
#[derive(Clone, Debug)]
pub(crate) struct Name {
    text: Arc<str>,
    /// Locked during a look-up.
    lookup: Arc<Mutex<()>>,
}

impl Name {
    pub(crate) fn new(text: impl Into<Arc<str>>) -> Self {
        Self {
            text: text.into(),
            lookup: Arc::default(),
        }
    }

    pub(crate) fn text(&self) -> &Arc<str> {
        &self.text
    }

    /// Blocks look-ups, as if one were running.
    #[cfg(test)]
    pub(crate) async fn block_lookups(&self) -> tokio::sync::OwnedMutexGuard<()> {
        Arc::clone(&self.lookup).lock_owned().await
    }

    /// Some of its current addresses, in random order.
    pub(crate) async fn resolve(&self) -> io::Result<Vec<SocketAddr>> {
        if let Ok(address) = self.text.parse() {
            return Ok(vec![address]);
        }
        let text = Arc::clone(&self.text);
        let under_way = Arc::clone(&self.lookup).lock_owned().await;
        let lookup = tokio::spawn(async move {
            let mut addresses: Vec<_> = lookup_host(&*text).await?.collect();
            drop(under_way);
            fastrand::shuffle(&mut addresses);
            addresses.truncate(ADDRESSES_MAX);
            Ok(addresses)
        });
        lookup.await?
    }
}

/// `host:port` of an endpoint. If the host is empty or `?`, it is the host that was `asked`.
pub(crate) fn address(host: &str, port: u16, asked: &str) -> Option<String> {
    if port == 0 || host.len() > HOST_BYTES_MAX || !host.bytes().all(|byte| byte.is_ascii_graphic())
    {
        return None;
    }
    match host {
        "" | "?" => Some(format!("{}:{port}", asked.rsplit_once(':')?.0)),
        _ if host.contains(':') && !host.starts_with('[') => Some(format!("[{host}]:{port}")),
        _ => Some(format!("{host}:{port}")),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::Name;

    #[tokio::test]
    async fn one_look_up_is_under_way_at_a_time() {
        let name = Name::new("localhost:1");
        assert!(!name.resolve().await.expect("known").is_empty());
        let under_way = name.block_lookups().await;
        let waits = tokio::time::timeout(Duration::from_millis(10), name.resolve());
        assert!(waits.await.is_err());
        drop(under_way);
        assert!(!name.resolve().await.expect("known").is_empty());
        let address = Name::new("[::1]:1").resolve().await.expect("is one");
        assert_eq!(address, ["[::1]:1".parse().expect("an address")]);
    }
}
