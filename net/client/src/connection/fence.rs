//! Makes sure that a node executes nothing more from a lost connection, so that its writes can be retried.
//!
//! The end of the connection is no proof: a proxy or a firewall may have ended only the client's side. So the
//! node is asked, on a new connection, to close the old one, and whether it still lists it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::io::AsyncWriteExt;
use tokio::sync::Notify;
use tokio::time::sleep;

use super::greeting::greet;
use super::stream::Stream;
use crate::backoff::backoff;
use crate::error::Disconnect;
use crate::name::Name;
use crate::options::Options;
use crate::value::Value;

/// Whether a node can't execute requests of a connection any more.
#[derive(Clone, Debug, Default)]
pub(crate) struct Fence(Arc<State>);

#[derive(Debug, Default)]
struct State {
    requested: Notify,
    is_set: AtomicBool,
}

/// How a node knows a connection. Ids alone repeat after a restart.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Identity {
    id: u64,
    address: String,
}

impl Fence {
    /// A write waits for it.
    pub(crate) fn request(&self) {
        self.0.requested.notify_one();
    }

    pub(crate) fn is_set(&self) -> bool {
        self.0.is_set.load(Ordering::Relaxed)
    }

    /// Closes a connection that was lost, and sets the fence once it is requested and certain. This may never
    /// end.
    pub(super) async fn establish(
        &self,
        (stream, reason): (Stream, Disconnect),
        identity: Option<Identity>,
        name: &Name,
        options: &Options,
    ) {
        let set = || self.0.is_set.store(true, Ordering::Relaxed);
        let ask_node = async {
            self.0.requested.notified().await;
            identity?.kill(name, options).await.then(set)
        };
        let (is_closed, _) = tokio::join!(close(stream), ask_node);
        // If the node can't be asked, an orderly close has to do.
        if is_closed && !matches!(reason, Disconnect::Io(_)) {
            set();
        }
    }
}

impl Identity {
    /// From the reply to CLIENT INFO or CLIENT LIST.
    pub(super) fn parse(reply: &Value) -> Option<Self> {
        let Value::Bytes(line) = reply else {
            return None;
        };
        let line = String::from_utf8_lossy(line);
        let field = |name| {
            line.split_whitespace()
                .find_map(|one| one.strip_prefix(name))
        };
        Some(Self {
            id: field("id=")?.parse().ok()?,
            address: field("addr=")?.into(),
        })
    }

    /// Waits until the node has dropped the connection; false if it refuses to tell.
    async fn kill(&self, name: &Name, options: &Options) -> bool {
        let kill = format!("CLIENT KILL ID {} ADDR {}", self.id, self.address);
        let list = format!("CLIENT LIST ID {}", self.id);
        let mut failures = 0;
        loop {
            if let Ok((_, replies)) = greet(name, &["PING", &kill, &list], options).await {
                match &replies[2] {
                    listed if Self::parse(listed).as_ref() == Some(self) => {}
                    other => return matches!(other, Value::Bytes(_)),
                }
            }
            failures += 1;
            sleep(backoff(failures, options)).await;
        }
    }
}

/// Ends the sending side, and waits for the end of the other; false if that was a reset.
async fn close(stream: Stream) -> bool {
    let (mut input, mut output) = tokio::io::split(stream);
    let mut ignored = tokio::io::sink();
    let (_, read) = tokio::join!(output.shutdown(), tokio::io::copy(&mut input, &mut ignored));
    read.is_ok()
}
