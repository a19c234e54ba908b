//! What the tools ask a node about itself and its cluster.

use redis::FromRedisValue;

use super::status::Status;
use crate::node::{Node, NodeError, PONG_MAX, REPLY_MAX};

const LOADING: &str = "LOADING";

impl Node {
    /// Whether the node answers promptly. One that loads its snapshot is alive, too.
    pub(crate) fn ping(&mut self) -> Result<(), NodeError> {
        match self.query(&["PING"], PONG_MAX) {
            Err(NodeError::Refused { text, .. }) if text.starts_with(LOADING) => Ok(()),
            answer => answer,
        }
    }

    /// Fails if the node is gone or stalled. One that refuses this user's PING has answered.
    pub(crate) fn require_answer(&mut self) -> Result<(), NodeError> {
        match self.ping() {
            Err(NodeError::Refused { .. }) => Ok(()),
            answer => answer,
        }
    }

    /// Stops the node. The end of the connection is its reply.
    pub(super) fn shut_down(&mut self) -> Result<(), NodeError> {
        match self.query(&["SHUTDOWN", "FORCE"], REPLY_MAX) {
            Err(NodeError::Connection { .. }) => Ok(()),
            answer => answer,
        }
    }

    /// Why the node is not ready for clients; `None` if it is.
    pub(crate) fn why_not_ready(&mut self) -> Result<Option<String>, NodeError> {
        if let Err(NodeError::Refused { text, .. }) = self.query::<()>(&["PING"], PONG_MAX)
            && text.starts_with(LOADING)
        {
            return Ok(Some("loading its snapshot".to_owned()));
        }
        let text: String = match self.query(&["CLUSTER", "STATUS"], PONG_MAX) {
            Err(NodeError::Refused { text, .. }) if text.contains("cluster support disabled") => {
                return Ok(None);
            }
            text => text?,
        };
        let status = self.read_status(&text)?;
        let otherwise = if status.draining {
            "draining"
        } else {
            "filling copies"
        };
        Ok((!status.ready).then(|| status.waiting_for.unwrap_or_else(|| otherwise.into())))
    }

    /// Sends CLUSTER with these arguments.
    pub(super) fn ask<T: FromRedisValue>(&mut self, words: &[&str]) -> Result<T, NodeError> {
        self.query(&[&["CLUSTER"], words].concat(), REPLY_MAX)
    }

    /// Whether it says that it has no quorum. A single server does not, and a user may lack the right to ask.
    pub(crate) fn lacks_quorum(&mut self) -> bool {
        self.status().is_ok_and(|status| !status.has_quorum())
    }

    /// The address of the primary of all keys, if its cluster has one.
    pub(crate) fn sole_primary(&mut self) -> Result<Option<String>, NodeError> {
        Ok(self.status()?.sole_primary_address())
    }

    /// The addresses of its cluster's members.
    pub(crate) fn members(&mut self) -> Result<Vec<String>, NodeError> {
        Ok(self
            .status()?
            .members
            .iter()
            .map(|member| member.address())
            .collect())
    }

    pub(super) fn status_text(&mut self) -> Result<String, NodeError> {
        self.ask(&["STATUS"])
    }

    pub(super) fn read_status(&self, text: &str) -> Result<Status, NodeError> {
        serde_json::from_str(text).map_err(|_| self.unknown())
    }

    pub(super) fn status(&mut self) -> Result<Status, NodeError> {
        let text = self.status_text()?;
        self.read_status(&text)
    }
}
